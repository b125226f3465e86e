"""Implement `depends_on`: delay a service's new tasks until its dependencies are ready.

A service waits when it is created, when it is started again after all its tasks have ended, and
before an update replaces its tasks. Later failures of a dependency don't affect the service.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import takewhile

from swarm import api
from swarm.manager.core.orchestrator.updates.host_ports import takes_host_port
from swarm.manager.core.store import View, is_down
from swarm.model.services.modes import is_job, is_per_node, is_scaled_to_zero, replicas_of
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import SlotKey, has_exited, is_desired_running, is_healthy, slot_key
from swarm.model.services.updates import is_frozen, is_paused

_WORDS_BY_CONDITION = {
    api.DEPENDENCY_CONDITION_STARTED: "to run",
    api.DEPENDENCY_CONDITION_HEALTHY: "to be healthy",
    api.DEPENDENCY_CONDITION_COMPLETED: "to complete",
}


def unmet_dependencies(view: View, service: api.Service) -> Iterator[api.ServiceDependency]:
    """Yield the service's dependencies that aren't ready yet.

    Scheduled jobs and removed services are skipped. But a job that is removed during the wait
    hasn't completed.
    """
    spec = view.spec(service.id, service.revision)
    for dependency in spec.depends_on if spec is not None else ():
        other = view.service_by_name(dependency.service_name)
        its_spec = view.spec(other.id, other.revision) if other is not None else None
        if other is None or its_spec is None:
            awaits_end = dependency.condition == api.DEPENDENCY_CONDITION_COMPLETED
            if awaits_end and dependency.service_name not in service.absent_dependencies:
                yield dependency
        elif not (other.run_skipped or is_scheduled(other)) and (
            _blocks_by_update(view, other, service, dependency)
            or not _is_met(view, other, its_spec, dependency)
        ):
            yield dependency


def begin_wait(view: View, service: api.Service, spec: api.ServiceSpec) -> None:
    """Record in the service what its wait ignores: missing dependencies and earlier failures."""
    names = (dependency.service_name for dependency in spec.depends_on)
    service.absent_dependencies[:] = [name for name in names if view.service_by_name(name) is None]
    service.held_since_version = view.store_version


def is_migration(view: View, service: api.Service) -> bool:
    """Return True if the service runs once, and another service depends on its completion.

    As with a job, only its restart policy reacts to a failure, so no old version replaces it.
    """
    spec = view.spec(service.id, service.revision)
    if spec is None or spec.task.restart.condition == api.RESTART_CONDITION_ANY:
        return False
    return next(view.services_awaiting(service.name), None) is not None


def runs_to_completion(view: View, service: api.Service) -> bool:
    """Return True for a job or a migration, whose tasks are meant to end."""
    spec = view.spec(service.id, service.revision)
    return spec is not None and (is_job(spec) or is_migration(view, service))


def is_held_by_failure(view: View, service: api.Service) -> bool:
    """Return True if the update of a dependency has failed while the service waited."""
    spec = view.spec(service.id, service.revision) if service.held else None
    dependencies = spec.depends_on if spec is not None else ()
    others = (view.service_by_name(dependency.service_name) for dependency in dependencies)
    return any(_failed_during_wait(view, other, service) for other in filter(None, others))


def must_wait(view: View, old: api.Service, new: api.Service, spec: api.ServiceSpec) -> bool:
    """Return True if a service must wait for its dependencies after an update from `old` to `new`.

    `spec` is the new spec. Scaling a running service neither starts nor ends a wait.
    """
    if not spec.depends_on:
        return False
    if new.stable_revision or is_job(spec):
        is_resumed = is_paused(old) and not is_paused(new)
        return old.held or is_resumed or new.task_revision != old.task_revision
    has_tasks = any(map(is_desired_running, view.tasks_of_service(old.id)))
    return (is_frozen(old) or not has_tasks) and not is_scaled_to_zero(spec)


def waited_for(view: View, service: api.Service) -> list[api.ServiceDependency]:
    """Return the dependencies that hold the service back."""
    return list(unmet_dependencies(view, service)) if service.held else []


def describe_wait(dependency: api.ServiceDependency) -> str:
    """Return a text such as "db to be healthy"."""
    return f"{dependency.service_name} {_WORDS_BY_CONDITION[dependency.condition]}"


def find_cycle(specs: Sequence[api.ServiceSpec]) -> list[str]:
    """Return the service names in a dependency cycle, such as [a, b, a], or an empty list."""
    graph = TopologicalSorter[str]({spec.annotations.name: () for spec in specs})
    for spec in specs:
        for dependency in spec.depends_on:
            # With edges in this direction, each name in the cycle depends on the next one.
            graph.add(dependency.service_name, spec.annotations.name)
    try:
        graph.prepare()
    except CycleError as error:
        return error.args[1]
    return []


def _blocks_by_update(
    view: View, service: api.Service, dependent: api.Service, dependency: api.ServiceDependency
) -> bool:
    """Return True if the service's update is under way, or has failed while `dependent` waited.

    After an earlier failure, the service's old tasks are as good a dependency as any.
    """
    awaits_end = dependency.condition == api.DEPENDENCY_CONDITION_COMPLETED
    is_under_way = bool(service.stable_revision) and not is_paused(service)
    # An update that needs the dependent's host port can't finish first.
    is_under_way &= not takes_host_port(service, dependent)
    return (is_under_way and not awaits_end) or _failed_during_wait(view, service, dependent)


def _failed_during_wait(view: View, service: api.Service, dependent: api.Service) -> bool:
    """Return True if the service's update has paused or rolled back since the wait began."""
    if is_paused(service):
        return service.meta.version > dependent.held_since_version
    # Scaling clears the status of a rollback, so search the revisions for the rollback's own.
    task = view.current_spec(service.id).task
    for number in sorted(view.revisions_of_service(service.id), reverse=True):
        row = view.revision_row(service.id, number)
        if row is None or row.meta.version <= dependent.held_since_version or row.spec.task != task:
            break
        if row.undoes_update:
            return True
    return False


