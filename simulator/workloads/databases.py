"""A simulated user who runs a database, and one who does what `explain` advises about volumes."""

from __future__ import annotations

from simulator.invariants import CheckedCluster
from simulator.invariants.volumes import ORDERS
from simulator.workloads import specs
from simulator.workloads.client import Client
from simulator.workloads.goal_steps import next_steps, running_tasks, wait_for
from simulator.world import control
from simulator.world.containers import Volume
from simulator.world.loop import Signal, Wait
from swarm import api
from swarm.manager.core.scheduler.nodes import count_nodes, is_available
from swarm.manager.core.scheduler.volume_affinity import affinity_of
from swarm.manager.core.store import View
from swarm.manager.core.volumes.locks import may_return
from swarm.manager.core.volumes.records import get_record, records_of_task
from swarm.model.services.tasks import data_of, is_desired_running

# These numbers name the two users' clients. No other client has them.
_OWNER, _ADVISED = 90, 91
_BACKUP = "backup"
_OUTSIDE_WRITER_S = 1.5  # This is longer than a task takes to start.

# A volume's name, a node's id, and what to do with that volume.
_Advice = tuple[str, str, api.VolumeAction.ValueType]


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
            self._start_backups,
            self._create_stray_volume,
            client.choose_some_volume,
        )
        yield from client.create_service(_new_spec(self._name))
        for step in next_steps(self._cluster, "databases", rng, until):
            yield rng.uniform(0.5, 2.0)
            yield from self._take_step(step) if step else rng.choice(actions)()
        while client.busy:
            yield 0.2

    def _take_step(self, step: str) -> control.Steps:
        tasks = yield from wait_for(self._cluster, lambda view: running_tasks(view, self._name), 3)
        if tasks and step == "abandoned":
            yield from self._client.scale_named(self._name, 0)
            yield self._rng.uniform(0.5, 1.5)
            yield from self._client.choose_volume(
                ORDERS, [tasks[0].node_id], api.VOLUME_ACTION_ABANDON
            )
        if step == "abandoned" or step in self._cluster.goals.missing("databases"):
            yield from self._deploy_again()

    def _deploy_again(self) -> control.Steps:
        removed = yield from self._client.remove_named(self._name)
        if isinstance(removed, control.Done):
            # A late request could create the old service again, next to one with another name.
            if self._rng.random() < 0.6 and not self._client.busy:
                self._name = f"db-{self._cluster.new_number()}"
            yield from self._client.create_service(_new_spec(self._name))

    def _scale_to_zero(self) -> control.Steps:
        yield from self._client.scale_named(self._name, 0)
        yield self._rng.uniform(0.0, 1.0)
        self._start_outside_writers()
        yield from self._client.scale_named(self._name, 1)

    def _start_outside_writers(self) -> None:
        """Use the stopped database's volume with `docker run` for a moment."""
        for machine in self._cluster.machines.values():
            disk = machine.containers
            volume = disk.volumes.get(ORDERS)
            # Nothing can protect a task that has just passed the check.
            if volume and not any(volume in disk.written_by(key) for key in disk.unstarted_ids()):
                volume.outside_writer_until = self._cluster.loop.now + _OUTSIDE_WRITER_S

    def _start_backups(self) -> control.Steps:
        """Mount the database's volume on every node, which creates empty ones."""
        spec = _new_spec(_BACKUP)
        spec.global_service.SetInParent()
        spec.task.container.mounts[0].read_only = self._rng.random() < 0.5
        yield from self._client.create_service(spec)

    def _create_stray_volume(self) -> control.Steps:
        """Create a volume with the database's name behind the managers' back."""
        disk = self._cluster.pick_machine(self._rng).containers
        disk.volumes.setdefault(ORDERS, Volume(api.NodeVolume(name=ORDERS)))
        yield 0.0


def _new_spec(name: str) -> api.ServiceSpec:
    spec = specs.new_spec(name)
    spec.annotations.labels[ORDERS] = ""
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source=ORDERS, target="/data")
    return spec


def follow_advice(cluster: CheckedCluster, repaired: Signal) -> control.Steps:
    """Once the faults are `repaired`, make the decisions about volumes that tasks wait for."""
    client = Client(cluster, _ADVISED)
    yield Wait(repaired)
    while True:
        yield 1.0
        leader = cluster.leader()
        if leader is not None and (advice := _find_advice(cluster, leader.store)):
            name, node_id, action = advice
            yield from client.choose_volume(name, [node_id], action)


def _find_advice(cluster: CheckedCluster, view: View) -> _Advice | None:
    nodes = count_nodes(view)
    if any(node.status.state != api.NODE_STATE_READY for node in view.nodes()):
        return None
    for task in view.tasks_unassigned():
        affinity = affinity_of(view, nodes, task)
        anywhere = nodes.walk(nodes.demand(view, task.service_id, task.revision))
        if affinity is None or any(_is_open(view, i) for i in affinity.select_nodes(anywhere)):
            continue
        for name, node_ids in affinity.undecided.items():
            return name, node_ids[0], api.VOLUME_ACTION_CHOOSE
        for name, node_ids in affinity.node_ids_by_volume.items():
            record = get_record(view, name, node_ids[0])
            if record is not None and (record.writers or record.adopted):
                return name, node_ids[0], api.VOLUME_ACTION_ABANDON
        for node_id, name in affinity.abandoned_by_node.items():
            if _is_open(view, node_id):
                return name, node_id, api.VOLUME_ACTION_CHOOSE
    for task in filter(is_desired_running, view.tasks()):
        # After a transfer, a task may stay on a draining node without a replacement that waits.
        node = view.node(task.node_id)
        if node is not None and not is_available(node) and may_return(view, data_of(task), node):
            for record in records_of_task(view, task):
                return record.name, node.id, api.VOLUME_ACTION_ABANDON
        for volume in task.volumes:
            if (
                volume.must_exist
                and volume.name not in cluster.machine_of(task.node_id).containers.volumes
            ):
                return volume.name, task.node_id, api.VOLUME_ACTION_CHOOSE
    return None


def _is_open(view: View, node_id: str) -> bool:
    node = view.node(node_id)
    return node is not None and is_available(node)
