"""Implement `explain`: why tasks are placed, pending or failing, and how full a node is.

Past scheduling decisions aren't stored. The answers come from running the scheduler's filters and
ranking on the current state.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

from swarm import api
from swarm.manager.core.alerts.problems import (
    TASKS,
    kind_of,
    problems_of_data,
    problems_of_node,
    problems_of_service,
)
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.cluster.drain_status import judge_drain
from swarm.manager.core.controlapi.warnings.docker_socket import warn_of_worker_socket
from swarm.manager.core.datasets import sole_writers
from swarm.manager.core.datasets.rows import describe_dataset, of_service, of_task
from swarm.manager.core.datasets.writers import find_stopping_writer
from swarm.manager.core.dispatcher.liveness import restart_grace_s
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.orchestrator.health.health_criteria import criteria_of, is_on_down_node
from swarm.manager.core.orchestrator.nodes import rebalance
from swarm.manager.core.orchestrator.updates.depends_on import describe_wait, waited_for
from swarm.manager.core.scheduler.demand import NO_DEMAND, Demand, amounts_of, demand_of
from swarm.manager.core.scheduler.explain import (
    address_shortage,
    advice_for,
    explain_for_task,
    explain_rejection,
    format_reservations,
)
from swarm.manager.core.scheduler.filters import rejections_by_node
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet, count_nodes, is_active
from swarm.manager.core.scheduler.ranking import Rankings
from swarm.manager.core.scheduler.scheduler import is_unneeded, needs_node, outgoing_before
from swarm.manager.core.scheduler.volume_affinity import affinity_of
from swarm.manager.core.store import Store, View, is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.model.nodes.conditions import conditions_of, describe_condition
from swarm.model.services import restart
from swarm.model.services.autoscaling import describe_autoscaling, policy_of
from swarm.model.services.containers import is_one_off
from swarm.model.services.health import Replica, ReplicaState, judge_replica
from swarm.model.services.modes import desired_tasks, is_per_node
from swarm.model.services.schedules import describe_schedule_status, is_idle, is_scheduled
from swarm.model.services.tasks import (
    data_of,
    group_by_slot,
    has_failed,
    is_desired_running,
    is_terminal,
    slot_key,
    task_name,
)
from swarm.model.services.updates import awaits_promotion, describe_canary
from swarm.model.time.durations import format_duration

_PLACED_MAX = 100
_FAILING_MAX = 20
_ATTEMPTS_MAX = 5
_SLOTS_MAX = 20
_CONDITIONS_MAX = 5
_RESTARTING = "swarmd is restarting there. The node keeps its tasks if it is back within {:g} s."


def explain(view: Store, request: api.ExplainRequest, now_ns: int) -> api.ExplainResponse:
    """Explain a service, a task or a node. Raise InvalidRequest if it doesn't exist."""
    match request.WhichOneof("reference"):
        case "service":
            service = resolve.service(view, request.service)
            tasks = list(view.tasks_of_service(service.id))
            if service.HasField("quarantine"):
                return _explain_quarantine(view, service.name, tasks, service.quarantine)
            answer = _explain_tasks(view, service.name, tasks, now_ns)
            spec, count = view.spec(service.id, service.revision), view.task_count(service.id)
            if spec is not None and not (is_scheduled(service) and is_idle(service)):
                answer.running = count.running
                answer.wanted = desired_tasks(service, spec, count.wanted)
                answer.waiting.extend(_skipped_nodes(view, service, spec, tasks))
            answer.unmet_dependencies.extend(waited_for(view, service))
            answer.waits_for.extend(map(describe_wait, answer.unmet_dependencies))
            found = problems_of_service(view, service, now_ns)
            for owner in sorted({row.owner.name for row in of_service(view, service)}):
                found += problems_of_data(view, owner, now_ns)
            is_detailed = answer.failing or answer.waiting or answer.waits_for
            answer.problems.extend(p for p in found if kind_of(p.id) != TASKS or not is_detailed)
            notes = [
                _describe_last_change(view, service),
                describe_schedule_status(service),
                _describe_scaling(service, spec or api.ServiceSpec()),
                *_describe_conditions(view, spec, answer.waiting),
                *warn_of_worker_socket(view, spec or api.ServiceSpec()),
            ]
            answer.note = "\n".join(filter(None, notes))
            return answer
        case "task":
            # A slot can have several tasks, as during a rolling drain. The answer covers them all.
            named = resolve.tasks_named(view, request.task)
            task = next(iter(named), None) or resolve.task(view, request.task)
            service = view.service(task.service_id)
            if service is not None and service.HasField("quarantine"):
                return _explain_quarantine(view, task_name(task), [task], service.quarantine)
            return _explain_task(view, task, now_ns)
        case "node":
            node = resolve.node(view, request.node)
            if node.HasField("quarantine"):
                tasks = view.tasks_of_node(node.id)
                answer = _explain_quarantine(view, hostname_of(node), tasks, node.quarantine)
                answer.node.node.CopyFrom(node)
            else:
                answer = _explain_node(view, node)
            answer.problems.extend(problems_of_node(view, node))
            return answer
        case _:
            raise InvalidRequest("Give a service, a task or a node.")


