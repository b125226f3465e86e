"""Compare generations, begin new ones, and say when tasks may use one (docs/design/data.md)."""

from __future__ import annotations

import hmac
from collections.abc import Collection, Iterable, Iterator

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_dataset, by_reported_incarnation
from swarm.model.limits import ANCESTORS_MAX
from swarm.model.messages import copy_with
from swarm.model.text import blank_unprintable
from swarm.model.transfers import has_ended, is_backup, is_in_place, is_locking
from swarm.model.volumes import describe_volume

_ID_LENGTH = 25


def head_of(generation: api.Generation) -> str:
    """Return the entry that the generation's descendants have among their ancestors."""
    return f"{generation.id}.{generation.incarnation}"


def descends_from(generation: api.Generation, other: api.Generation) -> bool:
    return head_of(other) in generation.ancestors


def derive_id(view: View, seed: str) -> str:
    """Return an id that no worker can guess. Only a node that knows an id can claim its data."""
    secret = (view.cluster() or api.Cluster()).secrets.root_key_pem
    return hmac.digest(secret, seed.encode(), "sha256").hex()[:_ID_LENGTH]


def begin_generation(
    view: View, key: str, parents: Iterable[api.Generation], origin: str, now_ns: int
) -> api.Generation:
    """Return a generation that descends from all `parents`. The last is the closest."""
    lines = (one for parent in parents if parent.id for one in (*parent.ancestors, head_of(parent)))
    return api.Generation(
        id=key,
        incarnation=view.incarnation,
        ancestors=[*dict.fromkeys(lines)][-ANCESTORS_MAX:],
        created_at_ns=now_ns,
        origin=origin,
        is_from_test=view.is_test_restore,
    )


def without_data(view: View, dataset: api.Dataset, key: str, now_ns: int) -> api.Dataset:
    """Return the dataset as unplaced and empty. Its backups must not expire the lost data's."""
    empty = api.Dataset(id=dataset.id, meta=dataset.meta, owner=dataset.owner)
    empty.cloned_from = dataset.cloned_from
    empty.generation.CopyFrom(begin_generation(view, key, [dataset.generation], "", now_ns))
    if not rows.is_per_node_dataset(dataset):
        kept = (volume for volume in dataset.volumes if not volume.device)
        empty.volumes.extend(copy_with(volume, created=False) for volume in kept)
    return empty


def find_reported(view: View, node_id: str, key: str) -> api.Dataset | None:
    """Return what a node says about a generation that isn't in force there."""
    reported = (view.node(node_id) or api.Node()).description.data.generations
    return next((one for one in reported if one.generation.id == key), None)


def is_confirmed(view: View, dataset: api.Dataset) -> bool:
    """Return False after a recovery, until the leader knows that the generation is the newest."""
    return dataset.generation.incarnation == view.incarnation and not dataset.generation.is_retired


def describe_awaited(view: View) -> str:
    """Name a node that may still report newer data after a recovery, or return ""."""
    for node in _list_unreported(view, with_silent=False):
        name = rows.unique_name(view, node)
        return f"node {name} hasn't reported its data since the recovery. Wait a few seconds."
    return ""


def owes_report(view: View, node: api.Node) -> bool:
    """Return True if the node has reported its data before a recovery, but not since."""
    return node.HasField("reported_incarnation") and node.reported_incarnation != view.incarnation


def may_lack_datasets(view: View) -> bool:
    """Return True if a node, even a dead one, may have datasets that a recovery has forgotten."""
    return any(_list_unreported(view, with_silent=True))


def _list_unreported(view: View, *, with_silent: bool) -> Iterator[api.Node]:
    for incarnation, is_silent in sorted({*view.index_keys(api.Node, by_reported_incarnation)}):
        if incarnation != view.incarnation and (with_silent or not is_silent):
            yield from view.find(api.Node, by_reported_incarnation, (incarnation, is_silent))


