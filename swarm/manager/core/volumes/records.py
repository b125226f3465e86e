"""Read the managers' records of where the data is, and add to them when a task is assigned.

There is one `VolumeRecord` for each volume or bind-mounted folder on each node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.store import Draft, View, revision_id
from swarm.manager.core.store.kinds import (
    by_mounted_volume,
    by_node,
    by_reported_volume,
    by_volume_name,
    by_writer,
)
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.volumes import anonymous
from swarm.model.gotemplate import UNTRUSTED_LIMITS, Template, TemplateError
from swarm.model.limits import VOLUME_WRITERS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_per_node
from swarm.model.services.placeholders import placeholder_values
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.services.tasks import data_of, is_desired_running, is_terminal
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.stacks.stacks import stack_of
from swarm.model.volumes import clean_path, is_local_volume, mounts_inside, writable_sources

# The search for a group ends here, so that placing one task stays cheap.
_GROUP_MAX = 100


def record_id(name: str, node_id: str) -> str:
    return f"{name}@{node_id}"


def get_record(view: View, name: str, node_id: str) -> api.VolumeRecord | None:
    return view.get(api.VolumeRecord, record_id(name, node_id))


def new_record(name: str, node: api.Node) -> api.VolumeRecord:
    return api.VolumeRecord(
        id=record_id(name, node.id),
        name=name,
        node_id=node.id,
        hostname=hostname_of(node),
        key_digest=node.description.volume_key.digest,
    )


def records_named(view: View, name: str) -> Collection[api.VolumeRecord]:
    return view.find(api.VolumeRecord, by_volume_name, name)


def records_written_by(view: View, service_name: str, slot: int) -> Collection[api.VolumeRecord]:
    return view.find(api.VolumeRecord, by_writer, (service_name, slot))


def node_of(view: View, record: api.VolumeRecord) -> api.Node:
    """Return the record's node, or what is known of it if it was removed."""
    known = api.NodeDescription(hostname=record.hostname)
    return view.node(record.node_id) or api.Node(id=record.node_id, description=known)


def active_on_node(view: View, node_id: str) -> list[api.VolumeRecord]:
    """Return the node's records, except those that are abandoned."""
    return [row for row in view.find(api.VolumeRecord, by_node, node_id) if not row.abandoned]


def holds_data(record: api.VolumeRecord) -> bool:
    """Return True if a replica has written to the volume, or a user has adopted it.

    Global services don't count, because they create a volume on every node.
    """
    return record.adopted or any(writer.slot for writer in record.writers)


def is_written_by(record: api.VolumeRecord, task: api.Task) -> bool:
    """Return True if the task's replica is one of the volume's writers."""
    return (task.service_name, task.slot) in by_writer(record)


def is_reported(node: api.Node, name: str) -> bool:
    return name in by_reported_volume(node)


def find_unrecorded(view: View, name: str) -> list[api.Node]:
    """Return the nodes that report a volume which the managers didn't place there."""
    reporters = view.find(api.Node, by_reported_volume, name)
    return [node for node in reporters if get_record(view, name, node.id) is None]


def users_of(view: View, record: api.VolumeRecord) -> list[api.Task]:
    """Return the tasks that use the volume, and haven't been told to stop."""
    return [
        task
        for task in view.tasks_of_node(record.node_id)
        if record.name in data_of(task) and is_desired_running(task) and not is_terminal(task)
    ]


def records_of_task(view: View, task: api.Task) -> list[api.VolumeRecord]:
    """Return the records of the data that ties a task to its node."""
    names = data_of(task) if task.slot else ()
    shared = shared_sources(view, task.service_id) if names else ()
    rows = (get_record(view, name, task.node_id) for name in names if name not in shared)
    return [row for row in rows if row is not None and _ties_task(row, task)]


def _ties_task(record: api.VolumeRecord, task: api.Task) -> bool:
    is_named = any(volume.name == record.name for volume in task.volumes)
    return holds_data(record) if is_named else is_written_by(record, task)


