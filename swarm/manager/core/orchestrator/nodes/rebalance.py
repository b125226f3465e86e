"""Spread the tasks of services again after a node has joined or returned.

A move is a step of a rolling drain, so the old task stops only after the new one is running. Each
move makes the spread strictly better, so moves come to an end. See docs/design/scheduling.md.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Collection, Container, Hashable, Sequence
from itertools import islice
from typing import NamedTuple

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.orchestrator.nodes import drain
from swarm.manager.core.scheduler.demand import Demand, spread_value
from swarm.manager.core.scheduler.filters import has_room, is_eligible
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet, is_available
from swarm.manager.core.store import StoreChange, StoreObject, View, precondition
from swarm.model.networks.networks import fixed_addresses_of, predefined_network_of
from swarm.model.nodes.conditions import find_condition, is_blocked
from swarm.model.services import restart
from swarm.model.services.containers import is_container
from swarm.model.services.modes import replicas_of
from swarm.model.services.settings import REBALANCE
from swarm.model.services.tasks import data_of, is_desired_running, slot_key
from swarm.model.services.updates import in_progress, is_waiting, writes_data
from swarm.model.time.durations import NS_PER_SECOND

# This is longer than most reboots, so a node that keeps failing gets no tasks.
REBALANCE_AFTER_NS = 120 * NS_PER_SECOND
# One task moves at a time for each this many nodes.
_NODES_PER_MOVE = 10
# A pass looks at as many services as may have to visit this many nodes, which takes about 5 ms.
_NODES_PER_PASS = 1_000


class Move(NamedTuple):
    source_id: str
    target_id: str


def rebalance_after_ns(view: View) -> int:
    """Return how long a node must be ready before tasks move to it. 0 turns rebalancing off."""
    spec = (view.cluster() or api.Cluster()).spec
    return spec.rebalance_after_ns if spec.HasField("rebalance_after_ns") else REBALANCE_AFTER_NS


def why_pinned(
    service: api.Service, spec: api.ServiceSpec, tasks: Collection[api.Task] = ()
) -> str:
    """Return why the service's tasks never move, or "" if they may.

    Only its running `tasks` show whether the image brings a volume or a health check.
    """
    choice, container = REBALANCE.value_in(spec), spec.task.container
    if not spec.HasField("replicated") or is_container(spec) or spec.HasField("remove_after_ns"):
        return "only replicated services are rebalanced"
    has_volume = any(mount.type == api.MOUNT_TYPE_VOLUME for mount in container.mounts)
    if has_volume or writes_data(spec) or any(map(data_of, tasks)):
        return "it has a volume or a writable bind mount"
    if service.path_holder_ids:
        return "only some nodes have its paths"
    if fixed_addresses_of(spec.task.networks):
        return "it has a fixed address"
    has_host_port = any(port.publish_mode == api.PUBLISH_MODE_HOST for port in spec.endpoint.ports)
    if has_host_port or predefined_network_of(spec.task) == "host":
        return "it uses ports of its node"
    if choice != "auto":
        return "" if choice == "true" else f"{REBALANCE.label} is false"
    if replicas_of(service, spec) < 2:
        return f"it is a single replica without {REBALANCE.label}=true"
    if any(task.status.container.health != "healthy" for task in tasks):
        return f"it has neither a health check nor {REBALANCE.label}=true"
    return ""


def why_busy(view: View, service: api.Service, spec: api.ServiceSpec, now_ns: int) -> str:
    """Return why the service's tasks can't move at the moment, or "" if they can."""
    if in_progress(service) or is_waiting(service) or service.stable_revision:
        return "its update isn't finished"
    tasks = list(filter(is_desired_running, view.tasks_of_service(service.id)))
    if any(restart.streak_of(task, now_ns).failures for task in tasks):
        return "one of its tasks has just failed"
    is_complete = len(tasks) == replicas_of(service, spec) and all(
        task.status.state == api.TASK_STATE_RUNNING and task.revision == service.task_revision
        for task in tasks
    )
    return "" if is_complete else "some of its tasks are starting or missing"


def find_move(
    view: View, nodes: NodeSet, service: api.Service, ready_ids: Container[str], now_ns: int
) -> Move | None:
    """Return a move to one of the ready nodes that spreads the service better, if there is one.

    With spread preferences, zones are compared first, and nodes only within a zone. The target is
    the best in a sample of the nodes to which a move is worthwhile.
    """
    key = (service.id, service.task_revision)
    demand = nodes.demand(view, *key)
    holders = _find_holders(view, nodes, service.id)
    spread = _Spread(service.id, demand, holders)
    # Docker's socket shows the whole cluster only on a manager.
    needs_manager = demand.docker_socket and any(info.is_manager for info in holders)
    for depth in spread.depths:
        busiest: dict[Hashable, _Candidate] = {}
        # A paused node keeps its tasks.
        for source in (spread.candidate_at(depth, info) for info in holders if info.available):
            if _is_worth_moving(source.counts[0], 0):
                busiest[source.parent] = max(source, busiest.get(source.parent, source))
        if not busiest:
            continue
        fitting = (
            spread.candidate_at(depth, info)
            for info in nodes.walk(demand, service.name)
            if info.node.id in ready_ids
            and (info.is_manager or not needs_manager)
            and has_room(info, service.id, demand)
            and is_eligible(info, demand)
            and not info.is_failing(key, now_ns)
        )
        worthwhile = (
            target
            for target in fitting
            if target.parent in busiest
            and _is_worth_moving(busiest[target.parent].counts[0], target.counts[0])
        )
        if target := min(islice(worthwhile, nodes.sample_size), default=None):
            return Move(busiest[target.parent].node_id, target.node_id)
    return None


def _find_holders(view: View, nodes: NodeSet, service_id: str) -> list[NodeInfo]:
    """Return the nodes that have active tasks of the service."""
    node_ids = dict.fromkeys(task.node_id for task in view.tasks_of_service(service_id))
    return [info for info in filter(None, map(nodes.get, node_ids)) if service_id in info.tasks_of]


def _is_fully_spread(view: View, nodes: NodeSet, service: api.Service) -> bool:
    """Return True if no further node could improve the spread of the service's present tasks."""
    counts = [info.tasks_of[service.id] for info in _find_holders(view, nodes, service.id)]
    has_zones = nodes.demand(view, service.id, service.task_revision).preferences
    return len(counts) > 1 and max(counts) == 1 and not has_zones


