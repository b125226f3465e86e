"""Lets the tasks on pooled data write rows, and checks their leases and what a failover loses."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.containers import Mounted
from simulator.world.loop import Process
from simulator.world.machine import Machine
from simulator.world.volumes import Folder
from swarm import api
from swarm.manager.core.store import StoreChange, View
from swarm.model.failover import COPY_LAG_MAX_S, LEASE_S
from swarm.model.transfers import describe_transfer, has_ended, is_move

SHORT_OUTAGE = "if every outage is shorter than the wait, no acknowledged write is lost"
DEFAULT_LOSES_NOTHING = "by default, no acknowledged write is lost without a user's command"
_WRITE_PERIOD_S = 0.4
# A node asks for a lease every 3 s, so this leaves time for two requests.
_GRANTED_WITHIN_S = 7.0
# The copies may lag, and a node that is then cut off keeps writing for the rest of its lease.
_LOST_S_MAX = (COPY_LAG_MAX_S + LEASE_S) * 1.1


class FailoverInvariants:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        # A fault sets this to an invariant while its outages must lose no write.
        self.broken_by_loss = ""
        self._written_at_by_row: dict[str, float] = {}
        # A copy has replaced these generations, and no user has taken the risk that they answer.
        self._replaced_ids: set[str] = set()
        # Maps a generation's id to the time since which its node could always get a lease.
        self._reached_since: dict[str, float] = {}

    def write_rows(self) -> Process:
        loop = self._cluster.loop
        while True:
            yield _WRITE_PERIOD_S
            known, self._reached_since = self._reached_since, {}
            for machine, task_id, (key, volume, is_written) in self._list_pooled():
                if self._can_get_lease(machine, key):
                    self._reached_since[key] = known.get(key, loop.now)
                sends = machine.router.list_sending(machine.containers.by_task[task_id].run)
                detail = f"task {short_id(task_id)} on {machine.name}, generation {short_id(key)}"
                if any(sends) and key in self._replaced_ids:
                    raise Violation("two copies of a dataset never answer at once", detail)
                reached_s = loop.now - self._reached_since.get(key, loop.now)
                if not all(sends) and reached_s > _GRANTED_WITHIN_S:
                    raise Violation("a task answers while its node can get a lease", detail)
                if any(sends) and is_written:
                    volume.rows.add(row := f"{task_id} at {loop.now:.1f}")
                    self._written_at_by_row[row] = loop.now

    def _list_pooled(self) -> Iterator[tuple[Machine, str, Mounted]]:
        for machine in self._cluster.machines.values():
            disk = machine.containers
            for task_id in disk.running_ids():
                for mounted in disk.by_task[task_id].mounts.values():
                    manifest = disk.store.folders.get(mounted.generation_id, Folder()).manifest
                    if manifest is not None and manifest.generation.is_in_pool:
                        yield machine, task_id, mounted

    def _can_get_lease(self, machine: Machine, generation_id: str) -> bool:
        """Return True if the standby or a quorum must grant it. Random faults may prevent that."""
        cluster, core = self._cluster, machine.agent.awake_core
        is_disturbed = cluster.loop.now < cluster.scenario.fault_period_s
        if core is None or is_disturbed or cluster.network.grant_delay_s:
            return False
        for pair in (one for one in core.pairs.values() if one.generation_id == generation_id):
            peer = cluster.machine_of(pair.standby.node_id).agent
            knows = peer.awake_core is not None and pair == peer.awake_core.pairs.get(
                pair.dataset_id
            )
            is_reached = cluster.network.connects(machine.name, peer.name)
            if knows and is_reached and not pair.is_failing_over:
                return True
        leader, manager = cluster.leader(), machine.agent.served_by
        if leader is None or manager is None:
            return False
        is_current = any(
            row.generation.id == generation_id for row in leader.store.rows(api.Dataset)
        )
        is_allowed = is_current and not any(
            (row.kind, row.generation_id) == (api.TRANSFER_KIND_FAILOVER, generation_id)
            for row in leader.store.rows(api.Transfer)
            if not has_ended(row)
        )
        return is_allowed and cluster.network.connects(manager.name, leader.name)

    def check_transaction(self, changes: Sequence[StoreChange]) -> None:
        changed = {one.row.id: one for one in changes if isinstance(one.old, api.Dataset)}
        for change in changes:
            match change.old, change.new:
                case api.Transfer() as old, api.Transfer(error="") as new if is_move(new):
                    if has_ended(new) and not has_ended(old):
                        self._check_move(new, changed[new.dataset_id])
                case _:
                    pass

    def _check_move(self, transfer: api.Transfer, change: StoreChange) -> None:
        what, machine_of = f"the {describe_transfer(transfer)}", self._cluster.machine_of
        new = machine_of(transfer.to_node_id).containers.store.folders.get(transfer.next_id)
        old = machine_of(transfer.node_id).containers.store.volumes_of(transfer.generation_id)
        kept = {row for volume in (new or Folder()).volumes.values() for row in volume.rows}
        lost = {row for volume in old.values() for row in volume.rows} - kept
        if lost and self.broken_by_loss:
            raise Violation(self.broken_by_loss, f"{what} loses {len(lost)}")
        if new and new.source and new.source.has_bad_block and not transfer.accepts_damage:
            raise Violation("only a user accepts a damaged copy", what)
        if transfer.kind == api.TRANSFER_KIND_MOVE:
            self._replaced_ids.add(transfer.generation_id)
            return
        before, after = change.old, change.new
        assert isinstance(before, api.Dataset), "a failover changes its dataset"
        assert isinstance(after, api.Dataset), "a failover keeps its dataset"
        created = {volume.name for volume in before.volumes if volume.created}
        if new is None or new.source is None or not created <= new.volumes.keys():
            raise Violation("a task starts only on a complete copy", f"{what} lacks a volume")
        lost &= {row for name in created & old.keys() for row in old[name].rows}
        times = [self._written_at_by_row[row] for row in lost & self._written_at_by_row.keys()]
        lease_id, taken_at = new.source.record.label.lease_id, new.source.taken_at
        is_leased = lease_id == before.lease_id != ""
        lost_s = max(times, default=taken_at) - taken_at
        if transfer.lease_id and (not is_leased or lost_s > _LOST_S_MAX):
            detail = f"{what} takes one of lease {lease_id!r}, which lacks {lost_s:.0f} s"
            raise Violation("only a user accepts a copy that isn't current", detail)
        self._replaced_ids.update([transfer.generation_id] if is_leased else [])
        is_overstated = after.failovers[-1].copied_at_ns > new.source.record.taken_at_ns
        if is_overstated or any(at < taken_at for at in times):
            raise Violation("a failover loses only writes after its copy", what)


def find_standby_problem(cluster: Cluster, view: View) -> str | None:
    """Describe a missing copy, row or lease, or a copy that nobody needs."""
    for row in (row for row in view.rows(api.Dataset) if row.standby_node_id):
        if lack := _find_lack(view, row):
            return f"the data of {row.owner.name} {lack}"
    for name, machine in cluster.machines.items():
        for key, copy in machine.containers.store.copies.items():
            row = view.get(api.Dataset, key) or api.Dataset()
            if name == row.standby_node_id and (copy.dataset or api.Dataset()).id != key:
                return f"{name} lacks the row of dataset {short_id(key)}, which a recovery needs"
            if row.id and not row.node_id:
                continue  # The copy of abandoned data stays until the dataset has a node again.
            if not row.standby_node_id or name not in (row.node_id, row.standby_node_id):
                return f"{name} has an obsolete copy of dataset {short_id(key)}"
    return None


def list_leases(cluster: Cluster) -> set[tuple[str, str]]:
    """Return the node's id and the lease's id of each dataset that has a lease."""
    leader = cluster.leader()
    assert leader is not None, "the cluster is at rest"
    return {(row.node_id, row.lease_id) for row in leader.store.rows(api.Dataset) if row.lease_id}


def _find_lack(view: View, row: api.Dataset) -> str:
    copies = (view.node(row.standby_node_id) or api.Node()).description.data.copies
    copy = next((one for one in copies if one.label.generation_id == row.generation.id), None)
    created = {volume.name for volume in row.volumes if volume.created}
    is_behind = row.id in (view.node(row.node_id) or api.Node()).description.data.copy_errors
    if copy is None or is_behind or not created <= set(copy.volumes):
        return "has no current copy"
    # The next copy drops such a volume, and the standby then reports that.
    if set(copy.volumes) - {volume.name for volume in row.volumes}:
        return "has a copy with a removed volume"
    # Many things can prevent a lease. The faults check that the data fails over.
    return "" if row.lease_id == copy.label.lease_id else "has a copy of another lease"
