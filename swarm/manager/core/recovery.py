"""Recover a cluster from a log or a backup, with a single manager as its only member.

This implements `init --force-new-cluster` and `cluster restore`. The old Raft ids are marked as
removed, so that they can't rejoin. The cluster's incarnation number is increased, so that nodes can
reject messages from the old cluster.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.allocator.addresses import pick_node_number
from swarm.manager.core.consensus import AppliedEntry
from swarm.manager.core.raft.confchange import conf_state_after
from swarm.manager.core.store import Applied, Store, StoreChange
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.manager.core.store.snapshot import StoreImage
from swarm.manager.core.volumes import marks, records
from swarm.model.containers import is_container
from swarm.model.messages import copy_with
from swarm.model.tasks import is_desired_running
from swarm.model.units import NS_PER_SECOND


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
    store: Store, *, index: int, term: int, member: api.Member, node: api.Node, now_ns: int
) -> NewCluster:
    """Turn a store into the initial snapshot of a cluster with one member.

    `index` and `term` identify the last log entry. `node` is created if it is missing, and promoted
    otherwise. Don't change the store afterwards. Raise NothingToRecover if it has no cluster.
    """
    cluster = store.cluster()
    if cluster is None:
        raise NothingToRecover("it contains no cluster")
    transaction = api.Transaction(who=f"node {node.id}")
    raised = api.Object(cluster=_next_incarnation(cluster, now_ns))
    transaction.changes.add(replace=raised, expected_version=cluster.meta.version)
    changed_by_id = {row.id: row for row in _ask_for_marks(store)}
    known = changed_by_id.get(node.id) or store.node(node.id)
    if known is None:
        numbered = copy_with(node, number=pick_node_number(store, node.id))
        transaction.changes.append(api.Change(create=api.Object(node=numbered)))
    else:
        manager = changed_by_id[node.id] = copy_with(known)
        manager.role = manager.spec.role = api.NODE_ROLE_MANAGER
    changed = [*changed_by_id.values(), *_stop_unstarted(store)]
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


def _ask_for_marks(store: Store) -> Iterator[api.Node]:
    """Yield the changed rows of the nodes, which may know better where the data is."""
    for node in store.nodes() if store.rows(api.VolumeRecord) else ():
        if not node.HasField("recovered_from"):
            asked = copy_with(node)
            asked.recovered_from.CopyFrom(marks.position_of(store))
            yield asked


def _stop_unstarted(store: Store) -> Iterator[api.Task]:
    """Yield the changed rows of the tasks that would start on data before the marks are read.

    A job or a container may have run since, and a replacement would run it twice.
    """
    for task in filter(is_desired_running, store.tasks()):
        spec = store.current_spec(task.service_id)
        if (
            api.TASK_STATE_ASSIGNED <= task.status.state < api.TASK_STATE_STARTING
            and spec.HasField("replicated")
            and not is_container(spec)
            and (task.volumes or records.records_written_by(store, task.service_name, task.slot))
        ):
            reason = "the cluster was recovered"
            yield copy_with(task, desired_state=api.TASK_STATE_SHUTDOWN, evicted=reason)


def _next_incarnation(cluster: api.Cluster, now_ns: int) -> api.Cluster:
    """Return a copy of the cluster with a higher incarnation number.

    The number is based on the time, so that it also increases if the same backup is restored twice.
    """
    return copy_with(cluster, incarnation=max(cluster.incarnation + 1, now_ns // NS_PER_SECOND))