def _describe_last_change(view: View, service: api.Service) -> str:
    """Say why the service doesn't run what was last deployed, or return an empty string."""
    if service.run_skipped and view.is_test_restore:
        start = f"swarmctl service update --force {service.name}"
        return f"This test restore has left the service out. To start it, run `{start}`."
    if service.run_skipped:
        return "A rollback of its stack has restored this job, and didn't run it again."
    # A canary that needs the user is among the problems.
    return "" if awaits_promotion(service) else describe_canary(service)


def _describe_scaling(service: api.Service, spec: api.ServiceSpec) -> str:
    if (policy := policy_of(spec)) is None:
        return ""
    limits = f"It follows its load with {policy.replicas_min} to {policy.replicas_max} replicas."
    if service.needs_more_replicas:
        return limits  # The rest is listed as a problem.
    return f"{limits} {describe_autoscaling(service)}".rstrip()


def _describe_conditions(
    view: View, spec: api.ServiceSpec | None, waiting: Sequence[api.WaitingTasks]
) -> list[str]:
    """Describe the conditions of the service's nodes, unless its waiting tasks already do."""
    demand = demand_of(spec)
    said = {group.advice for group in waiting}
    sentences = (
        f"{hostname_of(node)} {describe_condition(node, condition)}"
        for node in view.nodes()
        for condition in conditions_of(node)
        if demand.meets_constraints(node)
    )
    return list(islice((f"Node {text}" for text in sentences if text not in said), _CONDITIONS_MAX))


def _explain_quarantine(
    view: View, name: str, tasks: Iterable[api.Task], quarantine: api.Quarantine
) -> api.ExplainResponse:
    """Explain a quarantined service, reporting only its error and task counts."""
    live = [task for task in tasks if is_desired_running(task)]
    return api.ExplainResponse(
        index=view.store_version,
        name=name,
        running=sum(task.status.state == api.TASK_STATE_RUNNING for task in live),
        wanted=len(live),
        quarantine=quarantine.reason,
    )


def _explain_tasks(
    view: View, name: str, tasks: Sequence[api.Task], now_ns: int
) -> api.ExplainResponse:
    nodes = count_nodes(view)
    live = [task for task in tasks if is_desired_running(task)]
    known = [task for task in live if not is_on_down_node(view, task)]
    placed = [task for task in live if is_active(task)][:_PLACED_MAX]
    outlook = _rebalancing_outlook(view, nodes, placed[0].service_id, now_ns) if placed else ""
    return api.ExplainResponse(
        index=view.store_version,
        name=name,
        running=sum(task.status.state == api.TASK_STATE_RUNNING for task in known),
        wanted=len(known),
        waiting=waiting_groups(view, [task for task in live if needs_node(task)], nodes),
        failing=islice(_failing_slots(view, tasks, now_ns), _FAILING_MAX),
        placed=[_placed_task(view, nodes, task, outlook, now_ns) for task in sort_tasks(placed)],
    )


