"""A group is the volumes on one node that replicas mount together, directly or through others.

A database's data and its log are one group, so they are copied at one instant and move together.
Groups are derived whenever they are needed, because they merge and split with the specs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_mounted_volume, by_writing_service
from swarm.manager.core.volumes import anonymous, policy, records
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.services.tasks import data_of, is_terminal
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.stacks.stacks import stack_of
from swarm.model.volumes import is_folder, is_local_volume


class Replica(NamedTuple):
    """A replica that mounts one of a group's volumes, whether or not it has a task now."""

    service: api.Service
    # The service's current spec.
    spec: api.ServiceSpec
    slot: int

    @property
    def stand_in(self) -> api.Task:
        """A task that has only what the replica's next task will have in common with it."""
        service = self.service
        return api.Task(
            service_id=service.id,
            service_name=service.name,
            slot=self.slot,
            revision=service.task_revision,
        )


@dataclass(frozen=True, slots=True)
class Group:
    node: api.Node
    volumes: list[str]
    # They are sorted by their services' names.
    replicas: list[Replica]

    @property
    def service_names(self) -> list[str]:
        return list(dict.fromkeys(replica.service.name for replica in self.replicas))

    @property
    def lead(self) -> Replica | None:
        """The replica whose labels say how the group is backed up."""
        return min(self.replicas, key=lambda one: policy.rank_spec(one.spec), default=None)


def group_of(view: View, names: Iterable[str], node_id: str) -> Group:
    """Return the group of these volumes on a node. The node may be removed, or its id empty."""
    volumes, replicas = list(dict.fromkeys(names)), dict[tuple[str, int], Replica]()
    # Templates in volumes' names may need the hostname of a node that was removed.
    former = api.NodeDescription(hostname=records.node_name(view, next(iter(volumes), ""), node_id))
    node = view.node(node_id) or api.Node(id=node_id, description=former)
    for name in volumes:
        for replica in _find_replicas(view, name, node):
            key = (replica.service.name, replica.slot)
            # A global reader, such as a log shipper, must not tie all of a node's volumes together.
            if key not in replicas and (replica.slot or _writes_to(view, replica, name, node)):
                replicas[key] = replica
                used = _used_by(view, replica, node)
                volumes += [one for one in used if one not in volumes and _exists(view, one, node)]
    return Group(node, sorted(volumes), [replicas[key] for key in sorted(replicas)])


def mounted_by(view: View, replica: Replica, node: api.Node) -> dict[str, api.Mount]:
    """Return the local volumes that the replica would mount on the node, with their mounts.

    The folders that are backed up with them count as volumes.
    """
    task, shared = replica.stand_in, SHARED_VOLUMES.value_in(replica.spec)
    mounts = {
        name: mount
        for mount in replica.spec.task.container.mounts
        if is_local_volume(mount) and mount.source not in shared
        if (name := records.volume_name(view, task, mount.source, node))
    }
    task.node_id = node.id
    unnamed = (row for row in anonymous.mounted_by(view, task) if row.node_id == node.id)
    others = (*(row.name for row in unnamed), *policy.copied_folders(replica.spec))
    return mounts | {name: api.Mount() for name in others}


def find_mount(view: View, replicas: Iterable[Replica], name: str, node: api.Node) -> api.Mount:
    """Return how the first of these replicas that would mount the volume on the node does so."""
    mounts = (mounted_by(view, one, node).get(name) for one in replicas)
    return next(filter(None, mounts), api.Mount())


def find_users(view: View, names: Iterable[str], node_id: str) -> list[api.Task]:
    """Return the node's tasks that use one of the volumes and haven't ended."""
    wanted = set(names)
    tasks = view.tasks_of_node(node_id) if node_id else ()
    return [task for task in tasks if not (is_terminal(task) or wanted.isdisjoint(data_of(task)))]


def data_of_service(view: View, service: api.Service) -> Iterator[api.VolumeRecord]:
    """Yield the records of the volumes and folders that the service writes to, and that last.

    A project's path that only an import has written to counts for the services that read it.
    """
    written = view.find(api.VolumeRecord, by_writing_service, service.name)
    yield from (row for row in written if _keeps_data_in(view, service, row))
    for name in _list_stored_paths(view.current_spec(service.id)):
        yield from (row for row in records.records_named(view, name) if _is_only_read(view, row))


def find_lead_writer(view: View, record: api.VolumeRecord) -> api.ServiceSpec | None:
    """Return the spec whose labels say how the data is backed up, if it is a service's data."""
    services = filter(None, map(view.service_by_name, sorted(by_writing_service(record))))
    specs = [view.current_spec(row.id) for row in services if _keeps_data_in(view, row, record)]
    if _is_only_read(view, record):
        readers = (row.spec for row in records.find_mounting(view, record.name))
        specs += (spec for spec in readers if record.name in _list_stored_paths(spec))
    return min(specs, key=policy.rank_spec, default=None)


def warn_of_replicas(view: View, lost: api.VolumeRecord) -> str:
    """Return sentences to append to the advice to restore, if other replicas may have the data."""
    lead = find_lead_writer(view, lost)
    if lead is None or not (is_per_node(lead) or most_replicas(lead) > 1):
        return ""
    return (
        " If the service's replicas copy each other's data, the others have newer data. "
        "Then don't restore the volume, but abandon it."
    )


