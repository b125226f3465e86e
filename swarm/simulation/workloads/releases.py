"""A simulated user who deploys releases of a stack whose web service waits for a migration."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.validate import stack_rollback
from swarm.simulation.invariants.releases import MIGRATION, STACK, release_of
from swarm.simulation.workloads import specs
from swarm.simulation.workloads.stack_user import StackUser
from swarm.simulation.world import control
from swarm.simulation.world.cluster import Cluster
from swarm.simulation.world.containers import BROKEN_IMAGE, JOB_IMAGE

_WEB = f"{STACK}_web"


class ReleaseUser(StackUser):
    """Deploys good releases, bad ones and earlier ones, rolls back, and ends with a good one."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, STACK)
        self._is_job = self._rng.random() < 0.5
        self._releases: list[list[api.ServiceSpec]] = []

    def run(self, until: float) -> control.Steps:
        rng, loop = self._rng, self._cluster.loop
        while loop.now < until:
            if self._releases and rng.random() < 0.4:
                services = rng.choice(self._releases[-2:])
                services[-1].replicated.replicas = rng.randint(0, 3)
            else:
                services = self._draw_release(failure_rate=0.3)
            yield from self._deploy_release(services)
            yield rng.expovariate(0.7)
            if rng.random() < 0.3:
                yield from self._roll_back()
                yield rng.expovariate(0.7)
        while self._caller.has_open_write:
            yield 0.2
        services = self._draw_release(failure_rate=0.0)
        while not isinstance((yield from self._deploy_release(services)), control.Done):
            yield 0.5

    def _draw_release(self, failure_rate: float) -> list[api.ServiceSpec]:
        rng = self._rng
        migration = self._draw_spec(MIGRATION, JOB_IMAGE, failure_rate)
        migration.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
        if self._is_job:
            migration.replicated_job.total_completions = 1
        else:
            migration.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
        web = self._draw_spec(_WEB, "image:0", failure_rate)
        web.replicated.replicas = rng.randint(1, 3)
        web.depends_on.add(service_name=MIGRATION, condition=api.DEPENDENCY_CONDITION_COMPLETED)
        if failure_rate:
            specs.draw_updates(rng, web, rolls_back=True)
            migration.update.failure_action = rng.choice(api.UpdateFailureAction.values())
        else:
            web.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
        if self._is_job:
            migration.ClearField("update")
        self._releases.append([migration, web])
        return [migration, web]

    def _draw_spec(self, name: str, image: str, failure_rate: float) -> api.ServiceSpec:
        spec = specs.new_spec(name, BROKEN_IMAGE if self._rng.random() < failure_rate else image)
        spec.task.container.labels[STACK] = str(len(self._releases) + 1)
        specs.draw_restart_delay(self._rng, spec)
        return spec

    def _deploy_release(self, services: list[api.ServiceSpec]) -> control.Steps:
        return self._deploy(services, release_of(services[0]))

    def _roll_back(self) -> control.Steps:
        request = api.RollbackStackRequest(name=STACK)

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            return stack_rollback.rollback(view, request, ids, now_ns, STACK)[0]

        return (yield from self._write(build, "rolls back"))
