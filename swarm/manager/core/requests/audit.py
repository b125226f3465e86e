"""Writes the audit record of a transaction, a call or a refusal.

A record names objects and fields. It quotes no value that could be a secret.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.ownership import RowChange, row_changes, stacks_of_change
from swarm.manager.core.controlapi.services import containers
from swarm.manager.core.datasets.rows import describe_dataset
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests.rights import is_admin, stacks_named_by
from swarm.manager.core.store import StoreObject, View, noun_of, revision_id, table_of
from swarm.manager.core.store.audit import clean_details
from swarm.manager.core.store.audit_endings import (
    Work,
    begins_drain,
    begins_rollback,
    describe_rollback,
)
from swarm.manager.core.store.kinds import KIND_BY_TYPE
from swarm.model.cluster.features import AUDIT_ENDING_LEVEL, level_of_cluster
from swarm.model.cluster.users import action_of, describe_rights
from swarm.model.docker.enum_names import AVAILABILITY, NODE_ROLE
from swarm.model.limits import AUDIT_DETAILS_BYTES_MAX, AUDIT_STACKS_MAX, NAME_LENGTH_MAX
from swarm.model.services.modes import replicas_in
from swarm.model.services.tasks import task_name
from swarm.model.stacks.stacks import owns_stack
from swarm.model.transfers import describe_transfer

# The parts of these fields are named one by one.
_OPENED_FIELDS = frozenset({"spec", "annotations", "task", "container", "secrets", "registry"})
_UNNAMED_FIELDS = frozenset({"meta", "who", "explicit_defaults", "confined"})
# The managers write these fields of a dataset for their own use.
_INTERNAL_DATASET_FIELDS = frozenset({"release_snapshot", "last_images", "last_environments"})
_SHORT_DIGEST_LENGTH = len("sha256:") + 12
_WORDS_BY_FIELD = {"args": "arguments", "env": "environment", "dir": "working directory"}
_ACTION_BY_TRANSFER_KIND = {
    api.TRANSFER_KIND_BACKUP: "backup create",
    api.TRANSFER_KIND_STATE_BACKUP: "backup create",
    api.TRANSFER_KIND_RESTORE: "backup restore",
    api.TRANSFER_KIND_MOVE: "volume move",
    api.TRANSFER_KIND_FAILOVER: "volume move",
    api.TRANSFER_KIND_IMPORT: "volume create --from",
    api.TRANSFER_KIND_RETURN: "volume generation use",
    api.TRANSFER_KIND_RESET: "volume abandon",
}


def describe_transaction(
    view: View, caller: api.Caller, transaction: api.Transaction
) -> api.AuditRecord:
    """Return the record of a transaction that hasn't been applied to `view` yet."""
    changes = list(row_changes(view, transaction))
    new_specs = {new.id: new.spec for _, new in changes if isinstance(new, api.ServiceRevision)}
    stacks = (stack for change in changes for stack in stacks_of_change(view, change))
    parts = (_describe_change(view, change, new_specs) for change in changes)
    # The release comes first, because a long record is cut.
    details = _join_parts(chain(_name_new_releases(changes), parts))
    record = _new_record(caller, stacks, details or "nothing changed")
    work = list(_list_work(changes))
    record.action = _refine_action(caller.method, changes, work) or record.action
    # An older manager would add no record at the end, and its log would differ from the others'.
    if level_of_cluster(view.cluster()) >= AUDIT_ENDING_LEVEL:
        record.awaited.extend(dict.fromkeys(kind.key_of(row_id) for kind, row_id in work))
        if any(kind is not Work.UPDATE for kind, _ in work):
            record.result = api.AUDIT_RESULT_STARTED
    return record


def _name_new_releases(changes: Iterable[RowChange]) -> Iterator[str]:
    for old, new in changes:
        if old is None and isinstance(new, api.Release):
            yield f"release {new.number}"


def is_bookkeeping(record: api.AuditRecord) -> bool:
    """Return True if the record is about a step of a command that has its own record."""
    return record.action == action_of("RecordAdvice") and not record.refused


def _list_work(changes: Sequence[RowChange]) -> Iterator[tuple[Work, str]]:
    """Yield the kind and the row's id of each work that continues after these changes."""
    is_stack_rollback = any(map(_is_stack_rollback, changes))
    for change in changes:
        match change:
            case None, api.Transfer() as transfer:
                yield Work.TRANSFER, transfer.id
            case None, api.Release() as release if release.rollback_to:
                yield Work.STACK_ROLLBACK, release.id
            case None, api.Release() as release:
                yield Work.DEPLOYMENT, release.id
            case api.Node() as old, api.Node() as new if begins_drain(old.spec, new.spec):
                yield Work.DRAIN, new.id
            case api.Service() as old, api.Service() as new:
                if begins_rollback(old, new) and not is_stack_rollback:
                    yield Work.SERVICE_ROLLBACK, new.id
                elif old.task_revision != new.task_revision:
                    yield Work.UPDATE, new.id
            case _:
                pass


