"""Create, update, roll back, remove a service: requests to transactions."""

from swarm import api
from swarm.manager.core.allocator.ports import PortUnavailable
from swarm.manager.core.allocator.revision import next_revision, revision_row, with_ports
from swarm.manager.core.entry_order import keep_entry_order
from swarm.manager.core.store import Ids, View, precondition, prunable_revisions, revision_id
from swarm.manager.core.store.service_index import name_taken
from swarm.manager.core.validate import file_references, images, service_spec
from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest, changed_since
from swarm.model import defaults
from swarm.model.modes import is_job


def create(view: View, spec: api.ServiceSpec, ids: Ids, now_ns: int, who: str) -> api.Transaction:
    """A service with its first revision. Its id is the first that `ids` makes.

    Raises InvalidRequest.
    """
    del now_ns  # the log entry's time becomes the objects'
    spec = normalize_spec(view, spec)
    name = spec.annotations.name
    if view.service_by_name(name) is not None:
        raise InvalidRequest(name_taken(name), ErrorCode.ALREADY_EXISTS)
    service = api.Service(
        id=ids.new(), name=name, revision=1, task_revision=1, held=bool(spec.depends_on)
    )
    try:
        service = with_ports(view, service, spec)
    except PortUnavailable as error:
        raise InvalidRequest(str(error), ErrorCode.FAILED_PRECONDITION) from None
    transaction = api.Transaction(who=who, guards=_preconditions_of(view, spec))
    # In their places: messages are copied into one another, and this is the commonest write.
    transaction.changes.add().create.service.CopyFrom(service)
    row = transaction.changes.add().create.service_revision
    row.CopyFrom(revision_row(view, service.id, 1, spec, who))
    return transaction


def update(
    view: View,
    service_id: str,
    version: int,
    spec: api.ServiceSpec,
    now_ns: int,
    who: str,
    check_index: int | None = None,
) -> api.Transaction:
    """A new revision of the spec, read by the caller at `version`; refused where somebody changed
    it after `check_index`, a revision of the store.

    The same spec again makes no revision, but a new version: an update that was paused goes on. A
    job gets a revision by every update, and runs anew.
    Raises InvalidRequest.
    """
    del now_ns  # the log entry's time becomes the objects'
    current = check_version(view, service_id, version, check_index)
    old_spec = view.spec(service_id, current.revision)
    assert old_spec is not None, "a service's current revision is never pruned"
    spec = normalize_spec(view, spec, old_spec)
    _check_unchangeable(old_spec, spec)
    try:
        if spec != old_spec or is_job(spec):
            service, row = next_revision(view, current, spec, who)
            return _replace_service(view, current, service, row, spec, who)
        service = with_ports(view, current, spec)
    except PortUnavailable as error:
        raise InvalidRequest(str(error), ErrorCode.FAILED_PRECONDITION) from None
    service.ClearField("update")
    return _replace_service(view, current, service, None, spec, who)


def rollback(
    view: View,
    service_id: str,
    version: int,
    now_ns: int,
    who: str,
    to: int = 0,
    check_index: int | None = None,
) -> api.Transaction:
    """A new revision with the spec of revision `to` (0: the previous one); rolled back again, it is
    as it was before.

    `version` and `check_index` as in `update`. Raises InvalidRequest.
    """
    current = check_version(view, service_id, version, check_index)
    earlier = _spec_of(view, current, to) if to else _previous_spec(view, current)
    revision = to or current.previous_revision
    file_references.check_exist(view, current, revision, earlier)
    images.check_exists(view, current, revision)
    try:
        service, row = next_revision(view, current, earlier, who)
    except PortUnavailable as error:
        raise InvalidRequest(str(error), ErrorCode.FAILED_PRECONDITION) from None
    service.previous_revision = current.revision
    status = api.UpdateStatus(
        state=api.UPDATE_STATE_ROLLBACK_STARTED,
        started_at_ns=now_ns,
        message=f"manually requested rollback to revision {to}"
        if to
        else "manually requested rollback",
    )
    if not is_job(earlier):
        service.update.CopyFrom(status)
    return _replace_service(view, current, service, row, earlier, who)


def remove(view: View, service_id: str, who: str) -> api.Transaction:
    """The service goes at once; the reconciler removes its tasks, and then its revisions.

    Raises InvalidRequest.
    """
    _require_service(view, service_id)
    deletion = api.Deletion(table=api.TABLE_SERVICE, id=service_id)
    return api.Transaction(who=who, changes=[api.Change(delete=deletion)])