def describe_doubt(view: View, dataset: api.Dataset) -> str:
    """Say why the generation may not be the right one, or return "". It starts in lower case."""
    if is_confirmed(view, dataset) and not dataset.forks:
        return ""
    what, name = rows.describe_dataset(dataset), rows.node_name(view, dataset)
    listing = f"`swarmctl volume generation ls {dataset.owner.name}`"
    if only_copy := describe_forked_copy(view, dataset):
        return only_copy
    if dataset.forks:
        return (
            f"the {what} has different writes on {name} and on "
            f"{view.node_name(dataset.forks[0].node_id)}. Compare them with {listing}, and choose "
            "one with `swarmctl volume generation use ID`."
        )
    if awaited := describe_awaited(view):
        return awaited
    if (view.node(dataset.node_id) or api.Node()).reported_incarnation != view.incarnation:
        return ""  # The node is down, and users know what that means.
    reference = rows.reference_to(view, dataset)
    return (
        f"the newest {what} is no longer on {name}. Start the node that has it. If that is lost, "
        f"run `swarmctl backup restore {reference}`, or see {listing}. "
        f"To start empty, run `swarmctl volume abandon {reference}`."
    )


def describe_forked_copy(view: View, dataset: api.Dataset) -> str:
    """Describe a fork that only a standby has reported, or return "".

    We can't take it over, because any worker could claim to have such a copy.
    """
    unseen = {one.id for one in dataset.forks if not find_reported(view, one.node_id, one.id)}
    for node in view.nodes() if unseen else ():
        for row in node.description.data.copied_datasets:
            if row.generation.id in unseen:
                name = blank_unprintable(row.hostname)
                return (
                    f"the {rows.describe_dataset(dataset)} has changed since the restored state, "
                    f"and {view.node_name(node.id)} has a copy of the new data. Start {name}, or "
                    "restore a newer state. Giving up or replacing the data deletes that copy."
                )
    return ""


def may_need_unknown(view: View, node_id: str, dataset_id: str) -> bool:
    """Return True if a node must keep its copy and snapshots of a dataset that has no row."""
    if may_lack_datasets(view):
        return True
    copied = (view.node(node_id) or api.Node()).description.data.copied_datasets
    ids = {row.generation.id for row in copied if row.id == dataset_id}
    datasets = view.rows(api.Dataset) if ids else ()
    return any(fork.id in ids for dataset in datasets for fork in dataset.forks)


def transfers_of(view: View, dataset_id: str) -> Collection[api.Transfer]:
    return view.find(api.Transfer, by_dataset, dataset_id)


def find_lock(view: View, dataset: api.Dataset) -> api.Transfer | None:
    """Return the transfer that keeps tasks off the dataset. It may be about to place it."""
    unended = (row for row in transfers_of(view, dataset.id) if not has_ended(row))
    locks = (row for row in unended if is_locking(row) or not (dataset.node_id or is_backup(row)))
    return next(locks, None)


def why_outdated(view: View, task: api.Task) -> str:
    """Return why an assigned task no longer has the right volumes, or ""."""
    for volume in task.volumes:
        what = describe_volume(volume.name)
        if not volume.dataset_id:
            if rows.with_volume(view, volume.name, task.node_id):
                return f"its {what} has arrived on the node"
            continue
        dataset = view.get(api.Dataset, volume.dataset_id)
        if dataset is None or rows.find_volume(dataset, volume.name) is None:
            return f"its {what} was removed"
        if dataset.node_id != task.node_id:
            return f"its {what} belongs on {rows.node_name(view, dataset) or 'another node'}"
        if dataset.generation.id != volume.generation_id:
            return f"its {what} was replaced"
        if dataset.forks:
            return f"its {what} has different writes on another node"
    return ""


def may_return(view: View, datasets: Iterable[api.Dataset], node: api.Node) -> bool:
    """Return True if tasks of these datasets may start on the node, though it takes no new ones.

    A drain with `--move-volumes` has yet to take them along. Or a transfer has stopped them on a
    node that would have kept them running. Without this, a failed move would leave them down.
    """
    spec = node.spec
    here = [one for one in datasets if one.node_id == node.id and not rows.is_per_node_dataset(one)]
    if spec.drain.move_volumes:
        return any(not volume.device for dataset in here for volume in dataset.volumes)
    is_paused = spec.availability == api.NODE_AVAILABILITY_PAUSE
    keeps_running = is_paused or (spec.HasField("drain") and not spec.drain.stop_stateful)
    return keeps_running and any(
        row.stops_tasks and row.node_id == node.id and (row.error or is_in_place(row))
        for dataset in here
        for row in transfers_of(view, dataset.id)
    )
