"""Transactions that create, update, roll back, run and remove services."""

from swarm import api
from swarm.manager.core.allocator.entry_order import keep_entry_order
from swarm.manager.core.allocator.kept_routes import keep_routes_of_service, resume_checks
from swarm.manager.core.allocator.port_changes import with_serving_ports
from swarm.manager.core.allocator.revision import (
    is_same_version,
    keep_count,
    next_revision,
    revision_row,
    same_revision,
    set_schedule,
    with_endpoints,
)
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.networks import domains, isolation, networks
from swarm.manager.core.controlapi.secrets import secret_config_references
from swarm.manager.core.controlapi.services import node_support, service_spec
from swarm.manager.core.errors import (
    ChangedSincePlan,
    FailedPrecondition,
    InvalidRequest,
    out_of_sequence,
)
from swarm.manager.core.orchestrator.jobs import runs
from swarm.manager.core.orchestrator.updates.depends_on import begin_wait, must_wait
from swarm.manager.core.store import Ids, View, precondition, revision_id
from swarm.manager.core.store.kinds import KIND_BY_TABLE, objects_used_by
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.manager.core.store.retention import prunable_revisions
from swarm.model.messages import copy_with
from swarm.model.services import defaults
from swarm.model.services.autoscaling import most_replicas, policy_of
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_scaled_to_zero, replicas_in, replicas_of
from swarm.model.services.schedules import is_run_active, is_scheduled
from swarm.model.services.settings import CANARY, SCHEDULE, SCHEDULE_OVERLAP
from swarm.model.services.updates import awaited_to_complete, has_canary, is_paused
from swarm.model.text import join_names


def create(view: View, spec: api.ServiceSpec, ids: Ids, who: str) -> api.Transaction:
    """Build a transaction that creates a service and its first revision.

    The service gets the first id from `ids`. Raise InvalidRequest if the spec is invalid, or if its
    name or a port is taken.
    """
    spec = normalize_spec(view, spec)
    name = spec.annotations.name
    objects.check_name_free(view, api.Service, name)
    service = api.Service(
        id=ids.new(), name=name, revision=1, task_revision=1, held=bool(spec.depends_on)
    )
    if service.held:
        begin_wait(view, service, spec)
    set_schedule(service, spec)
    service = with_endpoints(view, service, spec)
    transaction = api.Transaction(who=who, preconditions=_preconditions_of(view, spec))
    # Fill in the nested protobuf messages in place, because their constructors make slow copies.
    transaction.changes.add().create.service.CopyFrom(service)
    row = transaction.changes.add().create.service_revision
    row.CopyFrom(revision_row(view, service.id, 1, spec, who))
    return transaction


def update(
    view: View,
    service_id: str,
    version: int,
    spec: api.ServiceSpec,
    who: str,
    check_index: int | None = None,
    *,
    is_rollback: bool = False,
    is_release: bool = False,
) -> api.Transaction:
    """Build a transaction that gives a service a new spec.

    An unchanged spec creates no revision, but resumes an update that a failure has halted. Scaling
    doesn't resume it. A job without a schedule gets a new revision and runs again on every update.
    A stack's rollback passes `is_rollback`, and gets no canary. With it or with `is_release`, a new
    number of replicas waits with the update, unless that stays paused. Raise InvalidRequest if
    `check_version` fails or the spec is invalid.
    """
    current = check_version(view, service_id, version, check_index)
    old_spec = view.spec(service_id, current.revision)
    assert old_spec is not None, "a service's current revision is never pruned"
    spec = normalize_spec(view, spec, old_spec)
    _check_unchangeable(old_spec, spec)
    if not is_rollback:
        _check_fits_canary(current, old_spec, spec)
        resume_checks(spec, old_spec)
    if spec.annotations.name != current.name:
        objects.check_name_free(view, api.Service, spec.annotations.name)
    if spec != old_spec or (is_job(spec) and not is_scheduled(current)):
        service, row = next_revision(view, current, spec, who, is_rollback=is_rollback)
        service.held = must_wait(view, current, service, spec)
    else:
        service, row = same_revision(view, current, spec), None
        if service.stable_revision:
            service.held = must_wait(view, current, service, spec)
    is_scaled = row is not None and service.task_revision == current.task_revision
    if is_release or is_rollback:
        # An update that stays paused never continues, so a new number would wait forever.
        if not (is_paused(service) and replicas_in(spec) != replicas_in(old_spec)):
            keep_count(current, old_spec, service, spec)
    elif row is None and current.held and _has_other_count(current, spec):
        # Scaling to the waiting number and an update that changes nothing are the same request.
        name, count = current.name, replicas_of(current, spec)
        raise FailedPrecondition(
            f"This changes nothing, because the update of {name} to {replicas_in(spec)} replicas "
            f"already waits for its dependencies. To scale before that, run `swarmctl service "
            f"scale {name}={count}` and then `swarmctl service scale {name}={replicas_in(spec)}`."
        )
    if service.held and not (current.held and is_scaled):
        begin_wait(view, service, spec)
    return _replace_service(view, service, row, spec, who)


