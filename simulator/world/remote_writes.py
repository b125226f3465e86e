"""Lets tasks without volumes write to their database over the network."""

from __future__ import annotations

from collections.abc import Iterator

from simulator.world.cluster import Cluster
from simulator.world.containers import Container
from simulator.world.loop import Process
from simulator.world.machine import Machine
from simulator.world.volumes import Volume

# A task with the first label writes to the task whose second label has the same value.
WRITES_TO, SERVES = "writes-to", "serves"
_PERIOD_S = 0.15


def write_remotely(cluster: Cluster) -> Process:
    """Add a row for each running task that reaches its database. The row begins with its id."""
    while True:
        yield _PERIOD_S
        databases = list(_list_answering(cluster, SERVES))
        for machine, name, writer in _list_answering(cluster, WRITES_TO):
            for host, served, database in databases:
                if served == name and cluster.network.connects(machine.name, host.name):
                    for volume in host.containers.written_by(database.run.task_id):
                        _write_row(cluster, writer.run.task_id, volume)


def _write_row(cluster: Cluster, task_id: str, volume: Volume) -> None:
    cluster.observer.on_remote_write(task_id, volume)
    volume.rows.add(f"{task_id} at {cluster.loop.now:.2f}")


def _list_answering(cluster: Cluster, label: str) -> Iterator[tuple[Machine, str, Container]]:
    for machine in cluster.machines.values():
        for key in machine.containers.running_ids():
            container = machine.containers.by_task[key]
            name = container.run.container.labels.get(label)
            if name and all(machine.router.list_sending(container.run)):
                yield machine, name, container
