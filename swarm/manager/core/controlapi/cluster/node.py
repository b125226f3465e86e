"""Transactions that add, update and remove nodes."""

from collections.abc import Collection

from swarm import api
from swarm.manager.core import errors
from swarm.manager.core.allocator.addresses import pick_node_number
from swarm.manager.core.cluster.ca_rotation import manager_ids
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_labels
from swarm.manager.core.datasets import generations, rows, sole_writers, standbys
from swarm.manager.core.datasets.coverage import advise_on_loss, has_backup
from swarm.manager.core.store import View, precondition
from swarm.manager.core.store.objects import deletion_of, hostname_of, replacement_of
from swarm.model.calls.rejections import NODE_TOO_OLD
from swarm.model.cluster.features import is_too_old
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_operand
from swarm.model.text import join_names

_DATASETS_SHOWN = 5


def join(
    view: View,
    node_id: str,
    role: api.NodeRole.ValueType,
    description: api.NodeDescription,
    availability: api.NodeAvailability.ValueType,
    address: str,
    now_ns: int,
) -> api.Transaction:
    """Build a transaction that adds a node. A repeated join leaves the node unchanged."""
    present = view.node(node_id)
    if present is not None:
        return api.Transaction(who=_author_of(node_id), preconditions=[precondition(present)])
    if is_too_old(description, view.cluster()):
        raise errors.FailedPrecondition(NODE_TOO_OLD)
    node = new_node(node_id, role, description, availability, address, now_ns)
    node.number = pick_node_number(view, node_id)
    return objects.create(node, _author_of(node_id))


def new_node(
    node_id: str,
    role: api.NodeRole.ValueType,
    description: api.NodeDescription,
    availability: api.NodeAvailability.ValueType,
    address: str,
    now_ns: int,
) -> api.Node:
    return api.Node(
        id=node_id,
        spec=api.NodeSpec(role=role, availability=availability),
        description=description,
        status=api.NodeStatus(state=api.NODE_STATE_UNKNOWN, address=address, changed_at_ns=now_ns),
        role=role,
    )


def update(
    view: View,
    node_id: str,
    version: int,
    spec: api.NodeSpec,
    reachable_raft_ids: Collection[int],
    who: str,
    check_index: int | None = None,
) -> api.Transaction:
    """Build a transaction that sets a node's labels, availability and desired role.

    The reconciler later changes the Raft membership and then `Node.role`. Raise InvalidRequest if
    `check_version` fails, the spec is invalid, or a demotion is unsafe.
    """
    node = check_version(view, node_id, version, check_index)
    check_labels("node labels", spec.annotations.labels)
    preconditions: list[api.Precondition] = []
    if node.spec.role == api.NODE_ROLE_MANAGER and spec.role == api.NODE_ROLE_WORKER:
        preconditions = _check_demotion(view, node, reachable_raft_ids)
    changed = copy_with(node)
    sole_writers.record_switch_off(changed, spec)
    changed.spec.CopyFrom(spec)
    if spec.availability != api.NODE_AVAILABILITY_DRAIN:
        changed.spec.ClearField("drain")
    elif spec.HasField("drain") and not spec.drain.max_unavailable:
        raise errors.InvalidRequest("--max-unavailable must be at least 1")
    elif spec.drain.stop_stateful and spec.drain.move_volumes:
        raise errors.InvalidRequest("Choose either --stop-stateful or --move-volumes.")
    return api.Transaction(who=who, preconditions=preconditions, changes=[replacement_of(changed)])


def check_version(
    view: View, node_id: str, version: int, check_index: int | None = None
) -> api.Node:
    """Return the node, or raise InvalidRequest if its spec has changed since the caller read it.

    `version` and `check_index` say which version the caller read. A `version` of 0 isn't checked.
    """
    node = objects.require(view, api.Node, node_id)
    written = node.meta.spec_version
    if check_index is not None and written > check_index:
        raise errors.ChangedSincePlan("node", hostname_of(node), written, check_index)
    if version and not written <= version <= node.meta.version:
        raise errors.out_of_sequence(f"node {hostname_of(node)}")
    return node


