"""Keep the volume records up to date as tasks start and machines return.

Only an agent knows which volumes an image declares, and whether a path is a folder on a local disk.
The leader believes that only for tasks that it has assigned to the agent.
"""

from __future__ import annotations

import hashlib
import posixpath

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import Draft, StoreChange, StoreObject, View, is_down
from swarm.manager.core.store.kinds import by_key_digest
from swarm.manager.core.volumes import anonymous, bind_sources, departures, records
from swarm.manager.core.volumes.groups import group_of, mounted_by
from swarm.model.limits import IMAGE_VOLUMES_MAX, VOLUME_TARGET_MAX
from swarm.model.messages import copy_with
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.tasks import data_of, is_desired_running, is_terminal, slot_key
from swarm.model.stacks.stacks import stack_of
from swarm.model.volumes import anonymous_name, is_anonymous_name, is_folder, writable_sources


class Recorder(Controller):
    """Collects the changes that affect records, and writes the records before tasks are placed."""

    def __init__(self) -> None:
        # Whole tasks are kept, because a task may be deleted before the next pass.
        self._task_by_id: dict[str, api.Task] = {}
        self._joined_node_ids: dict[str, None] = {}
        # These services may now have a single replica, whose folders aren't recorded yet.
        self._changed_service_ids: dict[str, None] = {}

    def load_row(self, row: StoreObject, _view: View, _now: float) -> None:
        if isinstance(row, api.Task):
            self._queue_task(row)
        elif isinstance(row, api.Node) and _has_former_key(row):
            self._joined_node_ids[row.id] = None

    def _queue_task(self, task: api.Task) -> None:
        """Queue a stored task, unless it is history. Its volumes may have been removed since."""
        if _has_report(task) and (is_desired_running(task) or not is_terminal(task)):
            self._task_by_id[task.id] = task

    def ingest_change(self, change: StoreChange, _view: View, _now: float) -> None:
        old, new = change.old, change.new
        if isinstance(new, api.Task):
            if _has_report(new) and isinstance(old, api.Task) and old.status != new.status:
                self._task_by_id[new.id] = new
            elif new.status.data and new.desired_state == api.TASK_STATE_REMOVE:
                self._changed_service_ids[new.service_id] = None
        elif isinstance(new, api.ServiceRevision) and new.spec.task.container.mounts:
            self._changed_service_ids[new.service_id] = None
        elif isinstance(new, api.Node) and _has_former_key(new):
            self._joined_node_ids[new.id] = None
        elif isinstance(old, api.Task) and old.status.targets and old.status.never_started:
            self._task_by_id[old.id] = old

    def retry_row(self, row: StoreObject, view: View) -> None:
        """Queue everything that may have caused a rejected change of a record."""
        if isinstance(row, api.VolumeRecord):
            self._joined_node_ids[row.node_id] = None
            for task in view.tasks_of_node(row.node_id):
                self._queue_task(task)
        elif isinstance(row, api.Service) and bind_sources.list_paths(view.current_spec(row.id)):
            for task in view.tasks_of_service(row.id):
                self._queue_task(task)

    def run_pass(self, ctx: PassContext) -> None:
        draft = ctx.draft
        for node in filter(None, map(draft.node, self._joined_node_ids)):
            with ctx.quarantine.guard(api.TABLE_NODE, node.id):
                _move_to_successor(draft, node)
        for service_id in self._changed_service_ids:
            if most_replicas(draft.current_spec(service_id)) == 1:
                for task in draft.tasks_of_service(service_id):
                    self._queue_task(task)
        self._changed_service_ids.clear()
        for task in self._task_by_id.values():
            with ctx.guard_service(task.service_id):
                _record_status(draft, task)
                bind_sources.record_found_paths(draft, task)
        self._joined_node_ids.clear()
        self._task_by_id.clear()


def _has_report(task: api.Task) -> bool:
    return bool(data_of(task) or task.status.found_paths)


