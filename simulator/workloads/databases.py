"""A simulated user who runs a database, and one who does what `explain` advises about volumes."""

from __future__ import annotations

from simulator.invariants import CheckedCluster
from simulator.invariants.containers import REMOTE_VOLUME
from simulator.invariants.volumes import ORDERS
from simulator.workloads import specs
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import next_steps, running_tasks, wait_for
from simulator.workloads.volumes import build_transfers
from simulator.world import control
from simulator.world.loop import Signal, Wait
from simulator.world.volumes import Folder, Volume
from swarm import api
from swarm.manager.core.datasets.generations import may_return
from swarm.manager.core.datasets.rows import find_tasks, list_replicas, of_task, with_volume
from swarm.manager.core.scheduler.nodes import count_nodes, is_available
from swarm.manager.core.scheduler.volume_affinity import affinity_of
from swarm.manager.core.store import View
from swarm.model.services.tasks import is_desired_running
from swarm.model.transfers import has_ended

# These numbers name the two users' clients. No other client has them.
_OWNER, _ADVISED = 90, 91
_BACKUP = "backup"
_OUTSIDE_WRITER_S = 1.5  # This is longer than a task takes to start.


class DatabaseUser:
    """Stops, removes, renames and abandons one database, next to a global backup service."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("databases")
        self._client = Client(cluster, _OWNER)
        self._name = "db-0"

    def run(self, until: float) -> control.Steps:
        rng, client = self._rng, self._client
        actions = (
            self._deploy_again,
            self._deploy_again,
            self._scale_to_zero,
            self._create_remote_again,
            self._start_backups,
            self._create_stray_volume,
            client.abandon_some_volume,
        )
        yield from client.create_service(_new_spec(self._name))
        yield from client.create_service(_new_remote_spec())
        for step in next_steps(self._cluster, "databases", rng, until):
            yield rng.uniform(0.5, 2.0)
            yield from self._take_step(step) if step else rng.choice(actions)()
        while client.busy:
            yield 0.2

    def _take_step(self, step: str) -> control.Steps:
        tasks = yield from wait_for(self._cluster, lambda view: running_tasks(view, self._name), 3)
        if tasks and step == "abandoned":
            yield from self._client.abandon_volumes([ORDERS], tasks[0].node_id)
        elif step in self._cluster.goals.missing("databases"):
            yield from self._deploy_again()

    def _deploy_again(self) -> control.Steps:
        removed = yield from self._client.remove_named(self._name)
        if isinstance(removed, control.Done):
            # A late request could create the old service again, next to one with another name.
            if self._rng.random() < 0.6 and not self._client.busy:
                self._name = f"db-{self._cluster.new_number()}"
            yield from self._client.create_service(_new_spec(self._name))

    def _create_remote_again(self) -> control.Steps:
        spec = _new_remote_spec()
        removed = yield from self._client.remove_named(spec.annotations.name)
        if isinstance(removed, control.Done):
            yield from self._client.create_service(spec)

    def _scale_to_zero(self) -> control.Steps:
        yield from self._client.scale_named(self._name, 0)
        yield self._rng.uniform(0.0, 1.0)
        self._start_outside_writers()
        yield from self._client.scale_named(self._name, 1)

    def _start_outside_writers(self) -> None:
        """Use the stopped database's volume with `docker run` for a moment."""
        for machine in self._cluster.machines.values():
            disk = machine.containers
            # Nothing can protect a task that has just passed the check.
            prepared = [volume for key in disk.unstarted_ids() for volume in disk.written_by(key)]
            for volume in disk.store.list_volumes():
                if volume.name == ORDERS and volume not in prepared:
                    volume.outside_writer_until = self._cluster.loop.now + _OUTSIDE_WRITER_S

    def _start_backups(self) -> control.Steps:
        """Mount the database's volume on every node, which creates empty ones."""
        spec = _new_spec(_BACKUP)
        spec.global_service.SetInParent()
        spec.task.container.mounts[0].read_only = self._rng.random() < 0.5
        yield from self._client.create_service(spec)

    def _create_stray_volume(self) -> control.Steps:
        """Create a volume with the database's name behind the managers' back."""
        outside = self._cluster.pick_machine(self._rng).containers.store.outside
        outside[ORDERS] = Volume(ORDERS)
        yield self._rng.uniform(0.0, 3.0)
        del outside[ORDERS]


def _new_spec(name: str) -> api.ServiceSpec:
    spec = specs.new_spec(name)
    spec.annotations.labels[ORDERS] = ""
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source=ORDERS, target="/data")
    return spec


def _new_remote_spec() -> api.ServiceSpec:
    spec = specs.new_spec("remote-db")
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source=REMOTE_VOLUME, target="/d")
    return spec


def follow_advice(cluster: CheckedCluster, repaired: Signal) -> control.Steps:
    """Once the faults are `repaired`, make the decisions about volumes that tasks wait for."""
    client = Client(cluster, _ADVISED)
    yield Wait(repaired)
    while True:
        yield 1.0
        leader = cluster.leader()
        if leader is not None and (dataset := _find_stuck(cluster, leader.store)):
            services = (one.service for one in list_replicas(leader.store, dataset))
            yield from client.remove_services([s for s in services if s.HasField("quarantine")])
            name = dataset.volumes[0].name
            move = api.CreateTransferRequest(
                kind=api.TRANSFER_KIND_MOVE, name=name, node=dataset.node_id
            )
            is_moved = not _is_open(leader.store, dataset.node_id) and isinstance(
                (yield from client.write(f"moves {name}", build_transfers(cluster, move))),
                control.Done,
            )
            if not is_moved:
                names = [volume.name for volume in dataset.volumes]
                yield from client.abandon_volumes(names, dataset.node_id)


def _find_stuck(cluster: CheckedCluster, view: View) -> api.Dataset | None:
    """Return a dataset that keeps a task from running where it should."""
    nodes = count_nodes(view)
    is_busy = not all(map(has_ended, view.rows(api.Transfer)))
    if is_busy or any(node.status.state != api.NODE_STATE_READY for node in view.nodes()):
        return None
    # The tasks of a service in quarantine are left alone, so nobody waits for them.
    frozen_ids = {row.id for row in view.services() if row.HasField("quarantine")}
    tasks = (task for task in view.tasks() if task.service_id not in frozen_ids)
    for task in (one for one in view.tasks_unassigned() if one.service_id not in frozen_ids):
        affinity = affinity_of(view, nodes, task)
        anywhere = nodes.walk(nodes.demand(view, task.service_id, task.revision))
        if affinity is None or any(_is_open(view, key) for key in affinity.select_nodes(anywhere)):
            continue
        for datasets in affinity.required:
            return datasets[0]
        for node_id, name in affinity.taken_by_node.items():
            if not any(find_tasks(view, row) for row in with_volume(view, name, node_id)):
                return next(iter(with_volume(view, name, node_id)))
    for task in filter(is_desired_running, tasks):
        node = view.node(task.node_id)
        for dataset in of_task(view, task) if node is not None else ():
            # After a transfer, a task may stay on a draining node without a replacement that waits.
            if node and not is_available(node) and may_return(view, [dataset], node):
                return dataset
            # A removal deletes the files first, and its transaction may get lost.
            folders = cluster.machine_of(task.node_id).containers.store.folders
            folder = folders.get(dataset.generation.id, Folder())
            created = {one.name for one in dataset.volumes if one.created and not one.device}
            if folder.is_complete and not created <= folder.volumes.keys():
                return dataset
    return None


def _is_open(view: View, node_id: str) -> bool:
    node = view.node(node_id)
    return node is not None and is_available(node)
