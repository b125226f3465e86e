"""Define and list volumes, and check whether a service or a task still uses one."""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from itertools import chain

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_labels
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.coverage import judge_volumes
from swarm.manager.core.datasets.generations import describe_doubt, transfers_of
from swarm.manager.core.datasets.mounts import User, list_needs
from swarm.manager.core.datasets.standbys import find_copy
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Draft, Ids, View, is_down
from swarm.manager.core.store.kinds import by_mounted_volume, by_outside_volume
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.failovers import judge_standby, warn_of_quorum
from swarm.model.calls.rejections import ErrorKind, volume_in_use_message
from swarm.model.limits import VOLUME_DEFINITIONS_MAX
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_word
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.stacks.external_volumes import describe_missing_external, list_external_volumes
from swarm.model.stacks.stacks import ANONYMOUS_LABEL, SERVICE_LABEL
from swarm.model.text import truncate_id
from swarm.model.transfers import describe_conflict, has_ended, kind_name
from swarm.model.volume_names import VolumeNames
from swarm.model.volumes import VOLUME_NAME, is_anonymous_name, is_folder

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
            f"mount the volume: --mount volume-driver={quote_word(wanted.driver)},...",
            ErrorCode.NOT_FOUND,
        )
    check_labels("volume labels", wanted.labels)
    objects.check_name_free(view, api.Volume, wanted.name)
    if len(view.rows(api.Volume)) >= VOLUME_DEFINITIONS_MAX:
        raise FailedPrecondition(
            f"At most {VOLUME_DEFINITIONS_MAX} volumes can be created. "
            "Run `swarmctl volume prune --all`."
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


def check_external(view: View, restored: api.ServiceSpec) -> None:
    """Raise InvalidRequest if a rollback would start an external volume empty."""
    for name in sorted(list_external_volumes(restored)):
        if not (is_known(view, name) or any(view.find_current(by_mounted_volume, name))):
            raise FailedPrecondition(describe_missing_external(name))


def is_known(view: View, name: str) -> bool:
    """Return True if a node has the volume, or a user has created it."""
    defined = view.get_by_name(api.Volume, name)
    outside = view.find(api.Node, by_outside_volume, name)
    return bool(defined or outside or rows.with_volume(view, name))


def describe_holders(
    view: View, paths: Iterable[str], paths_by_node: Mapping[str, Container[str]]
) -> api.FindPathsResponse:
    """Say which nodes have each path, given what the nodes that answered have found."""
    nodes = sorted(view.nodes(), key=hostname_of)
    asked = [node for node in nodes if node.id in paths_by_node]
    active = [node for node in asked if node.spec.availability == api.NODE_AVAILABILITY_ACTIVE]
    silent = (node for node in nodes if node.id not in paths_by_node)
    answer = api.FindPathsResponse(missing_nodes=map(hostname_of, silent))
    for path in paths:
        holders = (node for node in asked if path in paths_by_node[node.id])
        answer.holders[path].hostnames[:] = map(hostname_of, holders)
        answer.holders[path].is_everywhere = all(path in paths_by_node[node.id] for node in active)
    return answer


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


def with_datasets(
    view: View, answers: Mapping[str, api.NodeVolumesResponse], now_ns: int
) -> Iterator[api.Volume]:
    """Yield the volumes of the nodes' runtimes, and those of the datasets.

    `answers` has the nodes that have answered, by id.
    """
    listed = {node_id: answer.volumes for node_id, answer in answers.items()}
    found = {(one.node_id, one.generation_id, one.name): one for one in chain(*listed.values())}
    for (node_id, generation_id, name), volume in found.items():
        if not (generation_id or _find_device(view, name, node_id)):
            yield _as_reported(volume)
    for dataset in (row for row in view.rows(api.Dataset) if row.node_id):
        node, coverage_by_name = view.node(dataset.node_id), judge_volumes(view, dataset, now_ns)
        standby = judge_standby(view, dataset)
        standby.problem = standby.problem or warn_of_quorum(view, dataset)
        if (age_ns := find_copy_age_ns(view, dataset, answers)) is not None:
            standby.copy_age_ns = age_ns
        for volume in (one for one in dataset.volumes if not is_folder(one.name)):
            place = (dataset.node_id, "" if volume.device else dataset.generation.id, volume.name)
            seen = found.get(place) or api.Volume(in_use=dataset.node_id not in listed)
            is_missing = volume.created and not (volume.device or seen.name)
            shown = _as_reported(seen)
            shown.name, shown.driver, shown.generation_id = (
                volume.name,
                _LOCAL_DRIVER,
                dataset.generation.id,
            )
            shown.node_id, shown.hostname = dataset.node_id, dataset.hostname
            shown.created_at_ns = shown.created_at_ns or dataset.meta.created_at_ns
            shown.labels.update(volume.labels)
            shown.dataset_id = dataset.id
            shown.owner.CopyFrom(dataset.owner)
            shown.coverage.CopyFrom(coverage_by_name[volume.name])
            if dataset.generation.is_in_pool or standby.problem:
                shown.standby.CopyFrom(standby)
            shown.is_lost, shown.node_removed = is_down(node), node is None
            shown.status = _describe_state(view, dataset, listed) or (
                "missing" if is_missing else ""
            )
            if volume.is_unnamed and volume.users:
                creator = rows.service_of(view, volume.users[0]) or api.Service()
                shown.service_name = creator.name or volume.users[0].service
                shown.target = volume.users[0].target
                shown.labels[ANONYMOUS_LABEL], shown.labels[SERVICE_LABEL] = "", creator.id
            yield shown


def find_copy_age_ns(
    view: View, dataset: api.Dataset, answers: Mapping[str, api.NodeVolumesResponse]
) -> int | None:
    """Return the age of the standby's copy, or None if it has none or hasn't answered."""
    ages_ns = answers.get(dataset.standby_node_id, api.NodeVolumesResponse()).copy_ages_ns
    return (
        max(0, ages_ns[dataset.id]) if dataset.id in ages_ns and find_copy(view, dataset) else None
    )


def _find_device(view: View, name: str, node_id: str) -> str:
    """Return the device of a dataset's volume. The node's runtime has such a volume."""
    volumes = (rows.find_volume(row, name) for row in rows.with_volume(view, name, node_id))
    return next((volume.device for volume in volumes if volume is not None), "")


def _as_reported(volume: api.Volume) -> api.Volume:
    """Return only the fields that a node may set."""
    return api.Volume(
        name=volume.name,
        node_id=volume.node_id,
        driver=volume.driver,
        mountpoint=volume.mountpoint,
        created_at_ns=volume.created_at_ns,
        labels=volume.labels,
        options=volume.options,
        in_use=volume.in_use,
        size_bytes=volume.size_bytes if volume.HasField("size_bytes") else None,
    )


def _describe_state(view: View, dataset: api.Dataset, answered_ids: Container[str]) -> str:
    node = view.node(dataset.node_id)
    unended = (row for row in transfers_of(view, dataset.id) if not has_ended(row))
    remarks = [f"{kind_name(row)} in progress" for row in unended]
    if node is None:
        remarks.insert(0, "node was removed")
    elif node.id not in answered_ids:
        remarks.insert(0, "node is down" if is_down(node) else "node doesn't answer")
    if describe_doubt(view, dataset):
        remarks.append("has forked" if dataset.forks else "may be outdated")
    return ", ".join(remarks)


def find_dataset(view: View, place: api.VolumePlace | api.VolumeRemoval) -> api.Dataset | None:
    """Return the dataset whose current generation is at this place."""
    found = rows.on_node(view, place.node_id) if place.generation_id else ()
    return next((row for row in found if row.generation.id == place.generation_id), None)


def forget(view: View, removed: Iterable[api.VolumeRemoval], who: str) -> api.Transaction:
    """Build a transaction that takes removed volumes and forks out of their datasets."""
    draft = Draft(view)
    with draft.group("removal"):
        for place in removed:
            if (dataset := find_dataset(draft, place)) is not None:
                rows.write_dataset(draft, _without_volume(dataset, place.name))
            fork = api.GenerationPlace(id=place.generation_id, node_id=place.node_id)
            for dataset in () if place.name else draft.rows(api.Dataset):
                if fork in dataset.forks:
                    settled = copy_with(dataset)
                    settled.forks.remove(fork)
                    draft.replace(settled)
    return next(iter(draft.transactions(who)), api.Transaction(who=who))


def _without_volume(dataset: api.Dataset, name: str) -> api.Dataset:
    changed = copy_with(dataset)
    rows.drop_volumes(changed, [name])
    changed.generation.takes.pop(name, None)
    # A new, empty volume of that name must not expire the backups of this one.
    if name in dataset.backup.last.volumes and not is_anonymous_name(name):
        changed.backup.ClearField("series")
    return changed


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

    def has(self, node_id: str, name: str) -> bool:
        view = self._view
        return name in self._named or any(
            _has_owner(view, dataset, name)
            or not all(map(has_ended, transfers_of(view, dataset.id)))
            for dataset in rows.with_volume(view, name, node_id)
        )


def _has_owner(view: View, dataset: api.Dataset, name: str) -> bool:
    """Return True for an unnamed volume whose service exists, even without that replica."""
    volume = rows.find_volume(dataset, name) or api.DatasetVolume()
    return volume.is_unnamed and any(rows.service_of(view, user) for user in volume.users)


def check_free(view: View, places: Iterable[api.VolumePlace]) -> None:
    """Raise InvalidRequest if any of the volumes or generations is in use."""
    nodes_by_name: defaultdict[str, dict[str, None]] = defaultdict(dict)
    users_by_unnamed: defaultdict[str, list[str]] = defaultdict(list)
    for place in places:
        dataset = find_dataset(view, place)
        if not place.name:
            _check_generation(view, place, is_current=dataset is not None)
            continue
        nodes_by_name[place.name][place.node_id] = None
        if dataset is not None:
            _check_no_transfer(view, dataset.id)  # A backup would store a half-deleted volume.
            users_by_unnamed[place.name] += _list_unnamed_users(view, dataset, place.name)
        elif place.generation_id:
            raise FailedPrecondition(f"Volume {place.name} has moved. Run the command again.")
    all_node_ids = dict.fromkeys(chain(*nodes_by_name.values()))
    users_by_name = _users_by_name(view, nodes_by_name, all_node_ids)
    for name, node_ids in nodes_by_name.items():
        if users := [*_users_on_nodes(users_by_name[name], node_ids), *users_by_unnamed[name]]:
            raise FailedPrecondition(
                volume_in_use_message(name, [*dict.fromkeys(users)]), kind=ErrorKind.IN_USE
            )


def _check_generation(view: View, place: api.VolumePlace, *, is_current: bool) -> None:
    short_id = truncate_id(place.generation_id)
    if is_current:
        raise FailedPrecondition(
            f"Generation {short_id} has the present data. Delete its volumes with `swarmctl "
            "volume rm`."
        )
    for row in view.rows(api.Transfer):
        is_source = any(one.partition("/")[0] == place.generation_id for one in row.sources)
        if is_source and not has_ended(row):
            raise FailedPrecondition(describe_conflict(row))


def _check_no_transfer(view: View, dataset_id: str) -> None:
    for transfer in transfers_of(view, dataset_id):
        if not has_ended(transfer):
            raise FailedPrecondition(describe_conflict(transfer))


def _list_unnamed_users(view: View, dataset: api.Dataset, name: str) -> Iterator[str]:
    """Yield the ids of the tasks that use an unnamed volume, or "service NAME" if it is stopped."""
    volume = rows.find_volume(dataset, name)
    if volume is None or not volume.is_unnamed:
        return
    tasks = rows.find_tasks(view, dataset)
    yield from (task.id for task in tasks if any(one.name == name for one in task.volumes))
    for _, (service, _, slot) in rows.list_users(view, volume):
        task = api.Task(service_id=service.id, service_name=service.name, slot=slot)
        task.revision, task.node_id = service.revision, dataset.node_id
        is_mounted = any(need.name == name for need in list_needs(view, User.of(view, task)))
        own = filter(_is_active, view.tasks_of_slot(service.id, slot, dataset.node_id))
        if is_mounted:
            yield from (
                [f"service {service.name}"] if _is_stopped(view, service) else (t.id for t in own)
            )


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
