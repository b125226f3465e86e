"""Validate requests to restore all volumes of a stack, and to undo that.

See docs/design/backups.md.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.controlapi import objects, transfers
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.controlapi.listings import Listing
from swarm.manager.core.controlapi.stack_backups import (
    BackupSet,
    Found,
    Part,
    data_of_stack,
    list_sets,
)
from swarm.manager.core.controlapi.transfers import Subject
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Draft, Ids, View
from swarm.manager.core.store.kinds import by_writing_service
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of, find_by_alias
from swarm.manager.core.volumes.coverage import has_backup, is_current
from swarm.manager.core.volumes.policy import written_folders
from swarm.model.limits import SET_PARTS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.settings import BACKUP_FOLDERS
from swarm.model.units import join_names, truncate_id
from swarm.model.volumes import bound_folder, is_anonymous_name, is_folder


def new_stack_restore(
    view: View, request: api.CreateTransferRequest, ids: Ids, found: Found
) -> Sequence[api.Transfer]:
    """Return the rows of a stack's restore, one for each part of the backup."""
    if request.as_name:
        check_name("stack", request.as_name)
    chosen, doubts = _choose_set(view, request, found)
    if len(chosen.parts) > SET_PARTS_MAX:
        raise FailedPrecondition(f"The backup has more than {SET_PARTS_MAX} parts.")
    restore = _Restore(Draft(view), ids, request.stack, request.as_name or request.stack, doubts)
    for part in sorted(chosen.parts, key=restore.rank_part):
        restore.add_part(part)
    return restore.finish()


def new_stack_undo(
    view: View, request: api.CreateTransferRequest, ids: Ids, found: Sequence[api.KeptFolder]
) -> Sequence[api.Transfer]:
    """Return the rows of a restore that brings back what the stack's latest one has replaced."""
    stack = request.stack
    if request.as_name or request.backup_id or request.origin:
        raise InvalidRequest("--undo can't be used with a backup, --as or --from.")
    restore = _Restore(Draft(view), ids, stack, stack)
    latest = max(restore.data, key=lambda row: row.restored.at_ns, default=api.VolumeRecord())
    rows = (row for row in view.rows(api.VolumeRecord) if not row.abandoned)
    replaced = [row for row in rows if row.restored.set_id == latest.restored.set_id]
    record_by_kept_id = {row.restored.kept_id: row for row in replaced if row.restored.kept_id}
    if not record_by_kept_id:
        raise FailedPrecondition(
            f"No restore of stack {stack} has replaced its present data. `swarmctl volume ls "
            "--kept` lists what other restores have kept."
        )
    if len(replaced) != latest.restored.volume_count:
        raise FailedPrecondition(
            f"The latest restore of stack {stack} can't be undone, because some of its volumes "
            "were restored, moved or removed since. `swarmctl volume ls --kept` lists the old data."
        )
    for kept_id, record in sorted(record_by_kept_id.items()):
        asked = api.CreateTransferRequest(kind=request.kind, kept_id=kept_id, node=record.node_id)
        own = [one for one in found if one.node_id == record.node_id]
        restore.add_row(transfers.new_restore_of_kept(restore.draft, asked, ids.new(), own))
    return restore.finish()


