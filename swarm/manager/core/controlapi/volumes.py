"""Define volumes, and check whether a volume is still used by a service or a task.

Anonymous volumes aren't named in any spec, so each node reports which replica they belong to.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache
from itertools import chain

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_labels
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Ids, View, is_down
from swarm.manager.core.store.claims import Resource
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.manager.core.volumes import anonymous, marks, records
from swarm.manager.core.volumes.coverage import judge_coverage
from swarm.manager.core.volumes.groups import has_data_to_copy
from swarm.manager.core.volumes.locks import find_transfers
from swarm.model.calls.rejections import volume_in_use_message
from swarm.model.limits import VOLUME_DEFINITIONS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.tasks import is_desired_running, is_terminal, slot_key_of
from swarm.model.transfers import describe_conflict, has_ended, kind_name
from swarm.model.units import NS_PER_SECOND
from swarm.model.volume_names import VolumeNames
from swarm.model.volumes import VOLUME_NAME, is_folder

_LOCAL_DRIVER = "local"

# Maps a node id to the tasks and services that use a volume there. The id "" means any node.
_UsersByNode = dict[str, list[str]]


def create(view: View, wanted: api.Volume, ids: Ids, who: str) -> api.Transaction:
    """Build a transaction that stores a volume's definition: its name, labels and options.

    Raise InvalidRequest if the definition is invalid, its name is taken, or the volume limit is
    reached.
    """
    check_volume_name(wanted.name)
    if wanted.driver not in ("", _LOCAL_DRIVER):
        raise InvalidRequest(
            f"The volume driver {wanted.driver} is not known to the managers. Name it where you "
            f"mount the volume: --mount volume-driver={wanted.driver},...",
            ErrorCode.NOT_FOUND,
        )
    check_labels("volume labels", wanted.labels)
    objects.check_name_free(view, api.Volume, wanted.name)
    if len(view.rows(api.Volume)) >= VOLUME_DEFINITIONS_MAX:
        raise FailedPrecondition(
            f"At most {VOLUME_DEFINITIONS_MAX} volumes can be created. Most go to "
            f"{view.claims.name_largest(Resource.VOLUMES)}. Run `swarmctl volume "
            "prune --all`."
        )
    row = api.Volume(id=ids.new(), name=wanted.name, driver=_LOCAL_DRIVER)
    row.labels.update(wanted.labels)
    row.options.update(wanted.options)
    return objects.create(row, who)


def check_volume_name(name: str) -> None:
    if not VOLUME_NAME.fullmatch(name):
        raise InvalidRequest(
            "A volume's name has up to 200 letters, digits, '_', '.' and '-', with a letter or "
            "digit first."
        )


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


def with_records(
    view: View, listed: Mapping[str, Sequence[api.Volume]], now_ns: int
) -> Iterator[api.Volume]:
    """Yield the volumes that nodes have listed, and those that only the managers' records show.

    `listed` maps the id of each node that has answered to its volumes.
    """
    seen: set[str] = set()
    for volume in chain(*listed.values()):
        seen.add(records.record_id(volume.name, volume.node_id))
        record = records.get_record(view, volume.name, volume.node_id)
        yield _with_record(view, volume, record or api.VolumeRecord(), "", now_ns)
    for record in view.rows(api.VolumeRecord):
        if record.id in seen or is_folder(record.name) or not (record.writers or record.adopted):
            continue
        node = view.node(record.node_id)
        if node is None:
            status = "node was removed"
        elif node.id not in listed:
            status = "node is down" if is_down(node) else "node doesn't answer"
        elif records.is_reported(node, record.name):
            status = ""  # It is a Docker volume that this cluster didn't create.
        elif record.created:
            status = "missing"
        else:
            continue
        volume = api.Volume(
            name=record.name,
            node_id=record.node_id,
            hostname=record.hostname,
            driver=_LOCAL_DRIVER,
            in_use=True,  # Nothing can prune it.
            node_removed=node is None,
            is_lost=is_down(node) and records.holds_data(record) and has_data_to_copy(view, record),
        )
        yield _with_record(view, volume, record, status, now_ns)


def _with_record(
    view: View, volume: api.Volume, record: api.VolumeRecord, status: str, now_ns: int
) -> api.Volume:
    transfers = find_transfers(view, [volume.name], volume.node_id)
    remarks = ["abandoned" if record.abandoned else "", status, *map(_describe_state, transfers)]
    remarks.append(_describe_expiry(record))
    if marks.is_disputed(record):
        remarks.append("may be outdated")
    owner = anonymous.owner_of(view, record)
    if owner and not record.adopted and anonymous.is_covered(record, view.current_spec(owner.id)):
        remarks.append("replaced by another mount")
    shown = copy_with(volume, status=", ".join(filter(None, remarks)))
    shown.alias = anonymous.alias_of(view, record.name) if record.target else ""
    shown.service_name = owner.name if owner else record.service_name
    shown.stack = record.stack
    shown.is_abandoned = record.abandoned
    shown.ClearField("backup")
    shown.ClearField("coverage")
    if record.id:
        shown.coverage.CopyFrom(judge_coverage(view, record, now_ns))
    if shown.coverage.last_target or record.backup.error:
        shown.backup.CopyFrom(record.backup)
        if not shown.coverage.last_target:
            shown.backup.ClearField("last")
    return shown


def _describe_expiry(record: api.VolumeRecord) -> str:
    if not record.expiry.at_ns:
        return "service was removed" if record.HasField("expiry") else ""
    until = datetime.fromtimestamp(record.expiry.at_ns // NS_PER_SECOND, UTC)
    return f"kept until {until:%Y-%m-%d %H:%M} UTC"


def _describe_state(transfer: api.Transfer) -> str:
    return "moved away" if has_ended(transfer) else f"{kind_name(transfer)} in progress"


def forget(view: View, removed: Iterable[api.VolumeRemoval], who: str) -> api.Transaction:
    """Build a transaction that deletes the records of removed volumes.

    If a task was assigned to a volume meanwhile, the record stays, and the task may create it.
    """
    rows = (records.get_record(view, place.name, place.node_id) for place in removed)
    changes = [
        replacement_of(records.as_empty(row))
        if records.users_of(view, row)
        else deletion_of(api.TABLE_VOLUME_RECORD, row.id, row.meta.version)
        for row in {row.id: row for row in filter(None, rows)}.values()
    ]
    return api.Transaction(who=who, changes=changes)


def describe_definition(row: api.Volume) -> api.Volume:
    return copy_with(row, created_at_ns=row.meta.created_at_ns)


def referenced_names(view: View) -> VolumeNames:
    """Return the volume names that any service or stored task refers to.

    This includes services scaled to 0. It also includes previous specs and those of a stack's
    releases, in case of a rollback.
    """
    revisions = {row.id: (row.revision, row.previous_revision) for row in view.services()}
    revisions |= {key: (0, 0) for key in view.services_to_prune() if key not in revisions}
    return VolumeNames(
        view.spec(service_id, revision)
        for service_id, current in revisions.items()
        for revision in view.revisions_of_service(service_id)
        if revision in current
        or view.revision_uses(service_id, revision)
        or view.releases_with(service_id, revision)
    )


class NeededVolumes:
    """The volumes that a service needs, or would need if it were scaled up or rolled back."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._named = referenced_names(view)
        self._find_anonymous = _anonymous_finder(view)

    def has(self, node_id: str, name: str) -> bool:
        has_owner = anonymous.owner_of(self._view, self._find_anonymous(node_id, name)) is not None
        return has_owner or name in self._named or bool(find_transfers(self._view, [name], node_id))


