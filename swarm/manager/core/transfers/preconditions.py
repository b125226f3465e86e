"""Check a transfer's preconditions, and choose the node that gets its volumes.

The same checks run when a user asks for a transfer, and again before each of its phases ends.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.scheduler.demand import NO_DEMAND
from swarm.manager.core.scheduler.explain import explain_rejection
from swarm.manager.core.scheduler.nodes import Claim, NodeInfo, NodeSet
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers import copies
from swarm.manager.core.transfers.concurrency_limits import find_waiting_restores
from swarm.manager.core.volumes import marks, records
from swarm.manager.core.volumes.anonymous import describe_data
from swarm.manager.core.volumes.groups import Group, find_mount, group_of, mounted_by
from swarm.manager.core.volumes.locks import find_transfers
from swarm.manager.core.volumes.policy import target_name_of
from swarm.model.docker.access import find_socket
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.transfers import is_backup, is_copy, is_in_place, is_running
from swarm.model.volumes import bound_folder, is_folder, writable_sources

TEST_RESTORE = "This cluster is a test restore, so it writes to no backup target."
_REASONS_SHOWN = 3


def find_unmet_precondition(view: View, nodes: NodeSet, transfer: api.Transfer) -> str:
    """Return why the transfer must fail, as sentences for the user. Return "" if it can go on."""
    if is_irrevocable(transfer) and view.node(transfer.node_id) is not None:
        return ""
    return next(_list_unmet_preconditions(view, nodes, transfer), "")


def is_irrevocable(transfer: api.Transfer) -> bool:
    """Return True if only the node knows whether it has already installed the volumes."""
    return transfer.phase == api.TRANSFER_PHASE_INSTALLING and is_in_place(transfer)


def choose_destination(view: View, nodes: NodeSet, transfer: api.Transfer) -> str:
    """Return the id of the best node that has room for all tasks of the group, or ""."""
    group = group_of(view, transfer.volumes, transfer.node_id)
    # A node can't be the target of its own volumes' backups.
    names = (target_name_of(view, replica.spec) for replica in group.replicas)
    targets = filter(None, (view.get_by_name(api.BackupTarget, name) for name in names))
    target_node_ids = {target.node_id for target in targets}
    has_socket = any(find_socket(replica.spec) for replica in group.replicas)

    def rank(info: NodeInfo) -> tuple[bool | int, ...]:
        siblings = sum(info.tasks_of.get(replica.service.id, 0) for replica in group.replicas)
        drawbacks = has_socket and not info.is_manager, info.node.id in target_node_ids
        return *drawbacks, info.is_avoided, siblings, info.total, info.number

    others = sorted((info for info in nodes if info.node.id != transfer.node_id), key=rank)
    # Two parts of a set may have volumes of the same name, for two replicas.
    free = (one for one in others if not _has_sibling_on(view, transfer, one.node.id))
    return next((one.node.id for one in free if not _why_unfit(view, nodes, group, one)), "")


def _has_sibling_on(view: View, transfer: api.Transfer, node_id: str) -> bool:
    rows = find_transfers(view, transfer.volumes, node_id) if transfer.set_id else ()
    return any(row.set_id == transfer.set_id for row in rows)


def _list_unmet_preconditions(view: View, nodes: NodeSet, transfer: api.Transfer) -> Iterator[str]:
    if is_backup(transfer) and view.is_test_restore:
        yield TEST_RESTORE
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        yield from _check_node(view, transfer.node_id, "reads the state")
        if all(member.node_id != transfer.node_id for member in view.voters()):
            yield f"Node {view.node_name(transfer.node_id)} is no longer a manager."
        yield from _check_target(view, transfer)
        return
    if is_copy(transfer):
        yield from _check_node(view, transfer.node_id, "has the data")
        yield from copies.list_unmet_preconditions(view, transfer)
        return
    group = group_of(view, transfer.volumes, transfer.node_id)
    if transfer.kind == api.TRANSFER_KIND_RESTORE:
        yield from _check_replaced(view, transfer)
    else:
        yield from _check_source(view, transfer)
    if transfer.kind == api.TRANSFER_KIND_MOVE:
        yield from _check_movable(view, transfer, group)
    elif transfer.phase <= api.TRANSFER_PHASE_COPYING and not transfer.kept_id:
        yield from _check_target(view, transfer)
    if transfer.kind != api.TRANSFER_KIND_BACKUP:
        for replica in group.replicas:
            if replica.service.HasField("quarantine"):
                yield f"Service {replica.service.name} is {replica.service.quarantine.reason}."
        yield from _check_destination(view, nodes, transfer, group)


def _check_node(view: View, node_id: str, role: str) -> Iterator[str]:
    node = view.node(node_id)
    if node is None:
        yield f"The node that {role} was removed."
    elif is_down(node):
        yield f"Node {hostname_of(node)}, which {role}, is down."


def _check_source(view: View, transfer: api.Transfer) -> Iterator[str]:
    yield from _check_node(view, transfer.node_id, "has the data")
    for name in transfer.volumes:
        record = records.get_record(view, name, transfer.node_id)
        if record is None or record.abandoned:
            yield f"The {describe_data(view, name)} was removed, moved or abandoned meanwhile."
        elif marks.is_disputed(record):
            yield f"The {marks.describe_dispute(view, record)}"


def _check_replaced(view: View, transfer: api.Transfer) -> Iterator[str]:
    """Don't restore beside the volume that tasks really use, as if it had been replaced."""
    for name in transfer.volumes:
        # Unrelated services may have folders with the same path on other nodes.
        rows = () if is_folder(name) else records.records_named(view, name)
        used = [row for row in rows if _is_in_use(row)]
        if used and all(row.node_id != transfer.node_id for row in used):
            yield (
                f"Tasks use a {describe_data(view, name)} on "
                f"{records.node_name(view, name, used[0].node_id)} now. To replace that one, name "
                "it with --node."
            )
    # Two stacks from one Compose file bind the same folder, so a copy would replace its original.
    for name, source in zip(transfer.volumes, transfer.sources, strict=False):
        folder = _find_bound_folder(view, name, transfer.to_node_id) if name != source else ""
        if folder and folder == _find_bound_folder(view, source, transfer.to_node_id):
            yield (
                f"Volume {name} binds the folder {folder}, which has the data of {source}. Give "
                "it another device in driver_opts."
            )


