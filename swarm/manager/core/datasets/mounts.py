"""Work out which volumes a task needs, and which datasets have them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import describe_awaited, describe_doubt
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_mounted_volume, by_outside_volume, by_user
from swarm.model.gotemplate import UNTRUSTED_LIMITS, Template, TemplateError
from swarm.model.limits import DATASET_VOLUMES_MAX
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.services.placeholders import placeholder_values
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES
from swarm.model.services.tasks import slot_key_of
from swarm.model.stacks.stacks import project_of
from swarm.model.text import join_names
from swarm.model.volumes import (
    anonymous_name,
    clean_path,
    has_scratch_volumes,
    is_anonymous_mount,
    is_folder,
    is_local_volume,
    unnamed_volume,
)


class Need(NamedTuple):
    """A volume or folder that a task mounts."""

    name: str
    # The mount of an unnamed volume has no source.
    mount: api.Mount
    # True if each replica has its own data under this mount.
    is_private: bool = False
    # True if the task uses the volume only if its node happens to have it.
    is_optional: bool = False


@dataclass(frozen=True, slots=True)
class User:
    """A task as the user of volumes. Its service's current spec has the labels and the count."""

    task: api.Task
    spec: api.ServiceSpec
    current: api.ServiceSpec

    @classmethod
    def of(cls, view: View, task: api.Task) -> User:
        spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
        is_removed = view.service(task.service_id) is None
        return cls(task, spec, spec if is_removed else view.current_spec(task.service_id))

    @property
    def key(self) -> str:
        """The value of `VolumeUser.service`."""
        return self.task.service_id if is_container(self.spec) else self.task.service_name

    @property
    def stack(self) -> str:
        return project_of(self.current)

    @property
    def has_siblings(self) -> bool:
        count = most_replicas(self.current) or self.current.replicated_job.total_completions
        return self.task.slot != 1 or count > 1

    def slot_for(self, need: Need) -> int:
        """Return the value of `VolumeUser.slot`."""
        return self.task.slot if need.is_private else min(self.task.slot, 1)

    def find_entry(self, volume: api.DatasetVolume, slot: int) -> api.VolumeUser | None:
        own = (one for one in volume.users if (one.service, one.slot) == (self.key, slot))
        return next(own, None)

    def name_unnamed(self, target: str) -> str:
        if is_container(self.spec):
            return anonymous_name(self.task.service_id, str(self.task.slot), target)
        return unnamed_volume(self.task.service_name, self.task.slot, target)

    def find_datasets(self, view: View) -> Iterable[api.Dataset]:
        """Return the datasets in which the replica has its own entry."""
        task = self.task
        return view.find(api.Dataset, by_user, slot_key_of(self.key, task.slot, task.node_id))


@dataclass(slots=True)
class Location:
    """Where the data of a task is."""

    user: User
    # Each existing volume with the datasets that may give it. Several are equally good.
    found: list[tuple[Need, list[api.Dataset]]] = field(
        default_factory=list[tuple[Need, list[api.Dataset]]]
    )
    new: list[Need] = field(default_factory=list[Need])
    optional: list[Need] = field(default_factory=list[Need])
    # Says why the task can't start on any node. The text starts in lower case.
    obstacle: str = ""

    def datasets_on(self, node_id: str) -> list[api.Dataset]:
        """Return the datasets that the task would use on the node."""
        chosen = (choose_on(datasets, node_id) for _, datasets in self.found)
        return list({row.id: row for row in chosen}.values())


def choose_on(datasets: Sequence[api.Dataset], node_id: str) -> api.Dataset:
    """Return the dataset on the node, or else an unplaced one, or else the first."""
    return min(datasets, key=lambda row: (row.node_id != node_id, bool(row.node_id)))


