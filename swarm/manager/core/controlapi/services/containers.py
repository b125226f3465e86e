"""Transactions that start, stop and kill containers (docs/design/containers.md).

Each request is one transaction. Agents and `orchestrator/containers/containers.py` do the rest.
"""

from collections.abc import Iterable

from swarm import api
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.controlapi import objects
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.orchestrator.containers.containers import scale_to_zero
from swarm.manager.core.orchestrator.health.health_criteria import is_on_down_node
from swarm.manager.core.orchestrator.slot import newest_assigned
from swarm.manager.core.store import Draft, View, is_down, precondition
from swarm.manager.core.store.ports import port_key
from swarm.model.containers.signals import SIGKILL, signal_number
from swarm.model.limits import GRACE_NS_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.networks import fixed_addresses_of
from swarm.model.services.containers import Container, is_container, is_stopped
from swarm.model.services.modes import is_per_node
from swarm.model.services.tasks import has_process, is_desired_running, slot_key


def start(view: View, request: api.StartContainerRequest, who: str) -> api.Transaction:
    """Build a transaction that gives a container a new task, and frees the ports that it needs.

    Raise InvalidRequest if another service uses one of its ports or fixed addresses.
    """
    _check_options(request.restart)
    container = _read_container(view, request.service_id)
    service, spec = container.service, copy_with(container.spec)
    if not is_container(spec):
        raise InvalidRequest(f"{service.name} is a service. Use `swarmctl service` instead.")
    draft = Draft(view)
    is_running = container.state == "running" and not is_stopped(spec)
    is_starting = service.transition == api.TRANSITION_STARTING
    if (is_running or is_starting) and not request.HasField("restart"):
        return _transaction_of(draft, who, service)
    # Keep the task of a container that has never run, because files may have been copied into it.
    is_prepared = spec.unstarted and container.status.state <= api.TASK_STATE_READY
    spec.task.force_update += not is_prepared
    spec.unstarted, spec.replicated.replicas = False, 1
    with draft.group("start"):
        for other in _find_holders(view, service, spec):
            if other.is_standalone and other.stays_stopped:
                scale_to_zero(draft, other.service, other.spec, who)
        started, row = next_revision(draft, service, spec, who)
        draft.create(row)
        draft.replace(copy_with(started, transition=api.TRANSITION_STARTING, start_error=""))
        running = filter(is_desired_running, view.tasks_of_service(service.id))
        _signal_tasks(draft, running, request.restart, shut_down=True)
    return _transaction_of(draft, who, service)


def stop(view: View, request: api.StopContainerRequest, who: str) -> api.Transaction:
    """Build a transaction that stops a service's containers, or one task of a service.

    A service is scaled to zero and keeps its tasks. A single task, and the tasks of a global
    service, only exit, and their restart policy applies.
    """
    _check_options(request.options)
    draft = Draft(view)
    with draft.group("stop"):
        if (task := view.task(request.id)) is not None:
            _signal_tasks(draft, [task], request.options, shut_down=False)
            return _transaction_of(draft, who, task)
        service = objects.require(view, api.Service, request.id)
        spec = _spec_of(view, service)
        is_scaled = not (is_per_node(spec) or spec.unstarted)
        if is_scaled and not is_stopped(spec):
            scale_to_zero(draft, service, spec, who)
        tasks = view.tasks_of_service(service.id)
        _signal_tasks(draft, tasks, request.options, shut_down=is_scaled)
    return _transaction_of(draft, who, service)


def ends_run(view: View, request: api.KillContainerRequest) -> bool:
    """Return True if a signal needs the transaction of `kill`, and False if it is only delivered.

    As in Docker, SIGKILL and a container's stop signal both keep it from being restarted.
    """
    number = _parse_signal(request.signal)
    task = view.task(request.task_id)
    if task is None or number == SIGKILL or not has_process(task):
        return True
    spec = _spec_of(view, task)
    return (
        is_container(spec)
        and spec.task.restart.condition != api.RESTART_CONDITION_NONE
        and number == signal_number(spec.task.container.stop_signal or "SIGTERM")
        and is_desired_running(task)
        and not task.HasField("stop")
    )