def _is_stack_rollback(change: RowChange) -> bool:
    return change.old is None and isinstance(change.new, api.Release) and change.new.rollback_to > 0


def _refine_action(
    method: str, changes: Sequence[RowChange], work: Iterable[tuple[Work, str]]
) -> str:
    """Return the action of a method that serves several commands, or else ""."""
    kinds = {kind for kind, _ in work}
    match method:
        case "UpdateNode" if Work.DRAIN in kinds:
            return "node drain"
        case "UpdateService" if kinds & {Work.SERVICE_ROLLBACK, Work.STACK_ROLLBACK}:
            return "service rollback"
        case "EndCanaries":
            return "canary abort" if kinds - {Work.DEPLOYMENT} else "canary promote"
        case "CreateTransfer":
            transfers = (new for _, new in changes if isinstance(new, api.Transfer))
            return next((_ACTION_BY_TRANSFER_KIND[one.kind] for one in transfers), "")
        case _:
            return ""


def describe_call(view: View, caller: api.Caller, request: Message) -> api.AuditRecord | None:
    """Return the record of a call that matters although it changes no row, or else None."""
    action = ""
    match request:
        case api.AttachInput() if request.HasField("start"):
            details = _task_name(view, request.start.reference)
            if command := request.start.exec.command:
                action, details = "exec", f"{details}: {_program_of(command[0])}"
            elif request.start.HasField("port"):
                action, details = "port-forward", f"{details}: port {request.start.port}"
        case api.ReadFilesRequest(stat_only=False) if request.HasField("volume"):
            details = f"from volume {request.volume.name}"
        case api.WriteFilesRequest() if request.HasField("volume"):
            details = f"to volume {request.volume.name}"
        case api.ReadFilesRequest(stat_only=False):
            details = f"from {_task_name(view, request.task_id)}"
        case api.WriteFilesRequest() if request.task_id:
            details = f"to {_task_name(view, request.task_id)}"
        case api.ReadRootRequest(list_changes=False) | api.CommitContainerRequest():
            details = _task_name(view, request.task_id)
        case api.KillContainerRequest() if not containers.ends_run(view, request):
            details = f"{_task_name(view, request.task_id)}: signal {request.signal}"
        case api.SaveImageRequest():
            details = ", ".join(request.references)
        case api.PushImageRequest():
            details = request.reference
        case api.BuildImageRequest() if request.HasField("settings"):
            details = f"started: {', '.join(request.settings.names) or 'an image without a name'}"
        case api.RemoveVolumesRequest(dry_run=False):
            # This record comes before any data is deleted. An older leader would add no result.
            record = _describe_places(view, caller, request, request.volumes)
            if level_of_cluster(view.cluster()) >= AUDIT_ENDING_LEVEL:
                record.result = api.AUDIT_RESULT_STARTED
            return record
        case api.CompareFilesRequest(saves_choices=True):
            chosen = (("keep", request.kept_patterns), ("overwrite", request.overwritten_patterns))
            flags = (f"--{flag} {path}" for flag, paths in chosen for path in paths)
            action, details = "choose files", " ".join([f"in volume {request.volume.name}", *flags])
        case api.ReadBackupRequest():
            details = f"from {request.name}:{request.path}"
        case api.PruneBackupsRequest(dry_run=False):
            details = f"{request.name}: {', '.join(request.series) or 'all ended series'}"
        case api.BackupRequest():
            details = "the cluster's state and keys"
        case api.JoinTokensRequest(rotate_worker=False, rotate_manager=False):
            details = "shown"
        case api.UnlockKeyRequest(rotate=False) if (view.cluster() or api.Cluster()).spec.auto_lock:
            details = "shown"
        case _:
            return None
    record = _new_record(caller, stacks_named_by(view, request), details)
    record.action = action or record.action
    return record


def describe_removal(
    view: View,
    caller: api.Caller,
    request: api.RemoveVolumesRequest,
    removed: Iterable[api.VolumeRemoval],
) -> api.AuditRecord:
    """Return the record of how a removal has ended. A failure names the volumes that are left."""
    gone = {(one.node_id, one.name, one.generation_id) for one in removed}
    left = [
        one for one in request.volumes if (one.node_id, one.name, one.generation_id) not in gone
    ]
    record = _describe_places(view, caller, request, left or request.volumes)
    record.result = api.AUDIT_RESULT_FAILED if left else api.AUDIT_RESULT_SUCCEEDED
    return record


