"""A simulated user who tries updates on canaries, and scales, promotes and aborts meanwhile."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.validate import canaries
from swarm.model.settings import CANARY, CANARY_PROMOTE_AFTER
from swarm.simulation.workloads import specs
from swarm.simulation.workloads.stack_user import StackUser
from swarm.simulation.world import control
from swarm.simulation.world.cluster import Cluster
from swarm.simulation.world.containers import BROKEN_IMAGE

STACK = "canaries"
SERVICE = f"{STACK}_web"


class CanaryUser(StackUser):
    """Deploys a stack with one service, and ends with a good version that has no canary."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, STACK)

    def run(self, until: float) -> control.Steps:
        rng, loop = self._rng, self._cluster.loop
        spec = self._draw_version(failure_rate=0.0)
        yield from self._deploy([spec])
        while loop.now < until:
            yield rng.expovariate(0.8)
            action = rng.choice(("update", "update", "scale", "scale", "end"))
            if action == "end":
                yield from self._end_canary()
                continue
            if action == "update":
                spec = self._draw_version(failure_rate=0.2)
            else:
                spec.replicated.replicas = rng.randint(0, 5)
            yield from self._deploy([spec])
        while self._caller.has_open_write:
            yield 0.2
        spec = self._draw_version(failure_rate=0.0)
        spec.annotations.labels[CANARY.label] = "0"
        spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
        while not isinstance((yield from self._deploy([spec])), control.Done):
            yield 0.5

    def _draw_version(self, failure_rate: float) -> api.ServiceSpec:
        rng = self._rng
        spec = specs.new_spec(SERVICE)
        spec.annotations.labels[CANARY.label] = rng.choice(("1", "1", "2"))
        spec.annotations.labels[CANARY_PROMOTE_AFTER.label] = rng.choice(("never", "never", "1s"))
        spec.replicated.replicas = rng.randint(2, 4)
        if rng.random() < failure_rate:
            spec.task.container.image = BROKEN_IMAGE
        spec.task.container.labels[STACK] = str(self._requests)
        specs.draw_restart_delay(rng, spec)
        specs.draw_updates(rng, spec, rolls_back=True)
        return spec

    def _end_canary(self) -> control.Steps:
        requests = (api.EndCanariesRequest(service=SERVICE), api.EndCanariesRequest(stack=STACK))
        request = self._rng.choice(requests)
        request.promote = self._rng.random() < 0.5

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            return canaries.end(view, request, ids, now_ns, STACK)[0]

        return (yield from self._write(build, "promotes" if request.promote else "aborts"))
