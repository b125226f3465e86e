"""Checks that the containers on the machines are what their tasks' specs and statuses say."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from simulator.invariants.mirror import Mirror, task_updates
from simulator.trace import short_id, state
from simulator.violation import Violation
from simulator.world.agent_checks import list_files
from simulator.world.containers import Container, Containers
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.containers import is_one_off
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.volumes import is_folder

# A folder on a file server, which every machine reaches even if it is cut off.
REMOTE_VOLUME = "/mnt/filer/db"


def writes_remotely(spec: api.ServiceSpec) -> bool:
    return any(mount.source == REMOTE_VOLUME for mount in spec.task.container.mounts)


class ContainerInvariants:
    def __init__(self, mirror: Mirror, disk_of: Callable[[str], Containers]) -> None:
        self._mirror = mirror
        self._disk_of = disk_of
        self._started_one_offs: set[tuple[str, int]] = set()  # Service ids with revisions.
        self._remote_writers: list[api.Task] = []
        self._drained_or_removed: set[str] = set()

    def on_start(self, disk: Containers, task_id: str) -> None:
        task, run = self._mirror.task_by_id[task_id], disk.by_task[task_id].run
        detail = f"task {short_id(task_id)} of {task.service_name} on {disk.name}"
        if task.desired_state < api.TASK_STATE_RUNNING or task.node_id != disk.name:
            raise Violation("a container starts only when its task is due", detail)
        if task.status.never_started:
            raise Violation("a task that is reported as never started doesn't start", detail)
        spec = self._mirror.spec_of(task)
        wanted = spec.task.container
        if not (
            (run.container.image, run.container.stop_signal) == (wanted.image, wanted.stop_signal)
            and run.resources == spec.task.resources
            and len(run.files) == len(list_files(wanted))
            and {port.target for port in run.ports} == {p.target_port for p in spec.endpoint.ports}
            # A node's path joins the task's volumes only after the agent has reported it.
            and {(one.name, one.generation_id) for one in run.volumes if not is_folder(one.name)}
            == {(one.name, one.generation_id) for one in task.volumes if not is_folder(one.name)}
        ):
            raise Violation("a container gets what its spec says", detail)
        sharing = (
            key for key, one in disk.by_task.items() if task.files_id == one.run.files_id != ""
        )
        if any(key != task_id and disk.is_running(key) for key in sharing):
            raise Violation("no two tasks run on one container's files", detail)
        if is_one_off(spec):
            if (task.service_id, task.revision) in self._started_one_offs:
                raise Violation("a container without a restart policy runs once", detail)
            self._started_one_offs.add((task.service_id, task.revision))
        if writes_remotely(spec):
            self._check_remote_writer(task, detail)

    def _check_remote_writer(self, task: api.Task, detail: str) -> None:
        """Allow a second writer only if a user has given up the node of the first one."""
        self._remote_writers = [
            one for one in self._remote_writers if self._disk_of(one.node_id).is_running(one.id)
        ]
        for other in self._remote_writers:
            if other.node_id not in self._drained_or_removed:
                detail += f", next to task {short_id(other.id)} on {other.node_id}"
                raise Violation("a file server's volume has one writer", detail)
        self._remote_writers.append(task)

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            match change.old, change.new:
                case api.Node() as node, None:
                    self._drained_or_removed.add(node.id)
                case api.Node() as old, api.Node() as node if _is_given_up(old, node):
                    self._drained_or_removed.add(node.id)
                case _:
                    pass
        for old, new in task_updates(changes):
            if new.status.closed_ports != old.status.closed_ports:
                self._check_closed_ports(new)
            if old.status.state != new.status.state >= api.TASK_STATE_RUNNING:
                container = self._disk_of(new.node_id).by_task.get(new.id)
                if container is not None and self._is_routed_too_early(new, container):
                    detail = f"task {short_id(new.id)} of {new.service_name}"
                    raise Violation("a task with a domain runs only once it listens", detail)
                if container is not None and not _is_true(new, container):
                    raise Violation(
                        "a task's status is true",
                        f"task {short_id(new.id)} is {state(new.status.state)} ({new.status.err}), "
                        f"but its container is {container.state.name} with {container.exit}",
                    )

    def _check_closed_ports(self, task: api.Task) -> None:
        container = self._disk_of(task.node_id).by_task.get(task.id)
        if task.status.closed_ports.targets and container is not None and not container.is_deaf:
            detail = f"task {short_id(task.id)} of {task.service_name}"
            raise Violation("a port is reported as closed only if nothing listens", detail)

    def _is_routed_too_early(self, task: api.Task, container: Container) -> bool:
        is_ready = container.has_answered if task.must_be_ready else container.has_accepted
        if is_terminal(task) or is_ready or not container.run.networks:
            return False
        return any(not domain.skips_checks for domain in self._mirror.spec_of(task).domains)


def _is_given_up(old: api.Node, new: api.Node) -> bool:
    is_drained = old.spec.availability != new.spec.availability == api.NODE_AVAILABILITY_DRAIN
    return is_drained and old.status.state == api.NODE_STATE_DOWN


def _is_true(task: api.Task, container: Container) -> bool:
    status, spec = task.status, container.run.container
    is_fit = container.is_healthy or spec.health_is_advisory or not spec.HasField("health_check")
    if not is_terminal(task):
        return container.started is not None and is_fit
    if status.state == api.TASK_STATE_ORPHANED:
        return True
    if status.state == api.TASK_STATE_SHUTDOWN and is_desired_running(task) and not status.err:
        return False  # Nobody has asked for this end, and the status names no cause.
    if container.started is None:
        return status.state != api.TASK_STATE_COMPLETE
    if container.exit is None or status.never_started:
        return False
    code = container.exit.exit_code or 0
    if status.state == api.TASK_STATE_COMPLETE:
        return container.exit.exit_code == 0
    return status.container.exit_code == code and not (
        is_fit and status.cause == api.TASK_CAUSE_UNHEALTHY and not task.must_be_ready
    )
