"""What the store says about a dataset's snapshots (docs/design/snapshots.md)."""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from typing import NamedTuple

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.datasets.generations import is_confirmed, may_need_unknown
from swarm.manager.core.datasets.policy import specs_of_owner
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_held_stack, by_phase
from swarm.model.cluster.features import SNAPSHOT_LEVEL, level_of_cluster
from swarm.model.quoting import quote_word
from swarm.model.services.settings import SNAPSHOTS
from swarm.model.stacks.stacks import stack_of
from swarm.model.volumes import list_created


class LackKind(Enum):
    # A label has switched snapshots off.
    OFF = auto()
    # The data is a replica's own, or has only folders of its node.
    UNSUITED = auto()
    NO_POOL = auto()
    OUTSIDE_POOL = auto()
    # The other kinds pass.
    UPGRADING = auto()
    UNAVAILABLE = auto()
    NO_ROOM = auto()


class Lack(NamedTuple):
    """Why a dataset gets no snapshot now. The texts are sentences."""

    kind: LackKind
    text: str
    remedy: str = ""


def of_stack(view: View, stack: str) -> list[api.Dataset]:
    """Return the stack's own datasets that a task has used."""
    owned = (row for row in rows.of_owner(view, stack) if row.owner.is_stack and row.node_id)
    return [row for row in owned if any(volume.created for volume in row.volumes)]


def read_setting(view: View, dataset: api.Dataset) -> bool | None:
    """Return the value of the services' label, or None. One that asks for snapshots wins."""
    values = {SNAPSHOTS.value_in(spec) for spec in specs_of_owner(view, dataset)}
    return next((value for value in (True, False) if value in values), None)


def asks_for_pool(view: View, dataset: api.Dataset) -> bool:
    """Return True if a label asks for snapshots, and the dataset's node can give it some."""
    node = view.node(dataset.node_id) or api.Node()
    is_suited = not dataset.owner.service and not all(one.device for one in dataset.volumes)
    return is_suited and node.description.pool.is_supported and bool(read_setting(view, dataset))


def keeps_snapshots(view: View, dataset: api.Dataset) -> bool:
    return dataset.generation.is_in_pool and read_setting(view, dataset) is not False


def find_lack(view: View, dataset: api.Dataset) -> Lack | None:
    """Return why a release would get no snapshot of the dataset as it is now, or None."""
    return next(_list_lacks(view, dataset), None)


def _list_lacks(view: View, dataset: api.Dataset) -> Iterator[Lack]:
    node, name = view.node(dataset.node_id), rows.node_name(view, dataset)
    setting = read_setting(view, dataset)
    if setting is False:
        yield Lack(LackKind.OFF, f"The label {SNAPSHOTS.label} switches them off.")
    if dataset.owner.service:
        # Programs such as Patroni and etcd must never go back in time.
        yield Lack(LackKind.UNSUITED, f"Each replica of {dataset.owner.service} has its own data.")
    if all(volume.device for volume in dataset.volumes):
        yield Lack(LackKind.UNSUITED, "Its data is in folders of a node, and not in volumes.")
    if level_of_cluster(view.cluster()) < SNAPSHOT_LEVEL:
        remedy = "Finish that with `swarmctl cluster upgrade`."
        yield Lack(LackKind.UPGRADING, "The cluster is being upgraded.", remedy)
    if node is None or is_down(node):
        yield Lack(LackKind.UNAVAILABLE, f"Node {name}, which has the data, is down.")
        return
    if dataset.forks or not is_confirmed(view, dataset):
        yield Lack(LackKind.UNAVAILABLE, "The data is in doubt since the cluster was recovered.")
    if not dataset.generation.is_in_pool:
        if not (pool := node.description.pool).is_supported:
            because = f", because {pool.lacks}" if pool.lacks else ""
            yield Lack(LackKind.NO_POOL, f"Node {name} can't have a btrfs pool{because}.")
        remedy = f'Add `{SNAPSHOTS.label}: "true"` to the deploy.labels of one of its services.'
        if setting:
            move = f"swarmctl volume move --to {quote_word(name)} {dataset.owner.name}"
            remedy = f"Bring it in with `{move}`."
        yield Lack(LackKind.OUTSIDE_POOL, "Its data is outside the node's btrfs pool.", remedy)
    if not standbys.has_working_pool(node):
        yield Lack(LackKind.UNAVAILABLE, f"The btrfs pool of {name} doesn't work.")
    if node.description.data.lacks_snapshot_room:
        remedy = "See what takes the space with `swarmctl system df`."
        yield Lack(LackKind.NO_ROOM, f"The disk of {name} is almost full.", remedy)


def find_report(view: View, node_id: str, dataset: api.Dataset) -> api.SnapshotReport | None:
    """Return what the node says about the snapshot of the dataset's newest release."""
    reports = (view.node(node_id) or api.Node()).description.data.snapshots
    wanted = (dataset.id, dataset.release_snapshot.id)
    return next((r for r in reports if (r.dataset_id, r.release_snapshot_id) == wanted), None)


