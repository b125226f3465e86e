"""Wait until services have converged, or until their containers are gone."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.logs import read_tail
from swarm.client.operations.waiting.deployment_monitor import (
    DeploymentError,
    DeploymentMonitor,
    describe_lost_task,
)
from swarm.client.operations.waiting.progress import Convergence, ServiceProgress
from swarm.client.operations.waiting.service_states import (
    ServiceState,
    await_change,
    follow_states,
    read_states,
    watch_changes,
)
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.services import defaults
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import is_terminal, task_name
from swarm.model.services.updates import is_rolling_back
from swarm.model.stacks.stacks import stack_of

# A single new service must stay up this long. It catches a bad setting, and keeps the command fast.
QUICK_VERIFY_S = 2.0
_LOG_LINES = 10


def wait_for_service(
    client: Client,
    reference: str,
    *,
    timeout_s: float | None = None,
    rollback_requested: bool = False,
    scaling: bool = False,
    on_progress: Callable[[ServiceProgress], object] = lambda _: None,
) -> Convergence:
    """Wait until a service has converged, and return its final progress.

    See `wait_for_services` for the errors. With `rollback_requested`, a rollback that has already
    begun isn't one. Pass `scaling` if the change has left the tasks' spec alone. An update that is
    paused or waits for a dependency then only causes a warning.
    """
    (progress,) = wait_for_services(
        client,
        [reference],
        timeout_s=timeout_s,
        rollback_requested=[reference] if rollback_requested or scaling else [],
        scaling=scaling,
        verify_s=QUICK_VERIFY_S,
        on_progress=lambda by_name: on_progress(next(iter(by_name.values())).view),
    ).values()
    return progress


def wait_for_services(
    client: Client,
    references: Sequence[str],
    *,
    timeout_s: float | None = None,
    rollback_requested: Collection[str] = (),
    scaling: bool = False,
    verify_s: float = math.inf,
    forgives_broken_checks: bool = False,
    is_release: bool = False,
    on_progress: Callable[[Mapping[str, Convergence]], object] = lambda _: None,
) -> dict[str, Convergence]:
    """Wait until the services have converged, and return their final progress by name.

    Raise SwarmError as soon as one of them fails, or a dependency that it waits for. This includes
    an update that is paused, rolled back or replaced by another one, and the end of `timeout_s`.
    The error ends with the failed task's log, and doesn't cancel the change. The services in
    `rollback_requested` may be in a rollback when the wait begins. `DeploymentMonitor` describes
    the other options.
    """
    deadline = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
    views = _get_services(client, references)
    names = [view.service.name for view in views]
    dependencies = get_dependencies(client, views)
    accepted = [v for v, r in zip(views, references, strict=True) if r in rollback_requested]
    # An earlier rollback of a dependency isn't a failure of this change.
    wanted = {(view.service.id, view.service.revision) for view in (*accepted, *dependencies)}
    # Only the tasks that this change creates must pass their health checks.
    since_ns = math.inf if scaling else max((view.spec_created_at_ns for view in views), default=0)

    def wake_in_s() -> float:
        return min(monitor.trial_left_s, deadline - time.monotonic())

    service_ids = [view.service.id for view in (*views, *dependencies)]
    stack = stack_of(views[0].spec.annotations.labels) if is_release and views else ""
    with (
        closing(follow_states(client, service_ids, wake_in_s)) as changes,
        quote_log(client, stack),
    ):
        states = next(changes)
        monitor = DeploymentMonitor(
            states,
            wanted,
            verify_s=verify_s,
            scaling=scaling,
            checked_since_ns=since_ns,
            forgives_broken_checks=forgives_broken_checks,
            is_release=is_release,
        )
        while True:
            _check_not_replaced(views, states)
            monitor.ingest_states(states, time.time_ns())
            progress_by_name = {name: monitor.progress_by_name[name] for name in names}
            on_progress(progress_by_name)
            monitor.check_services(names)
            waiting = [name for name in names if not progress_by_name[name].converged]
            if not waiting:
                return progress_by_name
            if timeout_s is not None and time.monotonic() >= deadline:
                raise monitor.build_timeout_error(waiting, timeout_s)
            states = next(changes)


def wait_for_dependencies(client: Client, name: str) -> None:
    """Wait until a service's dependencies let it start. Raise SwarmError if one of them fails."""
    (view,) = _get_services(client, [name])
    before = read_states(client, [view, *get_dependencies(client, [view])])
    revisions = {(state.view.service.id, state.view.service.revision) for state in before}
    monitor = DeploymentMonitor(before, revisions, verify_s=0, checked_since_ns=math.inf)
    service_ids = [state.view.service.id for state in before]
    with closing(follow_states(client, service_ids)) as changes, quote_log(client):
        for states in changes:
            if not any(state.name == name and state.view.service.held for state in states):
                return
            monitor.ingest_states(states, time.time_ns())
            monitor.check_services([name])


