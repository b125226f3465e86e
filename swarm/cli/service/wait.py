"""Waiting for a service to become what its spec says, while showing how far it is.

A watch says that something changed, and what is then read is shown. Where the watch is silent
the state is read anyway, so that a manager that hangs costs two seconds.
"""

from __future__ import annotations

import contextlib
import functools
import queue
import shutil
import sys
import threading
import time
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType

import click

from swarm import api
from swarm.cli.client.client import Client, NotFoundError
from swarm.cli.framework.errors import CliError
from swarm.cli.output.progress import ServiceProgress, ServiceView, SlotView
from swarm.manager.core.orchestrator.restart import furthest_per_slot, should_restart
from swarm.model.docker.words import TASK_STATE
from swarm.model.modes import desired_tasks, is_job
from swarm.model.units import NS_PER_SECOND, format_duration, truncate_id

DEFAULT_TIMEOUT_S = 300.0
_POLL_S = 2.0
_IN_PROGRESS = (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_ROLLBACK_STARTED)
_ROLLBACK_STATES = (
    api.UPDATE_STATE_ROLLBACK_STARTED,
    api.UPDATE_STATE_ROLLBACK_PAUSED,
    api.UPDATE_STATE_ROLLBACK_COMPLETED,
)
_COMPLETED = (api.UPDATE_STATE_COMPLETED, api.UPDATE_STATE_ROLLBACK_COMPLETED)
_STILL_STOPPING = "waiting for the previous task to stop"
_EXITED_ZERO = "its command ended with exit code 0, so it is restarted"
_DEBOUNCE_S = 0.05
"""Between two reads, however many changes there are."""


@dataclass(frozen=True)
class Convergence:
    """What a service's tasks amount to.

    `failure`: how the last task ended in a slot that does not run, "" where none did.
    `ended`: why waiting is in vain, as the update was paused or rolled back; "" otherwise.
    """

    view: ServiceView
    converged: bool
    failure: str = ""
    ended: str = ""


def check_convergence(
    service: api.ServiceView,
    tasks: Iterable[api.Task],
    *,
    left_as_is: Collection[str] = (),
    rollback_requested: bool = False,
) -> Convergence:
    """Return how far the service is. `tasks` are those on nodes that are not down.

    It has converged when an update is over and every wanted task runs what the spec says. A task
    that was to run once may have done so. A task that an update has `left_as_is` (ids) may run an
    older spec. A task that finds no node is only waited for if no update has come past it.
    `rollback_requested`: a rollback was asked for. Pure.
    """
    all_tasks = list(tasks)
    if is_job(service.spec):
        return _check_job(service, all_tasks)
    wanted = [task for task in all_tasks if task.desired_state <= api.TASK_STATE_RUNNING]
    is_global = service.spec.HasField("global")
    newest = service.service.task_revision
    of_spec = [task for task in all_tasks if task.revision == newest or task.id in left_as_is]
    current = _one_per_slot(
        [task for task in of_spec if task.desired_state <= api.TASK_STATE_RUNNING], is_global
    )
    over = _not_restarted(service, of_spec, current)
    done = [task for task in over if _ran_once(service, task)]
    shown = sorted([*current, *done], key=lambda task: (task.slot, task.node_id))
    slots_in_use = {_slot_key(task) for task in (*wanted, *done)}
    total = desired_tasks(service.spec, len(slots_in_use))
    running = sum(task.status.state == api.TASK_STATE_RUNNING for task in current)
    slots = _slot_views(
        shown, total, is_global, _exit_reasons(of_spec) | _stopping_slots(all_tasks)
    )
    update = service.service.update
    pending = service.service.pending.message
    homeless = _count_unplaced(current) if pending and update.state in _COMPLETED else 0
    all_run = running + homeless == len(wanted)
    is_to_come = is_global and not total and not service.no_node
    settled = all_run and running + homeless + len(done) == total and not is_to_come
    view = ServiceView(
        running=running + len(done),
        total=total,
        slots=slots,
        message=service.no_node or pending or _dependency_note(service),
        rollback=update.state in _ROLLBACK_STATES,
        rollback_message=update.message
        if update.state == api.UPDATE_STATE_ROLLBACK_STARTED
        else "",
        verify_seconds=_monitor_s(service) if settled and update.state in _IN_PROGRESS else None,
    )
    converged = settled and update.state not in _IN_PROGRESS
    failure = "" if converged else _last_failure(of_spec, current)
    old = [t for t in wanted if t.status.state == api.TASK_STATE_RUNNING and t not in of_spec]
    ended = _update_failure(service, all_tasks, len(old), rollback_requested=rollback_requested)
    if service.service.HasField("quarantine"):
        ended = f"service {service.service.name}: {service.service.quarantine.reason}"
    if not (converged or ended) and all_run and update.state not in _IN_PROGRESS:
        failed = [task for task in over if task not in done]
        if failed and running + len(over) >= total:
            name, status = service.service.name, failed[0].status
            ended = (
                f"Service {name}: a task ended and won't be restarted "
                f"({status.err or status.message}). See `swarmctl service logs {name}`, or "
                f"run it again with `swarmctl service update --force {name}`."
            )
    return Convergence(view, converged, failure, ended)


