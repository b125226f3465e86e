"""Validate requests to back up, restore, move or copy a volume, and to cancel that."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import filterfalse, islice

from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.controlapi.backup_targets import find_target
from swarm.manager.core.controlapi.copy_sources import find_source
from swarm.manager.core.controlapi.listings import Listing
from swarm.manager.core.controlapi.volume_choices import find_on_node, full_name
from swarm.manager.core.controlapi.volumes import check_volume_name
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_owner, by_set, by_writing_service
from swarm.manager.core.store.objects import replacement_of
from swarm.manager.core.transfers import backups, copies
from swarm.manager.core.transfers.concurrency_limits import parts_of
from swarm.manager.core.transfers.preconditions import (
    choose_destination,
    find_unmet_precondition,
    is_irrevocable,
)
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of, describe_data
from swarm.manager.core.volumes.coverage import is_current, target_of_last
from swarm.manager.core.volumes.groups import (
    Group,
    can_back_up,
    group_of,
    groups_of_stack,
    is_copied_folder,
)
from swarm.manager.core.volumes.locks import find_transfers
from swarm.manager.core.volumes.policy import labelled_target
from swarm.model.limits import SET_PARTS_MAX, TRANSFERS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_container
from swarm.model.services.settings import BACKUP_FOLDERS
from swarm.model.stacks.stacks import stack_of
from swarm.model.transfers import (
    STATE_REPOSITORY,
    describe_conflict,
    describe_transfer,
    has_ended,
    is_backup,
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
        name = full_name(self.view, self.reference)
        rows = records.records_named(self.view, name)
        # A backup must not put files at any path of a node.
        if is_folder(name) and not any(is_copied_folder(self.view, row) for row in rows):
            raise InvalidRequest(
                "A folder is backed up only if its service has the label "
                f"{BACKUP_FOLDERS.label}={name}. Add it, or keep the data in a volume."
            )
        return name

    @property
    def description(self) -> str:
        return describe_data(self.view, self.name)

    @cached_property
    def record(self) -> api.VolumeRecord | None:
        """The record of the copy that tasks use, or None if there is none."""
        named = [row for row in records.records_named(self.view, self.name) if not row.abandoned]
        is_volume = not is_folder(self.name)
        rows = [row for row in named if (is_volume and row.writers) or can_back_up(self.view, row)]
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
        elif is_folder(self.name):  # Unrelated services may use the same path on other nodes.
            rows = [row for row in rows if {*by_writing_service(row)} & {*by_writing_service(own)}]
        active = (row for row in rows if row.writers and not row.abandoned)
        return any((row.node_id, row.slot) != (own.node_id, own.slot) for row in active)

    @property
    def status(self) -> api.BackupStatus:
        """What is known of the volume's backups. The record of a lost volume still knows it."""
        rows = [self.record] if self.record else records.records_named(self.view, self.name)
        statuses = (row.backup for row in rows)
        return max(statuses, key=lambda one: one.last.taken_at_ns, default=api.BackupStatus())

    def require_record(self) -> api.VolumeRecord:
        if self.record is not None and can_back_up(self.view, self.record):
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
            if repository != STATE_REPOSITORY:
                check_name("repository", repository)
            return find_target(self.view, target_name), repository
        status, last = self.status, target_of_last(self.view, self.status)
        if last is not None and target_name in ("", last.name):
            return last, status.repository
        if self.record is None and not (self.group.replicas or status.repository):
            raise InvalidRequest(
                f"This cluster doesn't know the {self.description}. Say where its "
                "backups are with --from TARGET/SERVICE.",
                ErrorCode.NOT_FOUND,
            )
        target = target_for(self.view, self.group, target_name)
        return target, status.repository or backups.repository_of(self.view, self.group)

    def source_in(self, backup: api.VolumeBackup) -> str:
        """Return the volume's name in the backup, or "" if the backup doesn't have it."""
        name = self.name
        found = [one for one in backup.volumes if name in (one, short_volume_name(one))]
        if not found and is_anonymous_name(name):
            # An anonymous volume gets another name when its service is created again.
            own = list(filter(is_anonymous_name, self.group.volumes))
            found = list(filter(is_anonymous_name, backup.volumes)) if len(own) == 1 else []
        return found[0] if len(found) == 1 else ""


def target_for(view: View, group: Group, name: str) -> api.BackupTarget:
    """Return the target with this name, or else the one that the group is backed up to."""
    if "/" in name:
        raise InvalidRequest("Name only the target. Each service has its own repository there.")
    return find_target(view, name or (labelled_target(group.lead.spec) if group.lead else ""))


