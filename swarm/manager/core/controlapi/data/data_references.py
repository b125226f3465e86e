"""Find the datasets, volumes and generations that a user's words mean."""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.datasets import generations, reports, rows, standbys
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_volume_name
from swarm.manager.core.store.objects import hostname_of
from swarm.model.quoting import quote_operand
from swarm.model.text import capitalize, ellipsis, join_names
from swarm.model.transfers import STATE_REPOSITORY, describe_conflict
from swarm.model.volumes import (
    describe_unknown_generation,
    describe_volume,
    is_anonymous_name,
    is_folder,
    is_named_by,
    resolve_unnamed,
)

_QUOTED_LENGTH_MAX = 200


def full_name(view: View, reference: str) -> str:
    """Resolve SERVICE:/PATH, or the first digits of a container's unnamed volume."""
    name = resolve_unnamed(reference).rstrip("/") or reference
    # Other names can't be a prefix, so they needn't be compared with every volume.
    if rows.with_volume(view, name) or not is_anonymous_name(name.ljust(64, "0")):
        return name
    keys = view.index_keys(api.Dataset, by_volume_name)
    found = [key for key in keys if isinstance(key, str) and is_named_by(key, name)]
    if len(found) > 1:
        raise InvalidRequest(f"{len(found)} volumes begin with {name}. Type more of the name.")
    return found[0] if found else name


def find_datasets(view: View, reference: str, node: str = "") -> list[api.Dataset]:
    """Return the datasets of a stack, of a volume or of a service. There may be none."""
    service = view.service_by_name(reference)
    found = (
        rows.of_owner(view, reference)
        or sorted(rows.with_volume(view, full_name(view, reference)), key=lambda row: row.id)
        or (rows.of_service(view, service) if service is not None else [])
    )
    return _select_node(view, found, node) if node and found else found


def require_datasets(view: View, reference: str, node: str = "") -> list[api.Dataset]:
    if found := find_datasets(view, reference, node):
        return found
    raise InvalidRequest(
        f"No stack, service or volume {ellipsis(reference, _QUOTED_LENGTH_MAX)} has data on a "
        "node's own disk. See `swarmctl volume ls`.",
        ErrorCode.NOT_FOUND,
    )


def find_volume(view: View, place: api.VolumePlace) -> tuple[api.Dataset, api.DatasetVolume]:
    """Return the only volume with this name on a node's disk. The place may name its node."""
    name = full_name(view, place.name)
    found = [row for row in rows.with_volume(view, name) if row.node_id and not is_folder(name)]
    if not found:
        name = ellipsis(name, _QUOTED_LENGTH_MAX)
        raise FailedPrecondition(
            f"No node has a volume {name} on its own disk. See `swarmctl volume ls`. To fill a new "
            "volume, run `tar -c -C FOLDER . | swarmctl volume create --from - "
            f"{quote_operand(name)}`."
        )
    found = _select_node(view, found, place.node_id) if place.node_id else found
    require_one_node(view, found, name)
    return next((found[0], one) for one in found[0].volumes if one.name == name)


def locate_files(view: View, place: api.VolumePlace) -> api.VolumePlace:
    """Return where a volume's files are. Raise InvalidRequest if they may be out of date there."""
    dataset, volume = find_volume(view, place)
    node, hostname = view.node(dataset.node_id), rows.node_name(view, dataset)
    if node is None or is_down(node):
        state = "was removed" if node is None else "is down"
        takeover = standbys.describe_takeover(view, dataset)
        advice = f"The data {takeover}" if takeover else "See `swarmctl explain cluster`."
        raise FailedPrecondition(
            f"Node {hostname}, which has the {describe_volume(volume.name)}, {state}. {advice}"
        )
    if doubt := generations.describe_doubt(view, dataset):
        raise FailedPrecondition(capitalize(doubt))
    if lock := generations.find_lock(view, dataset):
        raise FailedPrecondition(describe_conflict(lock))
    return api.VolumePlace(name=volume.name, node_id=node.id, generation_id=dataset.generation.id)


