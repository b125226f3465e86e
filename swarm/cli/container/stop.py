"""`swarmctl stop` and `kill`: how containers end, or are told something by a signal."""

from __future__ import annotations

import threading
from contextlib import suppress
from signal import SIGKILL

import click

from swarm import api
from swarm.cli.client.client import Client, NotFoundError
from swarm.cli.container.attach import Attachment
from swarm.cli.container.exec import container_task, running_tasks
from swarm.cli.container.list import (
    RUN_LABEL,
    find_container,
    has_ended,
    scale_to_zero,
    watch_tasks,
)
from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.flags import INT, STRING
from swarm.cli.framework.session import Session
from swarm.model.signals import signal_number
from swarm.model.units import NS_PER_SECOND

_GRACE_NS = 10 * NS_PER_SECOND
_FOREVER_NS = 10 * 365 * 24 * 3600 * NS_PER_SECOND
_DISCONNECT_HINT = "The signal may have been sent."


@click.command(
    "stop",
    cls=DockerCommand,
    usage="[OPTIONS] CONTAINER [CONTAINER...]",
    help="Stop one or more running containers",
)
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
    _parse_signal(signal or "SIGTERM")

    def stop_one(reference: str) -> None:
        view = find_container(client, reference)
        tasks = running_tasks(client, view.service.id)
        told = bool(tasks) and _stop_task(client, tasks[-1], view.spec, signal or "", timeout)
        with suppress(NotFoundError):  # --rm: it was removed as soon as it had ended
            if not told or view.spec.task.restart.condition != api.RESTART_CONDITION_NONE:
                scale_to_zero(client, view.service.id)
            _wait_until_ended(client, view.service.id)

    act_on_each(references, stop_one)


def _stop_task(
    client: Client, task: api.Task, spec: api.ServiceSpec, signal: str, timeout_s: int | None
) -> bool:
    """Whether it has ended by it. So its log and exit code are kept; a service without replicas has
    none."""
    grace_ns = grace_of(spec.task.container, timeout_s)
    try:
        send_signal(client, task, api.TaskSignal(name=signal, kill_after_ns=grace_ns))
    except CliError:
        return False
    return True


def grace_of(container: api.ContainerSpec, timeout_s: int | None) -> int:
    """Nanoseconds until it is killed. None: its own, below 0: for ever."""
    grace_ns = _GRACE_NS if timeout_s is None else timeout_s * NS_PER_SECOND
    if timeout_s is None and container.HasField("stop_grace_period_ns"):
        grace_ns = container.stop_grace_period_ns
    return min(grace_ns, _FOREVER_NS) if grace_ns >= 0 else _FOREVER_NS


@click.command(
    "kill",
    cls=DockerCommand,
    usage="[OPTIONS] CONTAINER [CONTAINER...]",
    help="Kill one or more running containers",
)
@click.option(
    "--signal", "-s", type=STRING, default="SIGKILL", help="Signal to send to the container"
)
@click.argument("references", metavar="CONTAINER", nargs=-1, required=True)
@click.pass_obj
def kill(session: Session, references: tuple[str, ...], signal: str) -> None:
    client, number = session.client, _parse_signal(signal)

    def kill_one(reference: str) -> None:
        task = container_task(client, reference)
        send_signal(client, task, api.TaskSignal(name=signal))
        _prevent_restart(client, task, number)

    act_on_each(references, kill_one)


def send_signal(client: Client, task: api.Task, signal: api.TaskSignal) -> None:
    """Raises CliError."""
    start = api.AttachStart(reference=task.id, exec=api.ExecCommand(signal=signal))
    ended = Attachment(client, start, stdin=False, where_lost=_DISCONNECT_HINT).run()
    if ended is None or ended.exit_code is None:
        raise CliError(ended.reason if ended is not None else "")


def _parse_signal(signal: str) -> int:
    """Its number. Raises CliError."""
    try:
        return signal_number(signal)
    except ValueError:
        raise CliError(f"invalid signal: {signal}") from None


def _prevent_restart(client: Client, task: api.Task, number: int) -> None:
    """What `run --restart` made would come again after a signal that ends it; a service's tasks are
    to. As in Docker, only SIGKILL ends it by force: who has not ended in time goes on."""
    request = api.GetServiceRequest(reference=task.service_id)
    with suppress(NotFoundError):  # --rm
        spec = client.ask(lambda stubs: stubs.control.GetService, request).service.spec
        is_end = number in (SIGKILL, signal_number(spec.task.container.stop_signal or "SIGTERM"))
        is_restarted = spec.task.restart.condition != api.RESTART_CONDITION_NONE
        if not (RUN_LABEL in spec.annotations.labels and is_end and is_restarted):
            return
        if number == SIGKILL or _has_ended_within(
            client, task, grace_of(spec.task.container, None)
        ):
            scale_to_zero(client, task.service_id)
        else:
            name = spec.annotations.name
            click.echo(
                f"{name} keeps running and restarts when it exits. Stop it with `swarmctl "
                f"stop {name}`.",
                err=True,
            )


def _has_ended_within(client: Client, task: api.Task, most_ns: int) -> bool:
    watching = client.clone()
    patience = threading.Timer(min(most_ns, _FOREVER_NS) / NS_PER_SECOND, watching.close)
    patience.daemon = True
    patience.start()
    try:
        tasks = watch_tasks(watching, task.service_id)
        return any(found.id == task.id and has_ended(found) for found in tasks)
    except (CliError, ValueError):
        return False
    finally:
        patience.cancel()
        watching.close()


def _wait_until_ended(client: Client, service_id: str) -> None:
    """Returns when none of its tasks runs any more."""
    seen = _RunningTasks()

    def request() -> api.WatchRequest:
        seen.reset()
        return api.WatchRequest(tables=[api.TABLE_TASK], service_id=service_id)

    answers = client.follow(lambda stubs: stubs.control.Watch, request)
    any(seen.all_ended(answer) for answer in answers)


class _RunningTasks:
    """Which tasks run, by what a watch answers."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._ids: set[str] = set()
        self._is_known = False

    def all_ended(self, answer: api.WatchResponse) -> bool:
        """Is it known after this answer that none runs?"""
        tasks = ((e.object.task, e.deleted) for e in answer.events if e.object.HasField("task"))
        for task, deleted in tasks:
            if deleted or has_ended(task):
                self._ids.discard(task.id)
            else:
                self._ids.add(task.id)
        self._is_known |= answer.current
        return self._is_known and not self._ids
