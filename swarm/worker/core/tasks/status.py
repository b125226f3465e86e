"""Task statuses and error messages, worded as in Docker Swarm."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from swarm import api
from swarm.worker.runtime.driver import Exit, Started

# These limits keep a status small, because it is stored for every task.
_WORDS_MAX, _WORD_LENGTH_MAX = 32, 256


class Failure(NamedTuple):
    """The fields of a TaskStatus that say why the task has failed."""

    error: str
    cause: api.TaskCause.ValueType = api.TASK_CAUSE_OTHER
    node_at_fault: bool = False
    has_exited: bool = False


def next_status(
    previous: api.TaskStatus,
    state: api.TaskState.ValueType,
    at_ns: int,
    started: Started | None,
    endpoints: Sequence[api.PortEndpoint],
) -> api.TaskStatus:
    """Return a status for the new state that keeps the previous container details."""
    status = api.TaskStatus(state=state, timestamp_ns=at_ns, message=previous.message)
    status.data.extend(previous.data)
    status.found_paths.extend(previous.found_paths)
    status.path_kinds.update(previous.path_kinds)
    status.declared_paths.extend(previous.declared_paths)
    status.started_without_port = previous.started_without_port
    status.served_ports.extend(previous.served_ports)
    status.awaits_ports = previous.awaits_ports and state == api.TASK_STATE_RUNNING
    status.never_started = (
        previous.state < api.TASK_STATE_STARTING and state > api.TASK_STATE_RUNNING
    )
    if state == api.TASK_STATE_RUNNING and previous.HasField("closed_ports"):
        status.closed_ports.CopyFrom(previous.closed_ports)
    if previous.HasField("container"):
        status.container.CopyFrom(previous.container)
    if started is not None:
        status.container.container_id = started.container_id
        status.container.pid = started.pid
    status.endpoints.extend(endpoints)
    return status


def image_command(command: Sequence[str], container: api.ContainerSpec) -> Sequence[str]:
    """Return the part of a command line that comes from the image's ENTRYPOINT and CMD.

    Arguments set in the container spec are left out, and the result is truncated for display.
    """
    own_words = len(command) if container.command else len(container.args)
    words = command[: max(len(command) - own_words, 0)]
    return [word[:_WORD_LENGTH_MAX] for word in words[:_WORDS_MAX]]


def failure_of(end: Exit) -> Failure:
    """Return the failure of a task whose container exited unsuccessfully.

    Sources: swarmkit agent/exec/errors.go, moby exitError.
    """
    if end.exit_code is None:
        return Failure(f"task: {end.message or 'nobody saw how it ended'}")
    error = f"task: non-zero exit ({end.exit_code})"
    if end.oom:
        return Failure(f"{error}: out of memory", api.TASK_CAUSE_OUT_OF_MEMORY, has_exited=True)
    return Failure(f"{error}: {end.message}" if end.message else error, has_exited=True)