def _list_stored_paths(spec: api.ServiceSpec) -> list[str]:
    """Return the volumes that store a project's paths, and that the replicas mount read-only."""
    mounts = () if is_per_node(spec) else spec.task.container.mounts
    return sorted({m.source for m in mounts if m.read_only and PATH_LABEL in m.volume_labels})


def _is_only_read(view: View, record: api.VolumeRecord) -> bool:
    has_writer = any(map(view.service_by_name, by_writing_service(record)))
    return not has_writer and records.holds_data(record) and has_data_to_copy(view, record)


def _keeps_data_in(view: View, service: api.Service, record: api.VolumeRecord) -> bool:
    spec = view.current_spec(service.id)
    if is_folder(record.name):
        return not record.abandoned and record.name in policy.written_folders(spec)
    # The anonymous volume of a job or of `run --rm` is deleted when its task ends.
    if record.is_temporary or (record.service_id and is_job(spec) and not record.adopted):
        return False
    # A node's removal doesn't abandon the volume of a global service, but that data is gone.
    if view.node(record.node_id) is None and not records.holds_data(record):
        return False
    node = records.node_of(view, record)
    slots = (writer.slot for writer in record.writers if writer.service_name == service.name)
    return has_data_to_copy(view, record) and any(
        record.name in mounted_by(view, Replica(service, spec, slot), node) for slot in slots
    )


def groups_of_stack(view: View, stack: str) -> Iterator[Group]:
    """Yield the groups that a backup of the stack has."""
    seen: set[tuple[str, str]] = set()
    for service in sorted(view.services_of_stack(stack), key=lambda row: row.name):
        if policy.is_excluded(view.current_spec(service.id)):
            continue
        for row in data_of_service(view, service):
            if (row.name, row.node_id) not in seen and can_back_up(view, row):
                group = group_of(view, [row.name], row.node_id)
                seen.update((name, row.node_id) for name in group.volumes)
                # Two stacks may share an external volume.
                if group.lead and stack_of(group.lead.spec.annotations.labels) == stack:
                    yield group


def can_back_up(view: View, record: api.VolumeRecord) -> bool:
    """Return True for a volume with data, and for a folder that a writer's label names."""
    if not is_folder(record.name):
        return has_data_to_copy(view, record)
    return not record.abandoned and is_copied_folder(view, record)


def is_copied_folder(view: View, record: api.VolumeRecord) -> bool:
    services = filter(None, map(view.service_by_name, by_writing_service(record)))
    return any(record.name in policy.copied_folders(view.current_spec(row.id)) for row in services)


def has_data_to_copy(view: View, record: api.VolumeRecord) -> bool:
    """Return True if the record is of a volume that is in force, and that its node has created."""
    node = view.node(record.node_id) or api.Node()
    is_there = record.created or record.adopted or records.is_reported(node, record.name)
    return is_there and not (record.abandoned or is_folder(record.name))


def _used_by(view: View, replica: Replica, node: api.Node) -> set[str]:
    """Return the replica's volumes. While an update waits, its tasks may mount further ones."""
    service_id = replica.service.id
    tasks = view.tasks_of_slot(service_id, replica.slot, node.id)
    here = (task for task in tasks if task.node_id == node.id and not is_terminal(task))
    names = {*mounted_by(view, replica, node), *chain.from_iterable(map(data_of, here))}
    return names.difference(records.shared_sources(view, service_id))


def _exists(view: View, name: str, node: api.Node) -> bool:
    record = records.get_record(view, name, node.id)
    return record is not None and can_back_up(view, record)


def _writes_to(view: View, replica: Replica, name: str, node: api.Node) -> bool:
    record = records.get_record(view, name, node.id)
    return record is not None and records.is_written_by(record, replica.stand_in)


def _find_replicas(view: View, name: str, node: api.Node) -> Iterator[Replica]:
    """Yield the replicas that use the volume now, or that will when they start."""
    for task in find_users(view, [name], node.id):
        if (service := view.service(task.service_id)) is not None:
            yield _replica(view, service, task.slot)
    record = records.get_record(view, name, node.id) or api.VolumeRecord()
    for writer in record.writers:
        if (service := view.service_by_name(writer.service_name)) is not None:
            replica = _replica(view, service, writer.slot)
            if name in mounted_by(view, replica, node):
                yield replica
    for service, row in view.find_current(by_mounted_volume, name):
        if not is_per_node(row.spec):
            replica = Replica(service, row.spec, 1)
            if _is_unplaced(view, replica, name):
                yield replica


def _replica(view: View, service: api.Service, slot: int) -> Replica:
    return Replica(service, view.current_spec(service.id), slot)


def _is_unplaced(view: View, replica: Replica, name: str) -> bool:
    """Return True if the replica has no node, and no copy of the volume that is its own."""
    service = replica.service
    own = records.records_written_by(view, service.name, replica.slot)
    tasks = view.tasks_of_slot(service.id, replica.slot)
    return not any(row.name == name and not row.abandoned for row in own) and not any(
        task.node_id and not is_terminal(task) for task in tasks
    )