def _has_other_count(service: api.Service, spec: api.ServiceSpec) -> bool:
    return not service.scaled_replicas and replicas_of(service, spec) != replicas_in(spec)


def rollback(
    view: View,
    service_id: str,
    version: int,
    now_ns: int,
    who: str,
    to: int = 0,
    check_index: int | None = None,
) -> api.Transaction:
    """Build a transaction that restores the spec of revision `to` as a new revision.

    If `to` is 0, the previous revision is restored, so a second rollback undoes the first. This
    also aborts a canary, which can't be undone. The service keeps its domains. Raise InvalidRequest
    if `check_version` fails or the revision can't be restored.
    """
    current = check_version(view, service_id, version, check_index)
    earlier = _spec_of(view, current, to) if to else _previous_spec(view, current)
    revision = to or current.previous_revision
    _check_migrated(view, current, revision, earlier)
    secret_config_references.check_exist(view, current, revision, earlier)
    networks.check_exist(view, current, revision, earlier)
    images.check_exists(view, current, revision)
    volumes.check_external(view, earlier)
    is_abort = has_canary(current) and revision == current.previous_revision
    earlier, note = keep_routes_of_service(view, current, earlier)
    service, row = next_revision(view, current, earlier, who, is_rollback=True)
    row.rollback_note = note
    service.previous_revision, row.undoes_update = 0 if is_abort else current.revision, is_abort
    # A rollback is an emergency exit, so it never begins a wait for dependencies.
    service.held &= must_wait(view, current, service, earlier)
    if service.held and is_scheduled(service):
        begin_wait(view, service, earlier)  # Its run must not wait for an update that was undone.
    message = "manually requested rollback" + (f" to revision {to}" if to else "")
    status = api.UpdateStatus(
        state=api.UPDATE_STATE_ROLLBACK_STARTED,
        started_at_ns=now_ns,
        message=f"canary aborted by {who}" if is_abort else message,
    )
    if not is_job(earlier):
        service.update.CopyFrom(status)
    return _replace_service(view, service, row, earlier, who)


def _check_migrated(view: View, service: api.Service, revision: int, spec: api.ServiceSpec) -> None:
    """Raise InvalidRequest if a rollback would start a version without its migration."""
    if not service.unmigrated_revisions:
        return
    specs = {n: view.spec(service.id, n) for n in view.revisions_of_service(service.id)}
    alike = {n: other for n, other in specs.items() if other and is_same_version(other, spec)}
    waited = alike.keys() & service.unmigrated_revisions
    if waited and all(n in waited or is_scaled_to_zero(other) for n, other in alike.items()):
        names = join_names(sorted(awaited_to_complete(alike.values())))
        raise FailedPrecondition(
            f"Revision {revision} of {service.name} never got past its wait for {names}, and a "
            "rollback runs no migration. Deploy that version again, or choose another revision "
            f"from `swarmctl history service {service.name}`."
        )


def run(view: View, service_id: str, now_ns: int, who: str, *, replace: bool) -> api.Transaction:
    """Build a transaction that begins a run of a scheduled job. Its schedule stays as it is.

    Raise InvalidRequest if the service has no schedule, or if its last run is still working.
    """
    service = copy_with(objects.require(view, api.Service, service_id))
    name, spec = service.name, view.spec(service.id, service.revision)
    assert spec is not None, "a service's current revision is never pruned"
    if not is_job(spec):
        raise FailedPrecondition(
            f"Service {name} isn't a job. Create it with --mode replicated-job and "
            f"--label {SCHEDULE.label}=manual."
        )
    if not is_scheduled(service):
        raise FailedPrecondition(
            f"Job {name} has no schedule, so each update runs it. Run `swarmctl service update "
            f"--force {name}`, or add the label {SCHEDULE.label}=manual."
        )
    if service.schedule.suspended:
        raise FailedPrecondition(
            f"Job {name} is scaled to 0. Run `swarmctl service scale {name}=1` first."
        )
    runs.end_unless_working(view, service, now_ns)
    if is_run_active(service) and not replace and SCHEDULE_OVERLAP.value_in(spec) == "skip":
        raise FailedPrecondition(
            f"Run {service.run.number} of {name} is still working. Wait for it, or stop it with "
            f"`swarmctl service run --replace {name}`."
        )
    runs.begin_run(view, service, now_ns)
    return _replace_service(view, service, None, spec, who)


