"""Recover a cluster from a log or a backup, with a single manager as its only member.

This implements `init --force-new-cluster` and `cluster restore`. The old Raft ids are marked as
removed, so that they can't rejoin. The cluster's incarnation number is increased, so that nodes can
reject messages from the old cluster.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.allocator.addresses import pick_node_number
from swarm.manager.core.consensus.consensus import AppliedEntry
from swarm.manager.core.consensus.raft.confchange import conf_state_after
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.orchestrator.jobs import runs
from swarm.manager.core.orchestrator.updates.depends_on import runs_to_completion
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import Applied, Store, StoreChange, View
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.manager.core.store.snapshot import StoreImage
from swarm.model.cluster.ca import NewRoot
from swarm.model.messages import copy_with
from swarm.model.networks.networks import NONE, predefined_network_of
from swarm.model.services.schedules import is_scheduled
from swarm.model.text import truncate_id
from swarm.model.time.cron import format_time
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import NODE_SCHEME
from swarm.model.volumes import is_remote_volume

_LISTED_MAX = 20  # gRPC drops a long error.


class NothingToRecover(Exception):  # noqa: N818  # an expected outcome
    """The log or backup doesn't contain a cluster."""


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The initial snapshot of a recovered cluster."""

    index: int
    term: int
    conf_state: api.ConfState
    image: StoreImage
    changes: Sequence[StoreChange] = ()


@dataclass(frozen=True, slots=True)
class Restore:
    """What `cluster restore` changes in the state of a backup."""

    backup_id: str = ""
    # The name of the target that the backup was read from, and its place and keys as they are now.
    # Without a location, its folder is on the new node.
    target: api.BackupTarget | None = None
    # If set, the cluster becomes a test restore with this root.
    test_restore_root: NewRoot | None = None
    # If True, the services of a test restore may reach the outside.
    allows_outbound: bool = False


def choose_backup(found: Sequence[api.VolumeBackup], reference: str) -> api.VolumeBackup:
    """Return the backup of the state that the user means, or raise InvalidRequest.

    `found` is ordered by time. Without a reference, the latest is meant unless that is unclear.
    """
    if not found:
        raise FailedPrecondition(
            "The target has no backup of a cluster's state. Check its address. Only a cluster's "
            "default target gets the state."
        )
    if reference:
        named = [backup for backup in found if backup.id.startswith(reference)]
        if len(named) == 1:
            return named[0]
        reason = f"{reference} isn't the ID of exactly one backup."
    elif len({backup.cluster_id for backup in found}) > 1:
        reason = "The target has backups of several clusters."
    else:
        series = [backup.series for backup in found]
        if len(set(series[series.index(series[-1]) :])) == 1:
            return found[-1]
        reason = "Two copies of the cluster have made backups during the same time."
    latest = {(backup.cluster_id, backup.series): backup for backup in found}
    lines = (
        f"  {truncate_id(one.id)}  {format_time(one.taken_at_ns, 'UTC')}  "
        f"cluster {one.cluster_id} on {one.hostname}"
        for one in sorted(latest.values(), key=lambda one: one.taken_at_ns)[-_LISTED_MAX:]
    )
    advice = "Add an ID to the command. These are the latest backups of each history:"
    raise FailedPrecondition("\n".join([f"{reason} {advice}", *lines]))


def apply_all(
    store: Store, conf_state: api.ConfState, entries: Iterable[api.Entry]
) -> list[AppliedEntry]:
    """Apply all log entries to the store, even those not known to be committed.

    `conf_state` is the Raft membership at the store's index.

    The local commit index can lag behind writes that were already acknowledged, so dropping the
    entries above it (as etcd and SwarmKit do) could lose data. Applying an uncommitted entry is
    safe, because its client was never told that it failed.
    """
    applied: list[AppliedEntry] = []
    for entry in entries:
        store.applied_index = entry.index
        change: api.ConfChange | None = None
        done = Applied((), ())
        if entry.type == api.ENTRY_CONF_CHANGE:
            # Replay membership changes too. They increment object versions, which later log entries
            # check.
            change = api.ConfChange.FromString(entry.data)
            conf_state = conf_state_after(conf_state, change)
            done = store.apply_member_change(entry.index, change, conf_state)
        elif entry.data:
            done = store.apply(entry.index, entry.term, api.LogPayload.FromString(entry.data))
        applied.append(AppliedEntry(entry.index, entry.term, done.results, done.changes, change))
    return applied


def new_cluster(
    store: Store,
    *,
    index: int,
    term: int,
    member: api.Member,
    node: api.Node,
    now_ns: int,
    restore: Restore | None = None,
) -> NewCluster:
    """Turn a store into the initial snapshot of a cluster with one member.

    `index` and `term` identify the last log entry. `node` is created if it is missing, and promoted
    otherwise. Don't change the store afterwards. Raise NothingToRecover if it has no cluster.
    """
    cluster = store.cluster()
    if cluster is None:
        raise NothingToRecover("it contains no cluster")
    transaction = api.Transaction(who=f"node {node.id}")
    restore = restore or Restore()
    cluster = copy_with(_next_incarnation(cluster, now_ns), restored_from=restore.backup_id)
    changed_by_id = {row.id: row for row in _ask_for_reports(store)}
    if restore.test_restore_root is not None:
        cluster = _with_own_root(cluster, restore.test_restore_root)
        nodes = (changed_by_id.get(row.id, row) for row in store.nodes())
        changed_by_id = {row.id: _as_unreachable(row, now_ns) for row in nodes}
        transaction.changes.extend(_silence(store, now_ns, allows_outbound=restore.allows_outbound))
    known = changed_by_id.get(node.id) or store.node(node.id)
    if known is None:
        numbered = copy_with(node, number=pick_node_number(store, node.id))
        transaction.changes.append(api.Change(create=api.Object(node=numbered)))
    else:
        manager = changed_by_id[node.id] = copy_with(known)
        manager.role = manager.spec.role = api.NODE_ROLE_MANAGER
    targets = _relocate_target(store, restore.target, node) if restore.target else ()
    changed = [cluster, *changed_by_id.values(), *targets]
    transaction.changes.extend(map(replacement_of, changed))
    # A transfer may have gone on after this state was saved. Its steps could now undo newer data.
    transaction.changes.extend(
        deletion_of(api.TABLE_TRANSFER, row.id) for row in store.rows(api.Transfer)
    )
    payload = api.LogPayload(proposed_at_ns=now_ns, transactions=[transaction])
    applied = store.apply(index + 1, term, payload)
    (result,) = applied.results
    assert result.code == api.RESULT_OK, result.message
    conf_state = api.ConfState(voters=[member.raft_id])
    context = api.MemberChange(member=member, proposed_at_ns=now_ns)
    change = api.ConfChange(context=context.SerializeToString())
    store.apply_member_change(index + 2, change, conf_state)
    image = store.snapshot(index + 2, term, conf_state)
    return NewCluster(index + 2, term, conf_state, image, applied.changes)


def _relocate_target(
    store: Store, given: api.BackupTarget, node: api.Node
) -> Iterator[api.BackupTarget]:
    """Yield the changed row of the target. Its old keys may have been revoked."""
    if (old := store.get_by_name(api.BackupTarget, given.name)) is not None:
        target = copy_with(old, location=given.location, node_id="")
        if not given.location:
            target.location, target.node_id = NODE_SCHEME + node.description.hostname, node.id
        target.secrets.environment.clear()
        target.secrets.environment.update(given.secrets.environment)
        yield target


def _ask_for_reports(store: Store) -> Iterator[api.Node]:
    """Yield the changed rows of the nodes that had yet to report. They may have got data since."""
    for node in store.nodes():
        if not node.HasField("reported_incarnation"):
            yield copy_with(node, reported_incarnation=store.incarnation)


def _next_incarnation(cluster: api.Cluster, now_ns: int) -> api.Cluster:
    """Return a copy of the cluster with a higher incarnation number.

    The number is based on the time, so that it also increases if the same backup is restored twice.
    """
    return copy_with(cluster, incarnation=max(cluster.incarnation + 1, now_ns // NS_PER_SECOND))


def _with_own_root(cluster: api.Cluster, root: NewRoot) -> api.Cluster:
    """Return the test restore's row. With an unrelated root, neither cluster accepts the other."""
    changed = copy_with(cluster, is_test_restore=True, root_certificate_pem=root.certificate_pem)
    changed.ClearField("former_roots")
    changed.secrets.root_key_pem = root.key_pem
    changed.secrets.worker_token = root.worker_token
    changed.secrets.manager_token = root.manager_token
    return changed


