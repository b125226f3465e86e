"""Measures each service, dataset, node and manager for Prometheus.

Only the leader publishes these metrics, so that a sum doesn't count a service once per manager.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from prometheus_client import Metric

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.host.metrics import Definition, MetricGroup
from swarm.manager.core.consensus.raft import Status
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.coverage import judge_coverage
from swarm.manager.core.scheduler.nodes import is_available
from swarm.manager.core.store import Store, is_down
from swarm.manager.core.transfers.failovers import judge_standby
from swarm.manager.manager import Manager
from swarm.model.docker.enum_names import CONDITION_EFFECT, CONDITION_KIND, UPDATE_STATE
from swarm.model.nodes.conditions import conditions_of, is_blocked
from swarm.model.quantities import NANO_CPUS
from swarm.model.services.containers import is_container
from swarm.model.services.modes import desired_tasks, is_job
from swarm.model.stacks.stacks import stack_of
from swarm.model.time.durations import NS_PER_SECOND

_Row = TypeVar("_Row")
# A metric, the values of its labels, and its value.
_Series = tuple[Definition, Sequence[str], float]

# Measuring this many services or nodes takes about 2 ms.
_ROWS_PER_TURN = 100
_SERVICE_LABELS = ("service", "stack")
# Two nodes can have the same hostname, for example after a machine was installed again.
_NODE_LABELS = ("node", "node_id")

LEADER_ONLY = MetricGroup("The leader only")
_DESIRED = LEADER_ONLY.define(
    "swarm_service_replicas_desired",
    "gauge",
    "Tasks that should run now. Finished jobs, exited containers and tasks that have succeeded "
    "and won't be restarted don't count.",
    _SERVICE_LABELS,
)
_RUNNING = LEADER_ONLY.define(
    "swarm_service_replicas_running",
    "gauge",
    "Tasks that run on nodes that are up.",
    _SERVICE_LABELS,
)
_UPDATE_STATE = LEADER_ONLY.define(
    "swarm_service_update_state",
    "gauge",
    "Always 1. The state of the last update is none, updating, paused, completed, "
    "rollback_started, rollback_paused or rollback_completed.",
    (*_SERVICE_LABELS, "state"),
)
_WAITING = LEADER_ONLY.define(
    "swarm_service_tasks_waiting", "gauge", "Tasks that have no node yet.", _SERVICE_LABELS
)
_FAILURES = LEADER_ONLY.define(
    "swarm_service_task_failures_total",
    "counter",
    "Tasks that have failed or were rejected since this manager became the leader.",
    _SERVICE_LABELS,
)
_BACKUP_TIME = LEADER_ONLY.define(
    "swarm_service_backup_timestamp_seconds",
    "gauge",
    "When the service's volumes were last backed up, or 0 if one of them has no backup. Only "
    "services whose data should be backed up have a series.",
    _SERVICE_LABELS,
)
_BACKUP_FAILED = LEADER_ONLY.define(
    "swarm_service_backup_failed",
    "gauge",
    "1 if the backups of one of the service's volumes have failed, are damaged or have ended, "
    "otherwise 0.",
    _SERVICE_LABELS,
)
_FAILOVER_BLOCKED = LEADER_ONLY.define(
    "swarm_failover_blocked",
    "gauge",
    "1 if the data can't fail over now, for example because its standby is missing or down, "
    "otherwise 0. Data that needs no standby may have no series.",
    ("owner", "dataset_id"),
)
_NODE_UP = LEADER_ONLY.define(
    "swarm_node_up", "gauge", "0 if the node is down, otherwise 1.", _NODE_LABELS
)
_SCHEDULABLE = LEADER_ONLY.define(
    "swarm_node_schedulable",
    "gauge",
    "1 if the node is ready and neither paused, drained nor blocked by a condition, otherwise 0.",
    _NODE_LABELS,
)
_CONDITION = LEADER_ONLY.define(
    "swarm_node_condition",
    "gauge",
    "Always 1, for each problem that a node reports. The condition is a word such as disk, "
    "memory or network. Its effect on the scheduler is none, avoid or block.",
    (*_NODE_LABELS, "condition", "effect"),
)
_CPU_CAPACITY = LEADER_ONLY.define(
    "swarm_node_cpu_capacity", "gauge", "CPUs that tasks can reserve on the node.", _NODE_LABELS
)
_CPU_RESERVED = LEADER_ONLY.define(
    "swarm_node_cpu_reserved", "gauge", "CPUs that the node's tasks have reserved.", _NODE_LABELS
)
_MEMORY_CAPACITY = LEADER_ONLY.define(
    "swarm_node_memory_bytes_capacity",
    "gauge",
    "Memory that tasks can reserve on the node.",
    _NODE_LABELS,
)
_MEMORY_RESERVED = LEADER_ONLY.define(
    "swarm_node_memory_bytes_reserved",
    "gauge",
    "Memory that the node's tasks have reserved.",
    _NODE_LABELS,
)
_PEER_REACHABLE = LEADER_ONLY.define(
    "swarm_raft_peer_reachable",
    "gauge",
    "1 if the manager answers the leader, otherwise 0. Each manager that can vote has a series, "
    "including the leader.",
    _NODE_LABELS,
)
_PEER_BEHIND = LEADER_ONLY.define(
    "swarm_raft_peer_behind_entries",
    "gauge",
    "Log entries that the manager has not confirmed yet.",
    _NODE_LABELS,
)


class LeaderMetrics:
    """The metrics of one term in which this manager is the leader."""

    def __init__(self, manager: Manager) -> None:
        self._manager = manager
        self._failures_by_service_id = Counter[str]()

    def count_failure(self, service_id: str) -> None:
        """Count a failed task, unless its service has been removed."""
        if self._manager.store.service(service_id) is not None:
            self._failures_by_service_id[service_id] += 1

    def forget_service(self, service_id: str) -> None:
        self._failures_by_service_id.pop(service_id, None)

    async def collect(self) -> list[Metric]:
        """Return the current values. Other coroutines can run every few milliseconds."""
        store = self._manager.store
        metrics = {known.name: known.with_series(()) for known in LEADER_ONLY.definitions}

        async def measure(rows: Iterable[_Row], measure_row: Callable[[_Row], Iterator[_Series]]):
            async for row in cooperative_iter(rows, _ROWS_PER_TURN):
                for known, label_values, value in measure_row(row):
                    known.add_series(metrics[known.name], label_values, value)

        raft = self._manager.core.consensus.node.status()
        await measure(store.members(), lambda member: self._measure_member(member, raft))
        await measure(store.services(), self._measure_service)
        await measure(store.rows(api.Dataset), self._measure_dataset)
        await measure(store.nodes(), self._measure_node)
        return list(metrics.values())

    def _measure_member(self, member: api.Member, raft: Status) -> Iterator[_Series]:
        progress = raft.progress.get(member.raft_id)
        if progress is None:
            return  # The member was removed, or this manager no longer leads.
        node = self._manager.store.node(member.node_id) or api.Node()
        labels = (node.description.hostname, member.node_id)
        yield _PEER_BEHIND, labels, raft.last_index - progress.match
        if not member.learner:
            reachable = self._manager.reachable_members() or frozenset[int]()
            yield _PEER_REACHABLE, labels, member.raft_id in reachable

    def _measure_service(self, service: api.Service) -> Iterator[_Series]:
        store = self._manager.store
        spec = store.spec(service.id, service.revision)
        if spec is None:
            return  # The service was removed during this scrape.
        labels = (service.name, stack_of(spec.annotations.labels))
        yield _DESIRED, labels, _count_desired(service, spec, store)
        yield _RUNNING, labels, store.task_count(service.id).running
        yield _UPDATE_STATE, (*labels, UPDATE_STATE.name_of(service.update.state)), 1
        yield _WAITING, labels, store.count_unscheduled(service.id)
        yield _FAILURES, labels, self._failures_by_service_id[service.id]
        judged = [
            judge_coverage(store, row, time.time_ns()) for row in rows.of_service(store, service)
        ]
        if wanted := [one for one in judged if one.planned_target or one.problem]:
            yield _BACKUP_TIME, labels, min(one.last.taken_at_ns for one in wanted) / NS_PER_SECOND
            yield _BACKUP_FAILED, labels, any(one.problem and not one.is_warning for one in wanted)

    def _measure_dataset(self, dataset: api.Dataset) -> Iterator[_Series]:
        shown = judge_standby(self._manager.store, dataset)
        if dataset.generation.is_in_pool or shown.problem:
            is_blocked = bool(shown.problem) and not shown.is_failing_over
            yield _FAILOVER_BLOCKED, (dataset.owner.name, dataset.id), is_blocked

    def _measure_node(self, node: api.Node) -> Iterator[_Series]:
        labels, capacity = (node.description.hostname, node.id), node.description.resources
        yield _NODE_UP, labels, not is_down(node)
        yield _SCHEDULABLE, labels, is_available(node) and not is_blocked(node)
        # A node may repeat a kind, but a series must not appear twice.
        for kind, effect in {each.kind: each.effect for each in conditions_of(node)}.items():
            names = CONDITION_KIND.name_of(kind), CONDITION_EFFECT.name_of(effect)
            yield _CONDITION, (*labels, *names), 1
        yield _CPU_CAPACITY, labels, capacity.nano_cpus / NANO_CPUS
        yield _MEMORY_CAPACITY, labels, capacity.memory_bytes
        if (reserved := self._manager.core.reserved_resources(node.id)) is not None:
            yield _CPU_RESERVED, labels, reserved.nano_cpus / NANO_CPUS
            yield _MEMORY_RESERVED, labels, reserved.memory_bytes


def _count_desired(service: api.Service, spec: api.ServiceSpec, store: Store) -> int:
    """Return the number of tasks that should run now.

    `service ls` keeps showing 0/1 for work that has ended as planned. That must not raise an alert.
    """
    wanted = store.task_count(service.id).wanted
    if is_job(spec) or is_container(spec) or service.run_skipped:
        return wanted
    desired = desired_tasks(service, spec, wanted)
    if spec.task.restart.condition == api.RESTART_CONDITION_ANY:
        return desired
    unfinished = desired - store.completed_slots(service.id, service.task_revision)
    return max(unfinished, min(wanted, desired))
