"""Keep the router's kernel state in sync with its desired state, one request at a time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set

from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import Element, Fact, Route, is_about_link, steps, strip_prefix
from swarm.worker.core.network.plan import Changes, Plan
from swarm.worker.core.network.subsets import SpareTasks

# Netlink doesn't report every external change, so the agent also checks the router periodically.
REPAIR_PERIOD_S = 300.0
# Failed router updates are retried with exponential backoff between these limits.
RETRY_MIN_S = 0.05
RETRY_MAX_S = 10.0


class RouterSync:
    """Applies pending changes to the router, and resynchronizes it after a failure.

    Changes are applied in numbered batches called rounds. A failed round still counts as finished,
    so a change that the kernel always rejects can't block later ones.
    """

    def __init__(self, plan: Plan) -> None:
        self.ended_round = 0
        self._plan = plan
        self._started_round = 0
        self._is_reading = False
        self._is_read_outdated = False
        self._has_read = False
        # True if the kernel should have everything that the plan had at the last round.
        self._is_in_sync = False
        self._repair_at = 0.0
        self._retry_s = RETRY_MIN_S
        # The changes that are being applied to the router, or None if none are in flight.
        self._changes: Changes | None = None
        self._is_repair = False
        # Routes and other entries whose addition or removal the kernel hasn't confirmed yet.
        self._doubtful: set[Fact] = set()
        self._is_plan_trusted = False
        self._has_postponed_repair = False
        # The error of the last failed update, until a full resync has succeeded.
        self.last_error = ""

    @property
    def next_round(self) -> int:
        """The sequence number of the next batch of router changes."""
        return self._started_round + 1

    def is_doubtful(self, fact: Fact) -> bool:
        """Return True if we haven't yet confirmed that the kernel has made this entry's change."""
        return not self._has_read or fact in self._doubtful

    def next_wakeup(self) -> float | None:
        return None if self._is_busy else self._repair_at

    def request_repair(self) -> None:
        """Schedule a full resync of the router, to run after any update in progress."""
        self._repair_at = 0.0

    def request_reconfiguration(self) -> None:
        """Schedule a full resync after the node's number or the data path port has changed.

        Reading the router also creates its devices. If a read is in progress, it uses the old
        number and port, so its result is ignored.
        """
        self._is_read_outdated, self._is_in_sync = True, False
        self.request_repair()

    def trust_plan(self) -> None:
        """Allow a resync to delete unexpected routes and nftables entries from the kernel.

        Deletion is disabled after a restart, because the agent's database may be out of date.
        """
        self._is_plan_trusted = True
        if self._has_postponed_repair:
            self._has_postponed_repair = False
            self.request_repair()

    def start_round(self, number: int, port: int, now: float) -> list[effects.Effect]:
        """Start applying the next batch of router changes, unless one is in progress.

        `number` is this node's number, and `port` is the cluster's data path port.
        """
        if self._is_busy:
            return []
        if now >= self._repair_at:
            self._is_reading, self._is_read_outdated = True, False
            self._repair_at = now + REPAIR_PERIOD_S
            return [effects.ReadRouter(number, port)]
        changes = self._plan.take_changes()
        if not self._has_read or self._has_postponed_repair:
            self._skip_changes(changes)
            return []
        return self._send_changes(changes, is_repair=False)

    def handle_result(self, result: events.RouterResult, now: float) -> list[effects.Effect]:
        """Process the result of ReadRouter or ChangeRouter."""
        self._is_reading = False
        match result:
            case events.RouterRead(facts, repairs) if self._is_read_outdated:
                return _report_repairs(repairs)
            case events.RouterRead(facts, repairs):
                damage = self._describe_damage(facts)
                return [*_report_repairs([*repairs, *damage]), *self._start_repair(facts)]
            case events.RouterChanged():
                assert self._changes is not None
                self._doubtful -= self._changes.added | self._changes.removed
                return self._end_round()
            case events.RouterFailed(error):
                self._is_repair = self._is_in_sync = False
                return [*self._end_round(), *self._schedule_retry(error, now)]

    @property
    def _is_busy(self) -> bool:
        return self._is_reading or self._changes is not None

    def _describe_damage(self, found: Set[Fact]) -> list[str]:
        """Describe the entries that another program has added or deleted, if there are any."""
        if not self._is_in_sync:
            return []
        pending = self._plan.take_changes()
        wrong = (found ^ self._plan.facts) - pending.added - pending.removed
        # The links of tasks come and go with their containers.
        count = sum(not is_about_link(fact) for fact in wrong)
        return [f"{count} of the router's routes and rules"] if count else []

    def _start_repair(self, found: Set[Fact]) -> list[effects.Effect]:
        self._has_read = True
        self._doubtful.clear()
        self._plan.take_changes()  # Discard pending changes, since the full diff includes them.
        wanted = self._plan.facts
        changes = Changes(removed=set(found - wanted), added=set(wanted - found))
        self._has_postponed_repair = bool(changes.removed) and not self._is_plan_trusted
        if self._has_postponed_repair:
            self._skip_changes(changes)
            return []
        return self._send_changes(changes, is_repair=True)

    def _skip_changes(self, changes: Changes) -> None:
        """Postpone a batch of changes until the next full resync of the router."""
        self._doubtful |= changes.added | changes.removed
        self.ended_round = self._started_round = self.next_round

    def _send_changes(self, changes: Changes, *, is_repair: bool) -> list[effects.Effect]:
        self._started_round += 1
        self._is_repair = is_repair
        if not any(changes):
            return self._end_round()
        self._changes = changes
        self._doubtful |= changes.added | changes.removed
        return [effects.ChangeRouter(steps(*changes))]

    def _end_round(self) -> list[effects.Effect]:
        changes, self._changes = self._changes, None
        self.ended_round = self._started_round
        if self._is_repair:
            self._is_in_sync = True
            self._retry_s, self.last_error = RETRY_MIN_S, ""
        return _forget_outdated_connections(changes or Changes(set(), set()), self._plan.spares)

    def _schedule_retry(self, error: str, now: float) -> list[effects.Effect]:
        self._repair_at = min(self._repair_at, now + self._retry_s)
        self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)
        if error == self.last_error:
            return []
        self.last_error = error
        return [effects.Warn(f"Can't update the node's router: {error.rstrip('.')}. Trying again.")]


def _report_repairs(repairs: Sequence[str]) -> list[effects.Effect]:
    if not repairs:
        return []
    return [effects.Warn(f"The machine's network has changed. Repaired {', '.join(repairs)}.")]


def _forget_outdated_connections(changes: Changes, spares: SpareTasks) -> list[effects.Effect]:
    """Return an effect that deletes the conntrack entries pointing to removed tasks.

    The kernel load-balances only the first packet of a flow. Without this cleanup, a busy UDP
    client would keep sending to a removed task indefinitely (kubernetes#139628).
    """
    removed, added = changes
    ended = _find_routed_addresses(removed) - _find_routed_addresses(added)
    addresses = ended | spares.take_outdated_addresses(*map(_find_balanced_addresses, changes))
    udp_ports = sorted(_find_published_ports(removed | added, "udp"))
    # The proxy takes over a port that has lost its last task, and refuses the clients that wait.
    tcp_ports = tuple(sorted(_find_published_ports(removed, "tcp")))
    if not (addresses or udp_ports or tcp_ports):
        return []
    ended_addresses = tuple(sorted(ended))
    return [effects.ForgetConnections(sorted(addresses), udp_ports, ended_addresses, tcp_ports)]


def _find_published_ports(facts: Iterable[Fact], protocol: str) -> set[int]:
    return {
        int(fact.key[1])
        for fact in facts
        if isinstance(fact, Element)
        and fact.map in ("published", "published_at")
        and fact.key[0] == protocol
    }


def _find_balanced_addresses(facts: Iterable[Fact]) -> set[str]:
    return {
        str(fact.value[0])
        for fact in facts
        if isinstance(fact, Element) and fact.map in ("slots", "port_slots", "range_slots")
    }


def _find_routed_addresses(facts: Iterable[Fact]) -> set[str]:
    return {
        strip_prefix(fact.destination)
        for fact in facts
        if isinstance(fact, Route) and fact.destination.endswith("/32")
    }
