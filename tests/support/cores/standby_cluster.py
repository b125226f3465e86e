"""A small cluster whose nodes have pools, and whose standbys get copies without delay."""

from copy import deepcopy

from swarm import api
from swarm.manager.core.controlapi.data.transfers import plan_transfers
from swarm.manager.core.controlapi.stacks import data_rollbacks, stack_rollback
from swarm.manager.core.controlapi.warnings.snapshot_warnings import warn_of_snapshots
from swarm.manager.core.datasets import standbys
from swarm.manager.core.transfers.failovers import judge_standby
from tests.support.cores.data_cluster import DataCluster, Files, db
from tests.support.cores.routed_cluster import report_path
from tests.support.cores.snapshot_pools import SnapshotPools


class StandbyCluster(DataCluster):
    """The workers a and b, and the paused manager m."""

    # Most tests are about the lease, which only a declared wait brings.
    failover = "auto"

    def __init__(self) -> None:
        # These map a node's id and a dataset's id to the node's copy.
        self.copies: dict[tuple[str, str], api.StandbyCopy] = {}
        self.copied_files: dict[tuple[str, str], Files] = {}
        self.copied_rows: dict[tuple[str, str], api.Dataset] = {}
        self.is_copying = True
        # Maps a node's id to what it reports in `copy_errors`.
        self.copy_errors: dict[str, dict[str, str]] = {}
        self.waits: list[api.FailoverWait] = []
        self.damaged_files: dict[str, str] = {}
        # The tasks with these ids ignore the order to stop.
        self.stubborn: set[str] = set()
        self.pools = SnapshotPools(self)
        super().__init__()

    def add_node(self, name: str, *arguments, **labels) -> None:
        super().add_node(name, *arguments, **labels)
        report_path(self, name)
        self.change_node(name, lambda row: row.description.engine.allowed.append("host-network"))
        self.set_pool(name, is_supported=True)

    def submit(self, transaction: api.Transaction) -> str:
        warnings = list(warn_of_snapshots(self.store, transaction))
        return "\n".join(filter(None, [super().submit(transaction), *warnings]))

    def set_pool(self, name: str, **fields) -> None:
        self.change_node(name, lambda row: row.description.pool.CopyFrom(api.PoolSupport(**fields)))

    def set_managers(self, names: str) -> None:
        def write(draft) -> None:
            draft.replace(api.Member(id="1", raft_id=1, node_id=names[0], meta=first.meta))
            for number, name in enumerate(names[1:], 2):
                draft.create(api.Member(id=str(number), raft_id=number, node_id=name))

        first = self.store.member(1)
        self.propose(write)

    def set_default(self, mode: str) -> None:
        self.store_failover(mode)
        self.pass_time(1)

    def pair(self) -> tuple[str, str]:
        """Return the node and the standby of the volume g_data."""
        return self.dataset().node_id, self.dataset().standby_node_id

    def problem(self) -> str:
        return judge_standby(self.store, self.dataset()).problem

    def list_transfers(self) -> list[api.Transfer]:
        return sorted(self.store.rows(api.Transfer), key=lambda row: row.meta.created_at_ns)

    def list_grants(self, node_id: str = "a") -> list[str]:
        asked = api.Leases(generation_ids=[self.dataset().generation.id, "unknown"])
        return list(standbys.grant_leases(self.store, node_id, asked).generation_ids)

    def _next_state(self, task: api.Task) -> int | None:
        return None if task.id in self.stubborn else super()._next_state(task)

    def _add_copies(self, node_id: str, report: api.DataReport) -> None:
        assigned = self._list_assignments(node_id)
        for key in assigned.obsolete_copy_ids:
            self.copies.pop((node_id, key), None)
            self.copied_rows.pop((node_id, key), None)
        self.copied_rows |= {(node_id, row.id): row for row in assigned.standby_datasets}
        rows = (row for (at, _), row in self.copied_rows.items() if at == node_id)
        report.copied_datasets.extend(row for row in rows if row not in assigned.standby_datasets)
        for pair in assigned.pairs if self.is_copying else ():
            if pair.standby.node_id == node_id and pair.node_id not in self.silent:
                self._copy(pair.node_id, node_id, pair)
        report.copies.extend(copy for (at, _), copy in self.copies.items() if at == node_id)
        report.copy_errors.update(self.copy_errors.get(node_id, {}))
        report.waits.extend(self.waits)
        report.damaged_files.update(self.damaged_files)
        report.pooled_ids.extend(row.generation.id for row in assigned.datasets)
        self.pools.follow_assignments(node_id, assigned, report)

    def _copy(self, node_id: str, to_id: str, named: api.StandbyPair | api.CopyLabel) -> None:
        key, files = (to_id, named.dataset_id), self.disks.get((node_id, named.generation_id), {})
        label = {name: getattr(named, name) for name in ("dataset_id", "generation_id", "lease_id")}
        self.copies[key] = api.StandbyCopy(label=label, volumes=sorted(files))
        self.copied_files[key] = deepcopy(files)
        self.pools.send_snapshots(node_id, to_id, named.dataset_id)

    def _run(self, node_id: str, step: api.VolumeStep) -> api.StepResult | None:
        is_new = step.id not in self._result_by_step
        result = super()._run(node_id, step)
        if is_new and result is not None and not result.error:
            if step.HasField("copy"):
                self._copy(node_id, step.copy.to.node_id, step.copy.label)
            elif step.HasField("clone"):
                result.error = self._clone(node_id, step)
            elif step.HasField("take_over"):
                files = self.copied_files[node_id, step.take_over.label.dataset_id]
                self.disks[node_id, step.next_id] = deepcopy(files)
                result.copied_at_ns = result.copied_at_ns or self.now_ns
        return result

    def _clone(self, node_id: str, step: api.VolumeStep) -> str:
        clone = step.clone
        if clone.snapshot_id:
            files = self.pools.find_files(node_id, clone.snapshot_id)
        elif clone.generation_id == step.generation_id:
            files = self.disks[node_id, clone.generation_id]
        else:
            files = self.copied_files[node_id, clone.dataset_id]
        if files is None:
            return "The node no longer has the snapshot."
        pairs = zip(step.volumes, clone.sources, strict=True)
        self.disks[node_id, step.next_id] = {new.name: [*files[old]] for new, old in pairs}
        return ""

    def plan(self, kind: str, name: str = "g", **fields) -> list[api.Transfer]:
        if kind != "restore" or name in self.repositories:
            return super().plan(kind, name, **fields)
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, name=name, **fields)
        found = self.pools.list_snapshots(name)
        planned, self.warnings = plan_transfers(self.store, request, self.ids, found)
        return planned

    def roll_back_with_data(self, to: int = 0, name: str = "g") -> api.Transfer:
        """Run `stack rollback --with-data` as far as it goes, and return its first transfer."""
        request = api.RollbackStackRequest(name=name, to=to, with_data=True)
        found = self.pools.list_snapshots(name)
        planned, self.warnings = data_rollbacks.plan_restores(self.store, request, found, self.ids)
        checked, _ = stack_rollback.rollback(self.store, request, self.ids, self.now_ns, "ann")
        self.submit(data_rollbacks.store_restores(self.store, checked, planned, self.now_ns))
        return self.row_of(planned[0])


def labelled(mode: str, spec: api.ServiceSpec | None = None) -> api.ServiceSpec:
    spec = spec or db("g_data:/d")
    spec.annotations.labels["swarm.failover"] = mode
    return spec


def with_standby(*specs: api.ServiceSpec) -> StandbyCluster:
    """Return a cluster whose volume g_data has a row on a, and a copy of it on b."""
    cluster = StandbyCluster()
    cluster.deploy(*specs or [db("g_data:/d")])
    cluster.rows().append("row")
    cluster.pass_time(1)
    assert cluster.pair() == ("a", "b")
    return cluster
