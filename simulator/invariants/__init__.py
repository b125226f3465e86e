"""Safety properties that the simulator checks incrementally after every event."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from simulator.invariants.access import AccessInvariants
from simulator.invariants.autoscaling import check_autoscaling
from simulator.invariants.backups import BackupInvariants
from simulator.invariants.ca import CaInvariants
from simulator.invariants.canaries import CanaryInvariants
from simulator.invariants.causes import CauseInvariants
from simulator.invariants.clones import check_machines
from simulator.invariants.conditions import check_conditions
from simulator.invariants.containers import ContainerInvariants
from simulator.invariants.data import check_request
from simulator.invariants.data_rollbacks import DataRollbackInvariants, is_data_rollback
from simulator.invariants.delays import DelayInvariants
from simulator.invariants.drains import DrainInvariants
from simulator.invariants.failovers import FailoverInvariants
from simulator.invariants.features import check_feature_level
from simulator.invariants.files import FileInvariants
from simulator.invariants.history import History
from simulator.invariants.jobs import ExpiryInvariants, JobInvariants
from simulator.invariants.liveness import LivenessInvariants
from simulator.invariants.log import CommittedLog, TookEffect, check_entries
from simulator.invariants.members import MemberInvariants, check_incarnation
from simulator.invariants.mirror import Mirror, split_transactions
from simulator.invariants.networks import NetworkInvariants
from simulator.invariants.outages import OutageInvariants
from simulator.invariants.overlap import OverlapInvariants
from simulator.invariants.placement import KeepInPlaceInvariants, PlacementInvariants
from simulator.invariants.ports import PortInvariants
from simulator.invariants.previews import PreviewInvariants
from simulator.invariants.protections import ProtectionInvariants
from simulator.invariants.quarantine import check_quarantine
from simulator.invariants.raft import RaftInvariants
from simulator.invariants.rebalancing import MoveInvariants
from simulator.invariants.refusals import RejectionInvariants
from simulator.invariants.releases import ReleaseInvariants
from simulator.invariants.rollbacks import RollbackInvariants
from simulator.invariants.routers import check_start
from simulator.invariants.schedules import ScheduleInvariants
from simulator.invariants.snapshot_retention import RetentionInvariants
from simulator.invariants.snapshots import SnapshotInvariants
from simulator.invariants.states import States
from simulator.invariants.tasks import StatusInvariants, TaskInvariants
from simulator.invariants.transfers import TransferInvariants
from simulator.invariants.updates import UpdateInvariants
from simulator.invariants.volumes import VolumeInvariants
from simulator.scenario import Scenario
from simulator.trace import Trace
from simulator.world.cluster import Cluster
from simulator.world.containers import Containers
from simulator.world.manager_host import ManagerHost
from simulator.world.routers import Router
from simulator.world.volumes import Folder, KeptSnapshot, Volume
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.consensus.consensus import AppliedEntry
from swarm.manager.core.store import Store, StoreChange, View
from swarm.worker.core.effects import DeleteSnapshots
from swarm.worker.runtime.driver import TaskRun


class Invariants:
    """Passes each event of the cluster to its checks, and raises Violation if one fails."""

    def __init__(self, cluster: Cluster) -> None:
        self.mirror = mirror = Mirror()
        self.log = CommittedLog()
        self.raft = RaftInvariants(self.log)
        self.tasks = TaskInvariants()
        self._scenario = cluster.scenario
        self._cluster = cluster
        self._loads = cluster.loads
        self.placement = PlacementInvariants(mirror)
        self.carried = KeepInPlaceInvariants(mirror)

        def disk_of(name: str) -> Containers:
            return cluster.machine_of(name).containers

        self.volumes = VolumeInvariants(mirror, disk_of)
        self.failovers = FailoverInvariants(cluster)
        self.containers = ContainerInvariants(mirror, disk_of)
        self.causes = CauseInvariants(mirror)
        self.rollbacks = RollbackInvariants(mirror)
        self.members = MemberInvariants()
        self.transfers = TransferInvariants(mirror, cluster)
        self.backups = BackupInvariants(mirror)
        self.retention = RetentionInvariants(mirror, cluster)
        self.snapshots = SnapshotInvariants(mirror, cluster)
        self.data_rollbacks = DataRollbackInvariants(mirror, cluster)
        self.previews = PreviewInvariants(mirror, cluster)
        self.ca = CaInvariants(cluster.machine_of)
        self.networks = NetworkInvariants()
        self.ports = PortInvariants(mirror)
        self.access = AccessInvariants(mirror)
        self.protections = ProtectionInvariants(mirror)
        self.files = FileInvariants()
        self.updates = UpdateInvariants(mirror)
        self.canaries = CanaryInvariants(mirror)
        self.releases = ReleaseInvariants(mirror)
        self.jobs = JobInvariants(mirror)
        self.schedules = ScheduleInvariants()
        self.drains = DrainInvariants(mirror)
        self.moves = MoveInvariants(mirror, lambda: cluster.loop.now)
        self.outages = OutageInvariants(mirror, lambda: cluster.loop.now)
        self.liveness = LivenessInvariants()
        self.expiry = ExpiryInvariants(mirror)
        self.overlap = OverlapInvariants(
            mirror,
            lambda node_id, task_id: cluster.machine_of(node_id).containers.is_running(task_id),
        )
        self.refusals = RejectionInvariants(self.log.refused_requests)
        self.statuses = StatusInvariants()
        self.delays = DelayInvariants(mirror, cluster.loop)
        self.history = History(mirror, cluster.loop)
        self.states = States()
        self.checked = 0
        # Workloads add functions that get the changes of each committed entry.
        self.watchers: list[Callable[[Sequence[StoreChange]], None]] = []

    def begin(self, store: Store) -> None:
        """Record the initial state that all managers share at log index 1."""
        self.log.begin(store.store_version)
        self.mirror.nodes = {node.id: [node] for node in store.nodes()}
        self.refusals.begin(store.snapshot(0, 0, api.ConfState()).rows, store.store_version)

    def on_recovered(
        self, entries: Sequence[api.Entry], applied: Sequence[AppliedEntry], store: Store
    ) -> None:
        """Check that `init --force-new-cluster` loses no committed log entry.

        The command runs on the most up-to-date manager and commits that manager's entire log.
        """
        for entry, done in zip(entries, applied, strict=True):
            self._took_effect(self.log.on_recovered(entry, done), done)
        self.log.check_recovered(store)

    def on_new_cluster(self, beginning: NewCluster) -> None:
        """Reset the invariant checkers after a recovery with `init --force-new-cluster`."""
        self.log.on_new_cluster(beginning)
        check_incarnation(beginning.changes)
        self.transfers.check_transaction(beginning.changes, is_requested=True)
        for change in beginning.changes:
            self.mirror.apply_change(change)
        for check in (self.tasks, self.placement, self.volumes):
            check.check_entry(beginning.changes)
        self.raft.on_new_cluster(beginning.index)
        self.refusals.begin(beginning.image.rows, beginning.image.header.store_version)

    def on_start(self, host: ManagerHost, hard_state: api.HardState) -> None:
        self.raft.on_start(host, hard_state)

    def on_stop(self, host: ManagerHost) -> None:
        self.raft.on_stop(host)
        self.states.on_stop(host)

    def on_applied(self, host: ManagerHost, entry: AppliedEntry) -> None:
        """Check a log entry that a manager applied.

        The changes in the entry are checked only once, when the first manager applies them.
        """
        self._took_effect(self.log.on_applied(host, entry), entry)

    def _took_effect(self, effects: TookEffect | None, entry: AppliedEntry) -> None:
        if effects is None:
            return
        changes = entry.changes
        self.history.took_effect(effects)
        for node in self.log.refused_nodes:
            self.mirror.record_rejected(node)
        self.access.before_entry(changes, effects)
        for check in (self.carried, self.updates, self.drains):
            check.before_entry(changes)
        requested = {version for _, version in effects}
        for made in split_transactions(changes):
            for change in made:
                self.mirror.apply_change(change)
            is_requested = made[0].store_version in requested
            self.causes.check_transaction(made, is_requested=is_requested or is_data_rollback(made))
            self.failovers.check_transaction(made)
            self.volumes.check_transaction(made, is_requested=is_requested)
            self.transfers.check_transaction(made, is_requested=is_requested)
            self.backups.check_transaction(made)
            for check in (self.previews, self.snapshots, self.data_rollbacks, self.retention):
                check.check_transaction(made)
            self.rollbacks.check_transaction(made)
            self.protections.check_transaction(made, is_requested=is_requested)
        check_quarantine(self._scenario, changes)
        for check in (self.tasks, self.placement, self.carried, self.volumes):
            check.check_entry(changes)
        check_feature_level(self._cluster, changes)
        check_machines(changes)
        check_conditions(self.mirror, changes)
        check_autoscaling(self.mirror, self._loads, changes)
        self.drains.check_entry()
        self.expiry.check_entry(changes, requested)
        for check in (self.files, self.updates, self.jobs, self.overlap, self.history, self.delays):
            check.check_entry(changes)
        self.access.check_entry(changes)
        self.ca.check_entry(changes)
        self.outages.check_entry(changes)
        self.moves.check_entry(changes)
        self.releases.check_entry(changes)
        self.canaries.check_entry(changes)
        self.schedules.check_entry(changes)
        self.networks.check_entry(changes)
        self.ports.check_entry()
        self.containers.check_entry(changes)
        self.members.check_entry(changes)
        self.statuses.check_entry(changes)
        self.refusals.on_applied(entry)
        for watch in self.watchers:
            watch(changes)

    def on_turn(
        self, host: ManagerHost, events: Sequence[ev.Event], effects: Sequence[fx.Effect]
    ) -> None:
        """Check the invariants after a manager has handled a batch of events."""
        self.checked += len(events)
        core = host.live_core
        store = core.store
        self.raft.on_turn(host, core, effects)
        self.members.on_turn(host)
        self.liveness.on_turn(host, events, effects)
        self.ca.on_turn(host.name, store, effects)
        check_entries(host.name, effects)
        self.log.compare_state(host, core)
        if store.applied_index == self.log.last_index:
            self.refusals.compare_store(store)
        self.states.on_turn(host, core)

    def on_acknowledged(self, manager: str, updates: Sequence[api.TaskStatusUpdate]) -> None:
        self.statuses.check_acks(manager, updates)

    def on_renewal(self, node_id: str, view: View) -> None:
        self.ca.check_renewal(node_id, view)

    def on_container_start(self, disk: Containers, task_id: str) -> None:
        self.snapshots.on_start(task_id)
        self.data_rollbacks.on_start(task_id)
        self.previews.on_start(disk, task_id)
        self.volumes.on_start(disk, task_id)
        self.containers.on_start(disk, task_id)

    def on_deletion(self, generation_id: str, folder: Folder) -> None:
        self.data_rollbacks.on_deletion(generation_id, folder)
        self.volumes.on_deletion(generation_id, folder)

    def on_snapshot(self, kept: KeptSnapshot) -> None:
        self.snapshots.on_snapshot(kept)

    def on_snapshot_deletion(self, node_id: str, deletion: DeleteSnapshots) -> None:
        self.retention.on_deletion(node_id, deletion)

    def on_remote_write(self, task_id: str, volume: Volume) -> None:
        self.previews.on_write(task_id, volume)

    def on_request(self, view: View, transaction: api.Transaction) -> None:
        check_request(view, transaction)

    def on_link_creation(self, router: Router, run: TaskRun) -> None:
        check_start(router, run, self.networks.lost_node_ids)

    def committed_roots(self) -> list[bytes]:
        return self.ca.trusted


class CheckedCluster(Cluster):
    """A cluster that the invariants observe."""

    def __init__(self, scenario: Scenario, trace: Trace) -> None:
        super().__init__(scenario, trace)
        self.invariants = Invariants(self)
        self.observer = self.invariants
        # Workloads add their own conditions for convergence. Each gets the leader.
        self.checks_at_rest: list[Callable[[ManagerHost], str | None]] = []
