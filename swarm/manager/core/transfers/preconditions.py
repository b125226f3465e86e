"""Check a transfer's preconditions.

The same checks run when a user asks for a transfer, and again before each of its phases ends.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import generations, rows, standbys
from swarm.manager.core.datasets.coverage import advise_on_loss
from swarm.manager.core.datasets.gaps import describe_gaps, list_owners_gaps, name_gaps
from swarm.manager.core.datasets.policy import list_saved
from swarm.manager.core.datasets.snapshots import list_holders
from swarm.manager.core.scheduler.destinations import Destinations, dataset_of
from swarm.manager.core.scheduler.nodes import NodeSet
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers import imports
from swarm.manager.core.transfers.concurrency_limits import find_waiting_restores
from swarm.model.cluster.features import SNAPSHOT_LEVEL, level_of_cluster
from swarm.model.failover import AUTO
from swarm.model.limits import DATASET_VOLUMES_MAX
from swarm.model.nodes.conditions import is_shutting_down
from swarm.model.snapshots import is_preview_clone
from swarm.model.text import capitalize, join_names
from swarm.model.transfers import has_ended, is_backup, is_in_place, is_running
from swarm.model.volumes import describe_volume, is_folder

TEST_RESTORE = "This cluster is a test restore, so it writes to no backup target."
_READING_KINDS = (api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_MOVE, api.TRANSFER_KIND_IMPORT)


def find_unmet_precondition(view: View, nodes: NodeSet, transfer: api.Transfer) -> str:
    """Return why the transfer must fail, as sentences for the user. Return "" if it can go on."""
    return next(_list_unmet_preconditions(view, nodes, transfer), "")


def _list_unmet_preconditions(view: View, nodes: NodeSet, transfer: api.Transfer) -> Iterator[str]:
    if is_backup(transfer) and view.is_test_restore:
        yield TEST_RESTORE
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        yield from _check_node(view, transfer.node_id, "reads the state")
        if all(member.node_id != transfer.node_id for member in view.voters()):
            yield f"Node {view.node_name(transfer.node_id)} is no longer a manager."
        yield from _check_target(view, transfer, "")
        return
    dataset = dataset_of(view, transfer)
    yield from _check_unchanged(transfer, dataset)
    is_reading = transfer.kind in _READING_KINDS and transfer.phase < api.TRANSFER_PHASE_TAKEOVER
    if is_reading and dataset.node_id:
        for reason in _check_node(view, dataset.node_id, "has the data"):
            is_move = transfer.kind == api.TRANSFER_KIND_MOVE
            yield f"{reason} {_advise_on_move(view, dataset)}" if is_move else reason
        yield from _as_sentence(generations.describe_doubt(view, dataset))
    if transfer.repository and transfer.phase <= api.TRANSFER_PHASE_COPYING:
        yield from _check_target(view, transfer, dataset.node_id)
    if transfer.kind == api.TRANSFER_KIND_BACKUP:
        yield from _check_saved(view, transfer, dataset)
        return
    yield from _as_sentence(generations.describe_awaited(view))
    if transfer.backup.is_snapshot:
        yield from _check_snapshot(view, transfer)
    if transfer.HasField("rollback"):
        yield from _check_rollback(view, transfer)
    if transfer.kind == api.TRANSFER_KIND_MOVE:
        yield from _check_movable(view, transfer, dataset)
    elif transfer.kind == api.TRANSFER_KIND_FAILOVER:
        yield from _check_failover(view, transfer, dataset)
    else:
        yield from _check_replaced(view, transfer, dataset)
    if transfer.kind == api.TRANSFER_KIND_IMPORT:
        yield from imports.list_unmet_preconditions(view, transfer)
    stopped = [replica.service for replica in rows.list_replicas(view, dataset)]
    stopped += view.services_of_stack(transfer.owner.name) if transfer.HasField("rollback") else ()
    for service in stopped:
        if service.HasField("quarantine"):
            yield f"Service {service.name} is {service.quarantine.reason}."
    if transfer.to_node_id or transfer.kind != api.TRANSFER_KIND_RESET:
        yield from _check_destination(Destinations(view, nodes, dataset), transfer)


def _advise_on_move(view: View, dataset: api.Dataset) -> str:
    source, command = advise_on_loss(view, dataset)
    return f"If it is lost, switch it off. To continue {source}, run {command}"


def _as_sentence(reason: str) -> Iterator[str]:
    if reason:
        yield capitalize(reason)


def _check_node(view: View, node_id: str, role: str) -> Iterator[str]:
    node = view.node(node_id)
    if node is None:
        yield f"The node that {role} was removed."
    elif is_down(node):
        yield f"Node {hostname_of(node)}, which {role}, is down."


def _check_unchanged(transfer: api.Transfer, dataset: api.Dataset) -> Iterator[str]:
    """Yield a reason if the dataset is no longer the one that the user has seen."""
    is_waiting = is_backup(transfer) and not is_running(transfer)
    is_same = (transfer.generation_id, transfer.node_id) == (dataset.generation.id, dataset.node_id)
    if not (is_same or (is_waiting and dataset.node_id)):
        yield "The data was removed, moved or replaced meanwhile. Run the command again."


def _check_names_free(view: View, transfer: api.Transfer) -> Iterator[str]:
    """Yield a reason if the transfer would add a volume that its replicas have elsewhere."""
    stored = view.get(api.Dataset, transfer.dataset_id) or api.Dataset()
    names = (volume.name for volume in transfer.volumes if not is_folder(volume.name))
    for name in (name for name in names if rows.find_volume(stored, name) is None):
        if (other := rows.find_rival(view, transfer, name, transfer.to_node_id)) is not None:
            yield (
                f"There is another {describe_volume(name)} on {rows.node_name(view, other)}. Run "
                f"the command again, or delete that one with `swarmctl volume rm {name}`."
            )


def _check_saved(view: View, backup: api.Transfer, dataset: api.Dataset) -> Iterator[str]:
    if is_shutting_down(view.node(dataset.node_id) or api.Node()):
        yield f"Node {rows.node_name(view, dataset)}, which has the data, is shutting down."
    if not is_running(backup) and not list_saved(view, dataset):
        if gaps := list_owners_gaps(view, dataset):
            yield f"A backup can't have {name_gaps(gaps)}. {describe_gaps(gaps)}"
        yield "There is nothing to back up. Labels leave out the volumes, or no task has run."
    for volume in backup.volumes if is_running(backup) else ():
        if rows.find_volume(dataset, volume.name) is None:
            yield f"The {describe_volume(volume.name)} was removed meanwhile."


def _check_replaced(view: View, transfer: api.Transfer, dataset: api.Dataset) -> Iterator[str]:
    """Yield the reasons why the transfer's volumes can't take the place of the present ones."""
    node = view.node(dataset.node_id)
    if transfer.replaces_silent and node is not None and not is_down(node):
        yield (
            f"Node {hostname_of(node)} has returned with its newer data, which stays in use. To "
            "replace that, run the command again."
        )
    if node is not None and is_down(node) and not transfer.replaces_silent:
        yield f"Node {hostname_of(node)}, which has the data, is down."
    if len({one.name for one in (*dataset.volumes, *transfer.volumes)}) > DATASET_VOLUMES_MAX:
        yield f"A stack can have at most {DATASET_VOLUMES_MAX} volumes on a node. Remove some."
    if transfer.kind != api.TRANSFER_KIND_IMPORT:
        yield from _check_names_free(view, transfer)
    for volume in transfer.volumes if transfer.kind != api.TRANSFER_KIND_RESET else ():
        if volume.device:
            yield from imports.check_outside_writers(view, transfer, volume.device)


def _check_snapshot(view: View, restore: api.Transfer) -> Iterator[str]:
    if level_of_cluster(view.cluster()) < SNAPSHOT_LEVEL:
        yield "Snapshots need an upgraded cluster. Finish with `swarmctl cluster upgrade`."
    if restore.to_node_id not in restore.backup.node_ids:
        names = join_names([view.node_name(key) for key in restore.backup.node_ids])
        yield (
            f"The snapshot is only on {names}. Restore it there, and move the data afterwards "
            "with `swarmctl volume move`."
        )
    if is_preview_clone(restore) and restore.phase <= api.TRANSFER_PHASE_COPYING:
        source = view.get(api.Dataset, restore.backup.dataset_id) or api.Dataset()
        # The old node of a move may still have an older copy.
        if list_holders(source)[: len(restore.backup.node_ids)] != restore.backup.node_ids:
            yield "The source's data was removed or moved meanwhile. Run the command again."
        if restore.target_node_id and restore.phase < api.TRANSFER_PHASE_COPYING:
            yield from _check_node(view, restore.target_node_id, "has the source's data")


def _check_rollback(view: View, transfer: api.Transfer) -> Iterator[str]:
    for key in transfer.rollback.transfer_ids:
        other = view.get(api.Transfer, key)
        if other is None or has_ended(other):
            yield "The restore of the stack's other data has failed."
    numbers = (release.number for release in view.releases_of(transfer.owner.name))
    if max(numbers, default=0) != transfer.rollback.newest:
        yield "The stack was deployed or removed meanwhile. Run the command again."


def _check_target(view: View, transfer: api.Transfer, node_id: str) -> Iterator[str]:
    target = view.get(api.BackupTarget, transfer.target_id)
    if target is None:
        yield "The backup target doesn't exist. Add it with `swarmctl backup target add`."
        return
    if target.node_id:
        yield from _check_node(view, target.node_id, f"stores the target {target.name}")
    if transfer.kind == api.TRANSFER_KIND_BACKUP and target.node_id == node_id:
        yield (
            f"The target {target.name} is on {view.node_name(target.node_id)}, and would be lost "
            "together with the data. Use another target, or run `swarmctl volume move "
            f"{transfer.owner.name}`."
        )
    if is_backup(transfer) and is_running(transfer) and any(find_waiting_restores(view, transfer)):
        yield "It has given way to a restore, which needs the same repository or data."


def _check_movable(view: View, move: api.Transfer, dataset: api.Dataset) -> Iterator[str]:
    node = view.node(move.node_id) or api.Node()
    is_copied = move.phase == api.TRANSFER_PHASE_TAKEOVER
    is_asked = node.spec.drain.move_volumes or standbys.goes_to_standby(view, dataset, node)
    if move.by_drain and not (is_asked or is_copied):
        yield f"The drain of {hostname_of(node)} has ended."
    if is_in_place(move):
        if move.to_pool == dataset.generation.is_in_pool:
            yield f"The {rows.describe_dataset(dataset)} is on that node already."
        return
    if rows.is_per_node_dataset(dataset):
        yield f"The global service {dataset.owner.service} has its own data on each node."
    yield from rows.list_fixed(view, dataset)


def _check_failover(view: View, failover: api.Transfer, dataset: api.Dataset) -> Iterator[str]:
    if not is_down(view.node(dataset.node_id)):
        yield f"Node {rows.node_name(view, dataset)} has returned, so nothing is lost."
    if failover.to_node_id != dataset.standby_node_id:
        yield f"Only the standby {view.node_name(dataset.standby_node_id)} has a copy."
    is_automatic = standbys.policy_of(view, dataset).mode == AUTO
    is_automatic &= not standbys.has_unknown_settings(view, dataset)
    if failover.lease_id and not (is_automatic and failover.lease_id == dataset.lease_id):
        yield "The data no longer fails over by itself."
    if standbys.has_damaged_copy(view, dataset) and not failover.accepts_damage:
        move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
        yield f"The standby's copy is damaged. To continue with it anyway, run {move}."
    if dataset.forks:
        yield from _as_sentence(generations.describe_doubt(view, dataset))
    yield from rows.list_fixed(view, dataset)


def _check_destination(destinations: Destinations, transfer: api.Transfer) -> Iterator[str]:
    view = destinations.view
    if not transfer.to_node_id:
        yield destinations.describe_lack()
        return
    yield from _check_node(view, transfer.to_node_id, "gets the data")
    # A return and an import have their files on that node, so the user has no other choice.
    if is_in_place(transfer) or transfer.kind in (
        api.TRANSFER_KIND_RETURN,
        api.TRANSFER_KIND_IMPORT,
    ):
        return
    info = destinations.nodes.get(transfer.to_node_id)
    if info is None:
        yield f"Node {view.node_name(transfer.to_node_id)} is in quarantine."
    elif reason := destinations.why_unfit(info):
        yield f"The data can't go there. {reason}"