def _get_services(client: Client, references: Sequence[str]) -> list[api.ServiceView]:
    """Return the service for each reference."""
    views = client.services.get_existing(references)
    by_key = {key: view for view in views for key in (view.service.name, view.service.id)}
    found: list[api.ServiceView] = []
    for reference in references:
        by_prefix = (view for view in views if view.service.id.startswith(reference))
        if (view := by_key.get(reference) or next(by_prefix, None)) is None:
            raise NotFoundError(f"Service {reference} was removed.")
        found.append(view)
    return found


def get_dependencies(client: Client, views: Sequence[api.ServiceView]) -> list[api.ServiceView]:
    """Return the other services that the held ones among `views` depend on, also indirectly."""
    found = list(views)
    known_names = {view.service.name for view in views}
    for view in found:
        needed = {one.service_name for one in view.spec.depends_on if view.service.held}
        found += client.services.get_existing(sorted(needed - known_names))
        known_names |= needed
    return found[len(views) :]


def _check_not_replaced(first: Sequence[api.ServiceView], states: Sequence[ServiceState]) -> None:
    """Raise SwarmError if somebody else has removed one of the services or replaced its tasks."""
    service_by_name = {state.name: state.view.service for state in states}
    for old in (view.service for view in first):
        new = service_by_name.get(old.name)
        if new is None:
            raise NotFoundError(f"Service {old.name} was removed.")
        if new.task_revision != old.task_revision and not (
            is_rolling_back(new) or is_scheduled(new)
        ):
            raise SwarmError(
                f"Another update of service {old.name} has replaced this one. "
                f"See `swarmctl history service {old.name}`."
            )


@contextmanager
def quote_log(client: Client, stack: str = "") -> Generator[None]:
    """Add the last lines of the failed task's log to a DeploymentError from the block.

    The logs of the stack's changed services follow, if the managers suspect them.
    """
    try:
        yield
    except DeploymentError as error:
        lines = [error.message]
        own = [] if error.task is None else [error.task]
        others = [
            task
            for task in (_find_changed_tasks(client, stack) if stack else ())
            if all(task.service_id != one.service_id for one in own)
        ]
        for task in (*own, *others):
            if texts := read_tail(client, task.id, _LOG_LINES)[0]:
                lines += [f"The log of {task_name(task)} ends with:", *(f"  {t}" for t in texts)]
        raise DeploymentError("\n".join(lines), error.task) from None


def _find_changed_tasks(client: Client, stack: str) -> list[api.Task]:
    """Return the tasks whose logs may explain the stack's problems. A failed call returns none."""
    ids: list[str] = []
    with suppress(SwarmError):
        problems = client.cluster.check_health(api.CheckHealthRequest(stack=stack)).problems
        ids = [key for problem in problems for key in problem.changed_task_ids]
    return list(filter(None, (find_task(client, key) for key in dict.fromkeys(ids))))


def find_task(client: Client, task_id: str) -> api.Task | None:
    """Return the task that a problem names, or None. It may have been deleted since."""
    with suppress(NotFoundError):
        return client.tasks.get(task_id).task if task_id else None
    return None


def wait_for_removal(client: Client, service_ids: Sequence[str]) -> None:
    """Wait until the containers of removed services are gone.

    Raise SwarmError if one of their nodes is down, or takes much longer than the grace period.
    """
    if not service_ids:  # An empty filter would match all tasks.
        return
    started = time.monotonic()
    with watch_changes(client, *service_ids) as changes:
        while True:
            views = client.tasks.list(service_ids=service_ids)
            left = [view for view in views if not view.node_down]
            if not left:
                break
            grace_s = max(defaults.stop_grace_s(view.spec) for view in left)
            if time.monotonic() - started >= HANG_TIMEOUT_S + grace_s:
                names = ", ".join(sorted({view.task.service_name for view in left}))
                raise SwarmError(
                    f"Timed out waiting for the containers of {names} to stop. Their nodes keep "
                    "trying. Check the nodes with `swarmctl node ls`."
                )
            await_change(changes)
    check_stopped(views)


def check_stopped(views: Sequence[api.TaskView]) -> None:
    """Raise SwarmError if one of the tasks may still run, because its node is down."""
    if lost := [view.task for view in views if view.node_down and not is_terminal(view.task)]:
        raise SwarmError("\n".join(map(describe_lost_task, lost)))