def find_abandoned(view: View, task: api.Task) -> str:
    """Return the name of an abandoned volume that the task uses, or an empty string."""
    return next((row.name for row in records_of_task(view, task) if row.abandoned), "")


def has_unnamed_data(view: View, service_id: str, folders: Iterable[str]) -> bool:
    """Return True if the service has anonymous volumes, or one of the folders is recorded."""
    has_anonymous = any(anonymous.owned_by(view, view.service(service_id) or api.Service()))
    return has_anonymous or any(records_named(view, folder) for folder in folders)


def has_data(view: View, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return True if the service's replicas keep data on their nodes."""
    mounts = spec.task.container.mounts
    folders = writable_sources(mounts, api.MOUNT_TYPE_BIND)
    return any(map(is_local_volume, mounts)) or has_unnamed_data(view, service.id, folders)


def find_group(view: View, source: str) -> list[str]:
    """Return the volumes that replicas mount together with this one, directly or through others."""
    group = [source]
    for member in group:
        for row in find_mounting(view, member):
            group += [name for name in by_mounted_volume(row) if name not in group]
        if len(group) >= _GROUP_MAX:
            break
    return group


def find_mounting(view: View, source: str) -> Iterator[api.ServiceRevision]:
    """Yield the current revision of each service whose replicas mount the volume."""
    for _, row in view.find_current(by_mounted_volume, source):
        if not is_per_node(row.spec):
            yield row


def shared_sources(view: View, service_id: str) -> Collection[str]:
    """Return the volumes and folders that the service declares to be the same on every node."""
    return SHARED_VOLUMES.value_in(view.current_spec(service_id))


def unique_name(view: View, node: api.Node) -> str:
    """Return the node's hostname, or its id if another node has the same hostname."""
    is_unique = len(view.nodes_by_hostname(node.description.hostname)) == 1
    return hostname_of(node) if is_unique else node.id


def node_name(view: View, name: str, node_id: str) -> str:
    """Return a name for a volume's node, even if the node was removed."""
    if (node := view.node(node_id)) is not None:
        return unique_name(view, node)
    record = get_record(view, name, node_id)
    return record.hostname if record is not None else node_id


def volume_name(view: View, task: api.Task, source: str, node: api.Node) -> str | None:
    """Expand the template in a volume name for a node. Return None if that fails."""
    if "{{" not in source:
        return source
    spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
    hostname, platform = node.description.hostname, node.description.platform
    values = dict(placeholder_values(task, spec, node.id, hostname, platform))
    values["Task"] = {"Slot": str(task.slot)}  # Only the slot is the same for the next task.
    try:
        return Template.parse(source).render(values, strict=True, limits=UNTRUSTED_LIMITS)
    except TemplateError:
        return None  # A name that depends on the task id can't refer to an existing volume.


def record_assignment(draft: Draft, task: api.Task, sources: Sequence[str], node: api.Node) -> None:
    """Fill in `task.volumes`, and record that the task may write to them on the node.

    The records are written with the assignment, because the node can die before it reports that the
    task has started. `sources` are the local volumes that the task's spec names.
    """
    spec = draft.spec(task.service_id, task.revision) or api.ServiceSpec()
    written = {one.source: one for one in spec.task.container.mounts if not one.read_only}
    shared = shared_sources(draft, task.service_id)
    for source in sources:
        name = volume_name(draft, task, source, node) if source not in shared else None
        if name:
            _record_mount(draft, task, name, node, written.get(source))
    _claim_copies(draft, spec, node)
    # A replica keeps its anonymous volume's name even on a node that has no copy of it yet.
    for row in {row.name: row for row in anonymous.mounted_by(draft, task)}.values():
        volume = task.volumes.add(name=row.name, writable=True)
        volume.service_id, volume.target = row.service_id, row.target
        if (old := get_record(draft, row.name, node.id)) is not None:
            record = copy_with(old)
            anonymous.cancel_expiry(record)
            volume.must_exist = record.created and bool(task.slot)
            if record != old:
                draft.replace(record)


def _claim_copies(draft: Draft, spec: api.ServiceSpec, node: api.Node) -> None:
    """Record the stack of copied volumes. Other volumes get its label when a task creates them."""
    for mount in spec.task.container.mounts:
        # A copy lacks the label that makes `compose down -v` keep a project's path.
        stack = "" if PATH_LABEL in mount.volume_labels else stack_of(mount.volume_labels)
        is_own = stack and mount.source.startswith(f"{stack}_")
        record = get_record(draft, mount.source, node.id) if is_own else None
        if record is not None and record.lineage and not record.stack:
            draft.replace(copy_with(record, stack=stack))


def _record_mount(
    draft: Draft, task: api.Task, name: str, node: api.Node, written: api.Mount | None
) -> None:
    old = get_record(draft, name, node.id)
    must_exist = old is not None and old.created and holds_data(old) and not old.abandoned
    task.volumes.add(name=name, writable=written is not None, must_exist=must_exist)
    is_unrecorded = old is None and is_reported(node, name)
    is_abandoned = old is not None and old.abandoned
    if not task.slot and (is_abandoned or (is_unrecorded and written is None)):
        return  # A global task neither revives a volume, nor claims one by reading it.
    record = reopen_record(old, name, node)
    if task.slot:
        record.adopted |= is_unrecorded or record.is_unclaimed
    else:  # A global task uses whatever its node has. Only a user decides if replicas may do so.
        record.is_unclaimed |= is_unrecorded
    # An anonymous volume that a spec names must outlive the service that created it.
    record.adopted |= bool(record.service_id)
    anonymous.cancel_expiry(record)
    if written is not None:
        add_writer(draft, record, task, written, is_certain=False)
    # Write even an unchanged record, so that a concurrent `abandon` or `rm` conflicts with it.
    (draft.create if old is None else draft.replace)(record)


def reopen_record(old: api.VolumeRecord | None, name: str, node: api.Node) -> api.VolumeRecord:
    """Return a copy of the record to change. An abandoned record starts again without writers."""
    if old is not None and not old.abandoned:
        return copy_with(old)
    record = new_record(name, node)
    if old is not None:
        record.meta.CopyFrom(old.meta)
    return record


def as_empty(record: api.VolumeRecord) -> api.VolumeRecord:
    """Return the record of a volume that is gone, and that the next task may create again."""
    empty = copy_with(record, created=False)
    empty.ClearField("backup")  # Its backups must not expire those of the lost data.
    return empty


def add_writer(
    view: View,
    record: api.VolumeRecord,
    task: api.Task,
    mount: api.Mount | None = None,
    *,
    is_certain: bool,
) -> None:
    """Make the task's replica the newest writer. `is_certain` is True if the task has started."""
    replica = (task.service_name, task.slot)
    others = [copy_with(w) for w in record.writers if (w.service_name, w.slot) != replica]
    is_only = len(others) == len(record.writers) and not is_certain
    # A user's consent to leave the data outlasts restarts, but not a change of the spec.
    consent = revision_id(task.service_id, task.revision)
    may_leave = any(writer.may_leave_after == consent for writer in record.writers)
    if len(others) >= VOLUME_WRITERS_MAX:
        others.remove(_choose_spare_writer(view, others))
    del record.writers[:]
    record.writers.extend(others)
    mount = mount or api.Mount()
    spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
    inner = mounts_inside(spec.task.container.mounts, clean_path(mount.target or record.target))
    record.writers.add(
        service_name=task.service_name,
        slot=task.slot,
        only_task_id=task.id if is_only else "",
        may_leave_after=consent if may_leave else "",
        target=mount.target,
        subpath=mount.volume_subpath,
        inner_mount_count=len(inner),
    )


def _choose_spare_writer(view: View, writers: Sequence[api.VolumeWriter]) -> api.VolumeWriter:
    """Return a writer of a removed service, or else the oldest of the service that has the most.

    A service must stay among the writers, or the volume would no longer be backed up with it.
    """
    counts = Counter(writer.service_name for writer in writers)
    name = min(counts, key=lambda one: (view.service_by_name(one) is not None, -counts[one]))
    return next(writer for writer in writers if writer.service_name == name)
