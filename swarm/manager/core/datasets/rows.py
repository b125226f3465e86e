"""Find datasets, their volumes, and the services and tasks that use them."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple

from swarm import api
from swarm.manager.core.store import Draft, View
from swarm.manager.core.store.kinds import (
    by_mounted_volume,
    by_node,
    by_owner_name,
    by_user,
    by_volume_name,
)
from swarm.manager.core.store.objects import hostname_of
from swarm.model.quoting import quote_word
from swarm.model.services.containers import is_one_off, is_stopped
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.services.tasks import is_terminal
from swarm.model.text import name_all
from swarm.model.transfers import name_sharing_labels, name_volumes
from swarm.model.volumes import (
    describe_owner,
    describe_volume,
    is_folder,
    is_scratch_path,
    short_volume_name,
    writable_sources,
)

_FOLDER_REMEDY = (
    "Copy it into a volume with `swarmctl volume create --from`. If its files don't matter"
)
_FILE_REMEDY = (
    "If it only reads the file, add `:ro` and put the file on each node. Otherwise keep it in a "
    "volume. If each node has the file and its changes don't matter"
)


class Replica(NamedTuple):
    """A replica that needs a dataset, whether or not it has a task now."""

    service: api.Service
    # The service's current spec.
    spec: api.ServiceSpec
    slot: int


def with_volume(view: View, name: str, node_id: str = "") -> Collection[api.Dataset]:
    """Return the datasets that have a volume or folder of this name, on one node or on any."""
    return view.find(api.Dataset, by_volume_name, (name, node_id) if node_id else name)


def of_owner(view: View, name: str) -> list[api.Dataset]:
    """Return the datasets of a stack or a service, oldest first."""
    found = view.find(api.Dataset, by_owner_name, name)
    return sorted(found, key=lambda row: (not row.meta.version, row.meta.created_at_ns, row.id))


def on_node(view: View, node_id: str) -> Collection[api.Dataset]:
    return view.find(api.Dataset, by_node, node_id)


def of_service(view: View, service: api.Service) -> list[api.Dataset]:
    """Return the datasets that the service has used."""
    return [
        row for key in (service.name, service.id) for row in view.find(api.Dataset, by_user, key)
    ]


def of_stack(view: View, stack: str) -> list[api.Dataset]:
    """Return the datasets that the stack's services have used, also those of other owners."""
    used = (row for one in view.services_of_stack(stack) for row in of_service(view, one))
    return sorted({row.id: row for row in used}.values(), key=lambda row: row.id)


def of_task(view: View, task: api.Task) -> list[api.Dataset]:
    ids = dict.fromkeys(volume.dataset_id for volume in task.volumes)
    return list(filter(None, (view.get(api.Dataset, key) for key in ids)))


def list_ties(view: View, task: api.Task) -> list[api.TaskVolume]:
    """Return the volumes and folders that keep a replica on its task's node."""
    tying = [volume for volume in task.volumes if task.slot and volume.dataset_id]
    shared = SHARED_VOLUMES.value_in(view.current_spec(task.service_id)) if tying else ()
    return [volume for volume in tying if volume.name not in shared]


def find_volume(dataset: api.Dataset, name: str) -> api.DatasetVolume | None:
    return next((volume for volume in dataset.volumes if volume.name == name), None)


def put_volume(dataset: api.Dataset, name: str) -> api.DatasetVolume:
    """Return the dataset's volume with this name, and add it if it is missing."""
    if find_volume(dataset, name) is None:
        position = sum(volume.name < name for volume in dataset.volumes)
        dataset.volumes.insert(position, api.DatasetVolume(name=name))
    return next(volume for volume in dataset.volumes if volume.name == name)


def drop_volumes(dataset: api.Dataset, names: Collection[str]) -> None:
    for position in reversed(range(len(dataset.volumes))):
        if dataset.volumes[position].name in names:
            del dataset.volumes[position]


def write_dataset(draft: Draft, dataset: api.Dataset) -> None:
    """Create or replace the row. A dataset ends with its last volume."""
    is_stored = draft.get(api.Dataset, dataset.id) is not None
    if dataset.volumes:
        (draft.replace if is_stored else draft.create)(dataset)
    elif is_stored:
        draft.delete(api.TABLE_DATASET, dataset.id)


def is_per_node_dataset(dataset: api.Dataset | api.Transfer | api.VolumeBackup) -> bool:
    """Return True for the data of a global service, which never leaves its node."""
    return bool(dataset.owner.service) and not dataset.owner.slot


def find_rival(
    view: View, dataset: api.Dataset | api.Transfer, name: str, node_id: str
) -> api.Dataset | None:
    """Return another dataset that has a volume of this name for the same replicas."""
    own_id = dataset.id if isinstance(dataset, api.Dataset) else dataset.dataset_id
    replica = (dataset.owner.service, dataset.owner.slot)
    found = with_volume(view, name, node_id if is_per_node_dataset(dataset) else "")
    others = (row for row in found if row.id != own_id)
    return next((row for row in others if (row.owner.service, row.owner.slot) == replica), None)