def _choose_set(
    view: View, request: api.CreateTransferRequest, found: Found
) -> tuple[BackupSet, list[str]]:
    """Return the backup that the user means, and warnings."""
    stack, set_by_id = request.stack, {one.id: one for one in list_sets(found)}
    subject, command = f"stack {stack}", f"swarmctl stack backups {stack}"
    everything = Listing(subject, command, [_as_backup(one) for one in set_by_id.values()])
    if request.backup_id:
        chosen = set_by_id[everything.find(request.backup_id).id]
        doubt = "This backup is incomplete, so its volumes may not fit each other."
        return chosen, [] if chosen.is_whole else [doubt]
    whole = Listing(subject, command, [b for b in everything.backups if set_by_id[b.id].is_whole])
    if everything.backups and not whole.backups:
        raise whole.ask(f"All backups of stack {stack} are incomplete.")
    data = data_of_stack(view, stack)
    statuses = [row.backup for row in data]
    is_trusted = not request.origin and all(is_current(view, one) for one in statuses)
    named = [one.whole_set_id for one in statuses if one.whole_set_id in set_by_id]
    known = {one.last.series for one in statuses}
    series = {
        _as_backup(one).series
        for one in set_by_id.values()
        if one.id in named or all(part.backup.series in known for part in one.parts)
    }
    # A volume without a schedule still names an older set.
    taken_at_ns_by_id = {one.whole_set_id: one.last.taken_at_ns for one in statuses}
    taken_at_ns_by_id |= {key: set_by_id[key].taken_at_ns for key in named}
    recorded = filter(None, taken_at_ns_by_id if is_trusted else ())
    latest = whole.find_latest(max(recorded, key=taken_at_ns_by_id.__getitem__, default=""), series)
    for row in data:
        listed = (
            backups for at, backups in found.items() if at.repository == row.backup.repository
        )
        parts = [copy_with(one, id=one.part.set_id or one.id) for each in listed for one in each]
        transfers.check_not_emptied(Subject(view, row.name, row.node_id), whole, parts, latest.id)
    doubts = whole.warn_of_newer(latest)
    if (newest := everything.backups[-1]).id != whole.backups[-1].id:
        doubts.append(f"Backup {truncate_id(newest.id)} is newer, but is incomplete.")
    alone = (row for row in data if not row.backup.last.part.set_id and has_backup(view, row))
    newer = (row for row in alone if row.backup.last.taken_at_ns > latest.taken_at_ns)
    if names := sorted({alias_of(view, row.name) for row in newer}):
        doubts.append(
            f"There is a newer backup of only {join_names(names)}, which may not fit the stack's "
            f"other volumes. See `swarmctl volume backups {names[0]}`."
        )
    return set_by_id[latest.id], doubts


def _as_backup(found: BackupSet) -> api.VolumeBackup:
    series = " ".join(part.backup.series for part in found.parts)
    return api.VolumeBackup(id=found.id, taken_at_ns=found.taken_at_ns, series=series)