def check_version(
    view: View, service_id: str, version: int, check_index: int | None = None
) -> api.Service:
    """The service, whose spec must be the one that the caller read (`version` 0: any). What
    managers write to the service meanwhile (why its tasks wait) is none of the caller's business.

    Raises InvalidRequest.
    """
    service = _require_service(view, service_id)
    row = view.revision_row(service.id, service.revision)
    written = row.meta.version if row is not None else service.meta.version
    if check_index is not None and written > check_index:
        raise InvalidRequest(changed_since("service", service.name, written, check_index))
    if version and not written <= version <= service.meta.version:
        raise InvalidRequest(
            f"update out of sequence: somebody else has changed service {service.name}. Run "
            "the command again.",
            ErrorCode.CONFLICT,
        )
    return service


def normalize_spec(
    view: View, spec: api.ServiceSpec, old_spec: api.ServiceSpec | None = None
) -> api.ServiceSpec:
    """Return a checked copy in which all defaults, ids and digests are filled in.

    It equals `old_spec` if an update from that one would change nothing. Raises InvalidRequest.
    """
    spec = defaults.with_defaults(spec)
    file_references.resolve(view, spec.task.container)
    service_spec.check(spec)
    images.pin_digest(view, spec.task.container)
    if old_spec is not None:
        keep_entry_order(spec, old_spec)
    return spec


def _replace_service(
    view: View,
    current: api.Service,
    service: api.Service,
    row: api.ServiceRevision | None,
    spec: api.ServiceSpec,
    who: str,
) -> api.Transaction:
    changes = [
        api.Change(replace=api.Object(service=service), expected_version=current.meta.version)
    ]
    if row is not None:
        changes.append(api.Change(create=api.Object(service_revision=row)))
        # Here and not later by the reconciler: an update is one entry of the log, not two.
        changes += [
            api.Change(
                delete=api.Deletion(
                    table=api.TABLE_SERVICE_REVISION, id=revision_id(service.id, number)
                )
            )
            for number in prunable_revisions(view, service.id, coming=1)
            if number != service.task_revision
        ]
    guards = _preconditions_of(view, spec)
    # An old revision, whose last task may be gone before this takes effect, and then itself.
    tasks_run = view.revision_row(service.id, service.task_revision)
    if tasks_run is not None:
        guards.append(precondition(tasks_run))
    return api.Transaction(who=who, guards=guards, changes=changes)


def _preconditions_of(view: View, spec: api.ServiceSpec) -> list[api.Guard]:
    """They hold while what the spec names is there."""
    container = spec.task.container
    return [*file_references.preconditions(view, container), *images.preconditions(view, container)]


def _require_service(view: View, service_id: str) -> api.Service:
    service = view.service(service_id)
    if service is None:
        raise InvalidRequest(f"service {service_id} not found", ErrorCode.NOT_FOUND)
    return service


def _previous_spec(view: View, service: api.Service) -> api.ServiceSpec:
    previous = view.spec(service.id, service.previous_revision)
    if previous is None:
        raise InvalidRequest(
            f"service {service.name} does not have a previous spec. It hasn't been updated "
            "since it was created or rolled back.",
            ErrorCode.FAILED_PRECONDITION,
        )
    return previous


def _spec_of(view: View, service: api.Service, revision: int) -> api.ServiceSpec:
    if revision == service.revision:
        raise InvalidRequest(
            f"service {service.name} is already at revision {revision}",
            ErrorCode.FAILED_PRECONDITION,
        )
    spec = view.spec(service.id, revision)
    if spec is None:
        kept = ", ".join(map(str, view.revisions_of_service(service.id)))
        raise InvalidRequest(
            f"Service {service.name} has no revision {revision}. It has {kept}. See "
            f"`swarmctl history service {service.name}`.",
            ErrorCode.FAILED_PRECONDITION,
        )
    return spec


def _check_unchangeable(old: api.ServiceSpec, new: api.ServiceSpec) -> None:
    if new.annotations.name != old.annotations.name:
        raise InvalidRequest(
            "renaming services is not supported. Create a service with the new name, then "
            f"remove {old.annotations.name}."
        )
    if new.WhichOneof("mode") != old.WhichOneof("mode"):
        raise InvalidRequest(
            "service mode change is not allowed. Create another service with the new mode."
        )
