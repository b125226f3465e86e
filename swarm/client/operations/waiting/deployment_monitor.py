"""Decide from successive readings of services whether a change to them has succeeded or failed.

`swarm.model.services.health` says whether a service works. This module adds what belongs to one
command: the failures that it ignores, and when it gives up. It makes no calls and reads no clock.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.waiting.progress import Convergence, progress_of, timeout_message
from swarm.client.operations.waiting.service_states import ServiceState, ended_task_ids
from swarm.model.services import defaults
from swarm.model.services.containers import is_container
from swarm.model.services.health import Phase, ReplicaState
from swarm.model.services.tasks import (
    SlotKey,
    container_name_of,
    is_desired_running,
    is_terminal,
    slot_key,
    why_ended,
)
from swarm.model.services.updates import (
    awaited_to_complete,
    describe_canary,
    has_canary,
    in_progress,
    is_canary_waiting,
    is_paused,
    last_of_update,
)
from swarm.model.time.durations import NS_PER_SECOND

# The wait ends after this many failures in a row of a replica that would be restarted forever.
JOB_FAILURES_MAX = 3
# A server gets more tries than a job, because it often exits until its database accepts clients.
_SERVICE_FAILURES_MAX = 5
_EXIT_CODE_OF_KILL = 137


class DeploymentError(SwarmError):
    """A change has failed. `task` is the task whose log may say why."""

    def __init__(self, message: str, task: api.Task | None = None) -> None:
        super().__init__(message)
        self.task = task


class DeploymentMonitor:
    """Judges services while a command waits for them.

    `before` holds their earlier states. Tasks that had ended by then don't count, because the user
    may have removed the cause. A rollback is a failure, unless it led to a pair of service ID and
    revision in `wanted_revisions`.

    A new task must stay up for the service's `--update-monitor`. `verify_s` shortens that time for
    replicas that haven't failed. With `scaling`, the change has left the tasks' spec alone, so it
    needn't wait for an update that is paused, held or has a canary. An update whose canaries run
    has converged, and so have the services that wait for it. `Criteria` has `checked_since_ns`
    and `forgives_broken_checks`. If the change `is_release`, errors name no remedy for a single
    service, because the stack's verdict has one.
    """

    def __init__(
        self,
        before: Sequence[ServiceState],
        wanted_revisions: Collection[tuple[str, int]] = (),
        *,
        verify_s: float = math.inf,
        scaling: bool = False,
        checked_since_ns: float = 0,
        forgives_broken_checks: bool = False,
        is_release: bool = False,
    ) -> None:
        self._counted_ids = ended_task_ids(before)
        self._wanted_revisions = wanted_revisions
        self._verify_s = verify_s
        self._scaling = scaling
        self._is_release = is_release
        self._failures_by_slot = Counter[SlotKey]()
        self._rejections_by_place = Counter[tuple[SlotKey, str]]()
        self._checked_since_ns = checked_since_ns
        self._forgives_broken_checks = forgives_broken_checks
        # Both are keyed by the name of a service.
        self._last_start_ns = {state.name: _last_start_ns(state) for state in before}
        self._leader_ahead_ns = Counter[str]()
        self._state_by_name: dict[str, ServiceState] = {}
        self.progress_by_name: dict[str, Convergence] = {}
        # Other services depend on the completion of these.
        self._awaited_names: set[str] = set()
        # Each pair names a service, and a condition for which another one still waits.
        self._unmet: set[tuple[str, api.DependencyCondition.ValueType]] = set()
        # These had an update during the wait.
        self._updated_names: set[str] = set()
        # The next service's trial ends this many seconds after the latest reading.
        self.trial_left_s = math.inf

    def ingest_states(self, states: Sequence[ServiceState], now_ns: int) -> None:
        """Update `progress_by_name` from a new reading. `now_ns` is the client's Unix time."""
        self._state_by_name = {state.name: state for state in states}
        self._unmet = {
            (unmet.service_name, unmet.condition)
            for state in states
            for unmet in state.view.unmet_dependencies
        }
        self.trial_left_s = math.inf
        self._awaited_names = awaited_to_complete(state.view.spec for state in states)
        self.progress_by_name = {state.name: self._judge(state, now_ns) for state in states}

    def check_services(self, names: Iterable[str]) -> None:
        """Raise DeploymentError if one of the services has failed, or one that it waits for."""
        states = self._with_dependencies(names)
        for state in states:
            self._check_update(state)
            self._check_not_stopped(state)
        for state in states:
            if ended := self.progress_by_name[state.name].ended:
                raise self.build_error(state, ended)
        # A service may fail only because it needs another one, which is still starting.
        is_early = any(map(self._is_starting, states))
        for state in states:
            self._count_failures(state, is_early=is_early)

    def build_error(
        self, state: ServiceState, message: str, task: api.Task | None = None
    ) -> DeploymentError:
        """Return the error for a failed service, and add what this means for its dependents."""
        lines = [message]
        held = [
            other
            for other in self._state_by_name.values()
            if other is not state and state in self._with_dependencies([other.name])
        ]
        for other in held:
            outcome = "keeps running its old version" if other.running_tasks else "hasn't started"
            waits = " and ".join(other.view.waits_for)
            lines.append(f"Service {other.name} {outcome}, because it waits for {waits}.")
        if held:
            lines.append(f"Fix {state.name}, and deploy again.")
        return DeploymentError("\n".join(lines), task or _last_ended(state))

    def build_timeout_error(self, names: Iterable[str], timeout_s: float) -> DeploymentError:
        """Return the error for unfinished services. It names one that waits for no other."""
        states = self._with_dependencies(names)
        state = min(states, key=lambda state: bool(state.view.waits_for))
        progress = self.progress_by_name[state.name]
        running = next(iter(_of_current_spec(state, state.running_tasks)), None)
        message = timeout_message(state.name, progress, timeout_s)
        message = " ".join([message, *_describe_old_tasks(state)])
        if any(other.view.waits_for for other in states):
            message += "\nThe timeout cancels nothing, so the new version can still go live."
        return self.build_error(state, message, _last_ended(state) or running)

    def _judge(self, state: ServiceState, now_ns: int) -> Convergence:
        is_halted = self._scaling and _is_update_halted(state.view.service)
        canary = self._describe_canary_wait(state)
        since_ns = math.inf if is_container(state.view.spec) else self._checked_since_ns
        must_be_healthy = self._is_awaited(state, api.DEPENDENCY_CONDITION_HEALTHY)
        criteria = replace(
            state.criteria,
            now_ns=self._to_leader_time(state, now_ns),
            checked_since_ns=0 if must_be_healthy else since_ns,
            forgives_broken_checks=self._forgives_broken_checks and not must_be_healthy,
            is_awaited=state.name in self._awaited_names,
            any_version=is_halted or bool(canary),
            trial_max_ns=self._verify_s * NS_PER_SECOND,
        )
        progress = progress_of(criteria, state.tasks)
        if canary and state.view.service.held and not is_halted:
            return progress._replace(converged=True, ended="", canary=canary)
        warnings = [*progress.warnings, *_describe_lost_tasks(state.task_views)]
        if is_halted and not canary:
            warnings += describe_halted_update(state.view.service)
        if state.view.service.stable_revision or in_progress(state.view.service):
            self._updated_names.add(state.name)
        if progress.converged and state.name in self._updated_names:
            progress = progress._replace(
                advice=[*progress.advice, *_describe_ignored_signal(state)]
            )
        if progress.health.phase is Phase.ON_TRIAL:
            left_s = (progress.health.trial_ends_ns - criteria.now_ns) / NS_PER_SECOND
            self.trial_left_s = min(self.trial_left_s, left_s)
        return progress._replace(warnings=warnings, canary=canary)

    def _to_leader_time(self, state: ServiceState, now_ns: int) -> int:
        """Convert our clock's time. A task that has just started shows how far off it is."""
        name, started_ns = state.name, _last_start_ns(state)
        if started_ns > min(self._last_start_ns.get(name, 0), now_ns + self._leader_ahead_ns[name]):
            self._last_start_ns[name], self._leader_ahead_ns[name] = started_ns, started_ns - now_ns
        return now_ns + self._leader_ahead_ns[name]

    def _describe_canary_wait(self, state: ServiceState) -> str:
        """Say which canary must be promoted before the service's update continues, if any."""
        for other in self._with_dependencies([state.name]):
            if is_canary_waiting(other.view.service):
                held = f"Service {state.name} waits until the canary of {other.name} is promoted."
                return describe_canary(other.view.service) if other is state else held
        return ""

    def _with_dependencies(self, names: Iterable[str]) -> list[ServiceState]:
        """Return the services, and the ones that they wait for directly or indirectly."""
        found: dict[str, ServiceState] = {}
        left = list(names)
        while left:
            name = left.pop(0)
            state = self._state_by_name.get(name)
            if state is not None and name not in found:
                found[name] = state
                if not (self._scaling and _is_update_halted(state.view.service)):
                    left += (unmet.service_name for unmet in state.view.unmet_dependencies)
        return list(found.values())

    def _check_update(self, state: ServiceState) -> None:
        """Raise DeploymentError if the service's update was paused or has been rolled back."""
        service, name = state.view.service, state.name
        update = service.update
        if is_paused(service):
            if self._scaling:
                return
            message = _describe_pause(state, is_release=self._is_release)
            raise self.build_error(state, message, last_of_update(service, state.tasks))
        is_wanted = (service.id, service.revision) in self._wanted_revisions
        if update.state == api.UPDATE_STATE_ROLLBACK_COMPLETED and not is_wanted:
            message = (
                f"service update rolled back: {update.reason.rstrip('.')}. "
                f"Service {name} is back at its old version. Fix the cause, and update it again."
            )
            raise self.build_error(state, message, last_of_update(service, state.tasks))

    def _check_not_stopped(self, state: ServiceState) -> None:
        """Raise DeploymentError if a user has stopped a job that another service waits for."""
        was_stopped = state.is_scaled_to_zero and any(t.HasField("stop") for t in state.tasks)
        if was_stopped and self._is_awaited(state, api.DEPENDENCY_CONDITION_COMPLETED):
            message = f'service "{state.short_name}" was stopped before it completed'
            raise self.build_error(state, message)

    def _is_awaited(
        self, state: ServiceState, condition: api.DependencyCondition.ValueType
    ) -> bool:
        """Return True if another service waits until this one meets the condition."""
        return (state.name, condition) in self._unmet

    def _is_starting(self, state: ServiceState) -> bool:
        progress = self.progress_by_name[state.name]
        is_waiting = progress.health.phase in (Phase.HELD, Phase.UNPLACED)
        is_unwell = any(one.streak.failures or one.is_broken for one in progress.health.replicas)
        return not (progress.converged or is_waiting or is_unwell)

    def _count_failures(self, state: ServiceState, *, is_early: bool) -> None:
        """Count the new failures, and raise DeploymentError if a replica fails too often."""
        progress, name = self.progress_by_name[state.name], state.name
        # During an update, its failure action decides. A migration's update ignores failures.
        is_updating = in_progress(state.view.service) and not progress.view.job
        for task in _failed_tasks(state):
            if task.id in self._counted_ids:
                continue
            self._counted_ids.add(task.id)
            if progress.converged or is_updating or (is_early and task.running_at_ns):
                continue
            # A task has waited for minutes before it reports that its site isn't ready.
            if task.status.cause != api.TASK_CAUSE_WRONG_PORT and not self._has_failed_too_often(
                state, task
            ):
                continue
            is_rejected = task.status.state == api.TASK_STATE_REJECTED
            problem = "can't start" if is_rejected else "keeps failing"
            remedy = f"update it or run `swarmctl service rm {name}`"
            message = (
                f"Service {name} {problem}: {why_ended(task.status)}. It keeps trying until "
                f"you {'deploy a fix' if self._is_release else remedy}."
            )
            raise self.build_error(state, message, task)
        for replica in () if is_early else progress.health.replicas:
            if replica.state is ReplicaState.UNHEALTHY:
                message = f"Service {name} runs, but fails its health check."
                raise self.build_error(state, message, replica.task)

    def _has_failed_too_often(self, state: ServiceState, task: api.Task) -> bool:
        key, is_rejected = slot_key(task), task.status.state == api.TASK_STATE_REJECTED
        if is_rejected and task.status.cause != api.TASK_CAUSE_IMAGE:
            # Another node may accept the task. The scheduler returns to a node that has failed too
            # often only if it has no better one.
            self._rejections_by_place[key, task.node_id] += 1
            return self._rejections_by_place[key, task.node_id] > defaults.NODE_FAILURES_MAX
        self._failures_by_slot[key] += 1
        policy = state.view.spec.task.restart
        if policy.max_attempts and not policy.window_ns:
            return False  # The policy says when to give up.
        runs_once = self.progress_by_name[state.name].view.job
        # A health check has had its own retries, which take 90 s by default.
        is_unhealthy = task.status.cause == api.TASK_CAUSE_UNHEALTHY
        needs_few = runs_once or is_rejected or is_unhealthy
        limit = JOB_FAILURES_MAX if needs_few else _SERVICE_FAILURES_MAX
        # A replica that failed before the command has long delays, so one more failure is enough.
        is_old_problem = self._failures_by_slot[key] == 1 and task.failures >= limit
        return is_old_problem or self._failures_by_slot[key] >= limit


