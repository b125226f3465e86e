"""Orchestrate global services, which run one task on every eligible node."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext, Plan, in_slices
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.nodes.eviction import (
    Eviction,
    may_stay,
)
from swarm.manager.core.orchestrator.slot import keep_in_place
from swarm.manager.core.orchestrator.updates.update_status import config_of
from swarm.manager.core.orchestrator.work_queue import EMPTY_SLICE, Intent, Slice
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.store import is_down
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal


def plan_slots(service: api.Service) -> Plan:
    """Queue a check of a global service's tasks on every node, including removed nodes."""
    ctx = yield EMPTY_SLICE
    for nodes_ in in_slices(ctx.draft.nodes()):
        keys = [slot_on(service.id, node.id) for node in nodes_]
        ctx = yield Slice(dict.fromkeys(keys, Intent.CHECK), len(nodes_))
    for tasks in in_slices(ctx.draft.tasks_of_service(service.id)):
        keys = [slot_on(service.id, t.node_id) for t in tasks if not ctx.draft.node(t.node_id)]
        ctx = yield Slice(dict.fromkeys(keys, Intent.CHECK), len(tasks))


def slot_on(service_id: str, node_id: str) -> SlotKey:
    """Return the key that identifies a global service's replica on a node."""
    return SlotKey(service_id, 0, node_id)


def reconcile_slot(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    intent: Intent,
    tasks: Sequence[api.Task],
) -> None:
    """Reconcile a global service's tasks on one node.

    Unlike in Docker Swarm, a task on a down node isn't stopped. It can't move elsewhere, and it may
    still be running when the node returns.
    """
    node = ctx.draft.node(key.node_id)
    slots.clean_up_stopped(ctx, tasks)
    demand = ctx.demand(service.id, ctx.target_revision(key))
    if node is None or not node_rules.keeps_tasks(node, demand):
        slots.stop_tasks(ctx, tasks)
    elif is_down(node):
        _reconcile_down_node(ctx, tasks)
    else:
        _reconcile_up_node(ctx, service, spec, key, intent, node, tasks)


def _reconcile_down_node(ctx: PassContext, tasks: Sequence[api.Task]) -> None:
    for task in tasks:
        lost = node_rules.is_lost(ctx.node_of(task), ctx.now_ns)
        if is_desired_running(task) and (lost or is_terminal(task) or slots.never_assigned(task)):
            slots.stop_task(ctx, task)


def _reconcile_up_node(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    intent: Intent,
    node: api.Node,
    tasks: Sequence[api.Task],
) -> None:
    config = config_of(service, spec)
    fits = why_unfit(node, ctx.demand(service.id, ctx.target_revision(key))) is None
    tasks = keep_in_place(ctx, service, slots.cancel_overlap(ctx, service, config, tasks))
    current = slots.newest_desired(tasks)
    if current is not None:
        slots.stop_older(ctx, service, config, current, tasks)
    occupant = slots.current_task(ctx, tasks)
    if occupant is None:
        if fits:
            slots.replace_task(ctx, service, key, tasks[-1] if tasks else None)
    elif fits and intent is Intent.UPDATE and occupant.revision != service.task_revision:
        start_first = config.order == api.UPDATE_ORDER_START_FIRST and is_desired_running(occupant)
        slots.update_task(ctx, service, config, key, occupant, start_first=start_first)
    elif current is not None:
        reconcile_current(ctx, service, key, current, fits=fits)


def reconcile_current(
    ctx: PassContext, service: api.Service, key: SlotKey, current: api.Task, *, fits: bool
) -> None:
    """Start, restart or stop a global service's current task on one node.

    `fits` is True if the node could run a new task. If not, no replacement is created.
    """
    # The task has no other node to go to, so it waits for this one to recover.
    passing = (Eviction.NODE_DOWN, Eviction.NODE_BLOCKED)
    # The callers have checked the node against the revision that a new task would get.
    is_evicted = not may_stay(ctx, current, ignoring=(Eviction.NODE_UNFIT, *passing))
    if is_terminal(current) and (fits or slots.gave_up(ctx, current)):
        slots.restart_task(ctx, service, key, current)
    elif fits and is_evicted:
        slots.replace_task(ctx, service, key, current)
    elif not fits and (is_terminal(current) or slots.never_assigned(current) or is_evicted):
        slots.stop_task(ctx, current)
    else:
        slots.start_if_due(ctx, service, key, current)
