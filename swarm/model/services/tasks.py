"""Helpers for task states and names, shared by managers and clients."""

from collections.abc import Iterable
from typing import NamedTuple

from swarm import api
from swarm.model.text import join_lines, name_all

# If a replica fails more often in a row, its service is the likelier cause. Its image may be too
# large for every node.
_EXCUSED_FAILURES_MAX = 3


class SlotKey(NamedTuple):
    """Identifies a service replica by its number or, for a global service, by its node."""

    service_id: str
    slot: int
    node_id: str


def slot_key(task: api.Task) -> SlotKey:
    return slot_key_of(task.service_id, task.slot, task.node_id)


def slot_key_of(service_id: str, slot: int, node_id: str) -> SlotKey:
    return SlotKey(service_id, slot, "" if slot else node_id)


def group_by_slot(tasks: Iterable[api.Task]) -> list[list[api.Task]]:
    """Return the tasks of each replica in their given order. The replicas are sorted."""
    tasks_by_slot: dict[SlotKey, list[api.Task]] = {}
    for task in tasks:
        tasks_by_slot.setdefault(slot_key(task), []).append(task)
    return [tasks_by_slot[key] for key in sorted(tasks_by_slot)]


def task_name(task: api.Task) -> str:
    """Return the task's name as `service ps` shows it."""
    return f"{task.service_name}.{task.slot or task.node_id}"


def is_terminal(task: api.Task) -> bool:
    """Return True if the task has ended or was rejected, and will never run again."""
    return task.status.state > api.TASK_STATE_RUNNING


def has_failed(task: api.Task) -> bool:
    """Return True if the task has failed or was rejected."""
    return task.status.state in (api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED)


def has_ended_by_itself(task: api.Task) -> bool:
    """Return True if the task has completed or failed, or was rejected."""
    return task.status.state == api.TASK_STATE_COMPLETE or has_failed(task)


def why_ended(status: api.TaskStatus) -> str:
    """Say how a task has ended by itself, on one line and without a full stop."""
    if status.state == api.TASK_STATE_COMPLETE:
        return "its command ended with exit code 0"
    return join_lines(status.err).rstrip(".") or "it failed"


def is_interrupted(task: api.Task) -> bool:
    """Return True if the task should run, but has ended with its machine."""
    return task.status.state == api.TASK_STATE_SHUTDOWN and is_desired_running(task)


def is_excused(task: api.Task) -> bool:
    """Return True if the task was interrupted, or couldn't start because of its node.

    Such a task is replaced whatever its restart policy says, and no update counts it as a failure.
    """
    if is_interrupted(task):
        return True
    return task.status.node_at_fault and has_failed(task) and task.failures < _EXCUSED_FAILURES_MAX


def is_yet_to_start(task: api.Task) -> bool:
    """Return True if the task isn't running yet, or a replacement will start in its place."""
    return task.status.state < api.TASK_STATE_RUNNING or (
        is_excused(task) and not task.running_at_ns
    )


def has_process(task: api.Task) -> bool:
    """Return True if the task was last seen starting or running. It may not be healthy yet."""
    return api.TASK_STATE_STARTING <= task.status.state <= api.TASK_STATE_RUNNING


def is_healthy(task: api.Task, spec: api.ServiceSpec) -> bool:
    """Return True if the task is running and passes its health check, if it has one."""
    if task.status.state != api.TASK_STATE_RUNNING:
        return False
    # Unless its health is advisory, a task is running only while it is healthy.
    is_advisory = spec.task.container.health_is_advisory
    return not is_advisory or task.status.container.health in ("", "healthy")


def runs_unhealthy(task: api.Task) -> bool:
    """Return True if an advisory health check fails. Any other check would end the task."""
    status = task.status
    return status.state == api.TASK_STATE_RUNNING and status.container.health == "unhealthy"


def health_remark(health: str) -> str:
    """Return the suffix that `docker ps` adds to a container's status, such as " (healthy)"."""
    return {"": "", "none": "", "starting": " (health: starting)"}.get(health, f" ({health})")


def describe_closed_ports(task: api.Task) -> str:
    """Return a text such as "nothing listens on port 80", or "" if all published ports are open."""
    ports = [str(port) for port in task.status.closed_ports.targets]
    return f"nothing listens on {name_all('port', ports)}" if ports else ""


def runs_as_desired(task: api.Task) -> bool:
    """Return True if the task runs, and is meant to."""
    return task.status.state == task.desired_state == api.TASK_STATE_RUNNING


def is_desired_running(task: api.Task) -> bool:
    """Return True if the task is meant to run, and so counts as a replica of its service."""
    return task.desired_state <= api.TASK_STATE_RUNNING


def data_of(task: api.Task) -> list[str]:
    """Return the local volumes and folders that an assigned task is known to use."""
    if not (task.volumes or task.status.data):
        return []
    return list(dict.fromkeys([*(volume.name for volume in task.volumes), *task.status.data]))


def container_name_of(task: api.Task) -> str:
    """Return Docker's name for the task's container: SERVICE.SLOT.ID, or SERVICE.NODE.ID."""
    return f"{task_name(task)}.{task.id}"


def has_exited(task: api.Task) -> bool:
    """Return True if the task's program was started and has ended with an exit code."""
    # A program that fails to start also gets an exit code, such as 127.
    status = task.status
    return status.container.HasField("exit_code") and status.cause != api.TASK_CAUSE_START