def _last_start_ns(state: ServiceState) -> int:
    return max((view.task.running_at_ns for view in state.task_views), default=0)


def _describe_ignored_signal(state: ServiceState) -> Iterator[str]:
    """Yield advice if the last task that the cluster has stopped had to be killed."""
    container = state.view.spec.task.container
    stopped = (
        t for t in state.tasks if t.status.state == api.TASK_STATE_SHUTDOWN and t.running_at_ns
    )
    last = max(stopped, key=lambda task: task.running_at_ns, default=api.Task())
    is_killed = last.status.container.exit_code == _EXIT_CODE_OF_KILL and not last.status.err
    is_meant = last.HasField("stop") or container.stop_signal.upper() in ("KILL", "SIGKILL", "9")
    if is_killed and container.stop_grace_period_ns and not (is_meant or container.init):
        yield (
            f"An old task of {state.name} didn't end at its stop signal, and was killed after its "
            "grace period. If the program has no handler for the signal, add `init: true`."
        )


def _describe_lost_tasks(views: Iterable[api.TaskView]) -> Iterator[str]:
    """Yield a message for each container of a removed replica whose node is down."""
    for view in views:
        is_removed = view.task.desired_state == api.TASK_STATE_REMOVE
        if view.node_down and is_removed and not is_terminal(view.task):
            yield describe_lost_task(view.task)