def _skipped_nodes(
    view: View, service: api.Service, spec: api.ServiceSpec, tasks: Iterable[api.Task]
) -> Iterable[api.WaitingTasks]:
    """Yield the nodes on which a global service has no task, along with the reason."""
    if not is_per_node(spec):
        return
    nodes = count_nodes(view)
    demand = nodes.demand(view, service.id, service.task_revision)
    served = {
        t.node_id
        for t in tasks
        if is_desired_running(t) or t.status.state == api.TASK_STATE_COMPLETE
    }
    refusals = [
        _rejection_by(info, reason)
        for info in nodes
        if info.node.id not in served and (reason := explain_rejection(info, service.id, demand))
    ]
    if refusals:
        yield api.WaitingTasks(
            service_id=service.id, service_name=service.name, refusals=refusals[:_PLACED_MAX]
        )


def _explain_task(view: View, task: api.Task, now_ns: int) -> api.ExplainResponse:
    slot = list(view.tasks_of_slot(*slot_key(task)))
    answer = _explain_tasks(view, task_name(task), slot, now_ns)
    nodes = count_nodes(view)
    for placed in answer.placed:
        nodes.remove_task(placed.task)
        demand = nodes.demand(view, task.service_id, placed.task.revision)
        placed.refusals.extend(_node_rejections(nodes, placed.task, demand))
    return answer


def _explain_node(view: View, node: api.Node) -> api.ExplainResponse:
    nodes = count_nodes(view)
    info = nodes.get(node.id)
    assert info is not None, "every node of the store is counted"
    live = [task for task in view.tasks_of_node(node.id) if is_active(task)]
    waiting = waiting_groups(view, list(view.tasks_unassigned()), nodes)
    return api.ExplainResponse(
        index=view.store_version,
        name=hostname_of(node),
        running=0 if is_down(node) else sum(t.status.state == api.TASK_STATE_RUNNING for t in live),
        wanted=len(live),
        note=_describe_outage(view, node),
        waiting=_filter_by_node(waiting, node.id),
        placed=[
            api.PlacedTask(
                task=task, hostname=hostname_of(node), reason=_reserved_text(nodes, task, view)
            )
            for task in sort_tasks(live)[:_PLACED_MAX]
        ],
        node=api.NodeUse(
            node=node,
            resources=_resource_uses(info),
            refusal=explain_rejection(info, "", NO_DEMAND) or "",
            drain=judge_drain(view, node),
        ),
    )


def _describe_outage(view: View, node: api.Node) -> str:
    """Say what happens to the tasks of a node that is restarting or down, or return ""."""
    if node.status.state == api.NODE_STATE_RESTARTING:
        return _RESTARTING.format(restart_grace_s(view))
    count = sum(_may_linger(view, task) for task in view.tasks_of_node(node.id))
    if not count:
        return ""
    return (
        f"{count} of its tasks should stop, but may still be running. If the node is only cut "
        "off, a replica that has started elsewhere runs twice."
    )


def _may_linger(view: View, task: api.Task) -> bool:
    """Return True if the task should stop, but its node is down and can't be told."""
    return not (is_terminal(task) or is_desired_running(task)) and is_on_down_node(view, task)


def _filter_by_node(groups: Iterable[api.WaitingTasks], node_id: str) -> list[api.WaitingTasks]:
    here: list[api.WaitingTasks] = []
    for group in groups:
        reasons = [refused for refused in group.refusals if refused.node_id == node_id]
        if reasons:
            group.ClearField("refusals")
            group.refusals.extend(reasons)
            here.append(group)
    return here


