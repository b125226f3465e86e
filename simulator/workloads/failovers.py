"""A simulated user who runs a stack with a standby, and changes whatever its failover needs."""

from __future__ import annotations

from simulator.invariants import CheckedCluster
from simulator.scenario import SHORT_WAIT
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import wait_for
from simulator.workloads.transfers import new_volume_spec
from simulator.workloads.volumes import build_transfers
from simulator.world import control
from swarm import api
from swarm.manager.core.controlapi.cluster import cluster as cluster_api
from swarm.manager.core.controlapi.data import transfers
from swarm.manager.core.datasets.standbys import find_replacement
from swarm.manager.core.store import Ids, View
from swarm.model.failover import MODES
from swarm.model.messages import copy_with
from swarm.model.services.settings import FAILOVER
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.worker.core import events

# This number names the user's client. No other client has it.
_CLIENT = 93
STACK, DATABASE, VOLUME = "bank", "bank_db", "bank_data"


class FailoverUser:
    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("failovers")
        self._client = Client(cluster, _CLIENT)
        self.changes_nodes = False

    def run(self, until: float) -> control.Steps:
        client, loop = self._client, self._cluster.loop
        self.changes_nodes = True
        for spec in (new_volume_spec(DATABASE, VOLUME), new_volume_spec("bank_queue", "bank_jobs")):
            spec.annotations.labels[STACK_LABEL] = STACK
            yield from client.insist(lambda spec=spec: client.create_service(copy_with(spec)))
            yield self._rng.uniform(0.0, 3.0)
        while loop.now < until:
            yield from self.change_something()
            yield self._rng.uniform(0.5, 3.0)
        while client.busy:
            yield 0.2
        self.changes_nodes = False

    def change_something(self) -> control.Steps:
        """Make a random change. A changed setting or node is put back after a while."""
        leader, rng = self._cluster.leader(), self._rng
        if leader is None or (dataset := find_dataset(leader.store)) is None:
            return
        node_id = rng.choice([dataset.node_id, dataset.standby_node_id or dataset.node_id])
        match rng.randrange(6):
            case 0:
                set_mode = rng.choice([self.set_default, self._set_label])
                yield from set_mode(rng.choice([*MODES, "2m"]))
                yield from self.move(dataset.node_id) if rng.random() < 0.5 else ()
                yield rng.uniform(0.0, 4.0)
                yield from set_mode(SHORT_WAIT)
            case 1 | 2:
                closed = rng.choice([api.NODE_AVAILABILITY_PAUSE, api.NODE_AVAILABILITY_DRAIN])
                yield from self.set_availability(node_id, closed)
                yield rng.uniform(0.0, 4.0)
                yield from self.set_availability(node_id, api.NODE_AVAILABILITY_ACTIVE)
            case 3:
                yield from self.move(rng.choice(["", *self._cluster.machines]))
            case 4:
                yield from self.change_standby(dataset)
            case _:
                self._remove_old_generations()

    def set_default(self, mode: str) -> control.Steps:
        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            row = cluster_api.require_cluster(view)
            spec = copy_with(row.spec, failover=mode)
            return cluster_api.update(view, row.meta.version, spec, STACK)

        return self._client.insist(lambda: self._client.write(f"sets failover {mode}", build))

    def _set_label(self, mode: str) -> control.Steps:
        def change(spec: api.ServiceSpec) -> api.ServiceSpec:
            spec = copy_with(spec)
            spec.annotations.labels[FAILOVER.label] = mode
            if mode == SHORT_WAIT:
                del spec.annotations.labels[FAILOVER.label]
            return spec

        return self._client.update_named(DATABASE, change)

    def set_availability(self, node_id: str, to: api.NodeAvailability.ValueType) -> control.Steps:
        def change(spec: api.NodeSpec) -> None:
            spec.availability = to
            spec.ClearField("drain")

        for _ in range(10):
            if isinstance((yield from self._client.change_node(node_id, change)), control.Done):
                return

    def move(self, to_node: str) -> control.Steps:
        """Move the data. If its node is down, this accepts the standby's copy."""
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, name=STACK)
        request.to_node, request.replace_silent = to_node, True
        return self._client.write(f"moves {STACK}", build_transfers(self._cluster, request))

    def change_standby(self, dataset: api.Dataset) -> control.Steps:
        """Begin a move to a third node, which makes that the standby, and cancel the move."""
        pair = (dataset.node_id, dataset.standby_node_id)
        others = [name for name in self._cluster.machines if name not in pair]

        def find_move(view: View) -> api.Transfer | None:
            move = find_replacement(view, dataset)
            return move if move and move.phase >= api.TRANSFER_PHASE_COPYING else None

        yield from self.move(self._rng.choice(others or [""]))
        if move := (yield from wait_for(self._cluster, find_move, 3.0)):
            yield from self._client.write(
                "cancels", lambda view, _ids, _ns: transfers.cancel(view, move.id, STACK)
            )

    def _remove_old_generations(self) -> None:
        for machine in self._cluster.machines.values():
            core, folders = machine.agent.awake_core, machine.containers.store.folders
            for key, folder in list(folders.items()):
                is_ours = folder.is_retired and VOLUME in folder.volumes
                if is_ours and core is not None and core.is_removable(key):
                    del folders[key]
                    machine.agent.submit(events.VolumesRemoved())


def find_dataset(view: View) -> api.Dataset | None:
    rows = (row for row in view.rows(api.Dataset) if row.owner.name == STACK)
    return next((row for row in rows if row.node_id), None)
