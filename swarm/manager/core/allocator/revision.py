"""Create a service's next revision and decide whether its tasks have to be replaced."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.allocator import ports
from swarm.manager.core.allocator.addresses import pick_service_addresses, reserve_addresses
from swarm.manager.core.allocator.entry_order import keep_entry_order
from swarm.manager.core.allocator.port_changes import record_port_change
from swarm.manager.core.store import View, revision_id
from swarm.manager.core.store.domains import list_joined_names
from swarm.manager.core.store.kinds import image_id_of
from swarm.manager.core.store.retention import prunable_revisions
from swarm.model.messages import copy_with
from swarm.model.networks.domain_requests import find_awaited_pages, list_awaited_ports
from swarm.model.networks.domains import needs_ingress
from swarm.model.networks.networks import ingress_ports, predefined_network_of
from swarm.model.networks.ports import address_of
from swarm.model.services.autoscaling import policy_of
from swarm.model.services.containers import is_container, is_stopped
from swarm.model.services.modes import is_job, is_scaled_to_zero, replicas_in, replicas_of
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.settings import (
    CANARY,
    CANARY_PROMOTE_AFTER,
    SCHEDULE,
    SCHEDULE_TIMEZONE,
    has_schedule,
)
from swarm.model.services.tasks import is_desired_running
from swarm.model.services.updates import awaited_to_complete, has_canary, is_frozen, is_paused


def next_revision(
    view: View, current: api.Service, spec: api.ServiceSpec, who: str, *, is_rollback: bool = False
) -> tuple[api.Service, api.ServiceRevision]:
    """Return the updated service and the new revision that holds `spec`.

    A rollback has no canary. Raise PortUnavailable or AddressUnavailable if a port or a virtual
    address can't be allocated.
    """
    number = max(view.revisions_of_service(current.id)) + 1
    service = with_endpoints(view, current, spec)
    service.name = spec.annotations.name or service.name
    service.revision = number
    service.task_revision = number if is_job(spec) else task_revision(view, current.id, spec)
    service.task_revision = service.task_revision or number
    set_schedule(service, spec)
    if is_scheduled(current) and is_scheduled(service):
        service.task_revision = current.task_revision  # Only a new run chooses another spec.
    _keep_scaled_count(view, current, service, spec)
    service.unmigrated_revisions[:] = _list_unmigrated(view, current)
    _record_update(view, current, service, spec, is_rollback=is_rollback)
    if _stays_paused(view, current, service, spec):
        service.update.CopyFrom(current.update)
    return service, revision_row(view, service.id, number, spec, who)


def _list_unmigrated(view: View, current: api.Service) -> list[int]:
    """Return the value of `Service.unmigrated_revisions` once the current revision is replaced."""
    kept = [number for number in current.unmigrated_revisions if view.spec(current.id, number)]
    # A scheduled job waits before each of its runs.
    waits = current.held and not is_scheduled(current)
    is_unmigrated = waits and awaited_to_complete([view.current_spec(current.id)])
    return [*kept, current.revision] if is_unmigrated else kept


def set_schedule(service: api.Service, spec: api.ServiceSpec) -> None:
    """Copy the spec's schedule into the service. The leader then plans a changed one again."""
    if has_schedule(spec):
        schedule = service.schedule
        wanted = (
            SCHEDULE.value_in(spec),
            str(SCHEDULE_TIMEZONE.value_in(spec)),
            is_scaled_to_zero(spec),
        )
        if wanted != (schedule.expression, schedule.timezone, schedule.suspended):
            schedule.expression, schedule.timezone, schedule.suspended = wanted
            schedule.next_ns = 0
    elif is_scheduled(service):
        service.ClearField("schedule")
        service.run.CopyFrom(api.Run(number=service.run.number))


def same_revision(view: View, current: api.Service, spec: api.ServiceSpec) -> api.Service:
    """Return the service after an update that leaves its spec unchanged.

    As in Docker, the current spec also becomes the previous spec. Auto-updaters such as Shepherd
    compare the two to see whether their update changed anything. Raise PortUnavailable or
    AddressUnavailable if a port or an address can't be allocated.
    """
    service = with_endpoints(view, current, spec)
    _record_update(view, current, service, spec, is_rollback=False)
    return service


def _record_update(
    view: View,
    current: api.Service,
    service: api.Service,
    spec: api.ServiceSpec,
    *,
    is_rollback: bool,
) -> None:
    """Set the revisions that `service` can return to, and clear the last update's status."""
    if not _keeps_rollback_target(view, current, service):
        service.previous_revision = current.revision
    service.ClearField("update")
    if service.task_revision != current.task_revision:
        service.stable_revision = _stable_revision(view, current, service, spec)
        service.run_skipped = False
    service.stable_replicas = 0  # A canary's share is measured against the new number.
    if not is_rollback and _needs_canary(view, current, service, spec):
        _set_canary(view, current, service, spec)
    else:
        service.ClearField("canary")
    _keep_stable_state(view, current, service, spec)