def _rebalancing_outlook(view: View, nodes: NodeSet, service_id: str, now_ns: int) -> str:
    """Say whether the service's running tasks will move to better nodes, and why not."""
    service = view.service(service_id)
    spec = view.spec(service_id, service.revision) if service is not None else None
    if service is None or spec is None:
        return ""
    tasks, after_ns = view.running_tasks(service_id), rebalance.rebalance_after_ns(view)
    if reason := rebalance.why_pinned(service, spec, tasks):
        return f"It stays, because {reason}."
    if not after_ns:
        return "It stays, because rebalancing is off (swarm update --rebalance-after)."
    if reason := rebalance.why_busy(view, service, spec, now_ns):
        return f"It stays for now, because {reason}."
    ready_ids = {info.node.id for info in nodes if rebalance.takes_tasks(info.node)}
    move = rebalance.find_move(view, nodes, service, ready_ids, now_ns)
    if move is None:
        return "It stays, because a move wouldn't spread the tasks better."
    newest = (list(view.tasks_of_slot(*slot_key(task)))[-1] for task in tasks)
    if failed := next((task for task in newest if task.rebalances and is_terminal(task)), None):
        return (
            f"It stays until another node becomes ready, because a move to "
            f"{view.node_name(failed.node_id)} has failed."
        )
    return f"Tasks move {format_duration(after_ns)} after a node has become ready."


def _placed_task(
    view: View, nodes: NodeSet, task: api.Task, outlook: str, now_ns: int
) -> api.PlacedTask:
    wait = sole_writers.describe_wait(view, task)
    reason = f"It {wait}" if wait else _placement_reason(view, nodes, task, outlook, now_ns)
    of_slot = view.tasks_of_slot(*slot_key(task)) if task.slot else ()
    # A failover waits until the old node's tasks are silent.
    silenced = {one.old_node_id for row in of_task(view, task) for one in row.failovers}
    twins = (one for one in of_slot if _may_linger(view, one) and one.node_id not in silenced)
    if not wait and (twin := next(twins, None)) is not None:
        name = view.node_name(twin.node_id)
        reason += (
            f" It may run twice, because {name} is down and its old task may still be running "
            f"there. That task stops when {name} returns or is switched off."
        )
    return api.PlacedTask(
        task=task,
        hostname=view.node_name(task.node_id),
        reason=reason,
        node_down=is_down(view.node(task.node_id)),
    )


def _placement_reason(view: View, nodes: NodeSet, task: api.Task, outlook: str, now_ns: int) -> str:
    own = nodes.get(task.node_id)
    if own is None:
        return "Its node was removed."
    if is_down(own.node):
        may_move = task.slot and not is_one_off(view.current_spec(task.service_id))
        unless = ", unless another node takes the replica first" if may_move else ""
        return (
            "The node is down. The task may still be running there. "
            f"It is kept when the node returns{unless}."
        )
    if own.node.status.state == api.NODE_STATE_RESTARTING:
        return _RESTARTING.format(restart_grace_s(view))
    if (before := _still_stopping(view, task)) is not None:
        where = view.node(before.node_id)
        return (
            f"It starts when the previous task has stopped on {hostname_of(where or api.Node())}."
        )
    old = view.task(task.replaces) if task.rebalances else None
    if old is not None and is_desired_running(old):
        return f"It takes over from {view.node_name(old.node_id)}, to spread the tasks better."
    spec = view.spec(task.service_id, task.revision)
    if spec is not None and is_per_node(spec):
        return "The service runs on every node that can run it."
    demand = nodes.demand(view, task.service_id, task.revision)
    # Temporarily release the task's reservation to see where it would be scheduled now.
    nodes.remove_task(task)
    refused = explain_rejection(own, task.service_id, demand)
    taking = [info for info in nodes if explain_rejection(info, task.service_id, demand) is None]
    affinity = affinity_of(view, nodes, task)
    today = _best_node(view, nodes, task, now_ns)
    nodes.put_task(task, view)
    if refused is not None:
        return f"It would not start there today, because the node {refused}."
    for datasets in affinity.required if affinity is not None else ():
        for dataset in (row for row in datasets if row.node_id == own.node.id):
            return f"The {describe_dataset(dataset)} is there."
    if affinity is not None and affinity.obstacle:
        return f"It would not start again today, because {advice_for(view, nodes, task, ())}"
    if demand.docker_socket and own.is_manager:
        return f"It mounts {demand.docker_socket}, which shows the whole cluster only on a manager."
    if len(taking) == 1:
        return "No other node could run it."
    every = len(taking) == len(nodes)
    text = (
        f"{f'All {len(nodes)}' if every else f'{len(taking)} of {len(nodes)}'} nodes could run it."
    )
    if demand.preferences:
        text += f" Tasks are spread over {', '.join(map(str, demand.preferences))}."
    if today is None or today is own or demand.docker_socket:
        return text
    return f"{text} It would start on {hostname_of(today.node)} today. {outlook}".rstrip()


