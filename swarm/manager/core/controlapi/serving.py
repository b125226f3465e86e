"""Find the releases that a stack's running tasks belong to.

A release's result doesn't tell. A release that has failed serves if it has replaced the tasks, and
the release before it serves if it hasn't.
"""

from collections import Counter

from swarm import api
from swarm.manager.core.allocator.revision import run_the_same
from swarm.manager.core.controlapi.release_result import specs_of, without_restarts
from swarm.manager.core.orchestrator.depends_on import is_migration
from swarm.manager.core.store import View
from swarm.model.services.modes import is_job
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL

# A service's id, and the revision that some of its tasks run.
_Version = tuple[str, int]


def serving_releases(view: View, stack: str) -> list[api.Release]:
    """Return the fewest releases that account for the stack's running tasks, the main one first.

    There are several while an update has reached only some tasks, and none if the stack is down.
    """
    kept = view.releases_of(stack)
    servers = [row for row in view.services_of_stack(stack) if _is_server(view, row)]
    tasks_by_version = Counter(
        (row.id, task.revision) for row in servers for task in view.running_tasks(row.id)
    )
    if servers and not tasks_by_version:
        return []
    matches = {one.number: _match_versions(view, one, set(tasks_by_version)) for one in kept}

    def rank(release: api.Release) -> tuple[int, int, bool, int]:
        alike, equal = matches[release.number]
        tasks = sum(tasks_by_version[version] for version in alike)
        return tasks, equal, release.result.state == api.RELEASE_STATE_SUCCEEDED, release.number

    # The best release also stands for a stack of jobs, and for tasks from `service update`.
    serving: list[api.Release] = []
    while kept and (rank(best := max(kept, key=rank))[0] or not serving):
        serving.append(best)
        for version in matches[best.number][0]:
            del tasks_by_version[version]
    return serving


def _is_server(view: View, service: api.Service) -> bool:
    spec = view.current_spec(service.id)
    is_one_off = ONE_OFF_OF_LABEL in spec.annotations.labels
    return not (is_job(spec) or is_one_off or is_migration(view, service))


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
        if released and started and run_the_same(*map(without_restarts, (released, started))):
            alike.append((service_id, revision))
            equal += without_restarts(released) == without_restarts(current)
    return alike, equal
