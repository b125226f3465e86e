"""Return a stack to an earlier release in one atomic transaction.

A rollback is a deployment of the release's specs, with two differences. The stack keeps its domains
and their protections. If the release succeeded, its jobs don't run again, because an old migration
can damage a newer schema.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from swarm import api
from swarm.manager.core.allocator.kept_routes import keep_present_routes
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, stack
from swarm.manager.core.controlapi.stacks.release_result import one_shot_names, result_of
from swarm.manager.core.datasets.snapshots import can_return_to
from swarm.manager.core.errors import ChangedSincePlan, FailedPrecondition
from swarm.manager.core.orchestrator.health.health_criteria import criteria_of
from swarm.manager.core.store import Ids, View
from swarm.manager.core.store.kinds import image_id_of
from swarm.model.images.reference import image_key
from swarm.model.messages import copy_with
from swarm.model.networks.networks import overlay_networks_of
from swarm.model.services.health import Phase, judge_service
from swarm.model.services.updates import is_paused, is_rolling_back
from swarm.model.stacks.project_files import list_files_images
from swarm.model.volumes import is_named_volume

DATA_NOTE = "Data in volumes, such as a database's schema, isn't rolled back."


def rollback(
    view: View, request: api.RollbackStackRequest, ids: Ids, now_ns: int, who: str
) -> tuple[api.Transaction, api.RollbackStackResponse]:
    """Return the transaction that restores a release, and the response for the user.

    Raise InvalidRequest if there is no such release, or if something that it needs is gone.
    """
    stack.check_name(request.name)
    target = find_target(view, request)
    deployed = view.services_of_stack(request.name)
    specs, note = keep_present_routes(view, deployed, _restorable_specs(view, target))
    state = result_of(view, target, now_ns).state
    has_succeeded = target.was_up or state == api.RELEASE_STATE_SUCCEEDED
    one_shots = one_shot_names(specs)
    work = stack.Deployment(view, request.name, ids, who)
    if request.HasField("check_index"):
        work.check_index(request.check_index)
    work.remove_services([old for old in deployed if _must_go(view, old, specs.get(old.name))])
    work.prepare_endpoints(list(specs.values()))
    for name, spec in specs.items():
        with stack.prefix_errors(f"service {name}"):
            volumes.check_external(view, spec)
            _restore_service(work, ids, spec, has_succeeded, is_one_shot=name in one_shots)
    has_release = work.record_release(
        now_ns, target.commit, rollback_to=target.number, with_data=request.with_data
    )
    answer = api.RollbackStackResponse(
        rollback_to=target.number, changes=work.done, services=specs.values()
    )
    answer.notes.extend([note] if note else [])
    answer.notes.extend(_notes(work.done, target, one_shots, has_succeeded, has_release))
    if not request.with_data and (work.changes or can_return_to(view, target)):
        answer.notes.append(_describe_data(view, target))
    return work.to_transaction(), answer


def _describe_data(view: View, target: api.Release) -> str:
    if not can_return_to(view, target):
        return DATA_NOTE
    command = f"swarmctl stack rollback --with-data --to {target.number} {target.stack}"
    return f"{DATA_NOTE} To return that too, run `{command}`."


def find_target(view: View, request: api.RollbackStackRequest) -> api.Release:
    """Return the release that the request restores, or raise InvalidRequest."""
    kept = releases.require_releases(view, request.name)
    # A deployment also writes the release before its own. The newest changes when it succeeds.
    written = kept[-2].meta.version if len(kept) > 1 else 0
    if request.HasField("check_index") and written > request.check_index:
        raise ChangedSincePlan("stack", request.name, written, request.check_index)
    hint = f"Choose one from `swarmctl stack history {request.name}`, and pass it to --to."
    if request.to:
        target = next((release for release in kept if release.number == request.to), None)
        problem = f"Stack {request.name} has no release {request.to}."
    else:
        target = releases.rollback_target(view, request.name)
        problem = f"Stack {request.name} has no earlier release that succeeded"
        problem += " and wasn't rolled back." if any(one.rollback_to for one in kept) else "."
    if target is None:
        raise FailedPrecondition(f"{problem} {hint}")
    return target


def read_release(view: View, release: api.Release) -> tuple[dict[str, api.ServiceSpec], list[str]]:
    """Return copies of the release's specs by name, and the removed objects that they need."""
    specs: dict[str, api.ServiceSpec] = {}
    gone: list[str] = []
    for entry in release.services:
        row = view.revision_row(entry.service_id, entry.revision)
        if row is None:
            gone.append(f"the spec of {entry.name}")
            continue
        gone += _missing_objects(view, row)
        spec = specs[entry.name] = copy_with(row.spec)
        for network in overlay_networks_of(spec.task):
            # A network that was created again under its name serves as well.
            network.ClearField("network_id")
    return specs, list(dict.fromkeys(gone))