def _still_stopping(view: View, task: api.Task) -> api.Task | None:
    """Return the earlier task that has to stop before this task can start, if any."""
    if task.desired_state != api.TASK_STATE_READY:
        names = data_of(task) if task.status.state == api.TASK_STATE_READY else ()
        return find_stopping_writer(view, task, task.node_id, names)
    of_slot = view.tasks_of_slot(*slot_key(task))
    leaving = (other for other in of_slot if other.outgoing or not is_desired_running(other))
    return next((other for other in leaving if not is_terminal(other)), None)


def _best_node(view: View, nodes: NodeSet, task: api.Task, now_ns: int) -> NodeInfo | None:
    """Return the node that the scheduler would choose now, without reserving it."""
    claim = nodes.claim_for(view, task.service_id, task.revision, active=True)
    for node_id in Rankings(nodes).place_tasks([task], claim, now_ns):
        info = nodes.get(node_id)
        if info is not None:
            info.drop_claim(task.id)
        return info
    return None


def _node_rejections(nodes: NodeSet, task: api.Task, demand: Demand) -> Iterable[api.NodeRefusal]:
    for info in nodes:
        reason = explain_rejection(info, task.service_id, demand)
        if reason is not None and info.node.id != task.node_id:
            yield _rejection_by(info, reason)


def _failing_slots(view: View, tasks: Sequence[api.Task], now_ns: int) -> Iterable[api.FailingSlot]:
    """Yield the replicas of one service that haven't recovered from a failure."""
    service = view.service(tasks[0].service_id) if tasks else None
    if service is None:
        return
    criteria = criteria_of(view, service, now_ns)
    for of_slot in group_by_slot(tasks):
        replica = judge_replica(criteria, of_slot)
        if replica.failure is None:
            continue
        task, failed = replica.task, list(filter(criteria.is_failure, of_slot))
        first = restart.first_failure(of_slot)
        is_later = of_slot.index(task) > of_slot.index(replica.failure)
        yield api.FailingSlot(
            service_name=service.name,
            slot=task.slot,
            node_id=slot_key(task).node_id,
            attempts=[
                api.TaskAttempt(task_id=t.id, hostname=view.node_name(t.node_id), status=t.status)
                for t in reversed(failed[-_ATTEMPTS_MAX:])
            ],
            outlook=_restart_outlook(replica, criteria.view.spec.task.restart, is_later=is_later),
            next_attempt_at_ns=task.start_after_ns if _is_delayed(task, now_ns) else 0,
            failures=replica.streak.failures,
            failing_since_ns=replica.streak.since_ns,
            first_task_id=first.id if first is not None else "",
        )


def _restart_outlook(replica: Replica, policy: api.RestartPolicy, *, is_later: bool) -> str:
    """Say what happens next. `is_later` is True if the replica's task came after its failure."""
    current = replica.task
    if replica.state is ReplicaState.GIVEN_UP:
        if policy.condition == api.RESTART_CONDITION_NONE:
            return "It isn't restarted, because its restart condition is none."
        if policy.condition == api.RESTART_CONDITION_ON_FAILURE and not has_failed(current):
            return "It isn't restarted, because its restart condition is on-failure."
        return f"It isn't restarted again, because only {policy.max_attempts} restarts are allowed."
    if is_terminal(current):
        return "It restarts now."
    if current.status.state == api.TASK_STATE_RUNNING:
        if not is_later:
            return "The task that it should replace is still running."
        if not replica.streak.failures:
            return "It has returned to the last good version."
        return "It is running again."
    if needs_node(current) and current.desired_state == api.TASK_STATE_RUNNING:
        return "It restarts when a node can run it."
    if current.desired_state == api.TASK_STATE_READY:
        return "It restarts after its restart delay, when the previous task has stopped."
    return "It is starting again."


