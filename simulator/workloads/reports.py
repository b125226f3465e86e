"""Asks a cluster at rest for reports and plans, and compares them with what it really has."""

from __future__ import annotations

from contextlib import suppress
from itertools import dropwhile

from simulator.invariants.data import check_request
from simulator.invariants.transfers import SHOWN
from simulator.violation import Violation
from simulator.workloads.probes import ADMIN
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.controlapi.services.service import update
from swarm.manager.core.datasets.coverage import judge_coverage
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.requests import requests
from swarm.manager.core.store import Store
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_per_node, with_replicas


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
        _plan_harmful_updates(store, service)
    for dataset in store.rows(api.Dataset):
        _check_coverage(cluster, dataset, judge_coverage(store, dataset, now_ns))


def _plan_harmful_updates(store: Store, service: api.Service) -> None:
    """Ask for a second writer, for an empty volume and for no volume, as `--plan` would."""
    spec = store.current_spec(service.id)
    if not spec.task.container.mounts:
        return
    emptied, bare = copy_with(spec), copy_with(spec)
    emptied.task.container.mounts[0].source = "empty"
    del bare.task.container.mounts[0]
    for new in (with_replicas(spec, 2), emptied, bare):
        with suppress(InvalidRequest):
            transaction = update(store, service.id, 0, new, "planner")
            requests.check_transaction(store, ADMIN, transaction)
            check_request(store, transaction)


def _check_coverage(cluster: Cluster, dataset: api.Dataset, shown: api.Coverage) -> None:
    # A newer backup may have replaced the recorded one, and then failed to report back.
    repositories, last = cluster.repositories, dataset.backup.last
    since = dropwhile(lambda one: one.backup.id != last.id, repositories.history)
    fitting = {one.backup.id for one in since if one.backup.series == last.series}
    listed = (one.backup.id for one in repositories.list_all())
    there = [] if fitting.isdisjoint(listed) else [last.id]
    if there != list(filter(None, [shown.last.id])):
        detail = f"{dataset.owner.name} shows {shown.last.id!r}, and its target has {there}"
        raise Violation(SHOWN, detail)