def describe_loss(view: View, dataset: api.Dataset) -> str:
    """Say that the snapshot of the newest release has failed or is gone, or return ""."""
    snapshot, name = dataset.release_snapshot, dataset.owner.name
    newest = max((release.number for release in view.releases_of(name)), default=0)
    # Releases in quick succession share the first one's snapshot.
    if not 0 < snapshot.release <= newest or read_setting(view, dataset) is False:
        return ""
    if snapshot.state == api.SNAPSHOT_STATE_FAILED:
        return f"Release {newest} of {name} began without a snapshot. {snapshot.error}"
    if snapshot.state != api.SNAPSHOT_STATE_TAKEN or not _is_gone(view, dataset):
        return ""
    return (
        f"The snapshot from before release {newest} of {name} is gone, so that release can't be "
        f"undone with its data. Check the free space of {rows.node_name(view, dataset)} with "
        "`swarmctl system df`."
    )


def _is_gone(view: View, dataset: api.Dataset) -> bool:
    own, standby = (find_report(view, key, dataset) for key in list_holders(dataset, both=True))
    is_on_standby = standby is not None and standby.has_release_snapshot
    return own is not None and not (own.has_release_snapshot or is_on_standby)


def can_return_to(view: View, release: api.Release) -> bool:
    """Return True if the release's data has a snapshot, as far as the store knows."""
    return any(
        keeps_snapshots(view, row) and not (key == row.release_snapshot.id and _is_gone(view, row))
        for row in of_stack(view, release.stack)
        if (key := release.snapshot_ids.get(row.id))
    )


def list_holders(dataset: api.Dataset, *, both: bool = False) -> list[str]:
    """Return the ids of the dataset's node and its standby. With `both`, one may be empty."""
    return [key for key in (dataset.node_id, dataset.standby_node_id) if key or both]


def list_duties(view: View, node_id: str) -> Iterator[api.SnapshotDuty]:
    """Yield a duty for each dataset whose snapshots the node takes or receives."""
    datasets = (*rows.on_node(view, node_id), *standbys.on_standby(view, node_id))
    for dataset in sorted(datasets, key=lambda row: row.id):
        if is_confirmed(view, dataset) and keeps_snapshots(view, dataset):
            releases = view.releases_of(dataset.owner.name) if dataset.owner.is_stack else ()
            yield api.SnapshotDuty(
                dataset_id=dataset.id,
                release=max((release.number for release in releases), default=0),
                release_snapshot=dataset.release_snapshot,
            )


def list_obsolete(view: View, node_id: str) -> Iterator[str]:
    """Yield the ids of the datasets whose snapshots the node no longer needs."""
    for report in (view.node(node_id) or api.Node()).description.data.snapshots:
        dataset = view.get(api.Dataset, report.dataset_id)
        if dataset is None:
            key = report.dataset_id
            yield from () if may_need_unknown(view, node_id, key) else [key]
        elif is_confirmed(view, dataset) and (
            not keeps_snapshots(view, dataset)
            or (
                node_id not in list_holders(dataset)
                and standbys.needs_no_former_standby(view, dataset)
            )
        ):
            yield dataset.id


def describe_present(view: View, dataset: api.Dataset) -> api.VolumeBackup:
    """Return the dataset's present data as a snapshot without an id, which a preview clones."""
    present = api.VolumeBackup(dataset_id=dataset.id, owner=dataset.owner, is_snapshot=True)
    present.volumes.extend(list_created(dataset))
    node, copy = view.node(dataset.node_id), standbys.find_copy(view, dataset)
    is_behind = node is not None and dataset.id in node.description.data.copy_errors
    is_usable = copy is not None and not (copy.is_damaged or is_behind)
    present.node_ids.extend(list_holders(dataset)[: 2 if is_usable else 1])
    return present


def find_stopping_rollback(view: View, task: api.Task) -> api.Transfer | None:
    """Return a transfer of the rollback that keeps the task's whole stack stopped."""
    for transfer in view.find(api.Transfer, by_phase, api.TRANSFER_PHASE_STOPPING):
        if transfer.HasField("rollback") and transfer.owner.name == _stack_of_task(view, task):
            return transfer
    return None


def waits_for_snapshot(view: View, task: api.Task) -> bool:
    """Return True if the task has a new release's spec, whose snapshot isn't taken yet."""
    stack, service = _stack_of_task(view, task), view.service(task.service_id)
    if not stack or service is None:
        return False
    # A further change can make the new release's revision the stable one, though it has never run.
    revision = task.revision if task.revision == service.stable_revision else service.revision
    row = view.revision_row(service.id, revision) or api.ServiceRevision()
    # A revision that isn't committed yet has no version.
    return any(
        not 0 < row.meta.version <= dataset.release_snapshot.since_version
        for dataset in view.find(api.Dataset, by_held_stack, stack)
    )


def _stack_of_task(view: View, task: api.Task) -> str:
    return stack_of(view.current_spec(task.service_id).annotations.labels)