def _is_delayed(task: api.Task, now_ns: int) -> bool:
    return task.desired_state == api.TASK_STATE_READY and task.start_after_ns > now_ns


def _resource_uses(info: NodeInfo) -> list[api.ResourceUse]:
    total = info.node.description.resources
    uses = [
        _resource_use("CPUs", total.nano_cpus, info.free_nano_cpus),
        _resource_use("memory", total.memory_bytes, info.free_memory_bytes),
    ]
    for kind, amount in sorted(amounts_of(total).items()):
        uses.append(_resource_use(kind, amount, info.free_generic.get(kind, 0)))
    return uses


def _resource_use(kind: str, total: int, free: int) -> api.ResourceUse:
    return api.ResourceUse(kind=kind, total=total, reserved=total - free)


def _reserved_text(nodes: NodeSet, task: api.Task, view: View) -> str:
    reserved = format_reservations(nodes.demand(view, task.service_id, task.revision))
    return f"reserves {reserved}" if reserved else "reserves nothing"


def sort_tasks(tasks: Iterable[api.Task]) -> list[api.Task]:
    return sorted(tasks, key=lambda task: (task.service_name, task.slot, task.node_id))


def waiting_groups(
    view: View, tasks: Sequence[api.Task], nodes: NodeSet | None = None
) -> list[api.WaitingTasks]:
    """Group pending tasks by service revision and required nodes, and explain each group."""
    tasks = [task for task in tasks if not is_unneeded(view, task)]
    if not tasks:
        return []
    counted = nodes or count_nodes(view)
    groups: dict[tuple[str, str, int, str, tuple[str, ...]], list[api.Task]] = {}
    for task in tasks:
        if (outgoing := outgoing_before(view, task)) is not None:
            counted.remove_task(outgoing)
        affinity = affinity_of(view, counted, task)
        anywhere = counted.walk(counted.demand(view, task.service_id, task.revision))
        places = tuple(affinity.select_nodes(anywhere)) if affinity is not None else ()
        key = (task.service_name, task.service_id, task.revision, task.node_id, places)
        groups.setdefault(key, []).append(task)
    return [_waiting_group(view, groups[key], counted) for key in sorted(groups)]


def _rejection_by(info: NodeInfo, reason: str) -> api.NodeRefusal:
    return api.NodeRefusal(node_id=info.node.id, hostname=hostname_of(info.node), reason=reason)


def _waiting_group(view: View, tasks: Sequence[api.Task], nodes: NodeSet) -> api.WaitingTasks:
    first = tasks[0]
    slots = sorted(task.slot for task in tasks)[:_SLOTS_MAX]
    demand = nodes.demand(view, first.service_id, first.revision)
    reasons = set(rejections_by_node(nodes, first.service_id, demand).values())
    return api.WaitingTasks(
        service_id=first.service_id,
        service_name=first.service_name,
        tasks=len(tasks),
        slots=slots,
        refusals=_pending_rejections(view, first, nodes),
        advice=address_shortage(view, nodes, first) or advice_for(view, nodes, first, reasons),
    )


def _pending_rejections(view: View, task: api.Task, nodes: NodeSet) -> Iterable[api.NodeRefusal]:
    own = nodes.get(task.node_id)
    candidates: Iterable[NodeInfo] = nodes if own is None else (own,)
    for info in candidates:
        reason = explain_for_task(view, nodes, task, info)
        if reason is not None:
            yield _rejection_by(info, reason)