def _is_worth_moving(source_tasks: int, target_tasks: int) -> bool:
    # With a difference of one, the two places would only swap their counts.
    return source_tasks - target_tasks >= 2


class _Candidate(NamedTuple):
    """A node, ordered by the tasks in each of its places, and then as the scheduler does."""

    counts: list[int]
    total: int
    node_id: str
    # The zones around the node's widest place in `counts`.
    parent: tuple[str, ...]


class _Spread:
    """Counts a service's tasks in each place, from the widest zones down to the nodes."""

    def __init__(self, service_id: str, demand: Demand, holders: Sequence[NodeInfo]) -> None:
        # A single replica can't be spread, so it evens out the tasks of all services.
        self._is_single = sum(info.tasks_of[service_id] for info in holders) == 1
        self._labels = () if self._is_single else demand.preferences
        self.depths = range(len(self._labels) + 1)
        self._tasks_by_place = Counter[tuple[str, ...]]()
        for info in holders:
            path = self._path_of(info)
            for depth in self.depths:
                self._tasks_by_place[path[: depth + 1]] += info.tasks_of[service_id]

    def candidate_at(self, depth: int, info: NodeInfo) -> _Candidate:
        """Return the node with the counts of its places from this depth down."""
        path = self._path_of(info)
        counts = [self._tasks_by_place[path[: below + 1]] for below in self.depths[depth:]]
        if self._is_single:
            counts = [info.total]
        return _Candidate(counts, info.total, info.node.id, path[:depth])

    def _path_of(self, info: NodeInfo) -> tuple[str, ...]:
        return *(spread_value(info.node, label) for label in self._labels), info.node.id


def takes_tasks(node: api.Node) -> bool:
    """Return True if the node is ready and active, and no condition speaks against it."""
    is_avoided = find_condition(node, api.CONDITION_EFFECT_AVOID) is not None
    return is_available(node) and not is_blocked(node) and not is_avoided


