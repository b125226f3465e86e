"""Transactions with which a user says which nodes' volumes count: `abandon` and `choose`."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.visible_data import consent_of
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_writing_service
from swarm.manager.core.store.objects import replacement_of, wrap
from swarm.manager.core.volumes import anonymous, records
from swarm.manager.core.volumes.anonymous import describe_data
from swarm.manager.core.volumes.locks import transfers_of
from swarm.model.messages import copy_with
from swarm.model.transfers import describe_conflict, has_ended
from swarm.model.units import join_names
from swarm.model.volumes import PREFIX_MIN, describe_volume, is_anonymous_name, is_folder

_NAMES_MAX = 100
# A message lists at most this many volumes, and this many writers of each.
_SHOWN_MAX = 5


def choose(view: View, request: api.ChooseVolumesRequest, who: str) -> api.Transaction:
    """Build a transaction that abandons volumes, or lets tasks use them.

    Raise InvalidRequest if a volume or node isn't found, if nothing would change, or if data would
    be abandoned without `force`.
    """
    if len(request.names) > _NAMES_MAX or len(request.nodes) > _NAMES_MAX:
        raise InvalidRequest(f"Name at most {_NAMES_MAX} volumes and {_NAMES_MAX} nodes.")
    if request.action == api.VOLUME_ACTION_CHOOSE and not request.nodes:
        raise InvalidRequest("Say which node has the right data, with --node.")
    names = dict.fromkeys(_find_names(view, request))
    _check_untouched(view, names)
    rows = [row for name in names for row in _changed_records(view, name, request)]
    if not rows and request.service:
        raise FailedPrecondition(f"No service {request.service} has data there. Check the names.")
    if not rows:
        state = "abandoned" if request.action == api.VOLUME_ACTION_ABANDON else "in use"
        raise FailedPrecondition(f"Nothing changes, because the data is already {state}.")
    if not request.force and (lost := [row for row in rows if row.abandoned]):
        raise FailedPrecondition(
            f"Tasks would run without this data: {describe_all(view, lost)}. To give it up, add "
            "--force."
        )
    for row in () if request.service else rows:
        row.ClearField("disputed_by")
    changes = [
        replacement_of(row) if row.meta.version else api.Change(create=wrap(row)) for row in rows
    ]
    return api.Transaction(who=who, changes=changes)


def _find_names(view: View, request: api.ChooseVolumesRequest) -> Iterator[str]:
    for reference in request.names:
        # A global service's volumes share an alias, but their names may differ between nodes.
        names = anonymous.find_by_alias(view, reference) if request.service else ()
        yield from sorted(names) or [full_name(view, reference)]


def _check_untouched(view: View, names: Iterable[str]) -> None:
    """Raise InvalidRequest if a restore or a move of one of these volumes is under way."""
    for transfer in (row for name in names for row in transfers_of(view, name)):
        if transfer.kind != api.TRANSFER_KIND_BACKUP and not has_ended(transfer):
            raise FailedPrecondition(describe_conflict(transfer))


def _changed_records(
    view: View, name: str, request: api.ChooseVolumesRequest
) -> Iterator[api.VolumeRecord]:
    stored = list(records.records_named(view, name))
    if request.service and not any(request.service in by_writing_service(row) for row in stored):
        return  # A deployer must not learn which folders other stacks have.
    unrecorded = [records.new_record(name, node) for node in records.find_unrecorded(view, name)]
    for row in unrecorded:
        row.adopted = True
        anonymous.copy_owner(view, row)
    rows = [*stored, *unrecorded]
    if is_folder(name) and request.action == api.VOLUME_ACTION_CHOOSE:
        # Nodes don't report their folders, so take the user's word for it.
        chosen = {node.id: node for node in (resolve.node(view, one) for one in request.nodes)}
        rows += [
            records.new_record(name, node)
            for node in chosen.values()
            if records.get_record(view, name, node.id) is None
        ]
    if not rows:
        raise _not_found(name, "any node")
    named = {find_on_node(view, rows, reference).id for reference in request.nodes}
    for row in rows:
        is_named = row.id in named or not named
        if request.service:
            if is_named and request.service in by_writing_service(row) and not row.abandoned:
                yield _with_consent(view, row, request)
        elif request.action == api.VOLUME_ACTION_UNDO:
            if is_named and (row.abandoned or row.disputed_by):
                yield copy_with(row, abandoned=False)
        elif request.action == api.VOLUME_ACTION_ABANDON:
            if is_named and not row.abandoned and (row.writers or row.adopted):
                yield copy_with(row, abandoned=True)
        elif is_named:
            # The user accepts whatever the node has now, even if the volume is missing there.
            is_there = records.is_reported(view.node(row.node_id) or api.Node(), name)
            found = row if is_there else records.as_empty(row)
            yield copy_with(found, abandoned=False, adopted=True, created=False)
        elif row.meta.version and not row.abandoned and records.holds_data(row):
            yield copy_with(row, abandoned=True)


def _with_consent(
    view: View, row: api.VolumeRecord, request: api.ChooseVolumesRequest
) -> api.VolumeRecord:
    """Return a record that allows or forbids the service's next change to hide the data."""
    record, agrees = copy_with(row), request.action == api.VOLUME_ACTION_ABANDON
    for writer in record.writers:
        if writer.service_name == request.service:
            writer.may_leave_after = consent_of(view, request.service) if agrees else ""
    return record