def progress_of(
    service: api.ServiceView, tasks: Iterable[api.TaskView], *, rollback_requested: bool = False
) -> Convergence:
    """Return how far the service is, from what a manager says of it and of all its tasks."""
    views = list(tasks)
    left_as_is = {view.task.id for view in views if view.left_as_is}
    return check_convergence(
        service, known_tasks(views), left_as_is=left_as_is, rollback_requested=rollback_requested
    )


def known_tasks(tasks: Iterable[api.TaskView]) -> list[api.Task]:
    """Leave out the tasks that a node which is down may run still."""
    return [
        v.task for v in tasks if not v.node_down or v.task.status.state > api.TASK_STATE_RUNNING
    ]


def _not_restarted(
    service: api.ServiceView, tasks: Iterable[api.Task], current: Iterable[api.Task]
) -> list[api.Task]:
    """The last tasks of slots that get no other one, as the restart policy says."""
    filled = {_slot_key(task) for task in current}
    ended = [
        task
        for task in tasks
        if task.desired_state == api.TASK_STATE_SHUTDOWN and _slot_key(task) not in filled
    ]
    newest = _one_per_slot(ended, service.spec.HasField("global"))
    return [task for task in newest if not should_restart(task, service.spec.task.restart)]


def _ran_once(service: api.ServiceView, task: api.Task) -> bool:
    to_run_on = service.spec.task.restart.condition == api.RESTART_CONDITION_ANY
    return task.status.state == api.TASK_STATE_COMPLETE and not to_run_on


def _check_job(service: api.ServiceView, tasks: Iterable[api.Task]) -> Convergence:
    """Converged: every slot ran to completion, since the last update of the job."""
    of_iteration = [task for task in tasks if task.revision == service.service.task_revision]
    per_node = service.spec.HasField("global_job")
    current = furthest_per_slot(of_iteration)
    total = len(current) if per_node else service.spec.replicated_job.total_completions
    complete = sum(task.status.state == api.TASK_STATE_COMPLETE for task in current)
    active = [
        task
        for task in current
        if task.desired_state <= api.TASK_STATE_RUNNING
        and task.status.state < api.TASK_STATE_COMPLETE
    ]
    view = ServiceView(
        running=complete,
        total=total,
        slots=_slot_views(current, total, per_node),
        message=service.no_node or service.service.pending.message,
        job=True,
        active=0 if per_node else len(active),
        active_max=0
        if per_node
        else min(total - complete, service.spec.replicated_job.max_concurrent),
    )
    converged = complete == total and not (per_node and not total and not service.no_node)
    return Convergence(view, converged, "" if converged else _last_failure(of_iteration, active))