def volume_name(task: api.Task, spec: api.ServiceSpec, source: str) -> str:
    """Fill in the placeholders of a volume's name. Return "" if it differs from task to task."""
    if "{{" not in source:
        return source
    values = dict(placeholder_values(task, spec, "", "", api.Platform()))
    values["Task"], values["Node"] = {"Slot": str(task.slot)}, {}
    try:
        return Template.parse(source).render(values, strict=True, limits=UNTRUSTED_LIMITS)
    except TemplateError:
        return ""


def _may_share(spec: api.ServiceSpec, mount: api.Mount) -> bool:
    """Return True if several replicas may write to one named volume."""
    return MULTI_WRITER.value_in(spec) or is_job(spec) or ".Task" in mount.volume_subpath


def list_needs(view: View, user: User, declared: Iterable[str] = ()) -> list[Need]:
    """Return what the task mounts on its node's disk. `declared` are paths of its image."""
    task, mounts = user.task, user.spec.task.container.mounts
    shared, needs = SHARED_VOLUMES.value_in(user.current), dict[str, Need]()
    earlier = user.find_datasets(view)
    for mount in sorted(filter(is_local_volume, mounts), key=lambda one: one.read_only):
        name = volume_name(task, user.spec, mount.source)
        is_own = ".Task" in mount.source or not (mount.read_only or _may_share(user.current, mount))
        # A replica keeps its own copy, even if the replicas may share a volume now.
        has_copy = any(row.owner.service and rows.find_volume(row, name) for row in earlier)
        is_private = not task.slot or (user.has_siblings and (is_own or has_copy))
        is_optional = mount.source in shared or (mount.read_only and not task.slot)
        needs.setdefault(name, Need(name, mount, is_private, is_optional))
    for mount in () if has_scratch_volumes(user.spec) else _list_unnamed(view, user, declared):
        name = user.name_unnamed(mount.target)
        needs.setdefault(name, Need(name, mount, user.has_siblings))
    for mount in mounts:
        is_written = mount.type == api.MOUNT_TYPE_BIND and not mount.read_only
        if is_written and (path := clean_path(mount.source)) not in shared:
            needs.setdefault(path, Need(path, mount, user.has_siblings))
    needs.pop("", None)
    return list(needs.values())


def _list_unnamed(view: View, user: User, declared: Iterable[str]) -> Iterator[api.Mount]:
    """Yield the spec's unnamed mounts, and one for each other path at which the replica has one."""
    mounts = user.spec.task.container.mounts
    yield from filter(is_anonymous_mount, mounts)
    known = (
        entry.target
        for dataset in user.find_datasets(view)
        for volume in dataset.volumes
        if volume.is_unnamed and (entry := user.find_entry(volume, user.task.slot))
        if volume.name == user.name_unnamed(entry.target)
    )
    taken = {clean_path(mount.target) for mount in mounts}
    for path in sorted({*known, *map(clean_path, declared)} - taken):
        yield api.Mount(type=api.MOUNT_TYPE_VOLUME, target=path)


def may_have_data(view: View, service_id: str, revision: int) -> bool:
    """Return False if the revision's tasks have neither unnamed volumes nor writable folders."""
    spec, service = view.spec(service_id, revision), view.service(service_id)
    if spec is None or service is None:
        return False
    has_unnamed = any(map(is_anonymous_mount, spec.task.container.mounts))
    return bool(has_unnamed or rows.written_folders(spec) or rows.of_service(view, service))


def locate_data(view: View, task: api.Task, declared: Iterable[str] = ()) -> Location:
    """Find the datasets of a task's volumes. A folder counts once an agent has reported it."""
    location = Location(User.of(view, task))
    for need in list_needs(view, location.user, declared):
        if need.is_optional:
            location.optional.append(need)
        elif datasets := _find_holders(view, location, need):
            location.found.append((need, datasets))
            doubts = [describe_doubt(view, row) for row in datasets]
            location.obstacle = location.obstacle or (doubts[0] if all(doubts) else "")
        elif not is_folder(need.name):
            location.new.append(need)
            awaited = describe_awaited(view) or _describe_unreported(view, task)
            location.obstacle = location.obstacle or awaited
    return location