def _find_bound_folder(view: View, name: str, node_id: str) -> str:
    group = group_of(view, [name], node_id)
    return bound_folder(find_mount(view, group.replicas, name, group.node).volume_options)


def _is_in_use(record: api.VolumeRecord) -> bool:
    return bool(record.writers or record.adopted) and not record.abandoned


def _check_target(view: View, transfer: api.Transfer) -> Iterator[str]:
    target = view.get(api.BackupTarget, transfer.target_id)
    if target is None:
        yield "The backup target doesn't exist. Add it with `swarmctl backup-target add`."
        return
    if target.node_id:
        yield from _check_node(view, target.node_id, f"stores the target {target.name}")
    if transfer.kind == api.TRANSFER_KIND_BACKUP and target.node_id == transfer.node_id:
        yield (
            f"The target {target.name} is on {view.node_name(target.node_id)}, and would be lost "
            "together with the volume. Use another target, or run `swarmctl volume move`."
        )
    if is_backup(transfer) and is_running(transfer) and any(find_waiting_restores(view, transfer)):
        yield "It has given way to a restore, which needs the same repository."


def _check_movable(view: View, transfer: api.Transfer, group: Group) -> Iterator[str]:
    node = view.node(transfer.node_id) or api.Node()
    if transfer.by_drain and not node.spec.drain.move_volumes:
        yield f"The drain of {hostname_of(node)} has ended."
    if added := sorted({*group.volumes} - {*transfer.volumes}):
        yield f"Tasks now mount {describe_data(view, added[0])} too. Start the move again."
    for replica in group.replicas:
        name = replica.service.name
        if not replica.slot:
            yield f"The global service {name} writes to this data, and its task can't move."
        for volume, mount in mounted_by(view, replica, node).items():
            if mount.volume_options:
                yield f"Volume {volume} has driver options, which don't move with it."
        paths = writable_sources(replica.spec.task.container.mounts, api.MOUNT_TYPE_BIND)
        shared = SHARED_VOLUMES.value_in(replica.spec)
        for row in records.records_written_by(view, name, replica.slot):
            is_here = row.node_id == node.id and not row.abandoned
            if is_here and row.name in paths and row.name not in shared:
                yield (
                    f"Service {name} also writes to the folder {row.name}, and bind mounts aren't "
                    "copied. If every node has these files, add the label "
                    f"{SHARED_VOLUMES.label}={row.name}."
                )


def _check_destination(
    view: View, nodes: NodeSet, transfer: api.Transfer, group: Group
) -> Iterator[str]:
    if not transfer.to_node_id:
        others = [info for info in nodes if info.node.id != transfer.node_id]
        others.sort(key=lambda info: not info.available)
        reasons = [_why_unfit(view, nodes, group, info) for info in others[:_REASONS_SHOWN]]
        yield f"No other node can take the data. {' '.join(reasons) or 'Add a node.'}"
        return
    for reason in _check_node(view, transfer.to_node_id, "gets the data"):
        yield f"{reason} Run the command again without --to, and another node gets it."
    if is_in_place(transfer):
        return
    info = nodes.get(transfer.to_node_id)
    if info is None:
        yield f"Node {view.node_name(transfer.to_node_id)} is in quarantine."
    elif reason := _why_unfit(view, nodes, group, info):
        yield f"The data can't go there. {reason}"


def _why_unfit(view: View, nodes: NodeSet, group: Group, info: NodeInfo) -> str:
    """Return a sentence that says why the node can't take the group and its tasks, or ""."""
    name = hostname_of(info.node)
    for volume in group.volumes:
        record = records.get_record(view, volume, info.node.id) or api.VolumeRecord()
        if _is_in_use(record) or any(task.slot for task in records.users_of(view, record)):
            return f"{name} has its own {describe_data(view, volume)}."
    if reason := explain_rejection(info, "", NO_DEMAND):
        return f"{name} {reason}."
    for replica in group.replicas:
        there = mounted_by(view, replica, info.node)
        for volume, mount in mounted_by(view, replica, group.node).items():
            if mount.source and volume not in there:
                return f"{replica.service.name} would look for {volume} by another name on {name}."
    claimed: list[str] = []
    try:
        for replica in group.replicas:
            service = replica.service
            demand = nodes.demand(view, service.id, service.task_revision)
            if reason := explain_rejection(info, service.id, demand):
                return f"{name} can't run {service.name}: it {reason}."
            claimed.append(f"{service.id}.{replica.slot}")
            info.add_claim(claimed[-1], Claim(service.id, demand, active=True))
    finally:
        for key in claimed:
            info.drop_claim(key)
    return ""