@dataclass
class _Restore:
    """Collects the rows of a restore into the stack `into`. The draft has those so far."""

    draft: Draft
    ids: Ids
    stack: str
    into: str
    warnings: list[str] = field(default_factory=list[str])
    rows: list[api.Transfer] = field(default_factory=list[api.Transfer])
    data: list[api.VolumeRecord] = field(init=False)

    def __post_init__(self) -> None:
        self.data = data_of_stack(self.draft, self.into)

    def rank_part(self, part: Part) -> tuple[bool, ...]:
        """Order the parts, so that a lost replica can't take another replica's volume or node."""
        repository, backup = self._rename(part.origin.repository), part.backup
        own = [row for row in self.data if repository in by_writing_service(row)]
        return (
            all(row.backup.last.series != backup.series for row in own),
            all(row.hostname != backup.hostname for row in own),
            not transfers.node_if_up(self.draft, self._find_former_node(backup)),
        )

    def _find_former_node(self, backup: api.VolumeBackup) -> str:
        return next((node.id for node in self.draft.nodes_by_hostname(backup.hostname)), "")

    def add_part(self, part: Part) -> None:
        view, backup = self.draft, part.backup
        source_by_name = {new: old for old in backup.volumes if (new := self._rename_volume(old))}
        renamed = copy_with(backup)
        renamed.volumes[:] = source_by_name
        subject = self._find_subject(renamed, self._rename(part.origin.repository))
        matched = transfers.match_volumes(subject, renamed) if subject else {}
        sources = {name: source_by_name[source] for name, source in matched.items()}
        if skipped := [
            alias_of(view, one) for one in backup.volumes if one not in sources.values()
        ]:
            self.warnings.append(
                f"The backup's {join_names(skipped)} of {backup.hostname} isn't restored, because "
                f"stack {self.into} has no place of its own for it."
            )
            if self.into == self.stack and any(map(is_folder, skipped)):
                self.warnings.append(f"A folder needs the label {BACKUP_FOLDERS.label}.")
        if subject is None:
            return
        origin = objects.require(view, api.BackupTarget, part.origin.target_id), part.origin[1]
        row = transfers.restore_row(subject, self.ids.new(), origin, backup, sources)
        row.set_id = self.rows[0].id if self.rows else row.id
        # The node that had the data probably meets the service's constraints.
        node_id = row.node_id or self._find_former_node(backup)
        self.add_row(transfers.checked(view, row, transfers.node_if_up(view, node_id)))

    def add_row(self, row: api.Transfer) -> None:
        row.set_id, row.stack = self.rows[0].id if self.rows else row.id, self.into
        self.rows.append(row)
        self.draft.create(row)

    def finish(self) -> Sequence[api.Transfer]:
        if not self.rows:
            raise FailedPrecondition(" ".join(["Nothing can be restored.", *self.warnings]))
        if left := sorted({alias_of(self.draft, row.name) for row in self._list_unmatched()}):
            self.warnings.append(f"These volumes keep their present data: {join_names(left)}.")
        if self.into != self.stack and (shared := self._find_shared_folders()):
            self.warnings.append(
                f"Stack {self.stack} writes to {join_names(shared)}. Don't bind these in stack "
                f"{self.into}, also not with driver_opts, or it will change the original's files."
            )
        self.rows[0].warning = " ".join(self.warnings)
        return self.rows

    def _find_shared_folders(self) -> list[str]:
        """Return the original's folders that a copy binds, or would bind with the same file."""
        view, folders = self.draft, _list_bound_folders(self.draft, self.stack)
        if view.services_of_stack(self.into):
            folders &= _list_bound_folders(view, self.into)
        return sorted(folders)

    def _rename(self, name: str) -> str:
        """Return the name in the restored stack, or "" if two stacks would share the object."""
        if self.into == self.stack:
            return name
        is_own = name.startswith(f"{self.stack}_")
        return self.into + name.removeprefix(self.stack) if is_own else ""

    def _rename_volume(self, name: str) -> str:
        if self.into == self.stack or not is_anonymous_name(name):
            return self._rename(name)
        if not self.draft.services_of_stack(self.into):
            raise FailedPrecondition(
                f"The backup has an anonymous volume, which needs its service. Deploy stack "
                f"{self.into} first."
            )
        # If the original is gone, the service's only anonymous volume takes it.
        return min(
            find_by_alias(self.draft, self._rename(alias_of(self.draft, name))), default=name
        )

    def _list_unmatched(self) -> Iterator[api.VolumeRecord]:
        taken = {(name, row.node_id) for row in self.rows for name in row.volumes}
        return (row for row in self.data if (row.name, row.node_id) not in taken)

    def _find_subject(self, backup: api.VolumeBackup, repository: str) -> Subject | None:
        """Return a volume of the group that a part replaces or creates, if there is one."""
        view = self.draft
        fitting = [
            row
            for row in self._list_unmatched()
            if Subject(view, row.name, row.node_id).source_in(backup)
        ]
        if not fitting:
            new = (name for name in backup.volumes if name.startswith(f"{self.into}_"))
            unknown = (name for name in new if not transfers.is_known(view, name))
            return next((Subject(view, name) for name in unknown), None)
        # A node can write anything into its own repository, but must not replace other data.
        own = [row for row in fitting if _is_backed_up_in(view, row, repository)]
        own = [row for row in own if row.backup.last.series == backup.series] or own
        own = [row for row in own if row.hostname == backup.hostname] or own
        if len({row.node_id for row in own}) > 1:
            if not any(map(records.holds_data, own)):
                return None  # A global service's data belongs to a node that is gone.
            raise FailedPrecondition(
                f"The backup of {alias_of(view, own[0].name)} on {backup.hostname} fits several "
                "replicas. Restore the volumes one by one with `swarmctl volume restore --node`."
            )
        for row in own:
            # The task of a global service can't follow its data to another node.
            if records.holds_data(row) or transfers.node_if_up(view, row.node_id):
                return Subject(view, row.name, row.node_id)
        return None


def _list_bound_folders(view: View, stack: str) -> set[str]:
    folders: set[str] = set()
    for service in view.services_of_stack(stack):
        spec = view.current_spec(service.id)
        options = (one.volume_options for one in spec.task.container.mounts if not one.read_only)
        folders.update(written_folders(spec), map(bound_folder, options))
    return folders - {""}


def _is_backed_up_in(view: View, record: api.VolumeRecord, repository: str) -> bool:
    known = (record.backup.repository, *by_writing_service(record))
    group = Subject(view, record.name, record.node_id).group
    return repository in (*known, *group.service_names) or not record.writers