def full_name(view: View, reference: str) -> str:
    """Resolve an anonymous volume's alias or first digits. Only strip other names of a last "/"."""
    name = reference.rstrip("/") or reference
    if records.records_named(view, name):
        return name
    is_prefix = len(name) >= PREFIX_MIN
    keys = view.ids_with_prefix(api.TABLE_VOLUME_RECORD, name, _NAMES_MAX) if is_prefix else ()
    found = {full for key in keys if is_anonymous_name(full := key.partition("@")[0])}
    found |= anonymous.find_by_alias(view, name)
    if len(found) > 1:
        raise InvalidRequest(
            f"{len(found)} volumes match {name}. Use a full name from `swarmctl volume inspect`."
        )
    return found.pop() if found else name


def find_on_node(view: View, rows: Sequence[api.VolumeRecord], reference: str) -> api.VolumeRecord:
    exact = [row for row in rows if reference in (row.node_id, _hostname_of(view, row))]
    found = exact or [row for row in rows if reference and row.node_id.startswith(reference)]
    if not found:
        raise _not_found(rows[0].name, reference)
    if len(found) > 1:
        ids = ", ".join(row.node_id for row in found[:_SHOWN_MAX])
        raise InvalidRequest(f"Several nodes match {reference}. Use one of their ids: {ids}.")
    return found[0]


def _hostname_of(view: View, row: api.VolumeRecord) -> str:
    node = view.node(row.node_id)
    return node.description.hostname if node is not None else row.hostname


def _not_found(name: str, where: str) -> InvalidRequest:
    return InvalidRequest(
        f"There is no {describe_volume(name)} on {where}. List volumes with `swarmctl volume ls`.",
        ErrorCode.NOT_FOUND,
    )


def describe_choices(view: View, transaction: api.Transaction) -> list[api.VolumeChoice]:
    """Describe the volume records that a user's transaction writes."""
    written = (c.create if c.HasField("create") else c.replace for c in transaction.changes)
    rows = [row.volume_record for row in written if row.HasField("volume_record")]
    return [
        api.VolumeChoice(description=_describe(view, row), abandoned=row.abandoned) for row in rows
    ]


def describe_all(view: View, rows: Collection[api.VolumeRecord]) -> str:
    return join_names([_describe(view, row) for row in rows], _SHOWN_MAX, "; ")


def _describe(view: View, row: api.VolumeRecord) -> str:
    text = f"{describe_data(view, row.name)} on {_hostname_of(view, row)}"
    writers = list(dict.fromkeys(writer.service_name for writer in reversed(row.writers)))
    if writers:
        text += f", written by {join_names(writers, _SHOWN_MAX)}"
    if row.abandoned and writers and is_down(view.node(row.node_id)):
        text += " (switch that machine off, because its containers may still run)"
    return text