def check_unmoved(view: View, place: api.VolumePlace) -> None:
    """Raise InvalidRequest unless each later move will take along the writes made so far."""
    for dataset in rows.with_volume(view, place.name, place.node_id):
        is_current = dataset.generation.id == place.generation_id and not dataset.forks
        if is_current and generations.find_lock(view, dataset) is None:
            return
    raise FailedPrecondition(
        f"The {describe_volume(place.name)} was moved or replaced during the copy, and may have "
        "only a part of your files. Run the command again."
    )


def require_one_node(view: View, datasets: Sequence[api.Dataset], reference: str) -> None:
    if len({row.node_id for row in datasets}) > 1:
        names = join_names(sorted({rows.node_name(view, row) for row in datasets}))
        raise InvalidRequest(f"There is data of {reference} on {names}. Choose one with --node.")


def find_repository(view: View, reference: str) -> str:
    """Return the name of the repository with the backups of a stack, a service or a volume."""
    if reference == STATE_REPOSITORY:
        return reference
    if found := find_datasets(view, reference):
        return found[0].owner.name
    check_name("stack", reference)
    return reference


def _select_node(view: View, found: Sequence[api.Dataset], reference: str) -> list[api.Dataset]:
    """Return the datasets on a node, which may be removed."""
    exact = [
        row for row in found if reference in (row.node_id, row.hostname, rows.node_name(view, row))
    ]
    chosen = exact or [row for row in found if row.node_id.startswith(reference)]
    if not chosen:
        raise InvalidRequest(
            f"That data isn't on {ellipsis(reference, _QUOTED_LENGTH_MAX)}. See `swarmctl volume "
            "ls`.",
            ErrorCode.NOT_FOUND,
        )
    if len(ids := sorted({row.node_id for row in chosen})) > 1:
        raise InvalidRequest(f"Several nodes match. Use one of their ids: {join_names(ids)}.")
    return chosen


def list_generations(view: View) -> Iterator[tuple[api.Dataset, api.GenerationView]]:
    """Yield each generation's row as its node has it, and what a user sees of it."""
    current = [row for row in view.rows(api.Dataset) if row.node_id]
    places = {(row.generation.id, row.node_id) for row in current}
    forks = {(fork.id, fork.node_id) for row in current for fork in row.forks}
    for row in current:
        yield (
            row,
            _view_of(row, row.node_id, rows.node_name(view, row), api.GENERATION_STATE_CURRENT),
        )
    for node in view.nodes():
        for row in reports.list_reported(node):
            if (place := (row.generation.id, node.id)) not in places:
                state = (
                    api.GENERATION_STATE_FORKED if place in forks else api.GENERATION_STATE_OLDER
                )
                yield row, _view_of(row, node.id, hostname_of(node), state)


def _view_of(
    row: api.Dataset, node_id: str, hostname: str, state: api.GenerationState.ValueType
) -> api.GenerationView:
    return api.GenerationView(
        id=row.generation.id,
        volumes=sorted(volume.name for volume in row.volumes),
        owner=row.owner,
        node_id=node_id,
        hostname=hostname,
        state=state,
        created_at_ns=row.generation.created_at_ns,
        origin=row.generation.origin,
    )


def find_generation(view: View, prefix: str, node: str) -> tuple[api.Dataset, api.GenerationView]:
    """Return the only generation with these first digits. Any worker can claim to have it."""
    found = [
        (row, shown)
        for row, shown in list_generations(view)
        if prefix and shown.id.startswith(prefix) and node in ("", shown.hostname, shown.node_id)
    ]
    quoted = ellipsis(prefix, _QUOTED_LENGTH_MAX)
    if not found:
        raise InvalidRequest(describe_unknown_generation(quoted), ErrorCode.NOT_FOUND)
    if len(found) > 1:
        raise InvalidRequest(
            f"{len(found)} generations begin with {quoted}. Type more of the id, or add --node."
        )
    return found[0]
