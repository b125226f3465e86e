"""Find out whether a running task listens on its published ports (docs/design/deployments.md)."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.model.services.modes import is_job
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.services.sites import SILENCE_TOLERATED_NS
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import strip_prefix
from swarm.worker.runtime.driver import Started, TaskNetwork

# Each check enters the task's namespace, so open ports are checked rarely.
_PERIOD_S, _CLOSED_PERIOD_S = 60.0, 5.0
# A program that has opened no port may still be starting.
_SILENT_S = SILENCE_TOLERATED_NS / NS_PER_SECOND
# A program that listens somewhere has got further.
_ELSEWHERE_S = 30.0
# Programs such as FTP servers open the ports of a range this long only on demand.
_RANGE_MIN = 5
_PORTS_MAX = 10  # This keeps a status small.


class PortWatch:
    """Reports a port once it has been closed for a while. It never stops or delays the task."""

    def __init__(self, spec: api.ServiceSpec | None) -> None:
        self.set_spec(spec or api.ServiceSpec())
        self.next_check_at: float | None = None
        self._has_begun = False
        # The ports of the check that is under way, or None.
        self._asked: tuple[int, ...] | None = None
        self._closed_since_by_port: dict[int, float] = {}

    def set_spec(self, spec: api.ServiceSpec) -> None:
        self._ports = _list_watched(spec)

    def end_pause(self, now: float) -> None:
        if self.next_check_at is not None and self.next_check_at <= now:
            self.next_check_at = None

    def begin_check(
        self, task: api.Task, started: Started, networks: Sequence[TaskNetwork], now: float
    ) -> list[effects.CheckPorts]:
        """Return the check that is due. Without a router, the task has no address to check."""
        is_needed = self._ports or task.status.HasField("closed_ports")
        if not (is_needed and networks) or self._asked is not None:
            return []
        if not self._has_begun:
            self._has_begun, self.next_check_at = True, now + _CLOSED_PERIOD_S
            self._closed_since_by_port = dict.fromkeys(self._ports, now)
        if self.next_check_at is not None:
            return []
        self._asked = self._ports
        own = (started.hostname_address, *(strip_prefix(one.address) for one in networks))
        addresses = tuple(dict.fromkeys(filter(None, own)))
        return [effects.CheckPorts(task.id, started.pid, addresses, self._ports, is_quiet=True)]

    def record_check(
        self, found: events.PortsChecked, reported: api.ClosedPorts, now: float
    ) -> api.ClosedPorts:
        """Return what the task's status should say. `reported` is what it says now."""
        if self._asked is None:
            return reported
        asked, self._asked = self._asked, None
        self._closed_since_by_port = {
            port: self._closed_since_by_port.get(port, now)
            for port in asked
            if port not in found.accepting
        }
        self.next_check_at = now + (_CLOSED_PERIOD_S if self._closed_since_by_port else _PERIOD_S)
        limit_s = _ELSEWHERE_S if found.accepting or found.listening else _SILENT_S
        closed = [
            port
            for port, since in self._closed_since_by_port.items()
            if now - since >= limit_s or port in reported.targets
        ]
        if not closed:
            return api.ClosedPorts()
        # A program may open and close other ports all the time, so only the first ones are kept.
        listening = {port for _, port in found.listening}
        others = reported.others or sorted(listening.difference(asked))[:_PORTS_MAX]
        return api.ClosedPorts(
            targets=closed,
            are_all=not found.accepting,
            local_targets=[port for port in closed if port in listening],
            others=others,
        )


def _list_watched(spec: api.ServiceSpec) -> tuple[int, ...]:
    """Return the TCP target ports on which the program should always listen."""
    if not spec.endpoint.ports or is_job(spec) or SITE_CHECK.value_in(spec) == NO_SITE_CHECK:
        return ()
    targets = {one.target_port for one in spec.endpoint.ports if one.protocol == api.PROTOCOL_TCP}
    windows = (range(port, port + _RANGE_MIN) for port in targets)
    in_ranges = {port for window in windows if targets.issuperset(window) for port in window}
    return tuple(sorted(targets - in_ranges)[:_PORTS_MAX])
