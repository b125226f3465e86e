"""A simulated user who updates a web server and its worker, and names no order."""

from __future__ import annotations

from simulator.scenario import POISON
from simulator.workloads import specs
from simulator.workloads.goal_steps import next_steps, running_tasks, wait_for
from simulator.workloads.stack_user import StackUser
from simulator.world import control
from simulator.world.cluster import Cluster
from simulator.world.containers import BROKEN_IMAGE
from swarm import api
from swarm.manager.core.store import View
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.stacks.project_files import COPY_FOLDER, PATH_LABEL, files_image_name
from swarm.model.time.durations import NS_PER_SECOND

STACK = "sites"
SERVICES = _WEB, _WORKER = f"{STACK}_web", f"{STACK}_worker"


class SiteUser(StackUser):
    """The two services share uploads, a database or nothing."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, STACK)
        self._volume = self._rng.choice(("", "uploads", "database"))

    def run(self, until: float) -> control.Steps:
        for step in next_steps(self._cluster, STACK, self._rng, until):
            yield from self._deploy(self._draw_version(is_plain=bool(step)))
            if not step:
                yield self._rng.expovariate(0.5)
            elif (yield from wait_for(self._cluster, _is_updated, 5)):
                self._cluster.goals.reach(STACK, "updated")
        while self._caller.has_open_write:
            yield 0.2
        last = self._draw_version(is_plain=True)
        while not isinstance((yield from self._deploy(last)), control.Done):
            yield 0.5
        # A service stays in quarantine if an injected error hits its rollback.
        can_roll_back = POISON not in self._cluster.scenario.faults
        if self._volume and can_roll_back and (yield from wait_for(self._cluster, _is_at_rest)):
            # The old task keeps running during this release, and must get its files back.
            broken = self._draw_version(is_plain=True)
            broken[0].task.container.image = BROKEN_IMAGE
            broken[0].update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
            yield from self._deploy([broken[0], last[1]])

    def _draw_version(self, *, is_plain: bool) -> list[api.ServiceSpec]:
        """Return the two specs. Unless they are plain, the web server may fail or lack room."""
        rng, web, worker = self._rng, specs.new_spec(_WEB), specs.new_spec(_WORKER)
        for spec in (web, worker):
            spec.task.container.labels[STACK] = str(self._requests)
            spec.task.restart.delay_ns = spec.update.monitor_ns = NS_PER_SECOND // 5
            spec.update.parallelism = 1
            spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
            if self._volume:
                mounts = spec.task.container.mounts
                mounts.add(type=api.MOUNT_TYPE_VOLUME, source=self._volume, target="/data")
        if self._volume:
            image = f"{files_image_name(STACK, './data')}@sha256:{self._requests:064x}"
            web.task.container.mounts[0].volume_labels[PATH_LABEL] = "./data"
            kind, target = api.MOUNT_TYPE_IMAGE, f"{COPY_FOLDER}/data"
            web.task.container.mounts.add(type=kind, source=image, target=target, read_only=True)
        web.domains.add(name="web.sites.test", port=80)
        if self._volume == "uploads":
            web.annotations.labels[MULTI_WRITER.label] = "true"
        web.task.container.health_check.test[:] = ("CMD", "true")
        if rng.random() < 0.5:
            specs.add_advisory_check(web)
        web.replicated.replicas = 1 if self._volume else rng.randint(1, 2)
        if not is_plain:
            web.update.failure_action = rng.choice(api.UpdateFailureAction.values())
            web.task.placement.max_replicas_per_node = rng.choice((0, 0, 1))
            web.task.resources.reservations.nano_cpus = rng.choice((0, 0, 3 * specs.CPU))
            if rng.random() < 0.2:
                web.task.container.image = BROKEN_IMAGE
        return [web, worker]


def _is_at_rest(view: View) -> bool:
    web = view.service_by_name(_WEB) or api.Service()
    return {task.revision for task in running_tasks(view, _WEB)} == {web.task_revision}


def _is_updated(view: View) -> bool:
    return any(task.by_update for task in running_tasks(view, _WEB))