def _has_former_key(node: api.Node) -> bool:
    return bool(node.description.volume_key.former)


def _move_to_successor(draft: Draft, node: api.Node) -> None:
    """Give a machine that has joined again the records of its former node."""
    digest = hashlib.sha256(node.description.volume_key.former).digest()
    for old in draft.find(api.VolumeRecord, by_key_digest, digest):
        if old.node_id == node.id or not _was_gone_before(draft.node(old.node_id), node):
            continue
        if _changes_name_on(draft, old, node):
            continue  # Its replica must wait for a user, or it would start on an empty volume.
        place = records.new_record(old.name, node)
        moved = copy_with(old)
        moved.MergeFrom(place)
        with draft.group(("successor", node.id)):
            present = draft.get(api.VolumeRecord, place.id)
            if present is None:
                draft.create(moved)
            elif records.holds_data(present):
                continue
            else:
                moved.meta.CopyFrom(present.meta)
                draft.replace(moved)
            draft.delete(api.TABLE_VOLUME_RECORD, old.id)


def _changes_name_on(view: View, record: api.VolumeRecord, node: api.Node) -> bool:
    """Return True if a replica names the volume after its node, and would not find it on `node`."""
    group = group_of(view, [record.name], record.node_id)
    return not record.service_id and any(
        record.name in mounted_by(view, one, group.node).keys() - mounted_by(view, one, node)
        for one in group.replicas
        if one.slot
    )


def _was_gone_before(former: api.Node | None, node: api.Node) -> bool:
    """Return True if the former node was down when `node` joined.

    Otherwise `node` is a clone of a running machine, and its copy of the data is stale.
    """
    return former is None or (
        is_down(former) and former.status.changed_at_ns <= node.meta.created_at_ns
    )


def _record_status(draft: Draft, task: api.Task) -> None:
    node = draft.node(task.node_id)
    if node is None or task.status.state < api.TASK_STATE_STARTING:
        return
    if task.status.never_started:
        _retract_writer(draft, task)
        _record_unused(draft, task, node)
        return
    named = {volume.name for volume in task.volumes if not volume.service_id}
    for name in dict.fromkeys(task.status.data):
        if name not in named:
            _record_unnamed(draft, task, name, node)
        if (old := records.get_record(draft, name, node.id)) is not None:
            _record_use(draft, task, old, is_named=name in named)
    departures.record_departures(draft, task)


def _record_use(draft: Draft, task: api.Task, old: api.VolumeRecord, *, is_named: bool) -> None:
    """Record that a task has found its volume, and may have changed it."""
    record = copy_with(old)
    record.created |= is_named
    if records.is_written_by(old, task):
        if old.lineage:
            record.written_at_ns = max(old.written_at_ns, task.meta.created_at_ns)
        if old.service_id and not is_terminal(task):
            record.created = True
            if not is_named and draft.service(task.service_id) is not None:
                records.add_writer(draft, record, task, is_certain=True)
        elif not is_terminal(task):
            _record_path(draft, task, record)
    if record != old:
        draft.replace(record)


def _record_path(view: View, task: api.Task, record: api.VolumeRecord) -> None:
    """Record where a task writes to a folder."""
    spec = view.spec(task.service_id, task.revision)
    if spec is not None and is_folder(record.name):
        for mount in spec.task.container.mounts:
            if posixpath.normpath(mount.source) == record.name and not mount.read_only:
                records.add_writer(view, record, task, mount, is_certain=True)


def _record_unused(draft: Draft, task: api.Task, node: api.Node) -> None:
    """Record anonymous volumes that a removed service has only prepared, so that they expire."""
    names = task.status.data if draft.service(task.service_id) is None else ()
    for name in filter(is_anonymous_name, names):
        is_new = name in task.status.targets and not records.records_named(draft, name)
        if is_new and _has_room(draft, task):
            record = records.new_record(name, node)
            record.service_id, record.slot = task.service_id, task.slot
            draft.create(record)