def _describe_places(
    view: View,
    caller: api.Caller,
    request: api.RemoveVolumesRequest,
    places: Sequence[api.VolumePlace],
) -> api.AuditRecord:
    details = ", ".join(one.name or f"generation {one.generation_id}" for one in places)
    record = _new_record(caller, stacks_named_by(view, request), details)
    if places and not any(one.name for one in places):
        record.action = "volume generation rm"
    return record


def describe_refusal(
    view: View, caller: api.Caller, request: Message | None, details: str
) -> api.AuditRecord:
    """Return the record of a refused call. `request` is None if it hasn't been read."""
    stacks = stacks_named_by(view, request) if request is not None else ()
    if caller.kind == api.CALLER_KIND_UNKNOWN:
        details = f"No user has the token {caller.token_id}"
    elif target := _target_of(view, request):
        details = f"{target}: {details}"
    record = _new_record(caller, stacks, details)
    record.refused = True
    if isinstance(request, api.AttachInput) and (target := request.start.WhichOneof("target")):
        record.action = "exec" if target == "exec" else "port-forward"
    return record


def _target_of(view: View, request: Message | None) -> str:
    """Return the name of the one object that a request is about, or "" if it isn't obvious."""
    fields = ("name", "reference", "service_id")
    reference = next(filter(None, (getattr(request, field, "") for field in fields)), "")
    service = view.service(reference)
    return service.name if service is not None else reference[:NAME_LENGTH_MAX]


def may_read(user: api.User, record: api.AuditRecord) -> bool:
    """Return True for an admin, for the record's author, and for the owner of all its stacks."""
    if is_admin(user) or (user.id and user.id == record.caller.user_id):
        return True
    return bool(record.stacks) and all(owns_stack(user, stack) for stack in record.stacks)


def _new_record(caller: api.Caller, stacks: Iterable[str], details: str) -> api.AuditRecord:
    names = sorted({stack[:NAME_LENGTH_MAX] for stack in stacks if stack})
    return api.AuditRecord(
        caller=caller,
        action=action_of(caller.method),
        stacks=names if len(names) <= AUDIT_STACKS_MAX else (),
        details=clean_details(details),
    )


def _join_parts(parts: Iterable[str]) -> str:
    """Join the distinct parts, and stop reading them when the record is full."""
    kept: dict[str, None] = {}
    for part in filter(None, parts):
        kept[part] = None
        if sum(map(len, kept)) > AUDIT_DETAILS_BYTES_MAX:
            break
    return "; ".join(kept)


def _describe_change(view: View, change: RowChange, new_specs: Mapping[str, Any]) -> str:
    old, new = change
    row = new if new is not None else old
    if isinstance(old, api.Release) and isinstance(new, api.Release) and new.advice:
        return f"advice of release {new.number}" if old.advice != new.advice else ""
    if isinstance(new, api.Release) and _is_stack_rollback(change):
        return describe_rollback(new)
    if row is None or isinstance(row, api.ServiceRevision | api.Release | api.Member):
        return ""
    if isinstance(old, api.Dataset) and isinstance(new, api.Dataset) and _is_internal(old, new):
        return ""
    if isinstance(row, api.Image):
        return _describe_image(change, row)
    if isinstance(row, api.RegistryLogin):
        is_changed = (
            not isinstance(old, api.RegistryLogin) or old.registry_auth != row.registry_auth
        )
        return f"login to {row.registry} stored" if is_changed else ""
    name = _name_of(row)
    if new is None or isinstance(row, api.Task):
        return f"{name}: removed" if new is None else name
    said = ", ".join(_describe_row(view, old, new, new_specs))
    return f"{name}: {said}" if said else name


def _is_internal(old: api.Dataset, new: api.Dataset) -> bool:
    fields = _changed_fields(old, new)
    return bool(fields) and _INTERNAL_DATASET_FIELDS.issuperset(fields)


def _describe_image(change: RowChange, row: api.Image) -> str:
    before, after = ({*one.names} if isinstance(one, api.Image) else set[str]() for one in change)
    said = [f"now named {name}" for name in sorted(after - before)]
    said += [f"no longer named {name}" for name in sorted(before - after)]
    if change.new is None:
        said.append("removed")
    return f"image {_short_image(row.id)}: {', '.join(said) or 'stored'}"