def find_tasks(view: View, dataset: api.Dataset) -> list[api.Task]:
    """Return the tasks that use the dataset on its node, and haven't ended."""
    return [
        task
        for task in view.tasks_of_node(dataset.node_id)
        if not is_terminal(task) and any(one.dataset_id == dataset.id for one in task.volumes)
    ]


def service_of(view: View, user: api.VolumeUser) -> api.Service | None:
    return view.service(user.service) if user.is_container else view.service_by_name(user.service)


def list_users(view: View, volume: api.DatasetVolume) -> Iterator[tuple[api.VolumeUser, Replica]]:
    """Yield the users that still exist, and that haven't left the volume."""
    for user in volume.users:
        if not user.has_left and (service := service_of(view, user)) is not None:
            spec = view.current_spec(service.id)
            if not is_folder(volume.name) or volume.name in written_folders(spec):
                yield user, Replica(service, spec, user.slot)


def list_replicas(view: View, dataset: api.Dataset) -> list[Replica]:
    """Return the replicas that need the dataset's node, sorted by name."""
    found = [replica for volume in dataset.volumes for _, replica in list_users(view, volume)]
    # A service may still wait for its first task.
    for volume in () if dataset.owner.service else dataset.volumes:
        mounting = view.find_current(by_mounted_volume, volume.name)
        found += (Replica(service, row.spec, 1) for service, row in mounting)
    replica_by_key = {
        (one.service.name, one.slot): one
        for one in found
        if is_per_node(one.spec) == is_per_node_dataset(dataset) and not is_stopped(one.spec)
    }
    return [replica_by_key[key] for key in sorted(replica_by_key)]


def list_lasting(view: View, dataset: api.Dataset) -> list[Replica]:
    """Return the replicas that have a say in where the data may go. One-off containers don't."""
    return [one for one in list_replicas(view, dataset) if not is_one_off(one.spec)]


def find_linked(view: View, dataset: api.Dataset) -> Iterator[api.Dataset]:
    """Yield the other datasets that one of this dataset's replicas needs on the same node."""
    for service, _, slot in list_lasting(view, dataset):
        for other in of_service(view, service) if slot else ():
            theirs = ((one.service.id, one.slot) for one in list_replicas(view, other))
            if other.id != dataset.id and (service.id, slot) in theirs:
                yield other


def written_folders(spec: api.ServiceSpec) -> list[str]:
    """Return the folders of its nodes that the service can write to, except the shared ones."""
    paths = writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)
    return [path for path in paths if path not in SHARED_VOLUMES.value_in(spec)]


def list_fixed(view: View, dataset: api.Dataset) -> Iterator[str]:
    """Yield sentences about the members whose files can't leave their node."""
    for volume in (one for one in dataset.volumes if not is_scratch_path(one.name)):
        if volume.device and not is_folder(volume.name):
            yield f"Volume {volume.name} has driver options, which don't move with it."
        users = list_users(view, volume) if volume.device else ()
        for replica in (one for _, one in users if not is_one_off(one.spec)):
            kind, remedy = ("file", _FILE_REMEDY) if volume.is_file else ("folder", _FOLDER_REMEDY)
            yield (
                f"Service {replica.service.name} also writes to the {kind} {volume.name}, and bind "
                f"mounts aren't copied. {remedy}, add the labels "
                f"{name_sharing_labels(replica.spec, volume.name)}."
            )


def unique_name(view: View, node: api.Node) -> str:
    """Return the node's hostname, or its id if another node has the same hostname."""
    is_unique = len(view.nodes_by_hostname(node.description.hostname)) == 1
    return hostname_of(node) if is_unique else node.id


def node_name(view: View, dataset: api.Dataset) -> str:
    """Return a name for the dataset's node, even if the node was removed."""
    node = view.node(dataset.node_id)
    return unique_name(view, node) if node is not None else dataset.hostname


def describe_dataset(dataset: api.Dataset) -> str:
    """Return a text such as "volume data" or "data of stack shop", which follows "the"."""
    if len(dataset.volumes) == 1:
        return describe_volume(dataset.volumes[0].name)
    return f"data of {describe_owner(dataset.owner)}"


def name_all_volumes(dataset: api.Dataset) -> str:
    """Return a text such as "volumes shop_db, shop_files", which leaves out none."""
    names = [short_volume_name(one.name) for one in dataset.volumes if not is_folder(one.name)]
    return name_all("volume", names, len(names)) if names else describe_dataset(dataset)


def describe_in_full(dataset: api.Dataset) -> str:
    """Return a text such as "data of stack shop (volumes shop_db, shop_files)"."""
    return f"data of {describe_owner(dataset.owner)} ({name_all_volumes(dataset)})"


def list_volumes(dataset: api.Dataset) -> str:
    return name_volumes(volume.name for volume in dataset.volumes)


def reference_to(view: View, dataset: api.Dataset) -> str:
    """Return the arguments that select only this dataset in a command."""
    has_others = len(view.find(api.Dataset, by_owner_name, dataset.owner.name)) > 1
    return f"--node {quote_word(node_name(view, dataset))} " * has_others + dataset.owner.name
