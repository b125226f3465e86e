"""A small cluster that deploys good and bad releases of one stack, and the specs for it."""

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import (
    canaries,
    releases,
    service_releases,
    stack,
    stack_rollback,
)
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.requests import requests
from swarm.manager.core.store import Store
from swarm.model.services.tasks import is_terminal
from tests.support.cores.small_cluster import SmallCluster
from tests.support.users import ROOT

SUCCEEDED, FAILED = api.RELEASE_STATE_SUCCEEDED, api.RELEASE_STATE_FAILED


class ReleaseCluster(SmallCluster):
    """A cluster in which the image "bad" fails, and the service "migrate" exits."""

    def __init__(self) -> None:
        super().__init__()
        self.add_node("a")
        self.started: list[tuple[str, str]] = []
        # Tasks with these images are prepared, but never begin to run.
        self.stuck_images: set[str] = set()

    def submit(self, transaction: api.Transaction) -> None:
        transaction = next(
            requests.commit("", lambda: self.store, lambda: transaction, ROOT, self.now_ns)
        )
        applied = self.apply([transaction])
        assert applied.results[0].code == api.RESULT_OK, applied.results
        self.commit(self.handle(applied.changes))

    def deploy(self, *specs, seconds=20, **fields) -> None:
        request = api.DeployStackRequest(name="shop", services=specs, **fields)
        self.submit(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])
        self.pass_time(seconds)

    def rollback(self, **fields) -> api.RollbackStackResponse:
        request = api.RollbackStackRequest(name="shop", **fields)
        transaction, answer = stack_rollback.rollback(
            self.store, request, self.ids, self.now_ns, "ben"
        )
        self.submit(transaction)
        self.pass_time(20)
        return answer

    def update(self, new: api.ServiceSpec) -> None:
        row = self.store.service_by_name(new.annotations.name)
        new.annotations.labels.update(self.store.spec(row.id, row.revision).annotations.labels)
        self.submit(service.update(self.store, row.id, 0, new, "ann"))
        self.pass_time(20)

    def change_service(self, name: str, image: str = "", replicas: int = 0, **fields) -> int:
        """Do what `swarmctl service update` does, and return the number of its release."""
        row = self.store.service_by_name(name)
        asked = api.UpdateServiceRequest(
            service_id=row.id, spec=self.store.current_spec(row.id), makes_release=True, **fields
        )
        asked.spec.task.container.image = image or asked.spec.task.container.image
        if replicas:
            asked.spec.replicated.replicas = replicas
        transaction, release = service_releases.update(self.store, asked, self.now_ns, "ann")
        self.submit(transaction)
        self.pass_time(20)
        return release

    def remove(self, row) -> None:
        self.submit(objects.remove(self.store, type(row), row.id, "ann"))

    def report(self, task: api.Task, state: int, *args, **options) -> None:
        if task.status.state < task.desired_state == api.TASK_STATE_RUNNING:
            self.started.append((task.service_name, self.image_of(task)))
        super().report(task, state, *args, **options)

    def _next_state(self, task: api.Task) -> int | None:
        state = super()._next_state(task)
        if state != api.TASK_STATE_RUNNING:
            return state
        if self.image_of(task) in self.stuck_images:
            return None
        if self.image_of(task) == "bad":
            return api.TASK_STATE_FAILED
        return api.TASK_STATE_COMPLETE if task.service_name == "migrate" else state

    def image_of(self, task: api.Task) -> str:
        return self.store.spec(task.service_id, task.revision).task.container.image

    def images(self) -> dict[str, str]:
        running = (t for t in self.store.tasks() if t.running_at_ns and not is_terminal(t))
        return {task.service_name: self.image_of(task) for task in running}

    def explain(self, name: str) -> api.ExplainResponse:
        return explain(self.store, api.ExplainRequest(service=name), self.now_ns)

    def plan(self, **change) -> api.PlanResponse:
        copy = Store.from_image(self.store.snapshot(0, 0, api.ConfState()))
        return plan(copy, [api.PlannedChange(**change)], self.ids, self.now_ns)

    def results(self) -> dict[int, int]:
        found = releases.history(self.store, "shop", self.now_ns)
        return {view.release.number: view.release.result.state for view in found}


def spec(name, image="v1", replicas=1, **fields) -> api.ServiceSpec:
    made = api.ServiceSpec(annotations=api.Annotations(name=name), **fields)
    made.task.container.image = image
    made.replicated.replicas = replicas
    return made


def with_migration(image, job_image=None, *, as_job=True) -> list[api.ServiceSpec]:
    migrate = spec("migrate", job_image or image)
    migrate.task.restart.condition = api.RESTART_CONDITION_NONE
    if as_job:
        migrate.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    needs = api.ServiceDependency(
        service_name="migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED
    )
    return [spec("db"), migrate, spec("web", image, depends_on=[needs])]


def reason(shop: ReleaseCluster) -> str:
    return list(releases.history(shop.store, "shop", shop.now_ns))[-1].release.result.reason


def web(image, replicas=6, canary=1, name="web", labels=(), **fields) -> api.ServiceSpec:
    made = spec(name, image, replicas, **fields)
    made.annotations.labels.update({"swarm.canary": str(canary), **dict(labels)})
    return made


class CanaryCluster(ReleaseCluster):
    def row(self, name="web") -> api.Service:
        return self.store.service_by_name(name)

    def versions(self, name="web") -> list[str]:
        return sorted(map(self.image_of, self.running(self.row(name).id)))

    def canary(self) -> api.Task:
        (task,) = (t for t in self.running(self.row().id) if t.slot in self.row().canary.slots)
        return task

    def problems(self) -> list[api.Problem]:
        return problems_of_service(self.store, self.row(), self.now_ns)

    def end(self, **fields) -> api.EndCanariesResponse:
        request = api.EndCanariesRequest(**fields)
        transaction, answer = canaries.end(self.store, request, self.ids, self.now_ns, "ben")
        self.submit(transaction)
        self.pass_time(20)
        return answer


def job(schedule="* * * * *", image="v1", total=1, **settings: str) -> api.ServiceSpec:
    spec = SmallCluster.spec(image=image)
    spec.annotations.name = "job"
    spec.annotations.labels["swarm.schedule"] = schedule
    for name, value in settings.items():
        spec.annotations.labels[f"swarm.schedule.{name.replace('_', '-')}"] = value
    if total is None:
        spec.global_job.SetInParent()
    else:
        spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=total))
    return spec
