"""Validate requests to back up, restore, move or copy a volume, and to cancel that."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from swarm import api
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_owner
from swarm.manager.core.transfers import backups, copies
from swarm.manager.core.transfers.obstacles import choose_destination, find_obstacle, is_irrevocable
from swarm.manager.core.validate import objects, resolve
from swarm.manager.core.validate.annotations import check_name
from swarm.manager.core.validate.backup_targets import find_target
from swarm.manager.core.validate.copy_sources import find_source
from swarm.manager.core.validate.volume_choices import find_on_node, full_name
from swarm.manager.core.validate.volumes import check_volume_name
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import describe_data
from swarm.manager.core.volumes.groups import Group, backup_target_of, group_of, has_data_to_copy
from swarm.manager.core.volumes.holds import find_transfers
from swarm.model.containers import is_container
from swarm.model.limits import TRANSFERS_MAX
from swarm.model.messages import copy_with
from swarm.model.transfers import (
    describe_conflict,
    describe_transfer,
    has_ended,
    is_copy,
    kind_name,
    name_volumes,
    used_node_ids,
)
from swarm.model.units import join_names, truncate_id
from swarm.model.volumes import describe_volume, is_anonymous_name, is_folder, short_volume_name

# A node can write any names into its repository, and the leader works on each of them.
_VOLUMES_MAX = 200


@dataclass(frozen=True)
class Subject:
    """The volume that a request names. It may not exist, as in a new cluster."""

    view: View
    reference: str
    node: str = ""

    @cached_property
    def name(self) -> str:
        if is_folder(self.reference):
            raise InvalidRequest("Bind mounts aren't copied. Keep the data in a volume.")
        return full_name(self.view, self.reference)

    @property
    def description(self) -> str:
        return describe_data(self.view, self.name)

    @cached_property
    def record(self) -> api.VolumeRecord | None:
        """The record of the copy that tasks use, or None if there is none."""
        named = [row for row in records.records_named(self.view, self.name) if not row.abandoned]
        rows = [row for row in named if row.writers or has_data_to_copy(self.view, row)]
        if self.node:
            return find_on_node(self.view, rows, self.node) if rows else None
        rows = [row for row in rows if row.writers or row.adopted] or rows
        if len(rows) > 1:
            nodes = sorted(records.node_name(self.view, row.name, row.node_id) for row in rows)
            raise InvalidRequest(
                f"There is a {self.description} on {join_names(nodes)}. Choose one with --node."
            )
        return rows[0] if rows else None

    @cached_property
    def node_id(self) -> str:
        """The node of the volume, or else of those that tasks mount with it. It may be empty."""
        if self.record is not None:
            return self.record.node_id
        names = records.find_group(self.view, self.name)
        rows = (row for name in names for row in records.records_named(self.view, name))
        found = {row.node_id for row in rows if records.holds_data(row) and not row.abandoned}
        return found.pop() if len(found) == 1 else ""

    @cached_property
    def group(self) -> Group:
        return group_of(self.view, [self.name], self.node_id)

    @property
    def has_siblings(self) -> bool:
        """True if other replicas have volumes whose backups could be taken for this one's."""
        own = self.record or api.VolumeRecord()
        rows = records.records_named(self.view, self.name)
        if own.service_id:
            rows = self.view.find(api.VolumeRecord, by_owner, own.service_id)
        active = (row for row in rows if row.writers and not row.abandoned)
        return any((row.node_id, row.slot) != (own.node_id, own.slot) for row in active)

    def require_record(self) -> api.VolumeRecord:
        if self.record is not None and has_data_to_copy(self.view, self.record):
            return self.record
        hint = "List volumes with `swarmctl volume ls`."
        if reporters := records.find_unrecorded(self.view, self.name):
            hint = (
                f"If it is the one on {records.unique_name(self.view, reporters[0])}, say so with "
                "`swarmctl volume choose`."
            )
        raise InvalidRequest(
            f"No task has used a {self.description} on a node's own disk. {hint}",
            ErrorCode.NOT_FOUND,
        )

    def find_origin(self, origin: str) -> tuple[api.BackupTarget, str]:
        """Return the target and repository that `origin` names, or else those of the volume."""
        target_name, _, repository = origin.partition("/")
        if repository:
            check_name("repository", repository)
            return find_target(self.view, target_name), repository
        # The record of a lost volume still knows where its backups are.
        known = [row for row in records.records_named(self.view, self.name) if row.backup.series]
        record = self.record or next(iter(known), None)
        replica = self.group.backed_up_by
        if record is None and not self.group.replicas:
            raise InvalidRequest(
                f"This cluster doesn't know the {self.description}. Say where its "
                "backups are with --from TARGET/SERVICE.",
                ErrorCode.NOT_FOUND,
            )
        record = record or api.VolumeRecord(name=self.name)
        usual = backup_target_of(replica.spec) if replica else record.backup.target_name
        target = find_target(self.view, target_name or usual)
        return target, backups.repository_of(self.group, record)

    def source_in(self, backup: api.VolumeBackup) -> str:
        """Return the volume's name in the backup, or "" if the backup doesn't have it."""
        name = self.name
        found = [one for one in backup.volumes if name in (one, short_volume_name(one))]
        if not found and is_anonymous_name(name):
            # An anonymous volume gets another name when its service is created again.
            own = list(filter(is_anonymous_name, self.group.volumes))
            found = list(filter(is_anonymous_name, backup.volumes)) if len(own) == 1 else []
        return found[0] if len(found) == 1 else ""


