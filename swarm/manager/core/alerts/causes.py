"""Make one problem of those in a stack that have one cause, and say which release is serving.

The other problems stay in the list, with a `cause_id`. So a channel that has heard of one isn't
told that it is resolved.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.alerts.problems import (
    DOWN,
    SITE,
    SITE_ALERT_DELAY_NS,
    TASKS,
    UPDATE,
    kind_of,
)
from swarm.manager.core.controlapi.stacks.release_result import result_of, specs_of
from swarm.manager.core.controlapi.stacks.releases import rollback_target
from swarm.manager.core.controlapi.stacks.serving import (
    describe_fallbacks,
    find_running_releases,
    list_missing_services,
    serving_releases,
)
from swarm.manager.core.orchestrator.health.health_criteria import is_on_down_node
from swarm.manager.core.orchestrator.health.visits import plan_visit
from swarm.manager.core.store import View
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_scaled_to_zero, replicas_in
from swarm.model.services.settings import has_schedule
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.releases import describe_serving, name_release
from swarm.model.text import capitalize, join_names
from swarm.model.time.durations import NS_PER_MINUTE

# A service that breaks within this time after a deployment belongs to that release's incident.
_RELEASE_BLAMED_NS = 5 * NS_PER_MINUTE
# Each of these tasks costs its readers a call to a node.
_CHANGED_TASKS_MAX = 8
# The agent has stopped such a task for its answers, which may depend on another service.
_STOPPED_FOR_ANSWERS = (api.TASK_CAUSE_UNHEALTHY, api.TASK_CAUSE_WRONG_PORT)


def link_causes(view: View, stack: str, problems: Sequence[api.Problem]) -> list[api.Problem]:
    """Add causes to the problems of a stack's services, in place. Return the main problems."""
    _blame_release(view, stack, problems)
    sites = sorted((p for p in problems if kind_of(p.id) == SITE), key=lambda p: (p.since_ns, p.id))
    # A scheduled job's run belongs to no release, and no visitor waits for it.
    lasting = (p for p in problems if not has_schedule(view.current_spec(p.subject_id)))
    roots = _find_roots(view, [p for p in lasting if kind_of(p.id) in (TASKS, UPDATE)])
    # A service that has lost its node may well be why others fail, also without `depends_on`.
    site_ids = {site.subject_id for site in sites}
    roots.sort(key=lambda p: (p.is_warning, not p.cause_id, p.subject_id in site_ids, p.name))
    causes = [root for root in roots if kind_of(root.id) == TASKS or not root.is_warning]
    heads = _merge_sites(view, stack, sites, causes)
    heads += [root for root in roots[:1] if root.cause_id not in {one.id for one in heads}]
    for head in heads:
        head.changed_task_ids[:] = [task.id for task in _list_suspects(view, stack, head)]
    return heads


def describe_releases(view: View, stack: str, now_ns: int) -> Iterator[str]:
    """Yield sentences that say whether the newest release has failed, and which one is serving."""
    for newest in view.releases_of(stack)[-1:]:
        state = result_of(view, newest, now_ns).state
        has_failed = state == api.RELEASE_STATE_FAILED
        if has_failed:
            yield f"{capitalize(name_release(newest))} has failed."
        can_undo = has_failed and rollback_target(view, stack) is not None
        serving = serving_releases(view, stack, now_ns)
        if has_failed and not serving:
            missing = list_missing_services(view, stack, find_running_releases(view, stack), now_ns)
            yield from describe_fallbacks(view, stack, missing)
        yield from describe_serving(newest, state, serving, offers_rollback=can_undo)


def _blame_release(view: View, stack: str, problems: Sequence[api.Problem]) -> None:
    """Make one incident of the failures that have followed the newest release."""
    for release in view.releases_of(stack)[-1:]:
        for problem in problems:
            is_soon = 0 <= problem.since_ns - release.meta.created_at_ns < _RELEASE_BLAMED_NS
            is_broken = kind_of(problem.id) in (SITE, TASKS) and not problem.is_warning
            if kind_of(problem.id) == UPDATE or (is_broken and is_soon):
                problem.incident_id = problem.incident_id or f"release:{release.id}"


def _list_suspects(view: View, stack: str, problem: api.Problem) -> list[api.Task]:
    """Return a task of each other service whose change may have caused the problem."""
    blamed = view.task(problem.task_id)
    if blamed is None and not _is_timeout_possible(view, problem):
        return []
    working, since_ns = _working_revisions(view, stack), problem.since_ns - _RELEASE_BLAMED_NS
    changed = list(_list_changed_tasks(view, stack, working, since_ns))
    if blamed is not None:
        has_crashed = is_terminal(blamed) and blamed.status.cause not in _STOPPED_FOR_ANSWERS
        # A new version that crashes explains itself.
        if has_crashed and blamed.revision > working.get(blamed.service_id, 0):
            return []
        changed = [task for task in changed if task.service_id != blamed.service_id]
    needed = _list_dependencies(view, problem.name)
    rank_by_name = {name: rank for rank, name in enumerate([problem.name, *needed])}
    changed.sort(key=lambda t: (rank_by_name.get(t.service_name, len(needed) + 1), t.service_name))
    return changed[:_CHANGED_TASKS_MAX]