def _restorable_specs(view: View, release: api.Release) -> dict[str, api.ServiceSpec]:
    specs, gone = read_release(view, release)
    if gone:
        raise FailedPrecondition(
            f"Stack {release.stack} can't return to release {release.number}, because it needs "
            f"what was removed: {', '.join(gone)}. Nothing was changed. Choose "
            "another release with --to, or deploy the old Compose file."
        )
    return specs


def _missing_objects(view: View, row: api.ServiceRevision) -> Iterator[str]:
    container = row.spec.task.container
    if row.image_of_swarm and view.image(image_id_of(container)) is None:
        yield f"image {container.image.partition('@')[0]}"
    for reference in list_files_images(container):
        if view.image(image_key(reference)) is None:
            yield f"image {reference.partition('@')[0]}"
    for secret in container.secrets:
        if view.secret(secret.secret_id) is None:
            yield f"secret {secret.secret_name}"
    for config in container.configs:
        if view.config(config.config_id) is None:
            yield f"config {config.config_name}"
    for network in overlay_networks_of(row.spec.task):
        if view.get_by_name(api.Network, network.network_name) is None:
            yield f"network {network.network_name}"


def _must_go(view: View, old: api.Service, wanted: api.ServiceSpec | None) -> bool:
    """Return True if the release lacks the service, or has another mode, which no update sets."""
    current = view.current_spec(old.id)
    is_kept = wanted is not None and wanted.WhichOneof("mode") == current.WhichOneof("mode")
    return not (is_kept or releases.is_one_off(current))


def _restore_service(
    work: stack.Deployment,
    ids: Ids,
    spec: api.ServiceSpec,
    has_succeeded: bool,
    *,
    is_one_shot: bool,
) -> None:
    draft, name = work.draft, spec.annotations.name
    old = draft.service_by_name(name)
    if old is None:
        part = service.create(draft, spec, ids, work.who)
        row = part.changes[0].create.service
    else:
        before = work.require_own_spec(old)
        # Keep the tasks that were restarted by force since the release.
        running = draft.spec(old.id, old.stable_revision) or before
        spec.task.force_update = running.task.force_update
        is_same = releases.is_same_spec(service.normalize_spec(draft, spec, before), before)
        is_stored = is_same and not work.has_lost_ports(old)
        if is_stored and _is_settled(draft, old, is_one_shot=is_one_shot):
            work.record_action(old.id, api.TABLE_SERVICE, name, api.STACK_ACTION_UNCHANGED)
            return
        if is_same and is_one_shot:
            # A new revision ends the run that has failed or hangs.
            spec.task.force_update = before.task.force_update + 1
        part = service.update(draft, old.id, old.meta.version, spec, work.who, is_rollback=True)
        row = part.changes[0].replace.service
    if has_succeeded:
        row.run_skipped = is_one_shot
        # The bad release's tasks must not stay while the service waits for its dependencies.
        row.held = row.held and not is_one_shot and not _has_running_task(draft, row)
    work.add_part(part)


def _is_settled(view: View, row: api.Service, *, is_one_shot: bool) -> bool:
    """Return True if the service shows no trace of a failed release."""
    if is_one_shot:
        criteria = replace(criteria_of(view, row, 0), is_awaited=True)
        health = judge_service(criteria, view.tasks_of_service(row.id))
        return health.phase in (Phase.UPDATING, Phase.CONVERGED)
    return not (row.held or is_paused(row) or is_rolling_back(row))


def _has_running_task(view: View, row: api.Service) -> bool:
    states = (task.status.state for task in view.tasks_of_service(row.id))
    return api.TASK_STATE_RUNNING in states


def _notes(
    changes: Iterable[api.StackChange],
    target: api.Release,
    one_shots: set[str],
    has_succeeded: bool,
    has_release: bool,
) -> Iterator[str]:
    """Yield what the user has to know about the limits of this rollback."""
    changed = {c.name: c for c in changes if c.action != api.STACK_ACTION_UNCHANGED}
    if not (changed or has_release):
        yield f"The stack already matches release {target.number}. Choose another with --to."
        return
    if not has_succeeded:
        yield f"Release {target.number} didn't succeed, so the jobs that it changes run again."
    elif skipped := sorted(one_shots.intersection(changed)):
        yield f"These jobs are restored, but don't run again: {', '.join(skipped)}."
    if unused := _unused_volumes(changed):
        yield f"Services give up these volumes, which are kept: {', '.join(unused)}."


def _unused_volumes(change_by_name: Mapping[str, api.StackChange]) -> list[str]:
    def volumes_of(spec: api.ServiceSpec) -> set[str]:
        return {mount.source for mount in spec.task.container.mounts if is_named_volume(mount)}

    changes = change_by_name.values()
    before = {name for change in changes for name in volumes_of(change.before)}
    return sorted(before.difference(*(volumes_of(change.after) for change in changes)))
