"""Checks of an agent's secrets, configs and host access that need nothing from other machines."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import RowKey
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.core.tasks.task import Phase, TaskStateMachine
from swarm.worker.runtime.driver import TaskFile, TaskRun

# Each secret or config holds a mark and its own name, so leaked or swapped data is easy to detect.
SECRET_MARK = b"the secret bytes of "
CONFIG_MARK = b"the bytes of "
# The team puts this into variables and configs.
PRIVATE_TEXT = "hunter2"
PASSWORD_HASH = f"{{SHA}}{PRIVATE_TEXT:A<27}="
_TO_PREPARE = (Phase.PREPARE_QUEUED, Phase.PREPARE_SAVING)


def list_files(container: api.ContainerSpec) -> list[RowKey]:
    secrets = [(api.TABLE_SECRET, one.secret_id) for one in container.secrets]
    return secrets + [(api.TABLE_CONFIG, one.config_id) for one in container.configs]


def list_host_access(container: api.ContainerSpec) -> set[str]:
    """Return the values of `swarmd --allow` that the container needs."""
    is_used_by_kind = {
        "privileged": container.privileged,
        "devices": container.devices or container.device_requests,
        "host-pid": container.host_pid,
        "host-ipc": container.host_ipc,
    }
    return {kind for kind, is_used in is_used_by_kind.items() if is_used}


def check_given(name: str, core: AgentCore, is_removed: Callable[[str], bool]) -> None:
    """Check that the agent has the secrets and configs of each task it is about to prepare.

    `is_removed` takes a service's id. `stack rm` deletes secrets before their tasks are stopped.
    """
    for life in core.tasks.values():
        if life.phase not in _TO_PREPARE or not life.served or life.withdrawn:
            continue
        if life.spec is None or not is_desired_running(life.task) or is_terminal(life.task):
            continue
        held = {
            api.TABLE_SECRET: core.dependencies.secrets,
            api.TABLE_CONFIG: core.dependencies.configs,
        }
        for table, key in list_files(life.spec.task.container):
            if key not in held[table] and not is_removed(life.task.service_id):
                raise Violation(
                    "a task has its secrets and configs before it is prepared",
                    f"{name} lacks {key} for task {short_id(life.id)}",
                )


def check_held(name: str, core: AgentCore) -> None:
    """Check that the agent holds only secrets and configs that its tasks refer to."""
    held = [*core.dependencies.secrets, *core.dependencies.configs]
    if not held:
        return
    named = {
        key
        for life in core.tasks.values()
        if life.spec is not None
        for _, key in list_files(life.spec.task.container)
    }
    for key in held:
        if key not in named:
            raise Violation("a node holds what its tasks need", f"{name} holds {key}")


def check_task_files(task_id: str, laid: Iterable[TaskFile]) -> None:
    """Check that each secret and config given to a task has the right content."""
    for file in laid:
        mark = SECRET_MARK if file.target.startswith("/run/secrets/") else CONFIG_MARK
        if file.data != mark + file.target.rpartition("/")[2].encode():
            raise Violation("a task is given its own files", f"{task_id}: {file.target}")


def check_message(node: str, message: api.ManagerMessage) -> None:
    if PASSWORD_HASH.encode() in message.SerializeToString():
        raise Violation("no agent gets a domain's password", f"{node} gets its hash")


def check_row(node: str, kind: str, value: bytes) -> None:
    """Check that a row written to the agent's database contains no secret data."""
    if SECRET_MARK in value:
        raise Violation("no secret on a worker's disk", f"{node}: a row of kind {kind}")


def check_allowed(name: str, run: TaskRun, allowed: Collection[str]) -> None:
    """Raise Violation if a container on machine `name` needs host access that isn't allowed."""
    if missing := sorted(list_host_access(run.container).difference(allowed)):
        raise Violation(
            "an agent gives only the host access that it allows",
            f"task {short_id(run.task_id)} gets {missing} on {name}",
        )


def check_stop(life: TaskStateMachine, grace_s: float, signal: str) -> None:
    """Check that only a user changes a task's stop signal, or extends its grace period."""
    if life.spec is None or life.task.HasField("stop"):
        return
    if signal or grace_s > life.spec.task.container.stop_grace_period_ns / 1e9 + 0.01:
        raise Violation(
            "a task stops with its own signal and grace period",
            f"task {short_id(life.id)} gets {signal!r} and {grace_s:g} s",
        )


def check_all_stopped(name: str, running_ids: list[str]) -> None:
    if running_ids:
        raise Violation("a shutdown stops every container", f"{name} still runs {running_ids[0]}")


def check_not_complete(report: api.StatusReport, interrupted_ids: set[str]) -> None:
    for update in report.updates:
        if update.task_id in interrupted_ids and update.status.state == api.TASK_STATE_COMPLETE:
            raise Violation("an interrupted task isn't done", f"task {update.task_id} is complete")
