"""Define volumes, and check whether a volume is still used by a service or a task.

Anonymous volumes aren't named in any spec, so each node reports which replica they belong to.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import chain

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.upgrade import is_upgrading
from swarm.manager.core.validate import objects
from swarm.manager.core.validate.annotations import check_labels
from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest
from swarm.model.limits import VOLUME_DEFINITIONS_MAX
from swarm.model.messages import copy_with
from swarm.model.tasks import is_desired_running, is_terminal

_PLACEHOLDER = re.compile(r"\{\{.*?\}\}")
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}")
_LOCAL_DRIVER = "local"


def create(view: View, wanted: api.Volume, ids: Ids, who: str) -> api.Transaction:
    """Build a transaction that stores a volume's definition: its name, labels and options.

    Raise InvalidRequest if the definition is invalid, its name is taken, the cluster is being
    upgraded, or the volume limit is reached.
    """
    if not _NAME.fullmatch(wanted.name):
        raise InvalidRequest(
            "A volume's name has up to 200 letters, digits, '_', '.' and '-', with a letter or "
            "digit first."
        )
    if wanted.driver not in ("", _LOCAL_DRIVER):
        raise InvalidRequest(
            f"The volume driver {wanted.driver} is not known to the managers. Name it where you "
            f"mount the volume: --mount volume-driver={wanted.driver},...",
            ErrorCode.NOT_FOUND,
        )
    check_labels("volume labels", wanted.labels)
    objects.check_name_free(view, api.Volume, wanted.name)
    if is_upgrading(view):
        raise InvalidRequest(
            "Volumes can't be created until the cluster's upgrade is finished.",
            ErrorCode.FAILED_PRECONDITION,
        )
    if len(view.rows(api.Volume)) >= VOLUME_DEFINITIONS_MAX:
        raise InvalidRequest(
            f"At most {VOLUME_DEFINITIONS_MAX} volumes can be created. Run `swarmctl volume "
            "prune --all`.",
            ErrorCode.FAILED_PRECONDITION,
        )
    row = api.Volume(id=ids.new(), name=wanted.name, driver=_LOCAL_DRIVER)
    row.labels.update(wanted.labels)
    row.options.update(wanted.options)
    return objects.create(row, who)


def apply_definitions(view: View, container: api.ContainerSpec) -> None:
    """Copy the driver and options from `volume create` to each volume mount that sets neither."""
    for mount in container.mounts:
        if mount.type != api.MOUNT_TYPE_VOLUME or mount.volume_driver or mount.volume_options:
            continue
        definition = view.get_by_name(api.Volume, mount.source)
        if definition is not None and definition.options:
            mount.volume_driver = definition.driver
            mount.volume_options.update(definition.options)


def with_definitions(view: View, on_nodes: Iterable[api.Volume]) -> list[api.Volume]:
    """Merge the volumes that nodes report with the definitions stored by `volume create`.

    The result includes volumes that are defined but don't exist on any node yet.
    """
    definitions = {row.name: describe_definition(row) for row in view.rows(api.Volume)}
    listed = [copy_with(volume, id="") for volume in on_nodes]
    for volume in listed:
        if (definition := definitions.get(volume.name)) is not None:
            volume.MergeFrom(definition)
    placed = {volume.name for volume in listed}
    return [*listed, *(row for name, row in definitions.items() if name not in placed)]


def describe_definition(row: api.Volume) -> api.Volume:
    return copy_with(row, created_at_ns=row.meta.created_at_ns)


class VolumeNames:
    """The volume names that services mount. A template placeholder in a name matches any text."""

    def __init__(self, specs: Iterable[api.ServiceSpec | None]) -> None:
        sources = {
            mount.source
            for spec in specs
            if spec is not None
            for mount in spec.task.container.mounts
            if mount.type == api.MOUNT_TYPE_VOLUME and mount.source
        }
        self._patterns = [
            re.compile(".*".join(map(re.escape, _PLACEHOLDER.split(source))))
            for source in sources
            if "{{" in source
        ]
        self._plain = sources

    def __contains__(self, name: str) -> bool:
        return name in self._plain or any(p.fullmatch(name) for p in self._patterns)


def referenced_names(view: View) -> VolumeNames:
    """Return the volume names that any service or stored task refers to.

    This includes services scaled to 0. It also includes previous specs, in case of a rollback.
    """
    revisions = {row.id: (row.revision, row.previous_revision) for row in view.services()}
    revisions |= {key: (0, 0) for key in view.services_to_prune() if key not in revisions}
    return VolumeNames(
        view.spec(service_id, revision)
        for service_id, current in revisions.items()
        for revision in view.revisions_of_service(service_id)
        if revision in current or view.revision_uses(service_id, revision)
    )


class NeededVolumes:
    """The volumes that a service needs, or would need if it were scaled up or rolled back."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._named = referenced_names(view)
        self._anonymous: dict[str, dict[str, api.NodeVolume]] = {}

    def has(self, node_id: str, name: str) -> bool:
        if node_id not in self._anonymous:
            self._anonymous[node_id] = _anonymous_volumes(self._view, node_id)
        volume = self._anonymous[node_id].get(name)
        if volume is not None:
            return self._view.service(volume.service_id) is not None
        return name in self._named