def _has_room(view: View, task: api.Task) -> bool:
    return len(anonymous.find_in_slot(view, task.service_id, task)) < IMAGE_VOLUMES_MAX


def _target_of(task: api.Task, record: api.VolumeRecord) -> str:
    """Return the path that the task reports for an anonymous volume, or "" if it is invalid."""
    target = task.status.targets.get(record.name, "")
    # With a forged path, the replica would mount another service's volume on its next node.
    if record.slot and record.name != anonymous_name(record.service_id, str(record.slot), target):
        return ""
    return target if target.isprintable() and len(target) <= VOLUME_TARGET_MAX else ""


def _retract_writer(draft: Draft, task: api.Task) -> None:
    """Untie a replica from the volumes on which its only task never started."""
    for record in filter(
        None, (records.get_record(draft, v.name, task.node_id) for v in task.volumes)
    ):
        for position, writer in enumerate(record.writers):
            if writer.only_task_id == task.id:
                changed = copy_with(record)
                del changed.writers[position]
                draft.replace(changed)


def _record_unnamed(draft: Draft, task: api.Task, name: str, node: api.Node) -> None:
    """Record a replica's anonymous volume, or the bind-mounted folder of a single replica."""
    old = records.get_record(draft, name, node.id)
    if old is not None and records.is_written_by(old, task):
        return
    spec = draft.spec(task.service_id, task.revision) or api.ServiceSpec()
    record = records.reopen_record(old, name, node)
    if is_anonymous_name(name):
        # A user may have named the volume before any task had written to it. It has no owner then.
        is_owned = old is not None and old.service_id
        others = filter(records.holds_data, records.records_named(draft, name) if task.slot else ())
        has_moved = is_terminal(task) and any(not row.abandoned for row in others)
        if is_owned or has_moved or not (_has_room(draft, task) and _claim_name(draft, task, name)):
            return
        record.service_id, record.service_name = task.service_id, task.service_name
        record.slot = task.slot
        record.target = _target_of(task, record)
        record.created, record.is_temporary = True, spec.HasField("remove_after_ns")
        record.stack = stack_of(spec.annotations.labels)
        anonymous.copy_owner(draft, record)
    elif (
        not task.slot
        or name not in writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)
        or name in records.shared_sources(draft, task.service_id)
        or not _is_only_replica(draft, task)
    ):
        return
    records.add_writer(draft, record, task, is_certain=True)
    record.abandoned = _is_superseded(draft, task)
    (draft.create if old is None else draft.replace)(record)


def _claim_name(draft: Draft, task: api.Task, name: str) -> bool:
    """Return False if the task's node claims a copy of another service's volume.

    Names are predictable, so a hostile node may have been first. Its record is then deleted.
    """
    rows = list(records.records_named(draft, name))
    if not rows or rows[0].service_id == task.service_id:
        return True
    target = task.status.targets.get(name, "")
    if name == anonymous_name(task.service_id, str(task.slot or ""), target):
        for row in rows:
            if row.service_id not in ("", task.service_id):
                draft.delete(api.TABLE_VOLUME_RECORD, row.id)
        return True
    return rows[0].node_id == task.node_id or any(volume.name == name for volume in task.volumes)


def _is_only_replica(view: View, task: api.Task) -> bool:
    """Return True if the service has one replica, and no other is left from scaling down."""
    return most_replicas(view.current_spec(task.service_id)) == 1 and not any(
        other.slot != task.slot and is_desired_running(other)
        for other in view.tasks_of_service(task.service_id)
    )


def _is_superseded(view: View, task: api.Task) -> bool:
    """Return True if the replica's next task went to another node before this data was known."""
    service = view.service(task.service_id) or view.service_by_name(task.service_name)
    key = slot_key(task)._replace(service_id=service.id if service else "")
    tasks = [other for other in view.tasks_of_slot(*key) if other.node_id]
    return any(is_desired_running(last) and last.node_id != task.node_id for last in tasks[-1:])
