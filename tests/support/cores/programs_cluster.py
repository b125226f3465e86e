"""A SmallCluster with stacks, whose tasks behave as the names of their images say."""

from swarm import api
from swarm.client.operations.waiting.service_states import ServiceState
from swarm.manager.api.calls.views import service_view, task_view
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.scheduler.explain import why_no_node
from swarm.model.services.modes import is_per_node
from tests.support.cores.small_cluster import SECOND, SmallCluster

NEVER = {"condition": api.RESTART_CONDITION_NONE}


def service(name, image="runs", replicas=1, *, after="", port=0, update=None, **task):
    """Return a spec. `after` names a service that must complete first."""
    spec = SmallCluster.spec(replicas, image, **task)
    spec.annotations.name = name
    spec.task.container.health_is_advisory = image.startswith("sickens")
    spec.update.MergeFrom(api.UpdateConfig(parallelism=1, **update or {}))
    if after:
        spec.depends_on.add(service_name=after, condition=api.DEPENDENCY_CONDITION_COMPLETED)
    if port:
        spec.endpoint.ports.add(target_port=80, published_port=port)
    return spec


class ProgramsCluster(SmallCluster):
    """A cluster with one node, on which most images keep running.

    "crashes:10" fails after 10 s, "exits:10" completes then, and "sickens:10" becomes unhealthy.
    The check of "sickens:0" has never passed. "missing" is rejected.
    """

    def __init__(self) -> None:
        super().__init__()
        self._tracker = ProblemTracker()
        # Maps an image to another one, whose behaviour it has from now on.
        self.stand_ins: dict[str, str] = {}
        self.add_node("a")

    def deploy(self, name: str, *specs: api.ServiceSpec) -> None:
        request = api.DeployStackRequest(name=name, services=specs, prune=True)
        self.request(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])

    def obey(self, most: int = 10_000) -> int:
        for task in list(self.store.tasks()):
            verb, _, seconds = self._image_of(task).partition(":")
            is_due = self.now_ns >= task.running_at_ns + int(seconds or 0) * SECOND
            if task.status.state != api.TASK_STATE_RUNNING or not is_due:
                continue
            if verb == "crashes":
                self.report(task, api.TASK_STATE_FAILED)
            elif verb == "exits":
                self.report(task, api.TASK_STATE_COMPLETE)
            elif verb == "sickens" and not task.status.container.health:
                self.report(
                    task,
                    api.TASK_STATE_RUNNING,
                    health="unhealthy",
                    was_healthy=self._image_of(task) != "sickens:0",
                )
        return super().obey(most)

    def _next_state(self, task: api.Task) -> int | None:
        state = super()._next_state(task)
        return api.TASK_STATE_REJECTED if state and self._image_of(task) == "missing" else state

    def _image_of(self, task: api.Task) -> str:
        image = self.store.spec(task.service_id, task.revision).task.container.image
        return self.stand_ins.get(image, image)

    def problems(self) -> list[api.Problem]:
        list(self._tracker.refresh(self.store, self.now_ns))
        return self._tracker.list_problems()

    def states(self) -> list[ServiceState]:
        """Return all services as a client would read them."""
        states = []
        for row in self.store.services():
            view = service_view(row, self.store)
            nodes, demand = list(self.store.nodes()), demand_of(view.spec)
            if is_per_node(view.spec) or row.HasField("pending"):
                view.no_node = why_no_node(nodes, demand)
                view.constraints_unmet = not any(map(demand.meets_constraints, nodes))
            states.append(
                ServiceState(view, [task_view(t, self.store) for t in self.tasks(row.id)])
            )
        return states