def _describe_unreported(view: View, task: api.Task) -> str:
    """Say so if a global task's new node may be a former node's machine, which has its data."""
    node = None if task.slot else view.node(task.node_id)
    if node is None or node.HasField("reported_incarnation"):
        return ""
    return f"node {rows.unique_name(view, node)} hasn't reported its data yet"


def _find_holders(view: View, location: Location, need: Need) -> list[api.Dataset]:
    user, task, name = location.user, location.user.task, need.name
    holders = sorted(rows.with_volume(view, name, "" if task.slot else task.node_id), key=_by_id)
    replica = (task.service_name, task.slot)
    own = [row for row in holders if (row.owner.service, row.owner.slot) == replica]
    own = own or [row for row in holders if user.slot_for(need) in _list_writers(user, name, row)]
    if own or is_folder(name):
        # Unrelated stacks may mount the same path.
        relatives = [row for row in holders if row.owner.name == user.stack and not need.is_private]
        chosen = rivals = own or relatives[:1]
    elif need.is_private:
        return [row for row in holders if not (task.slot and _is_siblings(user, name, row))]
    else:
        rivals = [row for row in holders if not row.owner.service]
        chosen = rivals or [row for row in holders if _has_replica(name, row)] or holders
    if len(rivals) > 1:
        location.obstacle = (
            f"there is a volume {name} on {join_names([rows.node_name(view, r) for r in rivals])}. "
            f"Delete the wrong one with `swarmctl volume rm --node NODE {name}`."
        )
    return chosen


def _by_id(dataset: api.Dataset) -> str:
    return dataset.id


def _find_writers(name: str, dataset: api.Dataset) -> Iterator[api.VolumeUser]:
    entries = (one for volume in dataset.volumes if volume.name == name for one in volume.users)
    return (one for one in entries if one.writes)


def _list_writers(user: User, name: str, dataset: api.Dataset) -> list[int]:
    """Return the slots of the service's replicas that write to the dataset's volume."""
    return [one.slot for one in _find_writers(name, dataset) if one.service == user.key]


def _has_replica(name: str, dataset: api.Dataset) -> bool:
    """Return True if a replica has joined a global service's copy, and written to it."""
    writers = _find_writers(name, dataset)
    return rows.is_per_node_dataset(dataset) and any(one.slot for one in writers)


def _is_siblings(user: User, name: str, dataset: api.Dataset) -> bool:
    is_taken = bool(_list_writers(user, name, dataset))
    return is_taken or dataset.owner.service == user.task.service_name


def find_homes(view: View, location: Location, needs: Sequence[Need]) -> list[api.Dataset]:
    """Return the common datasets that new volumes of the task may join, best first."""
    if stack := location.user.stack:
        homes = [row for row in rows.of_owner(view, stack) if row.owner.is_stack]
    else:
        homes = [row for _, datasets in location.found for row in datasets]
        for need in needs:
            for service, revision in view.find_current(by_mounted_volume, need.mount.source):
                names = () if is_per_node(revision.spec) else by_mounted_volume(revision)
                theirs = [row for name in names for row in rows.with_volume(view, name)]
                homes += (
                    r for r in (*theirs, *rows.of_service(view, service)) if not r.owner.is_stack
                )
    return [row for row in homes if not row.owner.service and has_room_for(row, needs)]


def has_room_for(dataset: api.Dataset, needs: Sequence[Need]) -> bool:
    is_free = not any(rows.find_volume(dataset, need.name) for need in needs)
    return is_free and len(dataset.volumes) + len(needs) <= DATASET_VOLUMES_MAX


def list_outside(view: View, need: Need) -> list[api.Node]:
    """Return the nodes whose runtime has files under the name of a new volume, and no copy."""
    is_plain = need.mount.source and not need.mount.volume_options
    nodes = view.find(api.Node, by_outside_volume, need.name) if is_plain else ()
    return [node for node in nodes if not rows.with_volume(view, need.name, node.id)]
