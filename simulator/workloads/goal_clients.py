"""Simulated users who take the steps that the random clients have missed."""

from __future__ import annotations

from simulator.invariants import CheckedCluster
from simulator.workloads import specs
from simulator.workloads.client import RESERVED_PREFIX, Client
from simulator.workloads.goal_steps import OVERTIME_S, running_tasks, wait_for
from simulator.workloads.inspections import inspect_cluster
from simulator.world import control
from simulator.world.containers import BROKEN_IMAGE, DATA_PATH, DATABASE_IMAGE
from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.store import Ids, View
from swarm.model.messages import copy_with
from swarm.model.services import settings
from swarm.model.time.durations import NS_PER_SECOND

# The clients of these users are numbered from here.
_FIRST_CLIENT = 100
_DRAWS_MAX = 10
CLIENT_WORKLOADS = (
    *("scaling", "updates", "rollbacks", "removals", "global_services", "jobs", "schedules"),
    *("runs", "volumes", "secrets", "ports", "placement", "reservations", "health_checks"),
    *("drains", "refusals", "inspections", "networks", "long_stops", "rebalancing", "autoscaling"),
)
# The last changes of the nodes must wait for the users of these workloads.
_CHANGING_NODES = ("drains", "rebalancing")


class GoalClient(Client):
    """Reaches one workload's goal with a small service that no other client changes."""

    def __init__(self, cluster: CheckedCluster, workload: str) -> None:
        super().__init__(cluster, _FIRST_CLIENT + CLIENT_WORKLOADS.index(workload))
        self._workload = workload
        self._switched_on = frozenset({workload})
        self._missing = cluster.goals.missing(workload)
        self._service_name = ""
        self.changes_nodes = workload in _CHANGING_NODES

    def run(self, until: float) -> control.Steps:
        yield until * self._rng.uniform(0.7, 1.0)
        while self._missing and self._cluster.loop.now < until + OVERTIME_S / 2:
            self._service_name = f"{RESERVED_PREFIX}{self._cluster.new_number()}"
            if self._workload == "refusals":
                yield from self._send_doomed()
            elif self._workload == "inspections":
                yield from inspect_cluster(self._cluster.leader(), self._rng)
            elif self._workload == "secrets" and "ran" not in self._missing:
                yield from self._change_files()
            elif self._workload == "networks":
                yield from self._try_network()
            else:
                yield from self._try_service()
            yield 0.3
        while self.busy:
            yield 0.2
        self.changes_nodes = False

    def _try_service(self) -> control.Steps:
        if self._workload == "secrets":
            yield from self._change_files()
        spec = self._draw_spec()
        outcome = yield from self.create_service(copy_with(spec))
        if isinstance(outcome, control.Done) and (tasks := (yield from self._await_tasks())):
            yield from self._use_service(spec, tasks[0])
        yield from self._remove_own()

    def _try_network(self) -> control.Steps:
        spec = api.NetworkSpec(annotations=api.Annotations(name=self._service_name))

        def remove(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            row = resolve.find_object(view, api.Network, spec.annotations.name)
            return networks.remove(view, row.id, self.name)

        yield from self.write(
            "creates a network", lambda view, ids, _: networks.create(view, spec, ids, self.name)
        )
        yield from self._try_service()
        yield self._rng.uniform(0.0, 1.5)
        yield from self.write("removes a network", remove, removes=True)

    def _draw_spec(self) -> api.ServiceSpec:
        rng, spec = self._rng, specs.new_spec(self._service_name)
        specs.draw_restart_delay(rng, spec)
        specs.draw_updates(rng, spec, rolls_back=True)
        spec.update.monitor_ns = spec.rollback.monitor_ns = NS_PER_SECOND // 2
        labels = spec.annotations.labels
        match self._workload:
            case "scaling" | "updates" | "rollbacks" | "removals" | "drains":
                spec.replicated.replicas = rng.randint(1, 2)
            case "volumes":
                spec.update.order = spec.rollback.order = api.UPDATE_ORDER_STOP_FIRST
                if rng.random() < 0.5:
                    spec.task.container.image = DATABASE_IMAGE
                else:
                    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, target=DATA_PATH)
            case "rebalancing":
                spec.replicated.replicas = len(self._cluster.machines)
                labels[settings.REBALANCE.label] = "true"
            case "autoscaling":
                labels[settings.AUTOSCALE_CPU.label], labels[settings.AUTOSCALE_MAX.label] = (
                    "1",
                    "4",
                )
                labels[settings.AUTOSCALE_MIN.label] = "1" if "scaled up" in self._missing else "4"
                labels[settings.AUTOSCALE_DOWN_AFTER.label] = "0"
            case "networks":
                spec.task.networks.add(network_id=self._service_name)
            case "runs":
                specs.draw_run(rng, spec)
            case _:
                # A draw often leaves its part out.
                plain = copy_with(spec)
                for _ in range(_DRAWS_MAX):
                    if spec == plain:
                        self._draw_parts(spec, [self._workload])
        return spec

    def _use_service(self, spec: api.ServiceSpec, task: api.Task) -> control.Steps:
        match self._workload:
            case "scaling":
                yield from self.scale_named(self._service_name, 3)
                yield from self._await_step("scaled up")
                yield from self.scale_named(self._service_name, self._rng.randint(0, 1))
            case "updates":
                yield from self._set_image("image:1")
            case "jobs":
                yield from self._await_step("completed")
                yield from self._set_image(spec.task.container.image)
            case "rollbacks":
                yield from self._set_image(BROKEN_IMAGE)
                if spec.update.failure_action != api.UPDATE_FAILURE_ACTION_ROLLBACK:
                    yield self._rng.uniform(1.0, 2.0)
                    yield from self._roll_back(task.service_id)
            case "drains" | "rebalancing":
                yield from self._bounce_node(task.node_id, drained_s=1.5)
            case "removals" | "long_stops":
                yield from self._remove_own()
            case "volumes":
                return (yield from self._use_anonymous_volume(spec, task))
            case "autoscaling":
                yield from self.update_named(self._service_name, _lower_minimum)
            case "runs" | "schedules":
                pass
            case _:
                return None
        for step in self._missing[:1]:
            yield from self._await_step(step)
        return None

    def _use_anonymous_volume(self, spec: api.ServiceSpec, first: api.Task) -> control.Steps:
        """Create the service again, which must find its data. Then remove it, and its volume."""
        yield from self._remove_own()
        yield self._rng.uniform(0.0, 2.0)
        yield from self.create_service(spec)
        for task in (yield from self._await_tasks()) or ():
            disk = self._cluster.machine_of(task.node_id).containers
            written = disk.written_by(task.id) if task.id in disk.by_task else ()
            if task.service_id != first.service_id and any(first.id in v.rows for v in written):
                self._cluster.goals.reach("volumes", "inherited")
        yield from self._remove_own()
        yield 1.5
        yield from self.remove_volumes()

    def _set_image(self, image: str) -> control.Steps:
        def change(spec: api.ServiceSpec) -> api.ServiceSpec:
            changed = copy_with(spec)
            changed.task.container.image = image
            return changed

        return self.update_named(self._service_name, change)

    def _remove_own(self) -> control.Steps:
        while self.busy or not isinstance(
            (yield from self.remove_named(self._service_name)), control.Done
        ):
            yield 0.2

    def _await_tasks(self) -> control.Steps:
        return wait_for(self._cluster, lambda view: running_tasks(view, self._service_name))

    def _await_step(self, step: str) -> control.Steps:
        return wait_for(self._cluster, lambda _: step not in self._missing)


def _lower_minimum(spec: api.ServiceSpec) -> api.ServiceSpec:
    changed = copy_with(spec)
    changed.annotations.labels[settings.AUTOSCALE_MIN.label] = "1"
    return changed