def _is_met(
    view: View, service: api.Service, spec: api.ServiceSpec, dependency: api.ServiceDependency
) -> bool:
    if service.held:
        return False
    tasks = view.tasks_of_service(service.id)
    of_newest = [task for task in tasks if is_of_latest_run(view, service, task)]
    ready = _slots_in_state(of_newest, api.TASK_STATE_COMPLETE)
    if dependency.condition != api.DEPENDENCY_CONDITION_COMPLETED:
        # A task on a node that is down keeps its last status, but serves nobody.
        reached = [task for task in tasks if not is_down(view.node(task.node_id))]
        # Count outdated running tasks too, since a service with a paused update still works.
        ready |= {slot_key(task) for task in reached if is_healthy(task, spec)}
        if dependency.condition == api.DEPENDENCY_CONDITION_STARTED:
            ready |= _slots_in_state(reached, api.TASK_STATE_RUNNING)
            # As in Docker Compose, a container that has already exited counts as started.
            ready |= {slot_key(task) for task in of_newest if has_exited(task)}
        if is_job(spec):
            return bool(ready)
    elif is_scaled_to_zero(spec):
        # A migration that was stopped halfway hasn't completed.
        return not any(task.HasField("stop") for task in tasks)
    if is_per_node(spec):
        # A global service is ready if it has eligible nodes and is ready on all of them.
        return bool(ready) and all(
            slot_key(task) in ready for task in tasks if is_desired_running(task)
        )
    return len(ready) >= replicas_of(service, spec)


def is_of_latest_run(view: View, service: api.Service, task: api.Task) -> bool:
    """Return True if the task has the service's newest spec, and no other spec has run since."""
    in_slot = reversed(list(view.tasks_of_slot(*slot_key(task))))
    latest = takewhile(lambda other: other.revision == service.task_revision, in_slot)
    return any(other.id == task.id for other in latest)


def _slots_in_state(tasks: Iterable[api.Task], state: api.TaskState.ValueType) -> set[SlotKey]:
    return {slot_key(task) for task in tasks if task.status.state == state}
