"""Find the release from which a stack's visitors get their answers.

A release's result doesn't tell. A release that has failed serves if it has replaced the tasks, and
the release before it serves if it hasn't. None serves if a site or one of its services is down.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from swarm import api
from swarm.manager.core.allocator.revision import is_same_version, without_restarts
from swarm.manager.core.controlapi.stacks.release_result import specs_of
from swarm.manager.core.orchestrator.health.health_criteria import criteria_of
from swarm.manager.core.orchestrator.updates.depends_on import runs_to_completion
from swarm.manager.core.store import View
from swarm.model.networks.ports import is_server
from swarm.model.services.health import (
    Phase,
    ReplicaState,
    has_outlived_failure,
    judge_replica,
    judge_service,
)
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.tasks import slot_key
from swarm.model.services.updates import is_paused, writes_data
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL
from swarm.model.text import join_names

# A service's id, and the revision that some of its tasks run.
_Version = tuple[str, int]
_UP = (ReplicaState.ON_TRIAL, ReplicaState.HEALTHY)
# More names wouldn't fit into a sentence.
_NAMES_SHOWN = 3


def serving_releases(view: View, stack: str, now_ns: int) -> list[api.Release]:
    """Return the releases that run, or none if a site or one of their services is down."""
    running = find_running_releases(view, stack)
    is_site_down = any(row.site_failure.answers for row in view.services_of_stack(stack))
    return [] if is_site_down or list_missing_services(view, stack, running, now_ns) else running


def list_missing_services(
    view: View, stack: str, running: Sequence[api.Release], now_ns: int
) -> list[str]:
    """Name the services that should run, and that have no working replica.

    A front page may answer without its database, so all services count. Only those that the
    releases in `running` don't have yet are left out.
    """
    released = {name: spec for one in running for name, spec in specs_of(view, one).items()}
    services = [row for row in view.services_of_stack(stack) if _is_lasting(view, row)]
    specs = {row.name: view.current_spec(row.id) for row in services}
    spec_by_name = {name: released[name] for name in specs if name in released} or specs
    is_closed = all(is_scaled_to_zero(spec) for spec in specs.values() if is_server(spec))
    missing: list[str] = []
    for row in services:
        spec = spec_by_name.get(row.name)
        if spec is None or is_scaled_to_zero(spec):
            continue
        # Somebody may stop a service on purpose. That matters only if visitors have nothing left.
        if is_scaled_to_zero(specs[row.name]):
            missing += [row.name] if is_closed and is_server(spec) else []
        elif _lacks_replicas(view, row, now_ns):
            missing.append(row.name)
    return sorted(missing)


def describe_fallbacks(view: View, stack: str, missing: Collection[str]) -> Iterator[str]:
    """Yield a sentence for each release whose version the missing services get again."""
    names_by_number: dict[int, list[str]] = {}
    for row in view.services_of_stack(stack):
        if row.name in missing and (number := _find_fallback(view, stack, row)):
            names_by_number.setdefault(number, []).append(row.name)
    for number, names in sorted(names_by_number.items()):
        yield (
            f"The cluster is restarting {join_names(sorted(names), _NAMES_SHOWN)} with the version "
            f"of release {number}."
        )


def _find_fallback(view: View, stack: str, service: api.Service) -> int:
    """Return the number of the release whose version a paused service's new tasks get, or 0."""
    spec, stable = view.current_spec(service.id), view.spec(service.id, service.stable_revision)
    if stable is None or not is_paused(service):
        return 0
    # A replica keeps a version that has started on its data (`PassContext.target_revision`).
    has_data = writes_data(spec) or any(t.status.data for t in view.tasks_of_service(service.id))
    if has_data or spec.task.restart.condition == api.RESTART_CONDITION_NONE:
        return 0
    for release in reversed(view.releases_of(stack)):
        released = specs_of(view, release).get(service.name)
        if released and is_same_version(released, stable):
            return release.number
    return 0