def _as_unreachable(node: api.Node, now_ns: int) -> api.Node:
    """Return a living node's row as down, and without the addresses that others would call."""
    changed = copy_with(node)
    reason = "it belongs to the living cluster"
    changed.status.CopyFrom(
        api.NodeStatus(state=api.NODE_STATE_DOWN, message=reason, changed_at_ns=now_ns)
    )
    changed.description.ClearField("images")
    changed.description.ClearField("data_path")
    return changed


def _silence(view: View, now_ns: int, *, allows_outbound: bool) -> Iterator[api.Change]:
    """Yield the changes that keep the test restore from doing the living cluster's work again."""
    for channel in view.rows(api.Channel):
        yield deletion_of(api.TABLE_CHANNEL, channel.id)
    for user in (user for user in view.rows(api.User) if user.tokens):
        changed = copy_with(user)
        changed.ClearField("tokens")  # The living cluster's root has signed them.
        yield replacement_of(changed)
    for network in () if allows_outbound else view.rows(api.Network):
        yield replacement_of(copy_with(network, sealed=True))
    for service in view.services():
        spec, changed = view.current_spec(service.id), copy_with(service, held=False)
        is_harmful = _writes_to_shared_volume(spec) or not (allows_outbound or _can_be_sealed(spec))
        if is_scheduled(service):
            runs.stop_run(changed, "this cluster is a test restore", now_ns)
        elif runs_to_completion(view, service) or is_harmful:
            changed.run_skipped = True
        else:
            continue
        yield replacement_of(changed)


def _can_be_sealed(spec: api.ServiceSpec) -> bool:
    """Return False if the tasks use the host's network or the default one, which have no row."""
    demand = demand_of(spec)
    return bool(demand.networks or demand.publishes) or predefined_network_of(spec.task) == NONE


def _writes_to_shared_volume(spec: api.ServiceSpec) -> bool:
    """Return True if the service writes to a volume such as NFS, which the living cluster uses."""
    return any(
        is_remote_volume(mount) and not mount.read_only for mount in spec.task.container.mounts
    )
