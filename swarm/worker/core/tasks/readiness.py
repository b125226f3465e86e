"""Decide how the agent finds out that a new task is ready (docs/design/deployments.md).

A task may get extra health checks while it starts. With a domain, it must also answer requests.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Mapping, Sequence

from swarm import api
from swarm.model.networks.domain_requests import find_awaited_pages
from swarm.model.networks.domains import has_site
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.services.sites import Page, is_working
from swarm.model.services.updates import list_data_mounts
from swarm.model.text import join_names
from swarm.model.volumes import clean_path, has_scratch_volumes, is_inside, is_system_path
from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import strip_prefix
from swarm.worker.core.tasks.port_watch import (
    ELSEWHERE_S,
    is_judged_by_ports,
    list_hidden,
    list_reachable,
)
from swarm.worker.runtime.driver import Started, TaskNetwork

# A slow starter may open a port for debugging or metrics long before the port of its site.
# A site may also answer 503 for minutes while it starts.
_NOT_READY_S = 120.0
# Outside an update, a wrong port must not keep a task from its other clients for long.
_OTHER_PORT_S = 10.0
# A task that can't fail here runs after this time, even if it isn't ready to take over.
_TAKEOVER_S = 60.0
_PORT_PAUSE_S = 0.25
# A program that keeps us waiting for this long is asked less often.
_LATE_S, _LATE_PAUSE_S = 10.0, 1.0
_NAMED_PORTS_MAX = 3
_TARGETS_MAX = 10  # A range can publish thousands, and each check connects to all.
# A tmpfs in these folders holds no database.
_TEMPORARY = ("/tmp", "/var/tmp", "/run", "/var/run", "/var/cache", "/dev")  # noqa: S108
# If the site has answered before, this advice would only hide a broken release.
_CHECK_ADVICE = (
    f". If that is normal, set the label {SITE_CHECK.label} to another path, or to {NO_SITE_CHECK}"
)
_HIDDEN_ADVICE = f". If no other service needs it, add the label {SITE_CHECK.label}={NO_SITE_CHECK}"

TaskWithSpec = tuple[api.Task, api.ServiceSpec]


def gets_extra_checks(
    task: api.Task,
    spec: api.ServiceSpec,
    on_node: Iterable[TaskWithSpec],
    proved_ids: Container[str] = (),
) -> bool:
    """Return True if the task's health may be checked before its interval has passed.

    On an empty folder, PostgreSQL's image first runs a temporary server that passes the usual
    check. So an earlier task on this node must have been healthy with the same data. Or the
    task is the first on generations in `proved_ids`, to which a rollback has returned it.
    """
    if spec.task.container.health_check.start_interval_ns or _may_start_empty(task, spec):
        return False
    if not (data := _list_data(task, spec)):
        return True
    own = (pair for pair in on_node if pair[0].service_id == task.service_id)
    earlier = [pair[0] for pair in own if pair[0] is not task and data <= _list_data(*pair)]
    if not earlier:
        return bool(task.volumes) and all(one.generation_id in proved_ids for one in task.volumes)
    return task.by_update and any(one.status.container.was_healthy for one in earlier)


def _may_start_empty(task: api.Task, spec: api.ServiceSpec) -> bool:
    """Return True if the task may have a volume that begins and ends with it."""
    if has_scratch_volumes(spec) or not all(volume.generation_id for volume in task.volumes):
        return True
    return any(
        not any(is_inside(clean_path(mount.target), folder) for folder in _TEMPORARY)
        for mount in spec.task.container.mounts
        if mount.type == api.MOUNT_TYPE_TMPFS and not mount.read_only
    )


def _list_data(task: api.Task, spec: api.ServiceSpec) -> set[tuple[str, ...]]:
    """Identify what the task can write to. Its volumes include those that the image declares."""
    mounts = {
        (mount.source, mount.volume_subpath, mount.target)
        for mount in list_data_mounts(spec)
        if not (is_system_path(mount.source) and is_system_path(mount.target))
    }
    return {*mounts, *((one.name, one.generation_id) for one in task.volumes if one.writable)}


class PortWait:
    """Waits until a starting task accepts connections on the ports of its domains.

    If other tasks can serve meanwhile, the task must also answer a request with a status below 500.
    Without a domain or a health check, a task that starts first needs one of its published ports.
    A Compose service that other containers could reach before an update must be reachable again.
    A site that listens nowhere may be migrating its database, so it has no time limit.
    Only an update's task can fail here, because a domain can be added without new tasks.
    """

    def __init__(self, task: api.Task, spec: api.ServiceSpec | None) -> None:
        self._task = task  # `starts_first` and `must_be_ready` may still change.
        self.set_spec(spec or api.ServiceSpec())
        self._has_ended = False
        self._is_checking = False
        self._began = self._listens_since = math.inf
        self.next_check_at: float | None = None
        # Says what the last check has found, or is empty if the task needn't wait.
        self.obstacle = ""

    def set_spec(self, spec: api.ServiceSpec) -> None:
        self._has_domain = has_site(spec)
        self._page_by_port = find_awaited_pages(spec)
        self._has_replicas = is_per_node(spec) or most_replicas(spec) > 1
        starts_first = api.UPDATE_ORDER_START_FIRST in (spec.update.order, spec.rollback.order)
        self._targets = _list_targets(spec) if starts_first and not self._has_domain else ()
        is_judged = self._task.by_update and is_judged_by_ports(spec)
        self._inherited = tuple(self._task.inherited_ports) if is_judged else ()

    @property
    def _declared(self) -> tuple[int, ...]:
        return tuple(self._page_by_port) or (self._targets if self._task.must_be_ready else ())

    @property
    def ports(self) -> tuple[int, ...]:
        return self._declared or self._inherited

    @property
    def _pages(self) -> dict[int, Page]:
        """Map each port to the page that it must serve. An only task has nobody to wait behind."""
        is_asked = self._task.starts_first or self._task.must_be_ready or self._has_replicas
        return {port: page for port, page in self._page_by_port.items() if page and is_asked}

    def is_over(self, networks: Sequence[TaskNetwork], *, is_healthy: bool) -> bool:
        """Return True if the task needn't wait. Without a router, no proxy can reach it anyway."""
        is_ready = self._has_ended or (is_healthy and not (self._has_domain or self._inherited))
        return is_ready or not (self.ports and networks)

    def end_pause(self, now: float) -> None:
        if self.next_check_at is not None and self.next_check_at <= now:
            self.next_check_at = None

    def begin_check(
        self, started: Started, networks: Sequence[TaskNetwork], now: float
    ) -> list[effects.CheckPorts]:
        if self._is_checking or self.next_check_at is not None:
            return []
        self._is_checking, self._began = True, min(self._began, now)
        # Requests go to the primary address, and also reach the hostname's (`format_task_rules`).
        primary = (strip_prefix(one.address) for one in networks if one.primary)
        first = started.hostname_address or strip_prefix(networks[0].address)
        addresses = tuple(dict.fromkeys((first, *primary)))
        key, pid, is_quiet = self._task.id, started.pid, bool(self._inherited)
        return [effects.CheckPorts(key, pid, addresses, self.ports, self._pages, is_quiet)]

    def record_check(self, found: events.PortsChecked, now: float, *, is_healthy: bool) -> bool:
        """Record a check's result. Return True if the task has failed to get ready in time."""
        self._is_checking = False
        self.next_check_at = now + (_PORT_PAUSE_S if now - self._began < _LATE_S else _LATE_PAUSE_S)
        is_listening = found.accepting or found.listening
        self._listens_since = min(self._listens_since, now) if is_listening else math.inf
        if hidden := list_hidden(found, self._inherited):
            self.obstacle = _describe_closed("port", hidden[0], found.listening) + _HIDDEN_ADVICE
            return now - self._listens_since >= ELSEWHERE_S
        is_update = self._task.by_update and self._has_domain
        # An inherited port may move, so any open port will do.
        is_done = self._inherited and (is_healthy or (list_reachable(found) and not self._declared))
        closed = [] if is_done else [port for port in self.ports if port not in found.accepting]
        if closed and (is_update or len(closed) == len(self.ports)):
            noun = "target port" if self._declared else "previous port"
            noun = "domain's port" if self._has_domain else noun
            self.obstacle = _describe_closed(noun, closed[0], found.listening)
            can_fail, limit_s = is_update, _OTHER_PORT_S if self._has_domain else _TAKEOVER_S
        else:
            self.obstacle = _describe_errors(self._pages, found.status_by_port)
            if self.obstacle and not self._task.site_has_answered:
                self.obstacle += _CHECK_ADVICE
            can_fail, limit_s = is_update and self._task.must_be_ready, _TAKEOVER_S
        waited_s = now - (self._listens_since if self._has_domain else self._began)
        if not self.obstacle or (not can_fail and waited_s >= limit_s):
            self._has_ended, self.next_check_at = True, None
        return not self._has_ended and can_fail and waited_s >= _NOT_READY_S


def _describe_errors(page_by_port: Mapping[int, Page], status_by_port: Mapping[int, int]) -> str:
    for port, status in status_by_port.items():
        if (page := page_by_port.get(port)) and not is_working(status):
            answer = f"answers {status}" if status else "gives no HTTP answer"
            return f"port {port} {answer} for {page.host}{page.path}"
    return ""


def _list_targets(spec: api.ServiceSpec) -> tuple[int, ...]:
    targets = {one.target_port for one in spec.endpoint.ports if one.protocol == api.PROTOCOL_TCP}
    return tuple(sorted(targets)[:_TARGETS_MAX])


def _describe_closed(noun: str, port: int, listening: Sequence[tuple[str, int]]) -> str:
    if hosts := [host for host, number in listening if number == port]:
        return f"the {noun} {port} is open only on {hosts[0]}, and not on 0.0.0.0"
    if others := sorted({number for _, number in listening})[:_NAMED_PORTS_MAX]:
        names = join_names([str(number) for number in others])
        return f"the {noun} is {port}, but the program listens on {names}"
    return f"nothing listens on the {noun} {port} yet"
