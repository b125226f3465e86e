"""Find out on which ports a running task listens (docs/design/deployments.md)."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.networks.domains import has_site
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.services.sites import SILENCE_TOLERATED_NS
from swarm.model.stacks.stacks import COMPOSE_LABEL
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import is_loopback, strip_prefix
from swarm.worker.runtime.driver import Started, TaskNetwork

# Each check enters the task's namespace, so open ports are checked rarely.
_PERIOD_S, _CLOSED_PERIOD_S = 60.0, 5.0
# The first result must reach the leader during the task's trial, and a deployment then waits.
_FIRST_CHECK_S, _AWAITED_PERIOD_S = 2.0, 0.5
# A program that has opened no port may still be starting.
_SILENT_S = SILENCE_TOLERATED_NS / NS_PER_SECOND
# A program that listens somewhere has got further.
ELSEWHERE_S = 30.0
# Programs such as FTP servers open the ports of a range this long only on demand.
_RANGE_MIN = 5
_PORTS_MAX = 10  # This keeps a status small.


class PortWatch:
    """Reports closed ports, and those that other services use. It never stops or delays a task."""

    def __init__(self, spec: api.ServiceSpec | None) -> None:
        self.set_spec(spec or api.ServiceSpec())
        self.next_check_at: float | None = None
        self._began_at: float | None = None
        # The ports of the check that is under way, or None.
        self._asked: tuple[int, ...] | None = None
        self._closed_since_by_port: dict[int, float] = {}

    def set_spec(self, spec: api.ServiceSpec) -> None:
        self._ports, self._is_judged = _list_watched(spec), is_judged_by_ports(spec)

    def end_pause(self, now: float) -> None:
        if self.next_check_at is not None and self.next_check_at <= now:
            self.next_check_at = None

    def begin_check(
        self, task: api.Task, started: Started, networks: Sequence[TaskNetwork], now: float
    ) -> list[effects.CheckPorts]:
        """Return the check that is due. Without a router, the task has no address to check."""
        status = task.status
        is_stale = status.awaits_ports or status.HasField("closed_ports")
        is_needed = self._ports or is_stale or (self._is_judged and not status.served_ports)
        if not (is_needed and networks) or self._asked is not None:
            return []
        if self._began_at is None:
            self._began_at, self.next_check_at = now, now + _FIRST_CHECK_S
            self._closed_since_by_port = dict.fromkeys(self._ports, now)
        if self.next_check_at is not None:
            return []
        self._asked = self._ports
        own = (started.hostname_address, *(strip_prefix(one.address) for one in networks))
        addresses = tuple(dict.fromkeys(filter(None, own)))
        return [effects.CheckPorts(task.id, started.pid, addresses, self._ports, is_quiet=True)]

    def record_check(
        self, found: events.PortsChecked, task: api.Task, now: float
    ) -> api.TaskStatus:
        """Return the task's status with what the check has found."""
        if self._asked is None or self._began_at is None:
            return task.status
        asked, self._asked = self._asked, None
        self._closed_since_by_port = {
            port: self._closed_since_by_port.get(port, now)
            for port in asked
            if port not in found.accepting
        }
        status = copy_with(task.status)
        status.ClearField("closed_ports")
        if (closed := self._find_closed(found, asked, task.status.closed_ports, now)).targets:
            status.closed_ports.CopyFrom(closed)
        is_new = self._is_judged and now - self._began_at <= _SILENT_S
        status.awaits_ports = is_new and bool(asked) and not (found.accepting or closed.targets)
        if self._is_judged and not status.served_ports:
            # The next update must still open a port that this task has hidden.
            served = list_reachable(found) or list_hidden(found, task.inherited_ports)
            status.served_ports.extend(served[:_PORTS_MAX])
        is_unsettled = self._closed_since_by_port or (is_new and not status.served_ports)
        period_s = _CLOSED_PERIOD_S if is_unsettled else _PERIOD_S
        self.next_check_at = now + (_AWAITED_PERIOD_S if status.awaits_ports else period_s)
        return status

    def _find_closed(
        self,
        found: events.PortsChecked,
        asked: Sequence[int],
        reported: api.ClosedPorts,
        now: float,
    ) -> api.ClosedPorts:
        limit_s = ELSEWHERE_S if found.accepting or found.listening else _SILENT_S
        closed = [
            port
            for port, since in self._closed_since_by_port.items()
            if now - since >= limit_s or port in reported.targets
        ]
        # A program may open and close other ports all the time, so only the first ones are kept.
        listening = {port for _, port in found.listening}
        others = reported.others or sorted(listening.difference(asked))[:_PORTS_MAX]
        return api.ClosedPorts(
            targets=closed,
            are_all=not found.accepting,
            local_targets=[port for port in closed if port in listening],
            others=others,
        )


def is_judged_by_ports(spec: api.ServiceSpec) -> bool:
    """Return True for a Compose service whose ports must show that it works, for lack of a site."""
    is_composed = COMPOSE_LABEL in spec.annotations.labels and not is_container(spec)
    return is_composed and not (has_site(spec) or _skips_checks(spec))


def _skips_checks(spec: api.ServiceSpec) -> bool:
    return is_job(spec) or SITE_CHECK.value_in(spec) == NO_SITE_CHECK


def list_reachable(found: events.PortsChecked) -> list[int]:
    """Return the ports to which another container can connect."""
    listed = (port for host, port in found.listening if not is_loopback(host))
    return sorted({*found.accepting, *listed})


def list_hidden(found: events.PortsChecked, ports: Sequence[int]) -> list[int]:
    """Return those of the ports on which a task listens, if no other container can reach it."""
    listening = {port for _, port in found.listening}
    return [] if list_reachable(found) else sorted(listening.intersection(ports))


def _list_watched(spec: api.ServiceSpec) -> tuple[int, ...]:
    """Return the TCP target ports on which the program should always listen."""
    if not spec.endpoint.ports or _skips_checks(spec):
        return ()
    targets = {one.target_port for one in spec.endpoint.ports if one.protocol == api.PROTOCOL_TCP}
    windows = (range(port, port + _RANGE_MIN) for port in targets)
    in_ranges = {port for window in windows if targets.issuperset(window) for port in window}
    return tuple(sorted(targets - in_ranges)[:_PORTS_MAX])
