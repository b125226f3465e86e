"""Gather from the store what `swarm.model.services.health` needs to judge a service."""

from swarm import api
from swarm.manager.core.orchestrator.updates.depends_on import is_migration
from swarm.manager.core.scheduler.demand import demand_with_image
from swarm.manager.core.scheduler.explain import why_no_node
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.store import View, is_down
from swarm.model.services.health import Criteria
from swarm.model.services.modes import is_per_node
from swarm.model.services.schedules import acting_revision
from swarm.model.services.tasks import has_failed, is_desired_running


def criteria_of(view: View, service: api.Service, now_ns: int) -> Criteria:
    shown = api.ServiceView(service=service, spec=view.spec(service.id, acting_revision(service)))
    if is_global_without_tasks(view, service):
        nodes, demand = list(view.nodes()), demand_with_image(view, shown.spec)
        shown.no_node = why_no_node(nodes, demand)
        shown.constraints_unmet = not any(map(demand.meets_constraints, nodes))
    return Criteria(
        shown,
        now_ns,
        is_node_down=lambda task: is_on_down_node(view, task),
        is_left_as_is=lambda task: is_left_as_is(view, task),
        is_awaited=is_migration(view, service),
    )


def is_global_without_tasks(view: View, service: api.Service) -> bool:
    """Return True if the service is global, and no node that is up gets its newest spec."""
    spec = view.spec(service.id, service.revision)
    if spec is None or not is_per_node(spec):
        return False
    desired = filter(is_desired_running, view.tasks_of_service(service.id))
    return all(is_on_down_node(view, task) or is_left_as_is(view, task) for task in desired)


def is_on_down_node(view: View, task: api.Task) -> bool:
    return bool(task.node_id) and is_down(view.node(task.node_id))


def is_left_as_is(view: View, task: api.Task) -> bool:
    """Return True if a global task is outdated or has failed, but its node can take no new one."""
    service = view.service(task.service_id)
    if task.slot or service is None:
        return False
    if task.revision == service.task_revision and not has_failed(task):
        return False
    node = view.node(task.node_id)
    demand = demand_with_image(view, view.spec(service.id, service.task_revision))
    return node is not None and why_unfit(node, demand) is not None
