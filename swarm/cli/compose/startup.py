"""Decide when a project's services have started, or that they can't start."""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Sequence
from contextlib import closing

import click

from swarm import api
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.service.change_flags import wait_limit_s
from swarm.client import Client
from swarm.client.operations.convergence import get_dependencies, quote_log
from swarm.client.operations.deployment_monitor import DeploymentMonitor
from swarm.client.operations.progress import Convergence
from swarm.client.operations.service_states import (
    ServiceState,
    ended_task_ids,
    follow_states,
    get_existing,
)
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import has_exited, has_failed, runs_unhealthy, slot_key


class Startup:
    """Tracks the startup of a project's services and prints their progress.

    Updates, and jobs that other services wait for, are judged by `DeploymentMonitor`, as in `stack
    deploy`. This class adds the rules of Docker Compose. A new container counts as started even if
    it exits right away, and the first container that can't be created is an error. With `must_run`,
    tasks must pass their health checks and trials, and any failed or unhealthy task is an error.

    `before` holds the state of the project's services before the command changed anything.
    `DeploymentMonitor` describes `scaling`.
    """

    def __init__(
        self,
        before: Sequence[ServiceState],
        *,
        must_run: bool = False,
        quiet: bool = False,
        scaling: bool = False,
    ) -> None:
        self.old_task_ids = ended_task_ids(before)
        self.running_before = {state.name for state in before if state.running_tasks}
        self._known_task_ids = {task.id for state in before for task in state.tasks}
        revisions = {(state.view.service.id, state.view.service.revision) for state in before}
        self._monitor = DeploymentMonitor(
            before,
            revisions,
            verify_s=math.inf if must_run else 0,
            scaling=scaling,
            checked_since_ns=0 if must_run else math.inf,
        )
        self._must_run = must_run
        self._quiet = quiet
        self._started: set[str] = set()
        self._message_by_service: dict[str, str] = {}

    def wait(self, client: Client, names: Collection[str], timeout_ns: int | None = None) -> None:
        """Wait until the services have started. Raise SwarmError on a failure or a timeout."""
        timeout_s = wait_limit_s(timeout_ns)
        began = time.monotonic()
        dependencies = get_dependencies(client, get_existing(client, names))
        followed = [*names, *(view.service.name for view in dependencies)]
        changes = follow_states(client, followed, lambda: self._monitor.trial_left_s)
        with closing(changes), quote_log(client):
            for states in changes:
                if removed := set(names) - {state.name for state in states} - self._started:
                    raise CliError(f"Service {min(removed)} was removed.")
                waiting = self.check(states, names)
                if not waiting:
                    self._warn_of_failures([state for state in states if state.name in names])
                    return
                if timeout_s is not None and time.monotonic() - began >= timeout_s:
                    raise self._monitor.build_timeout_error(waiting, timeout_s)

    def wait_for_dependencies(self, client: Client, name: str, others: Sequence[str]) -> None:
        """Wait until service `name` is no longer blocked by its dependencies, `others`.

        Raise SwarmError if a dependency fails.
        """
        with closing(follow_states(client, [*others, name])) as changes, quote_log(client):
            for states in changes:
                held = [state for state in states if state.view.service.held]
                if name not in (state.name for state in held):
                    return
                self._ingest_states(states)
                self._monitor.check_services([name])
                for state in held:
                    self._print_progress(state)

    def check(self, states: Sequence[ServiceState], names: Collection[str]) -> list[str]:
        """Print new progress messages, and return those of `names` that are still starting.

        `states` also holds their dependencies. Raise DeploymentError if one of them can't start.
        """
        self._ingest_states(states)
        unfinished = [s for s in states if s.name in names and s.name not in self._started]
        started = {state.name for state in unfinished if self._has_started(state)}
        # A service that has started is checked too if it may have started by rolling back.
        self._monitor.check_services(
            state.name
            for state in unfinished
            if state.name not in started or self._progress(state).view.rollback
        )
        self._started |= started
        for state in unfinished:
            self._print_progress(state)
            print_warnings(self._progress(state).warnings if state.name in started else ())
        return [state.name for state in unfinished if state.name not in started]

    def _ingest_states(self, states: Sequence[ServiceState]) -> None:
        self._monitor.ingest_states(states, time.time_ns())
        state_by_name = {state.name: state for state in states}
        for state in states:
            for needed in state.view.spec.depends_on if state.view.service.held else ():
                if needed.service_name in state_by_name:
                    self._check_dependency(state_by_name[needed.service_name], needed.condition)

    def _has_started(self, state: ServiceState) -> bool:
        if is_scheduled(state.view.service):
            return self._progress(state).converged
        is_update = state.name in self.running_before
        for task in self._failed_tasks(state, must_be_healthy=self._must_run or is_update):
            is_old = task.id in self._known_task_ids and runs_unhealthy(task)
            if self._must_run or not (is_old or _is_plain_exit(task)):
                message = f"container {state.label_of(task)} {_describe_failure(task)}"
                raise self._monitor.build_error(state, message, task)
        progress = self._progress(state)
        if progress.converged:
            return True
        is_awaited_job = progress.view.job and state.name in self._monitor.awaited_names
        if self._must_run or is_update or is_awaited_job or state.view.service.held:
            return False
        slots = {
            slot_key(task)
            for task in self._new_tasks(state)
            if task.status.state == api.TASK_STATE_RUNNING or has_exited(task)
        }
        return state.is_stopped or len(slots) >= progress.view.total > 0

    def _check_dependency(
        self, state: ServiceState, condition: api.DependencyCondition.ValueType
    ) -> None:
        must_be_healthy = condition == api.DEPENDENCY_CONDITION_HEALTHY
        for task in self._failed_tasks(state, must_be_healthy=must_be_healthy):
            if must_be_healthy or not has_exited(task):
                message = (
                    f"dependency failed to start: container {state.label_of(task)} "
                    f"{_describe_failure(task)}"
                )
            elif condition == api.DEPENDENCY_CONDITION_COMPLETED and state.is_finished:
                message = (
                    f'service "{state.short_name}" didn\'t complete successfully: exit '
                    f"{task.status.container.exit_code}"
                )
            else:
                continue
            raise self._monitor.build_error(state, message, task)

    def _new_tasks(self, state: ServiceState) -> list[api.Task]:
        revision = state.view.service.task_revision
        return [t for t in state.tasks if t.revision == revision and t.id not in self.old_task_ids]

    def _failed_tasks(
        self, state: ServiceState, *, must_be_healthy: bool = False
    ) -> list[api.Task]:
        """Return the new tasks that have failed, unless an update's failure action judges them."""
        update_state = state.view.service.update.state
        is_over = update_state in (api.UPDATE_STATE_NONE, api.UPDATE_STATE_COMPLETED)
        is_judged = state.name in self.running_before and not is_over
        return [
            task
            for task in self._new_tasks(state)
            if (has_failed(task) and not is_judged) or (must_be_healthy and runs_unhealthy(task))
        ]

    def _progress(self, state: ServiceState) -> Convergence:
        return self._monitor.progress_by_name[state.name]

    def _print_progress(self, state: ServiceState) -> None:
        view = self._progress(state).view
        message = self._progress(state).canary or view.message
        if state.name in self._started and not message:
            message = "" if state.is_scaled_to_zero else view.schedule or "started"
        elif state.name in self.running_before and not (message or view.schedule):
            message = f"{view.running} of {view.total} tasks are up to date"
        if message and message != self._message_by_service.get(state.name) and not self._quiet:
            click.echo(f"{state.name}: {message}", err=True)
        self._message_by_service[state.name] = message

    def _warn_of_failures(self, states: Sequence[ServiceState]) -> None:
        for state in states:
            for task in self._failed_tasks(state)[-1:]:
                click.echo(
                    f"warning: container {state.label_of(task)} {_describe_failure(task)}. See "
                    f"`swarmctl compose logs {state.short_name}`.",
                    err=True,
                )


def _is_plain_exit(task: api.Task) -> bool:
    """Return True if the task's program has ended by itself, and not for being unhealthy."""
    return has_exited(task) and task.status.cause != api.TASK_CAUSE_UNHEALTHY


def _describe_failure(task: api.Task) -> str:
    if runs_unhealthy(task) or task.status.cause == api.TASK_CAUSE_UNHEALTHY:
        return "is unhealthy"
    if not has_exited(task):
        return f"can't run: {task.status.err}"
    return f"exited ({task.status.container.exit_code})"