def new_backup(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    subject = Subject(view, request.volume, request.node)
    record = subject.require_record()
    if "/" in request.origin:
        raise InvalidRequest("Name only the target. Each service has its own repository there.")
    target, _ = subject.find_origin(request.origin)
    return _checked(view, backups.new_backup(view, key, subject.group, record, target), "")


def new_move(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    subject = Subject(view, request.volume, request.node)
    node_id = subject.require_record().node_id
    transfer = api.Transfer(
        id=key, kind=request.kind, volumes=subject.group.volumes, node_id=node_id
    )
    for replica in subject.group.replicas:
        if is_container(replica.spec):
            name = replica.service.name
            transfer.warning = f"The container {name} takes along only the files in its volumes."
    to_node_id = resolve.node(view, request.to_node).id if request.to_node else ""
    if to_node_id == node_id:
        raise FailedPrecondition(f"The {subject.description} is on that node already.")
    return _checked(view, transfer, to_node_id)


def new_copy(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    source, node_id = find_source(view, request.volume)
    name = request.as_name
    check_volume_name(name)
    if name == source or is_anonymous_name(name):
        raise InvalidRequest("The copy needs a name of its own. Choose another name.")
    transfer = api.Transfer(id=key, kind=request.kind, volumes=[source, name], node_id=node_id)
    transfer.writer_ids.extend(service.id for service in copies.find_writers(view, transfer))
    return _checked(view, transfer, node_id)


def new_restore(
    view: View, request: api.CreateTransferRequest, key: str, found: Sequence[api.VolumeBackup]
) -> api.Transfer:
    """Return the row of a restore. `found` are the repository's backups, oldest first."""
    subject = Subject(view, request.volume, request.node)
    target, repository = subject.find_origin(request.origin)
    backup = _choose_backup(subject, found, request.backup_id, f"{target.name}/{repository}")
    source = subject.source_in(backup)
    replaced = Subject(view, request.as_name, request.to_node) if request.as_name else subject
    source_by_name = {replaced.name if replaced.record or request.as_name else source: source}
    if not request.as_name:
        source_by_name |= _match_others(subject, backup, source)
    names = sorted(source_by_name)
    _check_names(names)
    transfer = api.Transfer(
        id=key,
        kind=request.kind,
        volumes=names,
        sources=[source_by_name[name] for name in names],
        node_id=replaced.node_id,
        target_id=target.id,
        target_node_id=target.node_id,
        repository=repository,
        backup=backup,
    )
    transfer.backup.volumes[:] = sorted(transfer.sources)
    is_chosen = bool(request.backup_id)
    doubts = () if is_chosen else _list_alternatives(subject, backup, found, target.name)
    transfer.warning = " ".join([*doubts, *_list_gaps(replaced, names)])
    node = view.node(transfer.node_id)
    to_node_id = node.id if node is not None and not is_down(node) else ""
    if request.to_node:
        to_node_id = resolve.node(view, request.to_node).id
    return _checked(view, transfer, to_node_id)


def new_restore_of_kept(
    view: View, request: api.CreateTransferRequest, key: str, found: Sequence[api.KeptFolder]
) -> api.Transfer:
    """Return the row of a restore that brings back the volumes of a kept folder.

    They come back together, because a database would be torn if its log stayed as it is.
    """
    kept = _find_kept(view, found, request.kept_id)
    sources = sorted({*kept.volumes})
    wanted = full_name(view, request.volume)
    named = [one for one in sources if wanted in ("", one, short_volume_name(one))]
    if not named or (request.as_name and len(named) > 1):
        raise InvalidRequest(
            f"The kept folder {kept.id} has {name_volumes(sources)}. To restore one of them under "
            "another name, name it and add --as."
        )
    replaced = Subject(view, request.as_name or named[0], request.node)
    transfer = api.Transfer(
        id=key,
        kind=request.kind,
        volumes=[replaced.name] if request.as_name else sources,
        sources=named if request.as_name else sources,
        node_id=replaced.node_id,
        kept_id=kept.id,
    )
    _check_names(transfer.volumes)
    return _checked(view, transfer, kept.node_id)


def _find_kept(view: View, found: Sequence[api.KeptFolder], kept_id: str) -> api.KeptFolder:
    fitting = [one for one in found if one.id == kept_id]
    if not fitting:
        raise InvalidRequest(
            f"No node that answers has the kept folder {kept_id}. See `swarmctl volume ls --kept`.",
            ErrorCode.NOT_FOUND,
        )
    if len(fitting) > 1:  # A hostile node could otherwise attract the volumes' tasks.
        nodes = sorted({view.node_name(one.node_id) for one in fitting})
        raise FailedPrecondition(
            f"There is a kept folder {kept_id} on {join_names(nodes)}. Remove the wrong one with "
            f"`swarmctl volume rm --kept --node NODE {kept_id}`."
        )
    return fitting[0]


def _check_names(names: Sequence[str]) -> None:
    if len(names) > _VOLUMES_MAX:
        raise FailedPrecondition(
            f"These are more than {_VOLUMES_MAX} volumes. Restore them one by one with --as."
        )
    for name in names:
        check_volume_name(name)


def cancel(view: View, key: str, who: str) -> api.Transaction:
    """Build a transaction that asks the leader to end a transfer."""
    transfer = objects.require(view, api.Transfer, key)
    what = describe_transfer(transfer)
    if has_ended(transfer):
        raise FailedPrecondition(f"The {what} has ended already.")
    if is_irrevocable(transfer) and not is_down(view.node(transfer.node_id)):
        if is_copy(transfer):
            raise FailedPrecondition(f"The {what} is about to end.")
        raise FailedPrecondition(
            f"The {what} is replacing the data now. Find the old data afterwards with `swarmctl "
            "volume ls --kept`."
        )
    return objects.replace(copy_with(transfer, cancelled=True), who)


def _choose_backup(
    subject: Subject, found: Sequence[api.VolumeBackup], prefix: str, origin: str
) -> api.VolumeBackup:
    fitting = [one for one in found if one.id.startswith(prefix) and subject.source_in(one)]
    if not fitting:
        raise InvalidRequest(
            f"{origin} has no backup {f'{prefix} ' if prefix else ''}of the "
            f"{subject.description}. See `swarmctl volume backups --from {origin}`.",
            ErrorCode.NOT_FOUND,
        )
    if prefix and len(fitting) > 1:
        raise InvalidRequest(f"{len(fitting)} backups begin with {prefix}. Type more of the id.")
    # Each replica of a service has its own series in the repository.
    series = subject.record.backup.series if subject.record else ""
    own = [one for one in fitting if one.series == series]
    if not (own or prefix) and subject.has_siblings:
        raise InvalidRequest(
            f"The backups of the {subject.description} may be those of other replicas. "
            f"Add the ID of one from `swarmctl volume backups --from {origin}`."
        )
    return (own or fitting)[-1]


def _list_alternatives(
    subject: Subject, backup: api.VolumeBackup, found: Sequence[api.VolumeBackup], target_name: str
) -> Iterator[str]:
    """Yield a warning for each backup that the user may have meant instead of this one."""
    others = [one for one in found if one.series != backup.series and subject.source_in(one)]
    if others and not subject.has_siblings:
        yield (
            f"An earlier volume of this name has backups too, and its last one is "
            f"{truncate_id(others[-1].id)}. If this volume has started empty, restore that one."
        )
    status = (subject.record or api.VolumeRecord()).backup
    if status.target_name != target_name and status.last.taken_at_ns > backup.taken_at_ns:
        yield f"There is a newer backup in another target. For it, add --from {status.target_name}."


def _list_gaps(replaced: Subject, names: Sequence[str]) -> Iterator[str]:
    """Yield warnings if the restored volumes aren't those that tasks mount."""
    if lacking := sorted({*replaced.group.volumes} - {*names, replaced.name}):
        yield f"Tasks also mount {name_volumes(lacking)}, which this restore leaves as it is."
    elif unowned := [name for name in names if _is_unowned(replaced.view, name)]:
        yield (
            f"No service will mount the {describe_volume(unowned[0])}. Deploy the service, and "
            "then restore its own anonymous volume from this backup."
        )


def _match_others(subject: Subject, backup: api.VolumeBackup, source: str) -> dict[str, str]:
    """Map the names of the other volumes to restore to their names in the backup.

    A repository may name any volume. So only those are replaced that belong to the group now.
    """
    view, node_id = subject.view, subject.node_id
    others = (name for name in subject.group.volumes if name != subject.name)
    matched = {name: Subject(view, name, node_id).source_in(backup) for name in others}
    unknown = [name for name in backup.volumes if not _is_known(view, name)]
    matched |= {name: name for name in unknown if name not in matched.values()}
    return {name: one for name, one in matched.items() if one not in ("", source)}


def _is_unowned(view: View, name: str) -> bool:
    return is_anonymous_name(name) and not records.records_named(view, name)


def _is_known(view: View, name: str) -> bool:
    return any(not row.abandoned for row in records.records_named(view, name))


def _checked(view: View, transfer: api.Transfer, to_node_id: str) -> api.Transfer:
    """Give the transfer its destination, and raise InvalidRequest if it would fail."""
    # Scheduled backups have no limit, and must not use up the turns of restores.
    if sum(row.kind == transfer.kind for row in view.rows(api.Transfer)) >= TRANSFERS_MAX:
        raise FailedPrecondition(
            f"There were {TRANSFERS_MAX} {kind_name(transfer)} requests lately. Try again later."
        )
    nodes = NodeSet()
    if transfer.kind != api.TRANSFER_KIND_BACKUP:
        transfer.to_node_id, nodes = _find_destination(view, transfer, to_node_id)
    for node_id in used_node_ids(transfer):
        for other in find_transfers(view, transfer.volumes, node_id):
            if _excludes(other, transfer):
                raise FailedPrecondition(describe_conflict(other))
    if obstacle := find_obstacle(view, nodes, transfer):
        raise FailedPrecondition(obstacle)
    return transfer


def _find_destination(view: View, transfer: api.Transfer, node_id: str) -> tuple[str, NodeSet]:
    """Return the id of the given node or of one that fits, and the nodes that were counted.

    Counting the tasks of all nodes would block a large cluster's leader, so it is done in batches.
    """
    if node_id:
        return node_id, count_nodes(view, filter(None, [view.node(node_id)]))
    rows, nodes = list(view.nodes()), NodeSet()
    for start in range(0, len(rows), nodes.sample_size):
        nodes = count_nodes(view, rows[start : start + nodes.sample_size])
        if node_id := choose_destination(view, nodes, transfer):
            break
    return node_id, nodes


def _excludes(other: api.Transfer, new: api.Transfer) -> bool:
    """Return False if `new` can wait for its turn behind `other`."""
    if other.kind != api.TRANSFER_KIND_BACKUP:
        return not has_ended(other)
    return new.kind == other.kind and other.phase == api.TRANSFER_PHASE_WAITING
