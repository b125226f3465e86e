"""Keeping the kernel's facts equal to the plan's, with one request to the router at a time."""

from __future__ import annotations

from collections.abc import Iterable, Set

from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import Element, Fact, Route, steps, strip_prefix
from swarm.worker.core.network.plan import Changes, Plan

# Netlink doesn't report every change by another program, so the agent also compares periodically.
REPAIR_PERIOD_S = 300.0
# The pause before the next repair doubles with each failure, within these limits.
RETRY_MIN_S = 0.05
RETRY_MAX_S = 10.0


class RouterSync:
    """Sends the plan's changes to the router, and repairs the router after failures.

    The work happens in rounds. A round takes all changes that the plan has at its start. It also
    ends if it fails, so a step that the kernel always rejects doesn't hold up later changes.
    """

    def __init__(self, plan: Plan) -> None:
        # The number of the last round that has ended.
        self.ended_round = 0
        self._plan = plan
        self._started_round = 0
        self._is_reading = False
        self._has_read = False
        self._repair_at = 0.0
        self._retry_s = RETRY_MIN_S
        # The changes of the current round, or None if no steps are being performed.
        self._changes: Changes | None = None
        self._is_repair = False
        # The kernel may lack these facts, because no round has added them successfully yet.
        self._doubtful: set[Fact] = set()
        self._is_plan_trusted = False
        self._has_postponed_repair = False
        self._last_error = ""

    @property
    def next_round(self) -> int:
        """The number of the round that will include all changes made to the plan so far."""
        return self._started_round + 1

    def is_doubtful(self, fact: Fact) -> bool:
        """Return True if the kernel may lack a wanted fact although its round has ended."""
        return not self._has_read or fact in self._doubtful

    def next_wakeup(self) -> float | None:
        return None if self._is_busy else self._repair_at

    def request_repair(self) -> None:
        """Compare the kernel with the plan as soon as the current round has ended."""
        self._repair_at = 0.0

    def trust_plan(self) -> None:
        """Allow repairs to remove facts from the kernel.

        A restarted agent plans from its database, which can be older than the kernel's facts. It
        therefore leaves these facts in place until it has a reason to call this method.
        """
        self._is_plan_trusted = True
        if self._has_postponed_repair:
            self._has_postponed_repair = False
            self.request_repair()

    def start_round(self, number: int, port: int, now: float) -> list[effects.Effect]:
        """Start a round unless one is running. A round without changes ends immediately.

        `number` is the node's number, and `port` is the cluster's UDP port for VXLAN.
        """
        if self._is_busy:
            return []
        if now >= self._repair_at:
            self._is_reading = True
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
            case events.RouterRead(facts):
                return self._start_repair(facts)
            case events.RouterChanged():
                assert self._changes is not None
                self._doubtful -= self._changes.added
                return self._end_round()
            case events.RouterFailed(error):
                self._is_repair = False
                return [*self._end_round(), *self._schedule_retry(error, now)]

    @property
    def _is_busy(self) -> bool:
        return self._is_reading or self._changes is not None

    def _start_repair(self, found: Set[Fact]) -> list[effects.Effect]:
        self._has_read = True
        self._doubtful.clear()
        self._plan.take_changes()  # The full comparison finds these changes too.
        wanted = self._plan.facts
        changes = Changes(removed=set(found - wanted), added=set(wanted - found))
        self._has_postponed_repair = bool(changes.removed) and not self._is_plan_trusted
        if self._has_postponed_repair:
            self._skip_changes(changes)
            return []
        return self._send_changes(changes, is_repair=True)

    def _skip_changes(self, changes: Changes) -> None:
        """End a round without any step, and leave its changes to the next repair."""
        self._doubtful |= changes.added
        self.ended_round = self._started_round = self.next_round

    def _send_changes(self, changes: Changes, *, is_repair: bool) -> list[effects.Effect]:
        self._started_round += 1
        self._is_repair = is_repair
        if not any(changes):
            return self._end_round()
        self._changes = changes
        self._doubtful |= changes.added
        return [effects.ChangeRouter(steps(*changes))]

    def _end_round(self) -> list[effects.Effect]:
        changes, self._changes = self._changes, None
        self.ended_round = self._started_round
        if self._is_repair:
            self._retry_s, self._last_error = RETRY_MIN_S, ""
        return _forget_outdated_connections(changes) if changes else []

    def _schedule_retry(self, error: str, now: float) -> list[effects.Effect]:
        self._repair_at = min(self._repair_at, now + self._retry_s)
        self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)
        if error == self._last_error:
            return []
        self._last_error = error
        return [effects.Warn(f"Can't update the node's router: {error.rstrip('.')}. Trying again.")]


def _forget_outdated_connections(changes: Changes) -> list[effects.Effect]:
    """Return the effect that makes clients choose again if their task gets no more traffic.

    The kernel chooses a task only for a connection's first packet. A UDP client that never pauses
    would otherwise send to a task that has gone forever (kubernetes#139628).
    """
    removed, added = changes
    addresses = _find_balanced_addresses(removed) - _find_balanced_addresses(added)
    addresses |= _find_routed_addresses(removed) - _find_routed_addresses(added)
    udp_ports = {
        int(fact.key[1])
        for fact in removed | added
        if isinstance(fact, Element) and fact.map == "published" and fact.key[0] == "udp"
    }
    if not (addresses or udp_ports):
        return []
    return [effects.ForgetConnections(sorted(addresses), sorted(udp_ports))]


def _find_balanced_addresses(facts: Iterable[Fact]) -> set[str]:
    return {
        str(fact.value[0])
        for fact in facts
        if isinstance(fact, Element) and fact.map in ("slots", "port_slots")
    }


def _find_routed_addresses(facts: Iterable[Fact]) -> set[str]:
    return {
        strip_prefix(fact.destination)
        for fact in facts
        if isinstance(fact, Route) and fact.destination.endswith("/32")
    }