def _anonymous_finder(view: View) -> Callable[[str, str], api.VolumeRecord]:
    """Return a function that finds a node's volume with its owner, even before it is recorded."""

    @cache
    def reported_on(node_id: str) -> dict[str, api.NodeVolume]:
        return {one.name: one for one in (view.node(node_id) or api.Node()).description.volumes}

    def find(node_id: str, name: str) -> api.VolumeRecord:
        record = records.get_record(view, name, node_id)
        if record is not None and record.service_id:
            return record
        volume = reported_on(node_id).get(name, api.NodeVolume())
        return api.VolumeRecord(name=name, service_id=volume.service_id, slot=volume.slot)

    return find


def check_free(view: View, places: Iterable[api.VolumePlace]) -> None:
    """Raise InvalidRequest if any of the volumes is in use."""
    nodes_by_name: defaultdict[str, dict[str, None]] = defaultdict(dict)
    for place in places:
        nodes_by_name[place.name][place.node_id] = None
        # A backup would store a half-deleted volume as the latest one.
        for transfer in find_transfers(view, [place.name], place.node_id):
            if not has_ended(transfer):
                raise FailedPrecondition(describe_conflict(transfer))
    all_node_ids = dict.fromkeys(chain(*nodes_by_name.values()))
    users_by_name = _users_by_name(view, nodes_by_name, all_node_ids)
    find_anonymous = _anonymous_finder(view)
    for name, node_ids in nodes_by_name.items():
        users = [*_users_on_nodes(users_by_name[name], node_ids)]
        for node_id in node_ids:
            users += _users_of_slot(view, find_anonymous(node_id, name), node_id)
        if users:
            alias = anonymous.alias_of(view, name)
            raise FailedPrecondition(volume_in_use_message(alias, [*dict.fromkeys(users)]))