def _lacks_replicas(view: View, service: api.Service, now_ns: int) -> bool:
    """Return True if no replica of any version works, although the service isn't finished."""
    criteria = criteria_of(view, service, now_ns)
    criteria = replace(criteria, any_version=True, forgives_broken_checks=True)
    for task in filter(view.is_serving, view.tasks_of_service(service.id)):
        # During an update, the slot's newest task may be a successor that doesn't run.
        older = [
            other
            for other in view.tasks_of_slot(*slot_key(task))
            if other.meta.created_at_ns <= task.meta.created_at_ns
        ]
        replica = judge_replica(criteria, older)
        # A task that has paused an update by crashing runs for a moment after each restart.
        is_crashing = replica.is_broken or (replica.streak.failures and is_paused(service))
        if (replica.state in _UP and not is_crashing) or has_outlived_failure(criteria, replica):
            return False
    health = judge_service(criteria, view.tasks_of_service(service.id))
    return health.phase is not Phase.CONVERGED or any(one.is_broken for one in health.replicas)


def find_running_releases(view: View, stack: str) -> list[api.Release]:
    """Return the fewest releases that account for the stack's running tasks, the main one first.

    There are several while an update has reached only some tasks, and none if no task runs.
    """
    kept = view.releases_of(stack)
    lasting = [row for row in view.services_of_stack(stack) if _is_lasting(view, row)]
    tasks_by_version = Counter(
        (row.id, task.revision) for row in lasting for task in view.running_tasks(row.id)
    )
    if lasting and not tasks_by_version:
        return []
    matches = {one.number: _match_versions(view, one, set(tasks_by_version)) for one in kept}

    def rank(release: api.Release) -> tuple[int, int, bool, int]:
        alike, equal = matches[release.number]
        tasks = sum(tasks_by_version[version] for version in alike)
        return tasks, equal, release.result.state == api.RELEASE_STATE_SUCCEEDED, release.number

    # The best release also stands for a stack of jobs, and for tasks that no release has.
    serving: list[api.Release] = []
    while kept and (rank(best := max(kept, key=rank))[0] or not serving):
        serving.append(best)
        for version in matches[best.number][0]:
            del tasks_by_version[version]
    return serving


def list_unreleased_services(view: View, stack: str) -> list[str]:
    """Name the services with a version that no release has, such as one from Docker's client."""
    kept = view.releases_of(stack)
    unmatched = {row.name: row for row in view.services_of_stack(stack) if _is_lasting(view, row)}
    entries = [entry for release in reversed(kept) for entry in release.services]
    for entry in entries:
        if (row := unmatched.get(entry.name)) is not None and _runs_entry(view, row, entry):
            del unmatched[entry.name]
    # A service that no release has is an addition, and changes nothing of a release.
    return sorted(unmatched.keys() & {entry.name for entry in entries})


def _runs_entry(view: View, service: api.Service, entry: api.ReleasedService) -> bool:
    if (entry.service_id, entry.revision) == (service.id, service.revision):
        return True
    released, current = view.spec(entry.service_id, entry.revision), view.current_spec(service.id)
    return released is not None and is_same_version(released, current)


def _is_lasting(view: View, service: api.Service) -> bool:
    spec = view.current_spec(service.id)
    is_one_off = ONE_OFF_OF_LABEL in spec.annotations.labels
    return not (is_one_off or runs_to_completion(view, service))


def _match_versions(
    view: View, release: api.Release, running: set[_Version]
) -> tuple[list[_Version], int]:
    """Return the versions that run the release's tasks, and how many have its other settings too.

    Settings such as a domain take effect without new tasks.
    """
    specs, alike, equal = specs_of(view, release), list[_Version](), 0
    for service_id, revision in running:
        current, started = view.current_spec(service_id), view.spec(service_id, revision)
        released = specs.get(current.annotations.name)
        if released and started and is_same_version(released, started):
            alike.append((service_id, revision))
            equal += without_restarts(released) == without_restarts(current)
    return alike, equal