class Rebalancer(Controller):
    """Decides when to look for moves, and starts them.

    It stores nothing but the moves' tasks. A new leader lets all nodes wait again, and then looks
    at every service once.
    """

    def __init__(self) -> None:
        # Maps each node that hasn't been ready for long enough to the monotonic time since which it
        # is ready. The earliest comes first.
        self._ready_since: OrderedDict[str, float] = OrderedDict()
        self._ready_ids: set[str] = set()
        # Maps each service whose spec allows moves to its value of the label.
        self._choice_by_service: dict[str, str] = {}
        # A new node skips these services, so that it doesn't cost a look at every task.
        self._fully_spread_ids: set[str] = set()
        self._queue: OrderedDict[str, None] = OrderedDict()
        # Maps each busy service with a possible move to the monotonic time since which it waits.
        self._busy_since: OrderedDict[str, float] = OrderedDict()
        self._new_task_by_service: dict[str, str] = {}

    def load_row(self, row: StoreObject, view: View, now: float) -> None:
        if isinstance(row, api.Node):
            self._track_node(row, now)
        elif isinstance(row, api.Service):
            self._track_service(row.id, view)
        elif isinstance(row, api.Task):
            self._track_task(row, view)

    def ingest_change(self, change: StoreChange, view: View, now: float) -> None:
        match change.row:
            case api.Node() as node:
                self._track_node(node if change.new is not None else api.Node(id=node.id), now)
            case api.Service() as service:
                self._fully_spread_ids.discard(service.id)
                before = self._choice_by_service.get(service.id)
                self._track_service(service.id, view)
                after = self._choice_by_service.get(service.id)
                if change.old is not None and after not in (None, before):
                    self._queue[service.id] = None
            case api.Task() as task:
                self._fully_spread_ids.discard(task.service_id)
                if change.old is None:
                    self._track_task(task, view)
            case _:
                pass

    def _track_node(self, node: api.Node, now: float) -> None:
        if not takes_tasks(node):
            self._ready_since.pop(node.id, None)
            self._ready_ids.discard(node.id)
        elif node.id not in self._ready_ids:
            self._ready_since.setdefault(node.id, now)

    def _track_service(self, service_id: str, view: View) -> None:
        service, spec = view.service(service_id), view.current_spec(service_id)
        if service is None or why_pinned(service, spec):
            self._choice_by_service.pop(service_id, None)
        else:
            self._choice_by_service[service_id] = REBALANCE.value_in(spec)

    def _track_task(self, task: api.Task, view: View) -> None:
        """Remember a committed task if it is the new task of a move that hasn't ended."""
        if task.rebalances and is_desired_running(task) and _is_wanted(view.task(task.replaces)):
            self._new_task_by_service[task.service_id] = task.id
            self._queue.pop(task.service_id, None)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        after_s = rebalance_after_ns(ctx.draft) / NS_PER_SECOND
        if not after_s or not self._choice_by_service:
            return None
        if self._queue and self._free_moves(len(ctx.scheduler.nodes)) > 0:
            return ctx.now
        timers = (self._ready_since, self._busy_since)
        return min((next(iter(t.values())) + after_s for t in timers if t), default=None)

    def run_pass(self, ctx: PassContext) -> None:
        """Look at the next services that may gain from a move, and start their moves."""
        after_s = rebalance_after_ns(ctx.draft) / NS_PER_SECOND
        if not after_s:
            return
        self._collect_ended_moves(ctx)
        if ready_ids := _pop_older(self._ready_since, after_s, ctx.now):
            self._ready_ids.update(ready_ids)
            others = (key for key in self._choice_by_service if key not in self._fully_spread_ids)
            self._queue.update(dict.fromkeys(others))
        self._queue.update(dict.fromkeys(_pop_older(self._busy_since, after_s, ctx.now)))
        if ctx.changes or ctx.work_queue.has_work:
            return  # The tasks that this work adds or removes may make a move needless.
        node_count = len(ctx.scheduler.nodes)
        free = self._free_moves(node_count)
        for _ in range(min(len(self._queue), 1 + _NODES_PER_PASS // max(node_count, 10))):
            if free <= 0:
                return
            service_id, _ = self._queue.popitem(last=False)
            with ctx.guard_service(service_id):
                if self._start_move(ctx, service_id):
                    # The service stays queued until the move is committed.
                    self._queue[service_id] = None
                    free -= 1

    def _free_moves(self, node_count: int) -> int:
        return -(-node_count // _NODES_PER_MOVE) - len(self._new_task_by_service)

    def _collect_ended_moves(self, ctx: PassContext) -> None:
        """Queue the services whose move has succeeded. The others wait for another node."""
        view = ctx.draft.base
        for service_id, task_id in list(self._new_task_by_service.items()):
            new = view.task(task_id)
            is_held = ctx.quarantine.contains(api.TABLE_SERVICE, service_id)
            if new is None or not is_desired_running(new) or is_held:
                del self._new_task_by_service[service_id]
            elif not _is_wanted(view.task(new.replaces)):
                del self._new_task_by_service[service_id]
                self._queue[service_id] = None

    def _start_move(self, ctx: PassContext, service_id: str) -> bool:
        view = ctx.draft
        service, spec = view.service(service_id), view.current_spec(service_id)
        if service is None or ctx.quarantine.contains(api.TABLE_SERVICE, service_id):
            return False
        move = find_move(view, ctx.scheduler.nodes, service, self._ready_ids, ctx.now_ns)
        if move is None:
            if _is_fully_spread(view, ctx.scheduler.nodes, service):
                self._fully_spread_ids.add(service_id)
            return False
        if why_busy(view, service, spec, ctx.now_ns):
            self._busy_since.setdefault(service_id, ctx.now)
            return False
        tasks = view.running_tasks(service_id)
        old = next((task for task in tasks if task.node_id == move.source_id), None)
        if old is None or why_pinned(service, spec, tasks):
            return False
        with view.group(slot_key(old), [precondition(service), precondition(old)]):
            new = drain.start_move(ctx, service, slot_key(old), old, rebalances=True)
            is_assigned = ctx.scheduler.assign_task(view, new, move.target_id, ctx.now_ns)
            if not is_assigned:
                ctx.delete_task(new)
        ctx.work_queue.add_slot(slot_key(old))  # This check starts the timeout of the move.
        return is_assigned


def _is_wanted(task: api.Task | None) -> bool:
    return task is not None and is_desired_running(task)


def _pop_older(since_by_id: OrderedDict[str, float], age_s: float, now: float) -> list[str]:
    """Remove and return the ids that have waited for `age_s`."""
    ids: list[str] = []
    while since_by_id and next(iter(since_by_id.values())) + age_s <= now:
        ids.append(since_by_id.popitem(last=False)[0])
    return ids