def _is_timeout_possible(view: View, problem: api.Problem) -> bool:
    """Return True for a site whose proxy runs. Its application may then hang."""
    service = view.service(problem.subject_id) if kind_of(problem.id) == SITE else None
    visit = plan_visit(view, service) if service is not None else None
    return visit is not None and bool(visit.node_ids)


def _working_revisions(view: View, stack: str) -> dict[str, int]:
    """Map each service's id to its revision in the last release that has succeeded."""
    for release in reversed(view.releases_of(stack)):
        if release.result.state == api.RELEASE_STATE_SUCCEEDED:
            return {entry.service_id: entry.revision for entry in release.services}
    return {}


def _list_changed_tasks(
    view: View, stack: str, working: Mapping[str, int], since_ns: int
) -> Iterator[api.Task]:
    """Yield the newest task of each service that has started an unproved version since then."""
    for service in view.services_of_stack(stack):
        spec, revision = view.current_spec(service.id), working.get(service.id, 0)
        if service.task_revision <= revision or has_schedule(spec) or is_container(spec):
            continue
        started = (
            task
            for task in view.tasks_of_service(service.id)
            if task.revision > revision and task.status.state >= api.TASK_STATE_STARTING
            if not (task.status.never_started or is_on_down_node(view, task))
        )
        task = max(started, key=lambda task: task.meta.created_at_ns, default=None)
        if task is not None and max(task.meta.created_at_ns, task.running_at_ns) >= since_ns:
            yield task


def _find_roots(view: View, problems: Sequence[api.Problem]) -> list[api.Problem]:
    """Link each problem to the one that explains it. Return those that none explains."""
    # A failed update comes before the failures of its tasks.
    first_by_name = {p.name: p for p in sorted(problems, key=lambda p: kind_of(p.id) == UPDATE)}
    affected_by_id: dict[str, list[str]] = {}
    roots: list[api.Problem] = []
    for problem in problems:
        first = first_by_name[problem.name]
        needed = filter(None, map(first_by_name.get, _list_dependencies(view, problem.name)))
        # A service's old version keeps running after a failed update, and so breaks no other.
        blamed = [one for one in needed if problem.is_warning or kind_of(one.id) == TASKS]
        if blamed and (problem.is_warning or not blamed[-1].is_warning):
            problem.cause_id = blamed[-1].id
            affected_by_id.setdefault(problem.cause_id, []).append(problem.name)
        elif first is not problem and _revision_of(view, first) == _revision_of(view, problem):
            problem.cause_id = first.id
        else:
            roots.append(problem)
    for problem in problems:
        if names := affected_by_id.get(problem.id):
            problem.text += f" This also affects {join_names(sorted(set(names)))}."
    return roots


def _list_dependencies(view: View, name: str) -> list[str]:
    """Return the names of the services that one depends on, the most indirect ones last."""
    names = [name]
    for service in filter(None, map(view.service_by_name, names)):
        needed = (one.service_name for one in view.current_spec(service.id).depends_on)
        names += [one for one in needed if one not in names]
    return names[1:]


def _revision_of(view: View, problem: api.Problem) -> int | str:
    """Return the revision of the problem's task, or else a value that equals no other."""
    task = view.task(problem.task_id)
    return task.revision if task is not None else problem.id


def _merge_sites(
    view: View, stack: str, sites: Sequence[api.Problem], causes: Sequence[api.Problem]
) -> list[api.Problem]:
    """Return one problem for the sites that went down together, with the likely cause."""
    heads: list[api.Problem] = []
    for site in sites:
        # A site that goes down after the others' message needs one of its own.
        if heads and site.since_ns - heads[-1].since_ns < SITE_ALERT_DELAY_NS:
            site.cause_id = heads[-1].id
            heads[-1].text += f" {site.text}"
        else:
            heads.append(site)
    stopped = next(_describe_stopped(view, stack), "")
    for head in heads:
        if stopped:
            head.text += f" {stopped}"
        elif causes:
            head.text += f" {_describe_cause(view, causes[0])}"
            head.task_id = causes[0].task_id or head.task_id
    said = {cause.text for cause in causes[:1] if not stopped}
    for cause in causes if heads else ():
        if cause is causes[0] and not stopped:
            cause.cause_id = heads[0].id
        elif any(cause.subject_id == site.subject_id for site in sites):
            # The other service is only a guess, so it must not hide the site's own failure.
            heads[0].text += "" if cause.text in said else f" {cause.text}"
            said.add(cause.text)
            cause.cause_id = heads[0].id
    return heads


def _describe_cause(view: View, cause: api.Problem) -> str:
    kind, _, node_id = cause.cause_id.partition(":")
    if kind != DOWN:
        return f"The likely cause is {cause.name}. {cause.text}"
    node = view.node_name(node_id)
    return (
        f"The likely cause is {cause.name}, whose node {node} is down. {cause.text} "
        f"Start {node}, or see `swarmctl explain service {cause.name}`."
    )


def _describe_stopped(view: View, stack: str) -> Iterator[str]:
    """Yield two sentences for each service that somebody has stopped since the last release."""
    for release in view.releases_of(stack)[-1:]:
        for name, released in specs_of(view, release).items():
            service = view.service_by_name(name)
            if service is None:
                yield f"Service {name} was removed. Deploy the stack again."
            elif is_scaled_to_zero(view.current_spec(service.id)) and replicas_in(released):
                start = f"swarmctl service scale {name}={replicas_in(released)}"
                yield f"Service {name} is stopped. Start it with `{start}`."