def _keep_stable_state(
    view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> None:
    """Remember the ports and the number of replicas that apply while the update waits.

    Scaling takes effect immediately.
    """
    record_port_change(view, current, service, spec)
    if service.HasField("port_change") and current.ports != service.ports:
        del service.ports[:]
        service.ports.extend(service.port_change.old_ports)
    old_spec = view.current_spec(current.id)
    keeps_tasks = service.task_revision == current.task_revision
    if not (keeps_tasks and replicas_in(spec) != replicas_in(old_spec)):
        keep_count(current, old_spec, service, spec)


def keep_count(
    old: api.Service, old_spec: api.ServiceSpec, service: api.Service, spec: api.ServiceSpec
) -> None:
    """Let the service keep its number of replicas while its update waits. A stop never waits."""
    if service.stable_revision and not is_scaled_to_zero(spec):
        service.stable_replicas = replicas_of(old, old_spec)


def _needs_canary(
    view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> bool:
    """Return True if the change to `spec` begins a canary, or continues the present one."""
    stable = view.spec(service.id, service.stable_revision)
    if stable is None or not CANARY.value_in(spec):
        return False
    if service.task_revision == current.task_revision:
        return has_canary(current)
    # A forced restart tries nothing new.
    restarted = copy_with(stable)
    restarted.task.force_update = spec.task.force_update
    has_room = replicas_of(service, spec) > 1 or has_canary(current)
    return has_room and not _run_the_same(restarted, spec)


def _set_canary(
    view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> None:
    """Fit the service's canary to `spec`. The replicas that are canaries already stay so."""
    canary = service.canary
    canary.SetInParent()
    canary.replicas = max(0, min(CANARY.value_in(spec), replicas_of(service, spec) - 1))
    canary.promote_after_ns = CANARY_PROMOTE_AFTER.value_in(spec)
    is_continued = service.task_revision == current.task_revision and not is_paused(current)
    if is_continued and current.HasField("update"):
        service.update.CopyFrom(current.update)
    if not is_continued or canary.replicas > len(canary.slots):
        canary.running_since_ns = 0
    if not has_canary(current):
        # An abort is a rollback, and must lead to the tasks of the stable revision.
        service.previous_revision = _newest_like(view, service.id, service.stable_revision)


def _newest_like(view: View, service_id: str, revision: int) -> int:
    """Return the newest revision that creates the same tasks as `revision`."""
    wanted = view.spec(service_id, revision)
    specs = {
        number: view.spec(service_id, number) for number in view.revisions_of_service(service_id)
    }
    return max(n for n, spec in specs.items() if wanted and spec and _start_the_same(wanted, spec))


def _keep_scaled_count(
    view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> None:
    """Let an autoscaled service keep its number of replicas, as far as the new limits allow."""
    old_spec = view.spec(current.id, current.revision) or api.ServiceSpec()
    policy = policy_of(spec)
    service.scaled_replicas = policy.clamp(replicas_of(current, old_spec)) if policy else 0
    if policy != policy_of(old_spec):
        service.scaling_reason, service.needs_more_replicas = "", False


def _stable_revision(
    view: View, current: api.Service, service: api.Service, new_spec: api.ServiceSpec
) -> int:
    """Return the revision that new tasks get if the update to `service` has to wait, or 0."""
    spec = view.spec(current.id, current.revision)
    if spec is None or is_job(spec) or is_container(spec) or is_frozen(current):
        return 0
    if not any(map(is_desired_running, view.tasks_of_service(current.id))):
        return 0
    stable = current.stable_revision
    # An update that has switched the ports must keep them while the next one waits.
    may_advance = is_paused(current) or CANARY.value_in(new_spec) or current.HasField("port_change")
    if not stable or (may_advance and not has_canary(current) and _runs_everywhere(view, current)):
        stable = current.task_revision
    return 0 if stable == service.task_revision else stable


def _stays_paused(
    view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> bool:
    """Return True if the service is paused, and `spec` changes neither its tasks nor its update."""
    old = view.spec(current.id, current.revision) if is_paused(current) else None
    return (
        old is not None
        and service.task_revision == current.task_revision
        and (old.update, old.rollback) == (spec.update, spec.rollback)
    )


def _keeps_rollback_target(view: View, current: api.Service, service: api.Service) -> bool:
    """Return True if a later rollback should skip the spec that is now being replaced.

    A spec is skipped if its rollout failed, never began or has a canary. It is also skipped if its
    rollout is unfinished and the new spec runs the same tasks, as when the service is only scaled.
    """
    state, same_tasks = current.update.state, service.task_revision == current.task_revision
    failed = state == api.UPDATE_STATE_PAUSED and not _runs_everywhere(view, current)
    never_began = current.held and current.stable_revision > 0
    return current.previous_revision > 0 and (
        failed
        or never_began
        or has_canary(current)
        or (state == api.UPDATE_STATE_UPDATING and same_tasks)
    )


def _runs_everywhere(view: View, service: api.Service) -> bool:
    """Return True if all of the service's active tasks are running its current revision."""
    tasks = [task for task in view.tasks_of_service(service.id) if is_desired_running(task)]
    return bool(tasks) and all(
        task.revision == service.task_revision and task.status.state == api.TASK_STATE_RUNNING
        for task in tasks
    )


def with_endpoints(view: View, current: api.Service, spec: api.ServiceSpec) -> api.Service:
    """Return a copy of the service with the ports, addresses and names that `spec` needs."""
    service = copy_with(current)
    service.ClearField("quarantine")
    start = int(service.id, 36) if service.id.isalnum() else 0
    # As in Docker, a container's ports and fixed addresses are reserved only while it is started.
    may_run = not (spec.unstarted or is_stopped(spec))
    wanted = spec.endpoint.ports if may_run else ()
    filled = ports.allocate_ports(view, wanted, start, current)
    del service.ports[:]
    service.ports.extend(filled)
    service.domain_names[:] = sorted({domain.name for domain in spec.domains})
    service.joined_domain_names[:] = list_joined_names(view, spec)
    service.ClearField("addresses")
    service.ClearField("reserved_addresses")
    if may_run:
        service.reserved_addresses.extend(reserve_addresses(view, current, spec))
    publishes = bool(ingress_ports(filled)) and not predefined_network_of(spec.task)
    service.addresses.extend(pick_service_addresses(view, current, spec, publishes=publishes))
    return service


def revision_row(
    view: View, service_id: str, number: int, spec: api.ServiceSpec, who: str
) -> api.ServiceRevision:
    return api.ServiceRevision(
        id=revision_id(service_id, number),
        service_id=service_id,
        revision=number,
        spec=spec,
        who=who,
        image_of_swarm=view.image(image_id_of(spec.task.container)) is not None,
    )


def task_revision(view: View, service_id: str, spec: api.ServiceSpec) -> int:
    """Return the oldest revision that would create the same tasks as `spec`, or 0 if none does.

    Unused revisions are skipped, because the reconciler may be deleting them.
    """
    going = prunable_revisions(view, service_id)
    for number in view.revisions_of_service(service_id):
        if number in going:
            continue
        earlier = view.spec(service_id, number)
        if earlier is not None and _start_the_same(earlier, spec):
            return number
    return 0


def run_the_same(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if two specs produce the same tasks, ignoring placement rules.

    A container's restart policy is ignored too, because `docker update` changes it in place.
    """
    return _run_the_same(_without_rules(one), _without_rules(other))


def without_restarts(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy without the counter of forced restarts, which isn't part of a release."""
    copy = copy_with(spec)
    copy.task.force_update = 0
    return copy


def is_same_version(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if both specs run the same tasks, apart from forced restarts."""
    return run_the_same(without_restarts(one), without_restarts(other))


def runs_alike(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if the tasks of one spec show whether the other spec works."""
    return (
        one.task.placement == other.task.placement
        and is_scaled_to_zero(one) == is_scaled_to_zero(other)
        and is_same_version(one, other)
    )


def _without_rules(spec: api.ServiceSpec) -> api.ServiceSpec:
    copy = copy_with(spec)
    copy.task.ClearField("placement")
    if is_container(spec):
        copy.task.ClearField("restart")
    return copy


def _start_the_same(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if two specs produce the same tasks, and these wait for the same answers."""
    return _run_the_same(one, other) and find_awaited_pages(one) == find_awaited_pages(other)


def _run_the_same(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if two specs produce the same tasks.

    Published ingress port numbers are ignored, because they can change without a restart. Changing
    a port's host IP does require new tasks, because each task's listening sockets depend on it.
    """
    ordered = copy_with(other)
    keep_entry_order(ordered, one)
    return (
        one.task == ordered.task
        and one.endpoint.mode == other.endpoint.mode
        and _task_ports(one) == _task_ports(other)
        and needs_ingress(one) == needs_ingress(other)
        and not _replaces_domain_port(one, other)
    )


def _replaces_domain_port(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if new tasks must prove a port before visitors lose the one that works."""
    first, second = set(list_awaited_ports(one)), set(list_awaited_ports(other))
    return bool(first - second and second - first)


def _task_ports(spec: api.ServiceSpec) -> list[tuple[int, int, int, int, str]]:
    return sorted(
        (
            port.protocol,
            port.target_port,
            port.publish_mode,
            0 if port.publish_mode == api.PUBLISH_MODE_INGRESS else port.published_port,
            address_of(port),
        )
        for port in spec.endpoint.ports
    )