def _users_of_slot(view: View, record: api.VolumeRecord, node_id: str) -> Iterator[str]:
    """Yield the ids of the tasks that use an anonymous volume.

    If the volume's service has no active tasks, yield "service NAME" instead.
    """
    service = anonymous.owner_of(view, record)
    service_id = service.id if service else record.service_id
    # The creator's last task may still be stopping when another service has inherited the volume.
    keys = (slot_key_of(one, record.slot, node_id) for one in (record.service_id, service_id))
    for task in (task for key in keys for task in view.tasks_of_slot(*key)):
        spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
        is_here = _is_active(task) and task.node_id in ("", node_id)
        if is_here and not anonymous.is_covered(record, spec):
            yield task.id
    is_covered = anonymous.is_covered(record, view.current_spec(service_id))
    if service is not None and _is_stopped(view, service) and not is_covered:
        yield f"service {service.name}"


def _users_by_name(
    view: View, names: Collection[str], node_ids: Collection[str]
) -> dict[str, list[_UsersByNode]]:
    """Map each volume name to its users, with one item for each service revision that mounts it.

    Users are the active tasks on the given nodes, tasks that wait for a node, and stopped services.
    Each spec is read once, however many names there are.
    """
    if "" in node_ids:
        node_ids = [node.id for node in view.nodes()]
    placed = (task for node_id in node_ids for task in view.tasks_of_node(node_id))
    waiting = (task for task in view.tasks_unassigned() if not task.node_id)
    by_revision: defaultdict[tuple[str, int], _UsersByNode] = defaultdict(dict)
    for task in filter(_is_active, chain(placed, waiting)):
        by_revision[task.service_id, task.revision].setdefault(task.node_id, []).append(task.id)
    for service in view.services():
        if _is_stopped(view, service):
            by_revision[service.id, service.revision][""] = [f"service {service.name}"]
    users = list(by_revision.values())
    mounted = VolumeNames(view.spec(*revision) for revision in by_revision)
    return {name: [users[at] for at in mounted.find_specs(name)] for name in names}


def _users_on_nodes(users: Iterable[_UsersByNode], node_ids: Collection[str]) -> Iterator[str]:
    for by_node in users:
        # An empty node id means that the volume is defined but doesn't exist on a node yet. A task
        # on any node may be about to create it, so all nodes count.
        for node_id in by_node if "" in node_ids else (*node_ids, ""):
            yield from by_node.get(node_id, ())


def _is_stopped(view: View, service: api.Service) -> bool:
    return not any(map(_is_active, view.tasks_of_service(service.id)))


def _is_active(task: api.Task) -> bool:
    """Return True if the task hasn't exited yet or is waiting to be restarted."""
    return is_desired_running(task) or not is_terminal(task)