def new_backup(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    subject = Subject(view, request.volume, request.node)
    subject.require_record()
    target = target_for(view, subject.group, request.origin)
    return checked(view, backups.new_backup(view, key, subject.group, target), "")


def new_state_backup(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    return checked(view, backups.new_state_backup(view, key, find_target(view, request.origin)), "")


def new_move(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    subject = Subject(view, request.volume, request.node)
    if is_folder(request.volume):
        raise InvalidRequest("Bind mounts aren't moved. Keep the data in a volume.")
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
    return checked(view, transfer, to_node_id)


def new_copy(view: View, request: api.CreateTransferRequest, key: str) -> api.Transfer:
    source, node_id = find_source(view, request.volume)
    name = request.as_name
    check_volume_name(name)
    if name == source or is_anonymous_name(name):
        raise InvalidRequest("The copy needs a name of its own. Choose another name.")
    transfer = api.Transfer(id=key, kind=request.kind, volumes=[source, name], node_id=node_id)
    transfer.writer_ids.extend(service.id for service in copies.find_writers(view, transfer))
    return checked(view, transfer, node_id)


def new_restore(
    view: View, request: api.CreateTransferRequest, key: str, found: Sequence[api.VolumeBackup]
) -> api.Transfer:
    """Return the row of a restore. `found` are the repository's backups, oldest first."""
    subject = Subject(view, request.volume, request.node)
    target, repository = subject.find_origin(request.origin)
    fitting = [one for one in found if subject.source_in(one)]
    place = f"{target.name}/{repository}"
    listing = Listing(subject.description, f"swarmctl volume backups --from {place}", fitting)
    if request.backup_id:
        backup, doubts = listing.find(request.backup_id), []
    else:
        backup, doubts = choose_latest(subject, listing, found, target)
    if request.as_name:
        check_volume_name(request.as_name)
        replaced = Subject(view, request.as_name, request.to_node)
        source_by_name = {replaced.name: subject.source_in(backup)}
    else:
        replaced, source_by_name = subject, match_volumes(subject, backup)
    transfer = restore_row(replaced, key, (target, repository), backup, source_by_name)
    gaps = _list_gaps(replaced, transfer.volumes)
    transfer.warning = " ".join([*doubts, *gaps, *_list_newer_data(replaced)])
    to_node_id = resolve.node(view, request.to_node).id if request.to_node else ""
    return checked(view, transfer, to_node_id or node_if_up(view, transfer.node_id))


def restore_row(
    replaced: Subject,
    key: str,
    origin: tuple[api.BackupTarget, str],
    backup: api.VolumeBackup,
    source_by_name: Mapping[str, str],
) -> api.Transfer:
    """Return the row of a restore, still without its destination."""
    (target, repository), names = origin, sorted(source_by_name)
    _check_names(names)
    transfer = api.Transfer(
        id=key,
        kind=api.TRANSFER_KIND_RESTORE,
        volumes=names,
        sources=[source_by_name[name] for name in names],
        node_id=replaced.node_id,
        target_id=target.id,
        target_node_id=target.node_id,
        repository=repository,
        backup=backup,
    )
    transfer.backup.volumes[:] = sorted(transfer.sources)
    return transfer


def node_if_up(view: View, node_id: str) -> str:
    node = view.node(node_id)
    return node.id if node is not None and not is_down(node) else ""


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
    if request.as_name:
        check_volume_name(request.as_name)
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
    return checked(view, transfer, kept.node_id)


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
    for name in filterfalse(is_folder, names):
        check_volume_name(name)


def cancel(view: View, key: str, who: str) -> api.Transaction:
    """Build a transaction that asks the leader to end a transfer, with the rest of its set."""
    transfer = objects.require(view, api.Transfer, key)
    what = describe_transfer(transfer)
    parts = [row for row in parts_of(view, *by_set(transfer)) if not has_ended(row)]
    # A client may cancel each part of a set in turn.
    if not parts and not (transfer.set_id and transfer.cancelled):
        raise FailedPrecondition(f"The {what} has ended already.")
    replacing = [row for row in parts if is_irrevocable(row) and not row.cancelled]
    if replacing and not any(is_down(view.node(row.node_id)) for row in replacing):
        if is_copy(transfer):
            raise FailedPrecondition(f"The {what} is about to end.")
        raise FailedPrecondition(
            f"The {what} is replacing the data now. Find the old data afterwards with `swarmctl "
            "volume ls --kept`."
        )
    changes = [replacement_of(copy_with(row, cancelled=True)) for row in parts or [transfer]]
    return api.Transaction(who=who, changes=changes)


def choose_latest(
    subject: Subject, listing: Listing, found: Sequence[api.VolumeBackup], target: api.BackupTarget
) -> tuple[api.VolumeBackup, list[str]]:
    """Return the volume's latest backup and warnings. Raise InvalidRequest if it is in doubt."""
    view, status = subject.view, subject.status
    is_named = target_of_last(view, status) == target and is_current(view, status)
    series = {one.series for one in listing.backups}
    if subject.has_siblings and series and status.last.series not in series:
        raise listing.ask(f"The backups of the {subject.description} may be of other replicas.")
    backup = listing.find_latest(status.last.id if is_named else "", {status.last.series})
    if subject.has_siblings:
        return backup, []
    for name in subject.group.volumes:
        check_not_emptied(Subject(view, name, subject.node_id), listing, found, backup.id)
    return backup, listing.warn_of_newer(backup)


def check_not_emptied(
    subject: Subject, listing: Listing, found: Sequence[api.VolumeBackup], latest_id: str
) -> None:
    """Raise InvalidRequest if the volume has started empty, and an earlier one has backups."""
    status = subject.status
    others = (one for one in found if one.series != status.last.series and subject.source_in(one))
    earlier = [one for one in others if one.taken_at_ns < status.first_at_ns]
    if earlier and status.HasField("last") and not subject.has_siblings:
        raise listing.ask(
            f"The {subject.description} has started empty after an earlier one was lost. The last "
            f"backup of the lost data is {truncate_id(earlier[-1].id)}, and the latest is "
            f"{truncate_id(latest_id)}."
        )


def _list_newer_data(replaced: Subject) -> Iterator[str]:
    """Yield a warning if the stack has other volumes, which the restored one may not fit."""
    view, lead = replaced.view, replaced.group.lead
    stack = stack_of(lead.spec.annotations.labels) if lead else ""
    groups = islice(groups_of_stack(view, stack), SET_PARTS_MAX)
    others = (group for group in groups if group != replaced.group)
    if names := sorted({alias_of(view, name) for group in others for name in group.volumes}):
        yield (
            f"The stack's other volumes keep their newer data: {join_names(names)}. To return all "
            f"to one instant, run `swarmctl stack restore {stack}` instead."
        )


def _list_gaps(replaced: Subject, names: Sequence[str]) -> Iterator[str]:
    """Yield warnings if the restored volumes aren't those that tasks mount."""
    if lacking := sorted({*replaced.group.volumes} - {*names, replaced.name}):
        yield f"Tasks also mount {name_volumes(lacking)}, which this restore leaves as it is."
    elif unowned := [name for name in names if _is_unowned(replaced.view, name)]:
        yield (
            f"No service will mount the {describe_volume(unowned[0])}. Deploy the service, and "
            "then restore its own anonymous volume from this backup."
        )


def match_volumes(subject: Subject, backup: api.VolumeBackup) -> dict[str, str]:
    """Map the names of the volumes to restore to their names in the backup.

    A repository may name any volume. So only those are replaced that belong to the group now.
    """
    view, node_id, source = subject.view, subject.node_id, subject.source_in(backup)
    others = (name for name in subject.group.volumes if name != subject.name)
    matched = {name: Subject(view, name, node_id).source_in(backup) for name in others}
    unknown = [name for name in backup.volumes if not (is_folder(name) or is_known(view, name))]
    matched |= {name: name for name in unknown if name not in matched.values()}
    own = {subject.name if subject.record else source: source}
    return {name: one for name, one in matched.items() if one not in ("", source)} | own


def _is_unowned(view: View, name: str) -> bool:
    return is_anonymous_name(name) and not records.records_named(view, name)


def is_known(view: View, name: str) -> bool:
    return any(not row.abandoned for row in records.records_named(view, name))


def checked(view: View, transfer: api.Transfer, to_node_id: str) -> api.Transfer:
    """Give the transfer its destination, and raise InvalidRequest if it would fail."""
    nodes = NodeSet()
    if not is_backup(transfer):
        transfer.to_node_id, nodes = _find_destination(view, transfer, to_node_id)
    check_concurrency_limit(view, transfer)
    if unmet := find_unmet_precondition(view, nodes, transfer):
        raise FailedPrecondition(unmet)
    return transfer


def check_concurrency_limit(view: View, transfer: api.Transfer) -> None:
    """Raise InvalidRequest if the transfer can't even be queued."""
    # Scheduled backups have no limit, and must not use up the limit of restores.
    if sum(row.kind == transfer.kind for row in view.rows(api.Transfer)) >= TRANSFERS_MAX:
        raise FailedPrecondition(
            f"There were {TRANSFERS_MAX} {kind_name(transfer)} requests lately. Try again later."
        )
    for node_id in used_node_ids(transfer):
        for other in find_transfers(view, transfer.volumes, node_id):
            if _excludes(other, transfer):
                raise FailedPrecondition(describe_conflict(other))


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
    """Return False if `new` can be queued behind `other`."""
    if not is_backup(other):
        return not has_ended(other)
    return new.kind == other.kind and other.phase == api.TRANSFER_PHASE_WAITING