def kill(view: View, request: api.KillContainerRequest, who: str) -> api.Transaction:
    """Build a transaction that sends a signal for which `ends_run` is True.

    Raise InvalidRequest if the task isn't running.
    """
    task = objects.require(view, api.Task, request.task_id)
    if not has_process(task) or is_down(view.node(task.node_id)):
        message = f"container {task.service_name} is not running"
        raise InvalidRequest(message, ErrorCode.FAILED_PRECONDITION)
    options = api.StopOptions(signal=request.signal)
    is_current_run = is_container(_spec_of(view, task)) and is_desired_running(task)
    if _parse_signal(request.signal) == SIGKILL:
        options.grace_ns = 0
        key = task.service_id if is_current_run else task.id
        return stop(view, api.StopContainerRequest(id=key, options=options), who)
    draft = Draft(view)
    # After a conflict, another request may be stopping the task already.
    if is_current_run and not task.HasField("stop"):
        service = objects.require(view, api.Service, task.service_id)
        with draft.group("kill"):
            draft.replace(copy_with(service, transition=api.TRANSITION_ENDING))
            signalled = copy_with(task)
            signalled.stop.CopyFrom(options)
            draft.replace(signalled)
    return _transaction_of(draft, who, task)


def _signal_tasks(
    draft: Draft, tasks: Iterable[api.Task], options: api.StopOptions, *, shut_down: bool
) -> None:
    """Tell the agents how to stop the tasks that have a process. The reconciler stops the rest."""
    for task in tasks:
        spec = _spec_of(draft, task)
        # A service's replica needs the options even between two runs, or its logs and files go.
        is_waiting = api.TASK_STATE_ASSIGNED <= task.status.state < api.TASK_STATE_STARTING
        is_last = task.files_id and task == newest_assigned(
            list(draft.tasks_of_slot(*slot_key(task)))
        )
        is_kept = shut_down and (is_waiting or is_last)
        if not (has_process(task) or (is_kept and not is_container(spec))):
            continue
        changed = copy_with(task)
        changed.stop.CopyFrom(options)
        if not options.HasField("grace_ns"):
            changed.stop.grace_ns = spec.task.container.stop_grace_period_ns
        if not 0 <= changed.stop.grace_ns <= GRACE_NS_MAX:
            changed.stop.grace_ns = GRACE_NS_MAX
        if shut_down and is_desired_running(task):
            changed.desired_state = api.TASK_STATE_SHUTDOWN
        draft.replace(changed)


def _find_holders(view: View, starting: api.Service, spec: api.ServiceSpec) -> list[Container]:
    """Return the other services that hold one of the spec's ports or fixed addresses."""
    holder_ids = [
        holder_id
        for port in spec.endpoint.ports
        for mode in (api.PUBLISH_MODE_INGRESS, api.PUBLISH_MODE_HOST)
        for holder_id in view.port_holders(mode, *port_key(port))
        if port.published_port
    ]
    for ip in fixed_addresses_of(spec.task.networks):
        if view.addresses.count_reservers(ip) and ip not in starting.reserved_addresses:
            holder_ids += [row.id for row in view.services() if ip in row.reserved_addresses]
    return [_read_container(view, key) for key in dict.fromkeys(holder_ids) if key != starting.id]


def _read_container(view: View, service_id: str) -> Container:
    service = objects.require(view, api.Service, service_id)
    spec = _spec_of(view, service)
    runs = [
        api.TaskView(task=task, node_down=is_on_down_node(view, task))
        for task in (view.tasks_of_service(service_id) if is_container(spec) else ())
    ]
    return Container.of_service(api.ServiceView(service=service, spec=spec), runs)


def _spec_of(view: View, row: api.Service | api.Task) -> api.ServiceSpec:
    spec = view.spec(row.service_id if isinstance(row, api.Task) else row.id, row.revision)
    assert spec is not None, "a revision isn't pruned while it is in use"
    return spec


def _transaction_of(draft: Draft, who: str, read: api.Service | api.Task) -> api.Transaction:
    """Return the draft's only transaction, which fails if `read` has changed in the meantime.

    A request that changes nothing is committed too, so that a late copy of it has no effect.
    """
    transaction = next(iter(draft.transactions(who)), api.Transaction(who=who))
    transaction.preconditions.append(precondition(read))
    return transaction


def _check_options(options: api.StopOptions) -> None:
    _parse_signal(options.signal or "SIGTERM")


def _parse_signal(signal: str) -> int:
    try:
        return signal_number(signal)
    except ValueError:
        raise InvalidRequest(f"invalid signal: {signal}") from None
