"""Decide whether a task must leave its node, and say why.

A caller that ignores some reasons names their kinds. See also Nomad's reconciler/filters.go.
"""

from collections.abc import Container, Iterator
from enum import Enum, auto

from swarm import api
from swarm.manager.core.datasets import generations, rows, snapshots, sole_writers
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.scheduler.nodes import NodeSet
from swarm.manager.core.store import View, is_down
from swarm.model.networks.networks import fixed_addresses_of
from swarm.model.nodes.conditions import SHUT_DOWN, conditions_of, is_blocked, is_shutting_down
from swarm.model.services.containers import is_one_off
from swarm.model.services.modes import is_job
from swarm.model.services.tasks import has_process, is_desired_running, is_terminal
from swarm.model.transfers import describe_transfer


class Eviction(Enum):
    VOLUME_OUTDATED = auto()
    VOLUME_LOCKED = auto()
    NODE_DOWN = auto()
    NODE_DRAINED = auto()
    NODE_UNFIT = auto()
    NODE_SHUTTING_DOWN = auto()
    NODE_BLOCKED = auto()
    NODE_OVERCOMMITTED = auto()


def find_reasons(view: View, nodes: NodeSet, task: api.Task) -> Iterator[tuple[Eviction, str]]:
    """Yield the kind and the sentence of each reason to evict the task, even if it is spared.

    Down and drained nodes need no sentence, because their status already shows it.
    """
    # A global service's next task has its node from the start, and waits in the scheduler.
    is_placed = task.status.state >= api.TASK_STATE_ASSIGNED
    if is_placed and snapshots.find_stopping_rollback(view, task) is not None:
        yield Eviction.VOLUME_LOCKED, "stopped for the rollback of its stack's data"
    if task.volumes:
        if reason := generations.why_outdated(view, task):
            yield Eviction.VOLUME_OUTDATED, reason
        locks = (generations.find_lock(view, row) for row in rows.of_task(view, task))
        if (transfer := next(filter(None, locks), None)) is not None:
            yield Eviction.VOLUME_LOCKED, f"stopped for the {describe_transfer(transfer)}"
    node, demand = view.node(task.node_id), nodes.demand(view, task.service_id, task.revision)
    if is_down(node):
        yield Eviction.NODE_DOWN, ""
    if node is None:
        yield Eviction.NODE_UNFIT, ""
        return
    if not node_rules.keeps_tasks(node, demand):
        if node.spec.availability == api.NODE_AVAILABILITY_DRAIN:
            yield Eviction.NODE_DRAINED, ""
        if not demand.meets_constraints(node):
            yield Eviction.NODE_UNFIT, "assigned node no longer meets constraints"  # As in Docker.
        if missing := demand.access_missing_on(node):
            yield Eviction.NODE_UNFIT, f"assigned node no longer allows {missing}"
    if is_blocked(node):
        if is_shutting_down(node):
            yield Eviction.NODE_SHUTTING_DOWN, SHUT_DOWN
        yield Eviction.NODE_BLOCKED, f"assigned node {conditions_of(node)[0].message}"
    if (info := nodes.get(node.id)) is not None and info.is_overcommitted:
        yield Eviction.NODE_OVERCOMMITTED, "assigned node no longer has room for it"


def _is_spared(ctx: PassContext, task: api.Task, kind: Eviction) -> bool:
    """Return True if this kind evicts only some of a node's tasks, and the task isn't one."""
    if kind is Eviction.NODE_DRAINED:
        return may_await_drain(ctx, task)
    if kind is Eviction.NODE_SHUTTING_DOWN:
        spec = ctx.draft.spec(task.service_id, task.revision)
        return not has_process(task) or (spec is not None and is_one_off(spec))
    if kind is Eviction.NODE_BLOCKED:
        must_start = api.TASK_STATE_ASSIGNED <= task.status.state < api.TASK_STATE_STARTING
        # A container that was only created stays, because files may have been copied into it.
        return not must_start or ctx.is_unstarted(task.service_id)
    return kind is Eviction.NODE_OVERCOMMITTED and not ctx.is_in_excess(task)


def why_evicted(ctx: PassContext, task: api.Task) -> str:
    """Return the sentence for `Task.evicted`, which may be empty."""
    reasons = find_reasons(ctx.draft, ctx.scheduler.nodes, task)
    return next((text for kind, text in reasons if not _is_spared(ctx, task, kind)), "")


def may_stay(ctx: PassContext, task: api.Task, ignoring: Container[Eviction] = ()) -> bool:
    """Return True if the task can stay on its current node for now."""
    reasons = find_reasons(ctx.draft, ctx.scheduler.nodes, task)
    return all(kind in ignoring or _is_spared(ctx, task, kind) for kind, _ in reasons)


def can_keep_running(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task should run, hasn't ended, and may stay on its node."""
    return is_desired_running(task) and not is_terminal(task) and may_stay(ctx, task)


def may_await_drain(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task may keep running until a rolling drain replaces it."""
    node = ctx.node_of(task)
    if node is None or not node_rules.is_rolling_drain(node):
        return False
    demand = ctx.demand(task.service_id, task.revision)
    if stays_with_volumes(ctx, task):
        return demand.allows_node(node)
    spec, is_tied = ctx.draft.current_spec(task.service_id), bool(rows.list_ties(ctx.draft, task))
    stays = is_tied or is_job(spec)
    return (
        task.status.state == api.TASK_STATE_RUNNING
        and demand.allows_node(node)
        and not is_one_off(spec)  # Its replacement would be a second run.
        # A replacement can't start while this task holds the service's static IP address.
        and not fixed_addresses_of(demand.networks)
        and not (node.spec.drain.stop_stateful and is_tied)
        # On another node, the replacement would write to the same files on the file server.
        and (stays or not sole_writers.find_exclusive_source(ctx.draft, task))
    )


def stays_with_volumes(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task stays on its draining node for as long as its volumes do."""
    node = ctx.node_of(task)
    datasets = rows.of_task(ctx.draft, task)
    return node is not None and generations.may_return(ctx.draft, datasets, node)
