"""Judge whether a stack's release has succeeded, by its services, tasks and sites."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from swarm import api
from swarm.manager.core.allocator.revision import runs_alike
from swarm.manager.core.orchestrator.health.health_criteria import criteria_of
from swarm.manager.core.orchestrator.health.visits import plan_visit
from swarm.manager.core.scheduler.filters import Reason
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_held_stack
from swarm.model.services.health import (
    Criteria,
    Phase,
    Replica,
    ReplicaState,
    ServiceHealth,
    add_up,
    is_stopping,
    is_unreachable,
    judge_replica,
)
from swarm.model.services.modes import is_job, is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.settings import has_schedule
from swarm.model.services.sites import Visit, describe_answers, tolerated_ns
from swarm.model.services.tasks import SlotKey, slot_key, why_ended
from swarm.model.services.updates import awaited_to_complete, has_canary
from swarm.model.text import blank_unprintable, ellipsis
from swarm.model.time.durations import NS_PER_SECOND

# The reason is shown in a column of `stack history`.
_ERROR_WIDTH_MAX = 60
# A task accepts connections for 0.2 s after its node has learnt that it must stop.
_DRAINED_AFTER_NS = 2 * NS_PER_SECOND
# A program that listens nowhere may be migrating its data. A script waits five minutes by default.
_SILENT_START_MAX_NS = 240 * NS_PER_SECOND
_SUCCEEDED = api.ReleaseResult(state=api.RELEASE_STATE_SUCCEEDED)
_STARTED_NOTHING = api.ReleaseResult(
    state=api.RELEASE_STATE_UNFINISHED, reason="it started nothing"
)
_WORST_FIRST = (api.RELEASE_STATE_FAILED, api.RELEASE_STATE_IN_PROGRESS, _SUCCEEDED.state)
_FAILURE_BY_PHASE = {
    Phase.QUARANTINED: "{} is in quarantine",
    Phase.PAUSED: "the update of {} paused",
    Phase.UNPLACED: "no node can run {}",
}
_PROGRESS_BY_PHASE = {
    Phase.HELD: "{} waits for its dependencies",
    Phase.UPDATING: "{} hasn't finished its update",
    Phase.STOPPING: "{} hasn't stopped its surplus tasks",
    Phase.ON_TRIAL: "{} hasn't run long enough",
}


def result_of(view: View, release: api.Release, now_ns: int) -> api.ReleaseResult:
    """Return the release's stored result, or else judge it by the present state."""
    if release.HasField("result"):
        return release.result
    judgement = Judgement(release, now_ns)
    for _ in judgement.examine_tasks(view):
        pass
    # The leader stores the success as soon as its visits have proved it.
    is_unproved = judgement.result == _SUCCEEDED and judgement.visits
    return _in_progress("its sites haven't answered yet") if is_unproved else judgement.result


class Judgement:
    """A release's present result, and the time at which its last trial ends.

    Sites count as working unless a failure is stored. `visits` would show whether they do.
    """

    def __init__(self, release: api.Release, now_ns: int) -> None:
        self.release, self.now_ns = release, now_ns
        self.result, self.trial_ends_ns = _SUCCEEDED, 0
        # The name of the first service that was found not to have succeeded.
        self.blocker = ""
        self.visits: list[Visit] = []

    def examine_tasks(self, view: View, first: str = "") -> Iterator[None]:
        """Find the result, starting with the service named `first`. Yield after each task."""
        specs, changed_ns = specs_of(view, self.release), self.release.meta.created_at_ns
        failures: list[api.SiteFailure] = []
        port_result_by_name: dict[str, api.ReleaseResult] = {}
        if specs and all(map(is_scaled_to_zero, specs.values())):
            # `compose create` proves nothing, and a rollback to its release would stop the stack.
            self.result = _STARTED_NOTHING
        if view.find(api.Dataset, by_held_stack, self.release.stack):
            self.result = _worse(self.result, _in_progress("its data has no snapshot yet"))
        for entry in sorted(self.release.services, key=lambda entry: entry.name != first):
            service, released = view.service(entry.service_id), specs.get(entry.name)
            if service is None or released is None or is_scaled_to_zero(released):
                continue
            criteria = criteria_of(view, service, self.now_ns)
            criteria = replace(criteria, forgives_broken_checks=True)
            replica_by_slot: dict[SlotKey, Replica] = {}
            for key in map(slot_key, list(view.tasks_of_service(service.id))):
                if key not in replica_by_slot and (tasks := list(view.tasks_of_slot(*key))):
                    replica_by_slot[key] = judge_replica(criteria, tasks)
                yield
            health = add_up(criteria, replica_by_slot.values())
            result, visit = _describe_health(criteria, health, released), plan_visit(view, service)
            drained_ns = _drained_at_ns(view, criteria) if visit else 0
            self.trial_ends_ns = max(self.trial_ends_ns, health.trial_ends_ns, drained_ns)
            if self.now_ns < drained_ns:
                result = _worse(result, _in_progress(f"{entry.name} hasn't drained its old tasks"))
            if result != _SUCCEEDED:
                self.blocker = self.blocker or entry.name
            self.result = _worse(self.result, result)
            changed_ns = max(changed_ns, service.update.completed_at_ns)
            # Only a deployment waits for ports, so that a restore or an upgrade can finish.
            if self.release.id and (of_ports := _judge_ports(criteria, health)) != _SUCCEEDED:
                port_result_by_name[entry.name] = of_ports
            if visit:
                self.visits.append(visit)
                failures += [service.site_failure] if service.site_failure.answers else []
                changed_ns = max([changed_ns, *(one.task.running_at_ns for one in health.replicas)])
        # A port or a site may be down only because a service isn't ready, so these come last.
        for name, result in port_result_by_name.items() if self.result == _SUCCEEDED else ():
            self.result, self.blocker = _worse(self.result, result), self.blocker or name
        for failure in failures if self.result == _SUCCEEDED else ():
            is_late = self.now_ns - max(failure.since_ns, changed_ns) >= tolerated_ns(failure)
            reason = describe_answers(failure.answers)
            self.result = _worse(self.result, (_failed if is_late else _in_progress)(reason))