def _anonymous_volumes(view: View, node_id: str) -> dict[str, api.NodeVolume]:
    """Return the node's anonymous volumes, keyed by name."""
    node = view.node(node_id)
    volumes = node.description.volumes if node is not None else ()
    return {volume.name: volume for volume in volumes if volume.service_id}


def check_free(view: View, places: Iterable[api.VolumePlace]) -> None:
    """Raise InvalidRequest if any of the volumes is in use."""
    nodes: defaultdict[str, list[str]] = defaultdict(list)
    for place in places:
        nodes[place.name].append(place.node_id)
    for name, node_ids in nodes.items():
        found = (_anonymous_volumes(view, node_id).get(name) for node_id in node_ids)
        anonymous = next(filter(None, found), None)
        if anonymous is not None:
            users = [*_users_of_slot(view, anonymous, node_ids)]
        else:
            # An empty node id means that the volume is defined but doesn't exist on a node yet. A
            # task on any node may be about to create it, so check all nodes.
            where = node_ids if all(node_ids) else [node.id for node in view.nodes()]
            users = [*_tasks_with(view, name, where), *_stopped_services_with(view, name)]
        if users:
            raise InvalidRequest(
                f"remove {name}: volume is in use - [{', '.join(users)}]",
                ErrorCode.FAILED_PRECONDITION,
            )


def _users_of_slot(view: View, volume: api.NodeVolume, node_ids: Collection[str]) -> Iterator[str]:
    """Yield the ids of the tasks that use an anonymous volume.

    If the volume's service has no active tasks, yield "service NAME" instead.
    """
    tasks = [task for task in view.tasks_of_service(volume.service_id) if _is_active(task)]
    for task in tasks:
        if task.slot == volume.slot and task.node_id in ("", *node_ids):
            yield task.id
    service = view.service(volume.service_id)
    if service is not None and not tasks:
        yield f"service {service.name}"


def _tasks_with(view: View, name: str, node_ids: Iterable[str]) -> Iterator[str]:
    """Yield the ids of the active tasks that mount the volume on the given nodes.

    Tasks that are still waiting for a node are included.
    """
    there = (task for node_id in node_ids for task in view.tasks_of_node(node_id))
    waiting = (task for task in view.tasks_unassigned() if not task.node_id)
    for task in chain(there, waiting):
        if _is_active(task) and name in VolumeNames([view.spec(task.service_id, task.revision)]):
            yield task.id


def _stopped_services_with(view: View, name: str) -> Iterator[str]:
    """Yield the stopped services that mount the volume. They could restart on any node."""
    for service in view.services():
        if name in VolumeNames([view.spec(service.id, service.revision)]) and not any(
            map(_is_active, view.tasks_of_service(service.id))
        ):
            yield f"service {service.name}"


def _is_active(task: api.Task) -> bool:
    """Return True if the task hasn't exited yet or is waiting to be restarted."""
    return is_desired_running(task) or not is_terminal(task)