def describe_lost_task(task: api.Task) -> str:
    return (
        f"The node of {container_name_of(task)} is down. If the container still runs, it stops "
        "when the node returns."
    )


def _is_update_halted(service: api.Service) -> bool:
    is_held = service.held and service.stable_revision > 0
    return is_paused(service) or is_held or has_canary(service)


def describe_halted_update(service: api.Service) -> list[str]:
    """Return a warning if the service's update is paused, held or has a canary."""
    if not _is_update_halted(service):
        return []
    why = "is still paused" if is_paused(service) else "still has a canary"
    why = "still waits for its dependencies" if service.held else why
    effect = ", so new tasks run the old version" if service.stable_revision else ""
    name = service.name
    return [f"The update of service {name} {why}{effect}. See `swarmctl explain service {name}`."]


def _describe_pause(state: ServiceState, *, is_release: bool) -> str:
    service, name = state.view.service, state.name
    reason = service.update.reason.rstrip(".")
    if service.update.state == api.UPDATE_STATE_ROLLBACK_PAUSED:
        return f"service rollback paused: {reason}. See `swarmctl service ps {name}`."
    parts = [f"service update paused: {reason}.", *_describe_old_tasks(state)]
    if service.previous_revision and not is_release:
        parts.append(f"Undo the update with `swarmctl service rollback {name}`.")
    else:
        parts.append(f"See `swarmctl service ps {name}`.")
    return " ".join(parts)


def _describe_old_tasks(state: ServiceState) -> Iterator[str]:
    old = sum(
        is_desired_running(task) and task.revision != state.view.service.task_revision
        for task in state.running_tasks
    )
    if old:
        yield f"{old} {'task still runs' if old == 1 else 'tasks still run'} the old version."


def _of_current_spec(state: ServiceState, tasks: Iterable[api.Task]) -> list[api.Task]:
    return [task for task in tasks if task.revision == state.view.service.task_revision]


def _failed_tasks(state: ServiceState) -> list[api.Task]:
    """Return the tasks of the current spec that ended although they shouldn't have."""
    return list(filter(state.criteria.is_failure, _of_current_spec(state, state.tasks)))


def _last_ended(state: ServiceState) -> api.Task | None:
    return next(reversed(_failed_tasks(state)), None)
