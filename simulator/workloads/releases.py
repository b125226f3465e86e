"""A simulated user who deploys releases of a stack whose web service waits for a migration."""

from __future__ import annotations

from simulator.invariants.releases import MIGRATION, STACK, release_of
from simulator.invariants.rollbacks import check_target, list_targets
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
from simulator.world.containers import BROKEN_IMAGE, JOB_IMAGE
from simulator.world.sites import BROKEN_SITE
from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.stacks import releases, service_releases, stack, stack_rollback
from swarm.manager.core.store import Ids, View
from swarm.model.time.durations import NS_PER_SECOND

_WEB, _WORKER = f"{STACK}_web", f"{STACK}_worker"


class ReleaseUser(StackUser):
    """Deploys good releases, bad ones and earlier ones, rolls back, and ends with a good one.

    Some releases come from an update or a rollback of one service.
    """

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, STACK)
        self._is_job = self._rng.random() < 0.5
        self._site_rng = cluster.streams.of("sites")
        self._service_rng = cluster.streams.of("service releases")
        self._has_site = cluster.scenario.has_networks
        self._releases: list[list[api.ServiceSpec]] = []

    def run(self, until: float) -> control.Steps:
        for step in next_steps(self._cluster, STACK, self._rng, until):
            if step == "deployed":
                yield from self._deploy_release(self._draw_release(failure_rate=0.0))
                yield from self._await_result()
            elif step:
                yield from self._survive_bad_release()
            else:
                yield from self._act_randomly()
            while self._cluster.loop.now < until and self._service_rng.random() < 0.4:
                yield from self._change_service()
                yield self._service_rng.expovariate(0.7)
        while self._caller.has_open_write:
            yield 0.2
        services = self._draw_release(failure_rate=0.0)
        while not isinstance((yield from self._deploy_release(services)), control.Done):
            yield 0.5

    def _survive_bad_release(self) -> control.Steps:
        services = self._draw_release(failure_rate=0.1)
        broken = self._rng.choice(services)
        if self._has_site and self._site_rng.random() < 0.5:
            services[-1].task.container.labels[BROKEN_SITE] = ""
        else:
            broken.task.container.image = BROKEN_IMAGE
        yield from self._deploy_release(services)
        yield from self._await_result()
        if isinstance((yield from self._roll_back()), control.Refused):
            # The stack has lost its good releases to `stack rm`.
            yield from self._deploy_release(self._draw_release(failure_rate=0.0))
        yield from self._await_result()

    def _act_randomly(self) -> control.Steps:
        rng = self._rng
        if self._releases and rng.random() < 0.4:
            services = rng.choice(self._releases[-2:])
            services[-1].replicated.replicas = rng.randint(0, 3)
        else:
            services = self._draw_release(failure_rate=0.3)
        yield from self._deploy_release(services)
        yield rng.expovariate(0.7)
        if rng.random() < 0.3:
            yield from self._roll_back(to=rng.choice((0, rng.randint(1, len(self._releases)))))
            yield rng.expovariate(0.7)
        elif rng.random() < 0.3:
            yield from self._remove_stack()

    def _await_result(self) -> control.Steps:
        """Watch `stack history` until the newest release has succeeded or failed."""

        def has_result(view: View) -> bool:
            leader = self._cluster.leader()
            if leader is None or not view.releases_of(STACK):
                return True
            *_, newest = releases.history(view, STACK, leader.now_ns())
            if newest.release.result.state == api.RELEASE_STATE_SUCCEEDED:
                _check_running(view, newest.release)
            return newest.release.result.state != api.RELEASE_STATE_IN_PROGRESS

        yield from wait_for(self._cluster, has_result, timeout_s=8.0)
        yield self._rng.uniform(0.1, 0.5)

    def _draw_release(self, failure_rate: float) -> list[api.ServiceSpec]:
        rng = self._rng
        migration = self._draw_spec(MIGRATION, JOB_IMAGE, failure_rate)
        migration.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
        if self._is_job:
            migration.replicated_job.total_completions = 1
        web = self._draw_spec(_WEB, "image:0", failure_rate)
        web.replicated.replicas = rng.randint(1, 3)
        web.endpoint.ports.add(target_port=rng.choice((80, 81)))
        web.depends_on.add(service_name=MIGRATION, condition=api.DEPENDENCY_CONDITION_COMPLETED)
        if failure_rate:
            specs.draw_updates(rng, web, rolls_back=True)
            migration.update.failure_action = rng.choice(api.UpdateFailureAction.values())
        if self._is_job:
            migration.ClearField("update")
        # Each release has its own content of the secret, and only some have a worker.
        web.task.container.secrets.add(secret_name=f"{STACK}_key").file.name = release_of(web)
        if self._has_site:
            self._add_site(web, failure_rate)
        workers = [self._draw_spec(_WORKER, "image:0", 0.0)] if rng.random() < 0.3 else []
        self._releases.append([migration, *workers, web])
        return self._releases[-1]

    def _add_site(self, web: api.ServiceSpec, failure_rate: float) -> None:
        web.domains.add(name="releases.test", port=80)
        if self._site_rng.random() < 2 * failure_rate:
            web.task.container.labels[BROKEN_SITE] = ""

    def _draw_spec(self, name: str, image: str, failure_rate: float) -> api.ServiceSpec:
        spec = specs.new_spec(name, BROKEN_IMAGE if self._rng.random() < failure_rate else image)
        spec.task.container.labels[STACK] = str(len(self._releases) + 1)
        spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
        spec.update.monitor_ns = NS_PER_SECOND // 2
        specs.draw_restart_delay(self._rng, spec)
        return spec

    def _deploy_release(self, services: list[api.ServiceSpec]) -> control.Steps:
        return self._deploy(services, release_of(services[0]))

    def _remove_stack(self) -> control.Steps:
        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            return stack.remove(view, STACK, STACK)[0]

        def exists(view: View) -> bool:
            return view.service_by_name(_WEB) is not None

        return self._write(must_succeed(build, exists), "removes")

    def _change_service(self) -> control.Steps:
        """Do what `service update` or `service rollback` does."""
        rng = self._service_rng
        name, wants_rollback = rng.choice((_WEB, _WEB, _WORKER)), rng.random() < 0.4
        image = rng.choice(("image:0", "image:1", BROKEN_IMAGE))

        def build(view: View, _ids: Ids, now_ns: int) -> api.Transaction:
            row = resolve.service(view, name)
            request = api.UpdateServiceRequest(
                service_id=row.id, spec=view.current_spec(row.id), makes_release=True
            )
            request.rollback = wants_rollback
            request.spec.task.container.image = image
            transaction, number = service_releases.update(view, request, now_ns, STACK)
            _check_released(view, transaction, number)
            return transaction

        def is_valid(view: View) -> bool:
            row = view.service_by_name(name)
            if row is None or wants_rollback:
                return False
            return not row.held or view.current_spec(row.id).task.container.image != image

        return self._write(must_succeed(build, is_valid), "changes", name)

    def _roll_back(self, to: int = 0) -> control.Steps:
        request = api.RollbackStackRequest(name=STACK, to=to)

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            transaction, answer = stack_rollback.rollback(view, request, ids, now_ns, STACK)
            check_target(view, request, answer.rollback_to)
            return transaction

        def has_target(view: View) -> bool:
            kept = view.releases_of(STACK)
            if to:
                return any(one.number == to for one in kept)
            return bool(kept and list_targets({one.number: one for one in kept})[-1])

        return (yield from self._write(must_succeed(build, has_target), "rolls back"))


def _check_released(view: View, transaction: api.Transaction, number: int) -> None:
    """Raise Violation unless a new image makes a release, and the user is told its number."""
    created = [change.create for change in transaction.changes]
    if number != max(one.release.number for one in created):
        raise Violation(HAS_EFFECT, f"the transaction doesn't make release {number}")
    for row in (one.service_revision for one in created if one.HasField("service_revision")):
        old = view.current_spec(row.service_id)
        if not number and old.task.container.image != row.spec.task.container.image:
            raise Violation(HAS_EFFECT, f"a new image of {old.annotations.name} is no release")


def _check_running(view: View, release: api.Release) -> None:
    """Raise Violation unless the stack runs a release that has succeeded, or its original."""
    originals = (one for one in view.releases_of(STACK) if one.number == release.rollback_to)
    for entry in next(originals, release).services:
        wanted = view.spec(entry.service_id, entry.revision) or api.ServiceSpec()
        for task in running_tasks(view, entry.name) if wanted.depends_on else ():
            found = release_of(view.spec(task.service_id, task.revision) or api.ServiceSpec())
            if found != release_of(wanted) and wanted.replicated.replicas:
                raise Violation(HAS_EFFECT, f"{entry.name} runs version {found} in {release.id}")