def _monitor_s(service: api.ServiceView) -> int:
    back = service.service.update.state in _ROLLBACK_STATES
    config = service.spec.rollback if back else service.spec.update
    return -(-config.monitor_ns // NS_PER_SECOND)


def _update_failure(
    service: api.ServiceView,
    tasks: Iterable[api.Task],
    old_running: int,
    *,
    rollback_requested: bool,
) -> str:
    """Return why an update has failed, or "" if it hasn't. It begins with Docker's own words.

    `old_running`: how many tasks still run an older version.
    """
    name, update = service.service.name, service.service.update
    why = _why_update_failed(update, tasks)
    if update.state == api.UPDATE_STATE_PAUSED:
        parts = [f"service update paused: {why}."]
        if old_running:
            run = "task still runs" if old_running == 1 else "tasks still run"
            parts.append(f"{old_running} {run} the old version.")
        if service.service.previous_revision:
            parts.append(f"Undo the update with `swarmctl service rollback {name}`.")
        return " ".join(parts)
    if update.state == api.UPDATE_STATE_ROLLBACK_PAUSED:
        return f"service rollback paused: {why}. See `swarmctl service ps {name}`."
    if update.state == api.UPDATE_STATE_ROLLBACK_COMPLETED and not rollback_requested:
        return f"service update rolled back: {why}."
    return ""


def _why_update_failed(update: api.UpdateStatus, tasks: Iterable[api.Task]) -> str:
    """Return the error of the task that the update's message names, or else that message."""
    for task in filter(lambda task: task.id, tasks):
        _, named, rest = update.message.partition(task.id)
        if named and (error := _why_ended(task)):
            return f"{' '.join(error.split()).rstrip('.')}{rest}"
    return update.message.rstrip(".")


def _dependency_note(service: api.ServiceView) -> str:
    """What a service whose tasks are held back waits for."""
    return f"waits for {' and '.join(service.waits_for)}" if service.waits_for else ""


def _last_failure(tasks: Iterable[api.Task], current: Iterable[api.Task]) -> str:
    """Of tasks in slots whose current one does not run."""
    running = {_slot_key(task) for task in current if task.status.state == api.TASK_STATE_RUNNING}
    failed = [task for task in tasks if _why_ended(task) and _slot_key(task) not in running]
    last = max(failed, key=lambda task: task.status.timestamp_ns, default=None)
    return _why_ended(last) if last is not None else ""


def _why_ended(task: api.Task) -> str:
    """Also of one that did not fail: whoever waits for it to run wonders why it does not."""
    return task.status.err or (_EXITED_ZERO if task.status.state == api.TASK_STATE_COMPLETE else "")


def _exit_reasons(tasks: Iterable[api.Task]) -> dict[tuple[int, str], str]:
    """Of each slot, why its last task that has ended did."""
    ended = (task for task in tasks if task.status.state > api.TASK_STATE_RUNNING)
    by_time = sorted(ended, key=lambda task: task.status.timestamp_ns)
    return {_slot_key(task): _why_ended(task) for task in by_time}


def _stopping_slots(tasks: Iterable[api.Task]) -> dict[tuple[int, str], str]:
    """Slots with a task that was told to stop, and runs still."""
    return {
        _slot_key(task): _STILL_STOPPING
        for task in tasks
        if task.desired_state > api.TASK_STATE_RUNNING
        and task.status.state <= api.TASK_STATE_RUNNING
    }


def _count_unplaced(tasks: Iterable[api.Task]) -> int:
    """Return how many tasks have no node to run on."""
    return sum(
        task.status.state < api.TASK_STATE_ASSIGNED and task.desired_state == api.TASK_STATE_RUNNING
        for task in tasks
    )


def _slot_key(task: api.Task) -> tuple[int, str]:
    """Of a global service the node is the slot."""
    return (task.slot, "" if task.slot else task.node_id)


def _one_per_slot(tasks: Iterable[api.Task], is_global: bool) -> list[api.Task]:
    """The newest of each slot, in the slots' order."""
    slots: dict[object, api.Task] = {}
    for task in sorted(tasks, key=lambda task: (task.meta.created_at_ns, task.id)):
        slots[task.node_id if is_global else task.slot] = task
    return sorted(slots.values(), key=lambda task: (task.slot, task.node_id))


def _slot_views(
    tasks: Sequence[api.Task],
    total: int,
    is_global: bool,
    ends: Mapping[tuple[int, str], str] = MappingProxyType({}),
) -> list[SlotView]:
    """One line a slot; slots of a replicated service are counted from 1, whatever their number.
    While a task waits for the restart delay, it is shown how the one before it ended: `ends`."""
    shown: list[SlotView] = []
    for number, task in enumerate(tasks, start=1):
        name = truncate_id(task.node_id) if is_global else f"{number}/{total}"
        is_held = task.desired_state == api.TASK_STATE_READY
        error = task.status.err or (ends.get(_slot_key(task), "") if is_held else "")
        shown.append(SlotView(name, TASK_STATE.name_of(task.status.state), error))
    if not is_global:
        missing = range(len(tasks) + 1, total + 1)
        shown += [SlotView(f"{number}/{total}") for number in missing]
    return shown


def wait_for_service(
    client: Client,
    service_id: str,
    name: str,
    *,
    quiet: bool = False,
    timeout_s: float | None = None,
    rollback_requested: bool = False,
) -> bool:
    """Show progress until the service has converged. False: Ctrl-C has ended the waiting, not the
    work.

    Without a terminal, or with `timeout_s`, it ends after a while with a CliError; so it does where
    the service is removed meanwhile, and where its update is paused, or rolled back without having
    been `rollback_requested`.
    """
    tty = sys.stdout.isatty()
    if timeout_s is None and not tty:
        timeout_s = DEFAULT_TIMEOUT_S
    width = shutil.get_terminal_size().columns if tty else 80
    progress = ServiceProgress(sys.stdout, tty=tty, quiet=quiet, width=width)
    try:
        with _watch_changes(client, service_id) as bell:
            read = functools.partial(
                _read_progress, client, service_id, name, rollback_requested=rollback_requested
            )
            seen = _poll_service(read, name, progress, bell, timeout_s)
    except KeyboardInterrupt:
        click.echo("Operation continuing in background.")
        click.echo(f"Use `swarmctl service ps {name}` to check progress.")
        return False
    progress.finish("job complete" if seen.view.job else f"verify: Service {name} converged")
    if quiet and seen.view.message:
        click.echo(f"service {name}: {seen.view.message}", err=True)
    return True


def _poll_service(
    read: Callable[[], Convergence],
    name: str,
    progress: ServiceProgress,
    bell: queue.Queue[None],
    timeout_s: float | None,
) -> Convergence:
    started = time.monotonic()
    while True:
        seen = read()
        progress.update(seen.view)
        if seen.ended:
            raise CliError(seen.ended)
        if seen.converged:
            return seen
        waited = time.monotonic() - started
        if timeout_s is not None and waited >= timeout_s:
            raise CliError(_timeout_message(name, seen, timeout_s))
        left = _POLL_S if timeout_s is None else min(_POLL_S, timeout_s - waited)
        _await_change(bell, left)


def _await_change(bell: queue.Queue[None], most_s: float) -> None:
    """A change, and those that come with it; or `most_s` in silence."""
    with contextlib.suppress(queue.Empty):
        bell.get(timeout=most_s)
        time.sleep(_DEBOUNCE_S)
        while True:
            bell.get_nowait()


def _read_progress(
    client: Client, service_id: str, name: str, *, rollback_requested: bool
) -> Convergence:
    try:
        service, tasks = _read_state(client, service_id)
    except NotFoundError as error:
        raise CliError(f"Service {name} was removed.") from error
    return progress_of(service, tasks, rollback_requested=rollback_requested)


def _read_state(client: Client, service_id: str) -> tuple[api.ServiceView, list[api.TaskView]]:
    answer = client.ask(
        lambda stubs: stubs.control.GetService, api.GetServiceRequest(reference=service_id)
    )
    tasks = client.ask(
        lambda stubs: stubs.control.ListTasks, api.ListTasksRequest(service_ids=[service_id])
    ).tasks
    return answer.service, list(tasks)


def _timeout_message(name: str, seen: Convergence, timeout_s: float) -> str:
    view = seen.view
    errors = [slot.error for slot in view.slots if slot.error]
    reason = view.message or next(iter(errors), seen.failure) or "tasks are still starting"
    waited = format_duration(int(timeout_s * NS_PER_SECOND))
    done = "complete" if view.job else "running"
    why = " ".join(reason.split()).rstrip(".")
    return (
        f"Service {name} is not ready after {waited}: {view.running} of {view.total} tasks "
        f"are {done}: {why}. It keeps trying. See `swarmctl service ps "
        f"{name}`, or remove it with `swarmctl service rm {name}`."
    )


@contextlib.contextmanager
def _watch_changes(client: Client, service_id: str) -> Generator[queue.Queue[None]]:
    """A queue that gets an item for each change of the service and its tasks, while it lasts."""
    bell: queue.Queue[None] = queue.Queue()
    watcher = client.clone()
    request = api.WatchRequest(tables=[api.TABLE_SERVICE, api.TABLE_TASK], service_id=service_id)

    def watch() -> None:
        # A watch that can't be had only makes the display slower.
        with contextlib.suppress(CliError, ValueError):
            for _ in watcher.follow(lambda stubs: stubs.control.Watch, lambda: request):
                bell.put(None)

    threading.Thread(target=watch, name="watch", daemon=True).start()
    try:
        yield bell
    finally:
        watcher.close()
