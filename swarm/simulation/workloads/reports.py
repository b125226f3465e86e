"""Reads the reports of a cluster at rest, and compares them with its machines and repositories."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.volumes.coverage import judge_coverage
from swarm.model.modes import is_per_node
from swarm.simulation.invariants.data import SHOWN
from swarm.simulation.violation import Violation
from swarm.simulation.world.cluster import Cluster


def check_reports(cluster: Cluster) -> None:
    leader = cluster.leader()
    assert leader is not None, "the cluster is at rest"
    store, now_ns = leader.store, leader.now_ns()
    running = {key for one in cluster.machines.values() for key in one.containers.running_ids()}
    for service in store.services():
        if count := sum(task.id in running for task in store.tasks_of_service(service.id)):
            answer = explain(store, api.ExplainRequest(service=service.id), now_ns)
            # A global service also lists the nodes that can't take it.
            is_waiting = answer.waiting and not is_per_node(store.current_spec(service.id))
            if (answer.running, answer.wanted) != (count, count) or is_waiting:
                raise Violation(
                    "explain agrees with what runs",
                    f"{service.name} has {count} containers, not {answer.running}/{answer.wanted}",
                )
    for record in store.rows(api.VolumeRecord):
        _check_coverage(cluster, record, judge_coverage(store, record, now_ns))


def _check_coverage(cluster: Cluster, record: api.VolumeRecord, shown: api.Coverage) -> None:
    status = record.backup
    listed = cluster.repositories.list_snapshots(status.target_name, status.repository)
    there = [one.backup.id for one in listed if one.backup.id == status.last.id]
    if there != list(filter(None, [shown.last.id])):
        raise Violation(SHOWN, f"{record.id} shows {shown.last.id!r}, and its target has {there}")
