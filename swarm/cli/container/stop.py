"""The `swarmctl stop` and `kill` commands."""

from __future__ import annotations

from contextlib import suppress
from signal import SIGKILL

import click

from swarm import api
from swarm.cli.container.attach import Attachment
from swarm.cli.container.exec import container_task, running_tasks
from swarm.cli.container.list import find_container, scale_to_zero
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.flags import INT, STRING
from swarm.cli.framework.session import Session
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.containers import await_end
from swarm.model import defaults
from swarm.model.containers import Container
from swarm.model.signals import signal_number
from swarm.model.stacks import RUN_LABEL
from swarm.model.tasks import is_terminal
from swarm.model.units import NS_PER_SECOND

_FOREVER_NS = 10 * 365 * 24 * 3600 * NS_PER_SECOND
_DISCONNECT_HINT = "The signal may have been sent."


@click.command("stop", cls=DockerCommand, help="Stop one or more running containers")
@click.option("--signal", "-s", type=STRING, help="Signal to send to the container")
@click.option(
    "--time",
    "--timeout",
    "-t",
    "timeout",
    type=INT,
    help="Seconds to wait before killing the container",
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def stop(
    session: Session, references: tuple[str, ...], signal: str | None, timeout: int | None
) -> None:
    client = session.client
    parse_signal(signal or "SIGTERM")

    def stop_one(reference: str) -> None:
        stop_container(client, find_container(client, reference), signal or "", timeout)

    act_on_each(references, stop_one)


def stop_container(
    client: Client, container: Container, signal: str, timeout_s: int | None
) -> None:
    """Stop a container, prevent it from restarting, and wait until it has exited."""
    service_id, spec = container.service.id, container.spec
    if spec.unstarted:
        return
    tasks = running_tasks(client, service_id)
    stopped = bool(tasks) and _stop_task(client, tasks[-1], spec, signal, timeout_s)
    with suppress(NotFoundError):  # With --rm, the container may be gone already.
        if not stopped or spec.task.restart.condition != api.RESTART_CONDITION_NONE:
            scale_to_zero(client, service_id)
        if container.state != "dead":  # A node that is down can't report the exit.
            _wait_until_ended(client, service_id)


def _stop_task(
    client: Client, task: api.Task, spec: api.ServiceSpec, signal: str, timeout_s: int | None
) -> bool:
    """Stop a task with a signal, and return True on success.

    Unlike scaling the service to zero, this lets the caller choose the signal and the grace period.
    """
    grace_ns = grace_of(spec.task.container, timeout_s)
    try:
        send_signal(client, task, api.TaskSignal(name=signal, kill_after_ns=grace_ns))
    except SwarmError:
        return False
    return True


def grace_of(container: api.ContainerSpec, timeout_s: int | None) -> int:
    """Return how many nanoseconds to wait before killing a container.

    If `timeout_s` is None, use the container's own grace period. A negative value means forever.
    """
    grace_ns = defaults.STOP_GRACE_PERIOD_NS if timeout_s is None else timeout_s * NS_PER_SECOND
    if timeout_s is None and container.HasField("stop_grace_period_ns"):
        grace_ns = container.stop_grace_period_ns
    return min(grace_ns, _FOREVER_NS) if grace_ns >= 0 else _FOREVER_NS


@click.command("kill", cls=DockerCommand, help="Kill one or more running containers")
@click.option(
    "--signal", "-s", type=STRING, default="SIGKILL", help="Signal to send to the container"
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def kill(session: Session, references: tuple[str, ...], signal: str) -> None:
    client = session.client
    parse_signal(signal)
    act_on_each(references, lambda name: kill_task(client, container_task(client, name), signal))


def kill_task(client: Client, task: api.Task, signal: str) -> None:
    """Send a signal to a task. If that stops a `swarmctl run` container, prevent its restart.

    As in Docker, wait for the task to end if the signal is SIGKILL.
    """
    number = parse_signal(signal)
    send_signal(client, task, api.TaskSignal(name=signal))
    _prevent_restart(client, task, number)
    if number == SIGKILL:
        await_end(client, Container.of_task(api.TaskView(task=task)), task.id)


def send_signal(client: Client, task: api.Task, signal: api.TaskSignal) -> None:
    """Send a signal to a task's main process, or raise CliError."""
    start = api.AttachStart(reference=task.id, exec=api.ExecCommand(signal=signal))
    ended = Attachment(client, start, stdin=False, disconnect_hint=_DISCONNECT_HINT).run()
    if ended is None or ended.exit_code is None:
        raise CliError(ended.reason if ended is not None else "")


def parse_signal(signal: str) -> int:
    """Return the number of a signal, or raise CliError if the name is unknown."""
    try:
        return signal_number(signal)
    except ValueError:
        raise CliError(f"invalid signal: {signal}") from None


def _prevent_restart(client: Client, task: api.Task, number: int) -> None:
    """Keep a killed `run --restart` container from being restarted.

    Tasks of ordinary services still restart. As in Docker, a container that ignores its stop signal
    keeps running.
    """
    with suppress(NotFoundError):  # With --rm, the container may be gone already.
        container = Container.of_service(client.services.get(task.service_id), ())
        spec = container.spec
        is_end = number in (SIGKILL, signal_number(spec.task.container.stop_signal or "SIGTERM"))
        is_restarted = spec.task.restart.condition != api.RESTART_CONDITION_NONE
        if not (RUN_LABEL in spec.annotations.labels and is_end and is_restarted):
            return
        grace_s = grace_of(spec.task.container, None) / NS_PER_SECOND
        if number == SIGKILL or await_end(client, container, task.id, grace_s) is not None:
            scale_to_zero(client, task.service_id)
        else:
            name = spec.annotations.name
            click.echo(
                f"{name} keeps running and restarts when it exits. Stop it with `swarmctl "
                f"stop {name}`.",
                err=True,
            )


def _wait_until_ended(client: Client, service_id: str) -> None:
    """Block until all tasks of the service have ended."""
    seen = _RunningTasks()

    def request() -> api.WatchRequest:
        seen.reset()
        return api.WatchRequest(tables=[api.TABLE_TASK], service_id=service_id)

    answers = client.cluster.watch(request)
    any(seen.all_ended(answer) for answer in answers)


class _RunningTasks:
    """Tracks which tasks are running, based on watch events."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._ids: set[str] = set()
        self._is_known = False

    def all_ended(self, answer: api.WatchResponse) -> bool:
        """Apply a watch response, and return True once all tasks are known to have ended."""
        tasks = ((e.object.task, e.deleted) for e in answer.events if e.object.HasField("task"))
        for task, deleted in tasks:
            if deleted or is_terminal(task):
                self._ids.discard(task.id)
            else:
                self._ids.add(task.id)
        self._is_known |= answer.current
        return self._is_known and not self._ids
