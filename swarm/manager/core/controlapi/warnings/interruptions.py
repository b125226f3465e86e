"""Tell a user if an update will leave a site without a task."""

from collections.abc import Collection, Iterable, Iterator

from swarm import api
from swarm.manager.core.allocator.revision import run_the_same
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.data.writers import SHARING_HINT, exclusive_mounts
from swarm.manager.core.orchestrator.updates.depends_on import is_migration
from swarm.manager.core.orchestrator.updates.order import why_stop_first
from swarm.manager.core.orchestrator.updates.update_status import config_of
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.scheduler.filters import first_rejection, why_unfit
from swarm.manager.core.scheduler.nodes import count_nodes
from swarm.manager.core.store import Draft, View
from swarm.model.networks.ports import is_server
from swarm.model.services.modes import is_job, is_scaled_to_zero
from swarm.model.services.tasks import data_of
from swarm.model.stacks.stacks import COMPOSE_LABEL, stack_of
from swarm.model.text import join_names

_WRITER_HINT = (
    " That is refused for a service that writes to a volume, because it destroys a database. "
    f"{SHARING_HINT}"
)
_NO_ROOM = (
    "no node has room for a second task. To avoid that, lower its reservations, or allow more "
    "replicas per node"
)


def warn_of_interruptions(view: View, transaction: api.Transaction) -> Iterator[str]:
    """Yield the warnings for a transaction that hasn't been applied yet."""
    updates = [row for row in new_revisions(transaction) if view.service(row.service_id)]
    sites = [row for row in updates if row.spec.domains]
    others = [row for row in updates if _may_need_order(view, row)]
    after = _apply_to_services(view, transaction) if sites or others else view
    for row in sites:
        old = {domain.name for domain in view.current_spec(row.service_id).domains}
        kept = [domain.name for domain in row.spec.domains if domain.port and domain.name in old]
        service = after.service(row.service_id)
        if service and _replaces_tasks(after, service, row.spec):
            yield from _describe_gap(after, service, row.spec, kept)
    services = ((after.service(row.service_id), row.spec) for row in others)
    replaced = ((one, spec) for one, spec in services if one and _replaces_tasks(after, one, spec))
    if stopped := [spec for one, spec in replaced if _why_interrupted(after, one, spec)]:
        names = join_names([spec.annotations.name for spec in stopped])
        has_writer = any(exclusive_mounts(view, spec) for spec in stopped)
        yield (
            f"An update of {names} stops the old container first, so clients see a gap. To avoid "
            "that for a web server or a proxy, add `deploy: {update_config: {order: start-first}}`."
            + (_WRITER_HINT if has_writer else "")
        )


def list_gaps(view: View, services: Iterable[api.Service]) -> Iterator[str]:
    """Yield a warning for each of the services whose site any update would interrupt."""
    for service in services:
        spec = view.current_spec(service.id)
        yield from _describe_gap(
            view, service, spec, [one.name for one in spec.domains if one.port]
        )


def _describe_gap(
    view: View, service: api.Service, spec: api.ServiceSpec, domains: Collection[str]
) -> Iterator[str]:
    if domains and (reason := _why_interrupted(view, service, spec)):
        yield f"An update of {service.name} interrupts {min(domains)}, because {reason}."


def _may_need_order(view: View, row: api.ServiceRevision) -> bool:
    """Return True at the first update that stops a Compose file's server, or a service behind it.

    A task may have started first until now, because it had a domain.
    """
    spec, service = row.spec, view.service(row.service_id)
    labels = spec.annotations.labels
    if not service or COMPOSE_LABEL not in labels or is_job(spec) or is_migration(view, service):
        return False
    if spec.update.HasField("order") or spec.domains:
        return False
    started_first = any(task.starts_first for task in view.running_tasks(service.id))
    if (service.task_revision > 1 or service.update.started_at_ns) and not started_first:
        return False
    specs = (view.current_spec(one.id) for one in view.services_of_stack(stack_of(labels)))
    # A proxy without `depends_on` may send its requests to any service.
    return is_server(spec) or any(
        not server.depends_on or any(one.service_name == service.name for one in server.depends_on)
        for server in filter(is_server, specs)
    )


def _apply_to_services(view: View, transaction: api.Transaction) -> View:
    draft = Draft(view)
    for change in transaction.changes:
        if change.create.HasField("service_revision"):
            draft.create(change.create.service_revision)
        elif change.create.HasField("service"):
            draft.create(change.create.service)
        elif change.replace.HasField("service"):
            draft.replace(change.replace.service)
        elif change.delete.table == api.TABLE_SERVICE:
            draft.delete(api.TABLE_SERVICE, change.delete.id)
    return draft


def _replaces_tasks(view: View, service: api.Service, spec: api.ServiceSpec) -> bool:
    revisions = {task.revision for task in view.running_tasks(service.id)}
    if not revisions or service.task_revision in revisions:
        return False
    # If only the placement changes, the tasks may stay.
    return not any(
        run_the_same(view.spec(service.id, number) or spec, spec) for number in revisions
    )


def _why_interrupted(view: View, service: api.Service, spec: api.ServiceSpec) -> str:
    config, tasks = config_of(service, spec), view.running_tasks(service.id)
    # A crashed service is judged by its last task. Otherwise its advice would be printed again.
    tasks = tasks or [task for task in view.tasks_of_service(service.id) if task.running_at_ns][-1:]
    is_in_turns = 0 < config.parallelism < len(tasks) or service.HasField("canary")
    is_start_first = config.order == api.UPDATE_ORDER_START_FIRST
    if not tasks or is_in_turns or is_start_first or is_scaled_to_zero(spec):
        return ""
    old = tasks[0]
    reason = why_stop_first(view, service, old, old.status)
    return reason or ("" if _has_room(view, old, spec) else _NO_ROOM)


def _has_room(view: View, old: api.Task, spec: api.ServiceSpec) -> bool:
    """Return False if a successor would need the room of `old`."""
    demand, home = demand_of(spec), view.node(old.node_id)
    if not demand.takes_room or home is None or why_unfit(home, demand) is not None:
        return True
    nodes = [home] if data_of(old) or not old.slot else view.nodes()
    return any(
        first_rejection(info, old.service_id, demand) is None
        for node in nodes
        if why_unfit(node, demand) is None
        for info in count_nodes(view, [node])
    )