def _judge_ports(criteria: Criteria, health: ServiceHealth) -> api.ReleaseResult:
    """Judge a service by whether its published ports lead to its program."""
    name, result = criteria.view.service.name, _SUCCEEDED
    for task in (replica.task for replica in health.replicas):
        closed = task.status.closed_ports
        is_closed = is_unreachable(criteria.view.spec, closed)
        is_late = criteria.now_ns - task.running_at_ns >= _SILENT_START_MAX_NS
        if is_closed and (closed.others or closed.local_targets or is_late):
            return _failed(f"{name} listens on none of its published ports")
        if is_closed or task.status.awaits_ports:
            result = _in_progress(f"{name} doesn't listen on a published port yet")
    return result


def _drained_at_ns(view: View, criteria: Criteria) -> int:
    """Return the time from which no old task can answer a visit in place of a broken new one."""
    tasks = view.tasks_of_service(criteria.view.service.id)
    told_ns = (task.meta.updated_at_ns for task in tasks if is_stopping(criteria, task))
    return max((at_ns + _DRAINED_AFTER_NS for at_ns in told_ns), default=0)


def specs_of(view: View, release: api.Release) -> dict[str, api.ServiceSpec]:
    """Map the name of each of the release's services to the spec that it had then."""
    specs = {entry.name: view.spec(entry.service_id, entry.revision) for entry in release.services}
    return {name: spec for name, spec in specs.items() if spec is not None}


def one_shot_names(specs: Mapping[str, api.ServiceSpec]) -> set[str]:
    """Return the names of the services that a deployment runs once, such as a migration."""
    awaited = awaited_to_complete(specs.values())
    return {
        name
        for name, spec in specs.items()
        if (is_job(spec) or name in awaited) and not has_schedule(spec)
    }


def _describe_health(
    criteria: Criteria, health: ServiceHealth, released: api.ServiceSpec
) -> api.ReleaseResult:
    service, phase, name = criteria.view.service, health.phase, released.annotations.name
    # A user's change would have stored the result, so this change is the reconciler's.
    if not (is_scheduled(service) or runs_alike(criteria.view.spec, released)):
        return _failed(f"{name} was rolled back automatically")
    if phase is Phase.CONVERGED:
        return _SUCCEEDED
    if phase is Phase.UNPLACED and Reason.TRANSFER in service.pending.filters:
        return _in_progress(f"{name} waits for its data")
    if phase in _FAILURE_BY_PHASE:
        return _failed(_FAILURE_BY_PHASE[phase].format(name))
    if broken := next((replica for replica in health.replicas if replica.is_broken), None):
        if broken.state is ReplicaState.UNHEALTHY:
            return _failed(f"{name} is unhealthy")
        why = blank_unprintable(why_ended((broken.failure or broken.task).status))
        return _failed(f"{name} failed ({ellipsis(why, _ERROR_WIDTH_MAX)})")
    if has_canary(service) and not service.held:
        return _in_progress(f"the canary of {name} isn't promoted")
    starting = "{} hasn't completed" if criteria.must_complete else "{} isn't ready"
    return _in_progress(_PROGRESS_BY_PHASE.get(phase, starting).format(name))


def _worse(one: api.ReleaseResult, other: api.ReleaseResult) -> api.ReleaseResult:
    return min(one, other, key=lambda result: _WORST_FIRST.index(result.state))


def _failed(reason: str) -> api.ReleaseResult:
    return api.ReleaseResult(state=api.RELEASE_STATE_FAILED, reason=reason)


def _in_progress(reason: str) -> api.ReleaseResult:
    return api.ReleaseResult(state=api.RELEASE_STATE_IN_PROGRESS, reason=reason)
