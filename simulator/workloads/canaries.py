"""A simulated user who tries updates on canaries, and scales, promotes and aborts meanwhile."""

from __future__ import annotations

from simulator.violation import Violation
from simulator.workloads import specs
from simulator.workloads.goal_steps import (
    HAS_EFFECT,
    must_succeed,
    next_steps,
    running_tasks,
    wait_for,
)
from simulator.workloads.stack_user import StackUser
from simulator.world import control
from simulator.world.cluster import Cluster
from simulator.world.containers import BROKEN_IMAGE
from swarm import api
from swarm.manager.core.controlapi.stacks import canaries
from swarm.manager.core.store import Ids, View
from swarm.model.services.settings import CANARY, CANARY_PROMOTE_AFTER
from swarm.model.time.durations import NS_PER_SECOND

STACK = "canaries"
SERVICE = f"{STACK}_web"


class CanaryUser(StackUser):
    """Deploys a stack with one service, and ends with a good version that has no canary."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, STACK)

    def run(self, until: float) -> control.Steps:
        rng = self._rng
        spec = self._draw_version(failure_rate=0.0)
        yield from self._deploy([spec])
        for step in next_steps(self._cluster, STACK, rng, until):
            if step:
                spec = self._draw_version(failure_rate=0.0)
                yield from self._try_version(spec, promote=step != "aborted")
                continue
            yield rng.expovariate(0.8)
            action = rng.choice(("update", "update", "scale", "scale", "end"))
            if action == "end":
                yield from self._end_canary(promote=rng.random() < 0.5)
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

    def _try_version(self, spec: api.ServiceSpec, *, promote: bool) -> control.Steps:
        """Deploy a version and end its canary. Wait until it runs everywhere or nowhere."""
        cluster, version = self._cluster, spec.task.container.labels[STACK]
        spec.annotations.labels[CANARY_PROMOTE_AFTER.label] = "never"
        spec.update.monitor_ns = spec.rollback.monitor_ns = NS_PER_SECOND // 5

        def has_ended(view: View) -> bool:
            found = {_version_of(view, task.revision) for task in running_tasks(view, SERVICE)}
            return found == {version} if promote else bool(found) and version not in found

        yield from wait_for(cluster, lambda view: running_tasks(view, SERVICE), timeout_s=2.0)
        yield from self._deploy([spec])
        if (yield from wait_for(cluster, _has_running_canary)):
            outcome = yield from self._end_canary(promote=promote)
            if isinstance(outcome, control.Done) and (yield from wait_for(cluster, has_ended)):
                cluster.goals.reach(STACK, "promoted" if promote else "aborted")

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

    def _end_canary(self, *, promote: bool) -> control.Steps:
        requests = (api.EndCanariesRequest(service=SERVICE), api.EndCanariesRequest(stack=STACK))
        request = self._rng.choice(requests)
        request.promote = promote

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            transaction = canaries.end(view, request, ids, now_ns, STACK)[0]
            _check_ended(view, transaction, promote=promote)
            return transaction

        checked = must_succeed(build, _has_running_canary)
        return (yield from self._write(checked, "promotes" if promote else "aborts"))


def _check_ended(view: View, transaction: api.Transaction, *, promote: bool) -> None:
    """Raise Violation unless a promotion keeps the new version, and an abort restores the old."""
    row = _service_in(view)
    wanted = _version_of(view, row.revision if promote else row.stable_revision)
    found = _version_of(view, row.revision)
    for change in transaction.changes:
        found = change.create.service_revision.spec.task.container.labels.get(STACK, found)
        row = change.replace.service if change.replace.HasField("service") else row
    if found != wanted or row.HasField("canary"):
        raise Violation(HAS_EFFECT, f"the canary doesn't end with version {wanted}")


def _service_in(view: View) -> api.Service:
    return view.service_by_name(SERVICE) or api.Service()


def _has_running_canary(view: View) -> bool:
    return _service_in(view).canary.running_since_ns > 0


def _version_of(view: View, revision: int) -> str:
    spec = view.spec(_service_in(view).id, revision) or api.ServiceSpec()
    return spec.task.container.labels.get(STACK, "")
