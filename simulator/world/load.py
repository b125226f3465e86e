"""The CPU load of simulated services, and the nodes' answers when the leader measures it."""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.store import View
from swarm.model.services.autoscaling import policy_of
from swarm.model.services.modes import replicas_of
from swarm.model.time.durations import NS_PER_SECOND

if TYPE_CHECKING:
    from simulator.world.cluster import Cluster

# While faults last, a service's load alternates between its base and its peak at this interval.
_SWING_S = 6.0
_SILENT_SHARE = 0.1


class Loads:
    """Gives each service a load curve in CPUs, which is constant once the faults have ended."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("samples")
        self._cpu_ns_by_task = Counter[str]()
        self._measured_at_by_task: dict[str, float] = {}

    def base_of(self, service_id: str) -> float:
        """Return the service's lowest load."""
        return self._cluster.streams.of(f"load/{service_id}").choice((0.5, 1.5, 1.5, 2.5))

    def measure_tasks(self, request: fx.MeasureLoad, view: View) -> ev.LoadMeasured:
        """Share each service's load among its replicas, and return the counters that arrive."""
        now = self._cluster.loop.now
        is_calm = now >= self._cluster.scenario.fault_period_s
        usages: list[api.TaskUsage] = []
        for service_id, tasks in request.tasks_by_service.items():
            service = view.service(service_id)
            spec = view.spec(service_id, service.revision) if service is not None else None
            if service is None or spec is None:
                continue
            load = self.base_of(service_id) + (0 if is_calm or now // _SWING_S % 2 else 3)
            share = load / max(1, replicas_of(service, spec))
            for task in tasks:
                elapsed_s = now - self._measured_at_by_task.get(task.id, now)
                self._measured_at_by_task[task.id] = now
                self._cpu_ns_by_task[task.id] += int(share * elapsed_s * NS_PER_SECOND)
                machine = self._cluster.machines.get(task.node_id)
                is_heard = is_calm or self._rng.random() >= _SILENT_SHARE
                if is_heard and machine is not None and machine.containers.is_running(task.id):
                    usage = api.TaskUsage(task_id=task.id, node_id=task.node_id)
                    usage.measured_at_ns = int(now * NS_PER_SECOND)
                    usage.cpu_total_ns = self._cpu_ns_by_task[task.id]
                    usages.append(usage)
        return ev.LoadMeasured(request.tasks_by_service, usages)

    def find_problem(self, service: api.Service, spec: api.ServiceSpec) -> str | None:
        """Return a message if an autoscaled service hasn't settled on what its base load needs."""
        policy, needed = policy_of(spec), math.ceil(self.base_of(service.id))
        if policy is None:
            return None
        found = (replicas_of(service, spec), service.needs_more_replicas)
        if found == (policy.clamp(needed), needed > policy.replicas_max):
            return None
        return f"service {service.name} is scaled to {found[0]}, and its load needs {needed}"
