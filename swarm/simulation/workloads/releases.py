"""A simulated user who deploys releases of a stack whose web service waits for a migration."""

from __future__ import annotations

from collections.abc import Callable

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.validate import stack, stack_rollback
from swarm.model.units import NS_PER_SECOND
from swarm.simulation.invariants.releases import MIGRATION, STACK, release_of
from swarm.simulation.workloads import specs
from swarm.simulation.world import control
from swarm.simulation.world.cluster import Cluster
from swarm.simulation.world.containers import BROKEN_IMAGE, JOB_IMAGE

_WEB = f"{STACK}_web"
_TIMEOUT_S = 5.0


class ReleaseUser:
    """Deploys good releases, bad ones and earlier ones, rolls back, and ends with a good one."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("releases")
        self._caller = control.Caller(cluster, STACK, self._rng, _TIMEOUT_S)
        self._is_job = self._rng.random() < 0.5
        self._releases: list[list[api.ServiceSpec]] = []
        self._requests = 0
        # An unanswered request may still take effect until this time.
        self._late_until = 0.0

    def run(self, until: float) -> control.Steps:
        rng, loop = self._rng, self._cluster.loop
        while loop.now < until:
            if self._releases and rng.random() < 0.4:
                services = rng.choice(self._releases[-2:])
                services[-1].replicated.replicas = rng.randint(0, 3)
            else:
                services = self._draw_release(failure_rate=0.3)
            yield from self._deploy(services)
            yield rng.expovariate(0.7)
            if rng.random() < 0.3:
                yield from self._roll_back()
                yield rng.expovariate(0.7)
        yield max(0.0, self._late_until - loop.now)
        services = self._draw_release(failure_rate=0.0)
        while not isinstance((yield from self._deploy(services)), control.Done):
            yield 0.5

    def _draw_release(self, failure_rate: float) -> list[api.ServiceSpec]:
        rng = self._rng
        migration = self._draw_spec(MIGRATION, JOB_IMAGE, failure_rate)
        migration.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
        if self._is_job:
            migration.replicated_job.total_completions = 1
        else:
            migration.replicated.replicas = 1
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
        spec = api.ServiceSpec(annotations=api.Annotations(name=name))
        container = spec.task.container
        container.image = BROKEN_IMAGE if self._rng.random() < failure_rate else image
        container.labels[STACK] = str(len(self._releases) + 1)
        container.stop_grace_period_ns = NS_PER_SECOND
        specs.draw_restart_delay(self._rng, spec)
        return spec

    def _deploy(self, services: list[api.ServiceSpec]) -> control.Steps:
        request = api.DeployStackRequest(name=STACK, services=services)

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            return stack.deploy(view, request, ids, STACK)[0]

        return (yield from self._write(build, "deploys", release_of(services[0])))

    def _roll_back(self) -> control.Steps:
        request = api.RollbackStackRequest(name=STACK)

        def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
            return stack_rollback.rollback(view, request, ids, STACK)[0]

        return (yield from self._write(build, "rolls back"))

    def _write(
        self, build: Callable[[View, Ids, int], api.Transaction], *words: str
    ) -> control.Steps:
        self._requests += 1
        request_id = f"{STACK}.{self._requests}"
        self._cluster.note(STACK, "client", *words, request_id)
        outcome = yield from self._caller.write(control.Change(request_id, build))
        if isinstance(outcome, control.NotKnown):
            self._late_until = self._cluster.loop.now + control.DEADLINE_S
        return outcome