def _describe_row(
    view: View, old: StoreObject | None, new: StoreObject, new_specs: Mapping[str, Any]
) -> Iterator[str]:
    match old, new:
        case api.Service() | None, api.Service():
            key = revision_id(new.id, new.revision)
            spec = new_specs.get(key) or view.spec(new.id, new.revision) or api.ServiceSpec()
            yield from _describe_spec(old and view.spec(old.id, old.revision), spec)
        case api.User() | None, api.User():
            yield from _describe_user(old or api.User(), new)
        case None, api.Transfer():
            pass
        case api.Transfer(), api.Transfer(cancelled=True):
            yield "cancelled"
        case None, _:
            yield "created"
        case api.Cluster(), api.Cluster() if old.spec == new.spec and old.secrets != new.secrets:
            yield f"{_name_fields(_changed_fields(old.secrets, new.secrets))} replaced"
        case api.Node(), api.Node() if old.spec.role != new.spec.role:
            yield f"becomes a {NODE_ROLE.name_of(new.spec.role)}"
        case api.Node(), api.Node():
            yield from _describe_node(old, new)
        case api.Dataset(), api.Dataset(node_id=""):
            yield "abandoned"
        case _:
            yield from _as_changed(_changed_fields(old, new))


def _describe_spec(old: api.ServiceSpec | None, new: api.ServiceSpec) -> Iterator[str]:
    image = _short_image(new.task.container.image)
    if old is None:
        yield f"created with image {image}"
        return
    fields = _changed_fields(old, new)
    if "image" in fields:
        yield f"image {_short_image(old.task.container.image)} -> {image}"
    if "replicated" in fields:
        yield f"replicas {replicas_in(old)} -> {replicas_in(new)}"
    if "force_update" in fields:
        yield "restarted"
    described = ("image", "replicated", "force_update")
    yield from _as_changed([field for field in fields if field not in described])


def _describe_node(old: api.Node, new: api.Node) -> Iterator[str]:
    before, after = (AVAILABILITY.name_of(one.spec.availability) for one in (old, new))
    if before != after:
        yield f"availability {before} -> {after}"
    if begins_drain(old.spec, new.spec):
        drain = new.spec.drain
        yield "its tasks move in turn" if drain.max_unavailable else "its tasks stop together"
        if drain.move_volumes or drain.stop_stateful:
            yield "its volumes move too" if drain.move_volumes else "its tasks with data stop"
    fields = _changed_fields(old, new)
    yield from _as_changed([field for field in fields if field not in ("availability", "drain")])


def _describe_user(old: api.User, new: api.User) -> Iterator[str]:
    if old.spec != new.spec:
        yield f"{'now' if old.id else 'created as'} {describe_rights(new.spec)}"
    before, after = ({token.id for token in user.tokens} for user in (old, new))
    yield from (f"token {key} created" for key in sorted(after - before))
    yield from (f"token {key} removed" for key in sorted(before - after))


def _as_changed(fields: list[str]) -> Iterator[str]:
    if fields:
        yield f"{_name_fields(fields)} changed"


def _name_fields(fields: Iterable[str]) -> str:
    """Return the fields as words, so that "stop_grace_period_ns" becomes "stop grace period"."""
    words = (_WORDS_BY_FIELD.get(one) or re.sub(r"_(ns|pem|bytes)$", "", one) for one in fields)
    return ", ".join(dict.fromkeys(words)).replace("_", " ")


def _changed_fields(old: Message, new: Message) -> list[str]:
    """Return the names of the fields that differ between two messages of one type."""
    before, after = dict(old.ListFields()), dict(new.ListFields())
    names: list[str] = []
    for field in {**before, **after}:
        if field.name in _UNNAMED_FIELDS or before.get(field) == after.get(field):
            continue
        if field.name in _OPENED_FIELDS and not field.is_repeated:
            names += _changed_fields(getattr(old, field.name), getattr(new, field.name))
        else:
            names.append(field.name)
    return names


def _name_of(row: StoreObject) -> str:
    match row:
        case api.Service():
            return row.name
        case api.Task():
            return f"task {task_name(row)}"
        case api.Cluster():
            return "cluster"
        case api.Node():
            names = [row.description.hostname]
        case api.Transfer():
            return describe_transfer(row)
        case api.Dataset():
            return f"{describe_dataset(row)} on {row.hostname}"
        case _:
            read_names = KIND_BY_TYPE[type(row)].names
            names = read_names(row) if read_names else ()
    return f"{noun_of(table_of(row))} {', '.join(names) or _short_image(row.id)}"


def _short_image(image: str) -> str:
    name, mark, digest = image.partition("sha256:")
    return name + (mark + digest)[:_SHORT_DIGEST_LENGTH]


def _task_name(view: View, reference: str) -> str:
    if (service := view.service(reference)) is not None:
        return service.name
    try:
        return task_name(resolve.task(view, reference))
    except InvalidRequest:
        return reference


def _program_of(word: str) -> str:
    """Return the first word of a command. A whole command line may have been quoted as one word."""
    return re.split(r"[\s=]", word.strip(), maxsplit=1)[0]
