"""Orchestrate replicated services, which keep a fixed number of tasks running."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain, count, filterfalse, islice
from typing import NamedTuple

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import SLICE, PassContext, Plan, in_slices
from swarm.manager.core.orchestrator.nodes import drain, node_rules
from swarm.manager.core.orchestrator.nodes.eviction import (
    can_keep_running,
    may_stay,
)
from swarm.manager.core.orchestrator.slot import keep_in_place
from swarm.manager.core.orchestrator.updates.update import last_update_task, updating_until_ns
from swarm.manager.core.orchestrator.updates.update_status import config_of
from swarm.manager.core.orchestrator.work_queue import EMPTY_SLICE, Intent, Intents, Slice
from swarm.manager.core.store import is_down
from swarm.model.services.containers import is_container, is_stopped
from swarm.model.services.modes import replicas_of
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal


def plan_slots(service: api.Service, spec: api.ServiceSpec) -> Plan:
    """Compare a service with its spec and yield the replicas to create, check or remove.

    The generator can safely be resumed later, because no other code adds or removes replicas.
    """
    ctx = yield EMPTY_SLICE
    occupants: dict[int, _Occupant] = {}
    seen: set[int] = set()
    for tasks_ in in_slices(ctx.draft.tasks_of_service(service.id)):
        intents: dict[int, Intent] = {}
        for number in dict.fromkeys(task.slot for task in tasks_):
            if number in seen:
                continue
            seen.add(number)
            tasks = slots.tasks_of(ctx, SlotKey(service.id, number, ""))
            task = slots.current_task(ctx, tasks)
            if task is None:
                intents[number] = Intent.REMOVE
                continue
            occupants[number] = _Occupant(task.node_id, task.status.state == api.TASK_STATE_RUNNING)
            if (
                not _is_converged(service, task, tasks)
                or _is_updating(ctx, service, spec, tasks)
                # Recheck tasks on draining nodes, in case an update stopped before replacing them.
                or node_rules.is_rolling_drain(ctx.node_of(task))
                # A replacement may have been removed while the service waited for a migration.
                or is_down(ctx.node_of(task))
            ):
                intents[number] = Intent.CHECK
        ctx = yield Slice(_by_slot_key(service, intents), len(tasks_))
    surplus = len(occupants) - replicas_of(service, spec)
    if surplus > 0:
        # Replicas with data leave in the reverse order of their arrival, as in a StatefulSet.
        # Otherwise scaling down and up again could exchange one replica's data for another's.
        has_data = rows.of_service(ctx.draft, service)
        order = sorted(occupants) if has_data else _canaries_first(service, _keep_order(occupants))
        going = order[-surplus:]
        for numbers in in_slices(going):
            yield _make_slice(service, numbers, Intent.REMOVE)
    unused = filterfalse(occupants.__contains__, count(1))
    while surplus < 0:
        numbers = list(islice(unused, min(SLICE, -surplus)))
        surplus += len(numbers)
        yield _make_slice(service, numbers, Intent.CREATE)


class _Occupant(NamedTuple):
    """A replica's node and state, used to choose which replicas to remove when scaling down."""

    node_id: str
    runs: bool


def _make_slice(service: api.Service, numbers: Sequence[int], intent: Intent) -> Slice:
    return Slice(_by_slot_key(service, dict.fromkeys(numbers, intent)), len(numbers))


def _by_slot_key(service: api.Service, intents: Mapping[int, Intent]) -> Intents:
    return {SlotKey(service.id, number, ""): intent for number, intent in intents.items()}