def remove(
    view: View, node_id: str, force: bool, who: str, *, abandon_volumes: bool = False
) -> api.Transaction:
    """Build a transaction that removes a node, and abandons its data if the user allows that.

    Raise InvalidRequest if the node is a Raft member, if it is up and `force` is not set, or if
    it has data or backups and `abandon_volumes` is not set.
    """
    node = objects.require(view, api.Node, node_id)
    if node_id in manager_ids(view):
        raise errors.FailedPrecondition(
            f"node {hostname_of(node)} is a cluster manager and is a member of the raft cluster. "
            "It must be demoted to worker before removal. Run `swarmctl node demote "
            f"{quote_operand(hostname_of(node))}`."
        )
    if node.status.state in (api.NODE_STATE_READY, api.NODE_STATE_RESTARTING) and not force:
        raise errors.FailedPrecondition(
            f"node {hostname_of(node)} is not down and can't be removed. Run `swarmctl swarm "
            "leave` on it first, or use --force."
        )
    version = 0 if force else node.meta.version
    if not abandon_volumes and (data := find_data(view, node_id)):
        names = join_names([rows.list_volumes(row) for row in data], _DATASETS_SHOWN)
        advice = "If the machine will join again, remove the node afterwards."
        if saved := [row for row in data if has_backup(view, row) or standbys.find_copy(view, row)]:
            _, command = advise_on_loss(view, saved[0])
            advice = f"If the machine is lost, switch it off and first run {command}"
        for only_copy in filter(None, (generations.describe_forked_copy(view, r) for r in data)):
            advice = f"Also, {only_copy}"
        if targets := find_targets(view, node_id):
            advice += f" It also stores the backups of the target {targets[0]}."
        raise errors.FailedPrecondition(
            f"Node {hostname_of(node)} has data, and services would start without it: "
            f"{names}. {advice} To give up the data, switch "
            "the machine off and run "
            f"`swarmctl node rm --abandon-volumes {quote_operand(rows.unique_name(view, node))}`."
        )
    for target in () if abandon_volumes else find_targets(view, node_id):
        raise errors.FailedPrecondition(
            f"Node {hostname_of(node)} stores the backups of the target {target}, and the volumes "
            "would have none. Back them up to another target, and then run `swarmctl backup target "
            f"rm {target}`. To give up these backups, add --abandon-volumes."
        )
    changes = [*abandon_data(view, node_id), deletion_of(api.TABLE_NODE, node_id, version)]
    return api.Transaction(who=who, changes=changes)


def abandon_data(view: View, node_id: str) -> list[api.Change]:
    """Return the changes that let services start without the node's data."""
    changes: list[api.Change] = []
    for row in rows.on_node(view, node_id):
        key = generations.derive_id(view, f"abandoned {row.generation.id}")
        empty = generations.without_data(view, row, key, 0)
        gone = deletion_of(api.TABLE_DATASET, row.id, row.meta.version)
        changes.append(replacement_of(empty) if empty.volumes else gone)
    return changes


def find_targets(view: View, node_id: str) -> list[str]:
    """Return the names of the backup targets that the node stores."""
    return sorted(row.name for row in view.rows(api.BackupTarget) if row.node_id == node_id)


def find_data(view: View, node_id: str) -> list[api.Dataset]:
    """Return the datasets that would be lost with the node."""
    return [row for row in rows.on_node(view, node_id) if not _has_other_copy(view, row)]


def _has_other_copy(view: View, dataset: api.Dataset) -> bool:
    """Return True if a global service has these volumes on another node, and only it uses them."""
    others = (row for row in rows.of_owner(view, dataset.owner.name) if row.id != dataset.id)
    return (
        rows.is_per_node_dataset(dataset)
        and not any(user.slot for volume in dataset.volumes for user in volume.users)
        and any(row.owner == dataset.owner and view.node(row.node_id) for row in others)
    )


def _check_demotion(
    view: View, node: api.Node, reachable_raft_ids: Collection[int]
) -> list[api.Precondition]:
    """Raise InvalidRequest if the demotion would leave no manager or no reachable quorum.

    Return preconditions that fail if a remaining manager is demoted concurrently.
    """
    voters = view.voters()
    rest = [member for member in voters if member.node_id != node.id]
    staying = [stays for member in rest if (stays := _staying_manager(view, member)) is not None]
    if not staying:
        raise errors.FailedPrecondition(
            "attempting to demote the last manager of the swarm. Promote another node first."
        )
    preconditions = [precondition(stays) for stays in staying]
    if len(rest) == len(voters):
        return preconditions  # the node is not a voter yet, so the quorum is unaffected
    reachable = sum(member.raft_id in reachable_raft_ids for member in rest)
    if reachable < len(rest) // 2 + 1:
        raise errors.FailedPrecondition(
            f"Too few managers would be left. Only {reachable} of the other {len(rest)} can be "
            "reached, and each change needs more than half. Start another manager, or add one."
        )
    return preconditions


def _staying_manager(view: View, member: api.Member) -> api.Node | None:
    node = view.node(member.node_id)
    return node if node is not None and node.spec.role == api.NODE_ROLE_MANAGER else None


def _author_of(node_id: str) -> str:
    return f"node {node_id}"