def check_version(
    view: View, service_id: str, version: int, check_index: int | None = None
) -> api.Service:
    """Return the service, or raise InvalidRequest if its spec changed since the caller read it.

    `version` and `check_index` say which version the caller read. A `version` of 0 isn't checked.
    """
    service = objects.require(view, api.Service, service_id)
    row = view.revision_row(service.id, service.revision)
    written = row.meta.version if row is not None else service.meta.version
    if check_index is not None and written > check_index:
        raise ChangedSincePlan("service", service.name, written, check_index)
    if version and not written <= version <= service.meta.version:
        raise out_of_sequence(f"service {service.name}")
    return service


def normalize_spec(
    view: View, spec: api.ServiceSpec, old_spec: api.ServiceSpec | None = None
) -> api.ServiceSpec:
    """Return a validated copy of the spec with all defaults, ids and digests filled in.

    The copy equals `old_spec` if the update changes nothing. Raise InvalidRequest if the spec is
    invalid.
    """
    spec = defaults.with_defaults(spec)
    secret_config_references.resolve(view, spec.task.container)
    networks.resolve_references(view, spec)
    volumes.apply_definitions(view, spec.task.container)
    service_spec.check(spec)
    isolation.keep_isolated(view, spec, old_spec)
    domains.check_spec(view, spec, old_spec)
    if (policy := policy_of(spec)) is not None:
        # The count that a client sends must neither reset the scaled one nor count as a change.
        spec.replicated.replicas = policy.replicas_min
    if old_spec is None or spec.task != old_spec.task:
        node_support.check_runtime(view, spec)
    images.pin_digest(view, spec.task.container)
    if old_spec is not None:
        keep_entry_order(spec, old_spec)
        spec.confined |= old_spec.confined
    return spec


def _replace_service(
    view: View,
    service: api.Service,
    row: api.ServiceRevision | None,
    spec: api.ServiceSpec,
    who: str,
) -> api.Transaction:
    changes = [replacement_of(with_serving_ports(view, service))]
    if row is not None:
        changes.append(api.Change(create=api.Object(service_revision=row)))
        # Delete old revisions as part of the update, which saves a separate Raft log entry.
        changes += [
            deletion_of(api.TABLE_SERVICE_REVISION, revision_id(service.id, number))
            for number in prunable_revisions(view, service.id, coming=1)
            if number not in (service.task_revision, service.previous_revision)
        ]
    preconditions = _preconditions_of(view, spec)
    # The tasks may keep running an older revision, so require that revision to still exist at
    # commit time.
    tasks_run = view.revision_row(service.id, service.task_revision)
    if tasks_run is not None:
        preconditions.append(precondition(tasks_run))
    return api.Transaction(who=who, preconditions=preconditions, changes=changes)


def _preconditions_of(view: View, spec: api.ServiceSpec) -> list[api.Precondition]:
    """Return preconditions that fail if a secret, config or image used by the spec changes."""
    used = dict.fromkeys(objects_used_by(spec))
    rows = [view.get(KIND_BY_TABLE[table].row_type, key) for table, key in used]
    return [precondition(row) for row in rows if row is not None]


def _previous_spec(view: View, service: api.Service) -> api.ServiceSpec:
    previous = view.spec(service.id, service.previous_revision)
    if previous is None:
        raise FailedPrecondition(
            f"service {service.name} does not have a previous spec. It hasn't been updated "
            "since it was created or rolled back."
        )
    return previous


def _spec_of(view: View, service: api.Service, revision: int) -> api.ServiceSpec:
    if revision == service.revision:
        raise FailedPrecondition(f"service {service.name} is already at revision {revision}")
    spec = view.spec(service.id, revision)
    if spec is None:
        kept = ", ".join(map(str, view.revisions_of_service(service.id)))
        raise FailedPrecondition(
            f"Service {service.name} has no revision {revision}. It has {kept}. See "
            f"`swarmctl history service {service.name}`."
        )
    return spec


def _check_unchangeable(old: api.ServiceSpec, new: api.ServiceSpec) -> None:
    if new.annotations.name != old.annotations.name and not is_container(old):
        raise InvalidRequest(
            "renaming services is not supported. Create a service with the new name, then "
            f"remove {old.annotations.name}."
        )
    if new.WhichOneof("mode") != old.WhichOneof("mode"):
        raise InvalidRequest(
            "service mode change is not allowed. Create another service with the new mode."
        )


def _check_fits_canary(current: api.Service, old: api.ServiceSpec, new: api.ServiceSpec) -> None:
    is_tried = CANARY.value_in(new) and (most_replicas(new) > 1 or has_canary(current))
    if is_tried and (old.endpoint, old.task.networks) != (new.endpoint, new.task.networks):
        raise InvalidRequest(
            "A canary can't try other ports or networks, because they belong to the whole "
            f"service. Set the label {CANARY.label} to 0 for this update."
        )