def reconcile_slot(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    intent: Intent,
    tasks: Sequence[api.Task],
) -> None:
    """Create, repair, update, move or remove one replica of a service, as requested."""
    if _keeps_tasks(spec, key, intent, tasks):
        # Stop the tasks but don't delete them. A stopped container's exit code, logs and files
        # would be lost with its tasks.
        slots.clean_up_stopped(ctx, tasks)
        slots.stop_tasks(ctx, tasks)
        return
    if intent is Intent.REMOVE:
        slots.remove_tasks(ctx, tasks)
        return
    config = config_of(service, spec)
    slots.clean_up_stopped(ctx, tasks)
    tasks = slots.cancel_overlap(ctx, service, config, drain.cancel_move(ctx, tasks))
    tasks = keep_in_place(ctx, service, tasks)
    current = slots.newest_desired(tasks)
    if current is not None:
        slots.stop_older(ctx, service, config, current, tasks)
    occupant = slots.current_task(ctx, tasks)
    if occupant is None:
        if intent is Intent.CREATE:
            slots.replace_task(ctx, service, key, None)
    elif intent is Intent.UPDATE and occupant.revision != service.task_revision:
        start_first = config.order == api.UPDATE_ORDER_START_FIRST and can_keep_running(
            ctx, occupant
        )
        slots.update_task(ctx, service, config, key, occupant, start_first=start_first)
    elif (
        intent is Intent.MOVE and current is not None and drain.must_move(ctx, service, spec, tasks)
    ):
        drain.start_move(ctx, service, key, current)
    elif current is not None:
        reconcile_current(ctx, service, key, current)


def _keeps_tasks(
    spec: api.ServiceSpec, key: SlotKey, intent: Intent, tasks: Sequence[api.Task]
) -> bool:
    """Return True if the replica is a stopped container, or was stopped like one."""
    if is_container(spec):
        return key.slot == 1 and (is_stopped(spec) or intent is Intent.REMOVE)
    last = slots.newest_assigned(tasks)
    return not spec.replicated.replicas and last is not None and last.HasField("stop")


def _is_converged(service: api.Service, occupant: api.Task, tasks: Sequence[api.Task]) -> bool:
    return (
        occupant.revision == service.task_revision
        and occupant.status.state == api.TASK_STATE_RUNNING
        and occupant.desired_state == api.TASK_STATE_RUNNING
        and (len(tasks) == 1 or sum(is_desired_running(task) for task in tasks) == 1)
    )


def _is_updating(
    ctx: PassContext, service: api.Service, spec: api.ServiceSpec, tasks: Sequence[api.Task]
) -> bool:
    """Return True while the replica is being updated or is waiting out `--update-delay`.

    The delay applies even if another update has started in the meantime.
    """
    new_task = last_update_task(service, tasks)
    if new_task is None:
        return False
    until_ns = updating_until_ns(new_task, config_of(service, spec))
    return until_ns is None or ctx.now_ns < until_ns


def reconcile_current(
    ctx: PassContext, service: api.Service, key: SlotKey, current: api.Task
) -> None:
    """Restart an exited task, replace an evicted one, or start one whose delay has elapsed."""
    if is_terminal(current):
        slots.restart_task(ctx, service, key, current)
    elif current.node_id and not may_stay(ctx, current):
        # An evicted task is always replaced, regardless of the restart policy.
        slots.replace_task(ctx, service, key, current)
    else:
        slots.start_if_due(ctx, service, key, current)


def _canaries_first(service: api.Service, order: list[int]) -> list[int]:
    """Move the canaries to the front, so that they stay. Those that are too many go to the end."""
    canaries = set(service.canary.slots)
    found = [number for number in order if number in canaries]
    others = [number for number in order if number not in canaries]
    return [*found[: service.canary.replicas], *others, *found[service.canary.replicas :]]


def _keep_order(occupants: dict[int, _Occupant]) -> list[int]:
    """Order the replicas for scaling down, which removes them from the end.

    Unscheduled replicas are removed first, then those on the nodes with the most replicas. Running
    replicas are kept if possible. See slotsByRunningState and slotsByIndex in SwarmKit.
    """
    numbers = sorted(occupants)
    running_first = [number for number in numbers if occupants[number].runs]
    running_first += [number for number in numbers if not occupants[number].runs]
    copies: dict[str, int] = {}
    # `layers[n]` holds the nth replica of every node, so the last layer has only replicas from the
    # busiest nodes.
    layers: list[list[int]] = []
    without: list[int] = []
    for number in running_first:
        node_id = occupants[number].node_id
        if not node_id:
            without.append(number)
            continue
        layer = copies[node_id] = copies.get(node_id, -1) + 1
        if layer == len(layers):
            layers.append([])
        layers[layer].append(number)
    return [*chain(*layers), *without]
