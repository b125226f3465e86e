"""A simulated admin who enables the proxy, and a user who gives domains to all kinds of tasks."""

from __future__ import annotations

from simulator.invariants.quarantine import PROXY
from simulator.workloads import specs
from simulator.workloads.goal_steps import next_steps, running_tasks, wait_for
from simulator.workloads.stack_user import StackUser
from simulator.world import control
from simulator.world.agent_checks import PASSWORD_HASH
from simulator.world.cluster import Cluster
from simulator.world.containers import BROKEN_IMAGE
from simulator.world.loop import Running, Wait, spawn
from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, stack_rollback
from swarm.manager.core.store import Ids, View
from swarm.model.networks.proxy import PROXY_NETWORK

STACK = "domains"
SERVICES = (f"{STACK}_web", f"{STACK}_api")
_PATHS_BY_NAME = {
    "a.domains.test": ("", "/api"),
    "b.domains.test": ("/api",),
    "*.domains.test": ("",),
}
_NETWORKS = [
    api.NetworkSpec(
        annotations=api.Annotations(name=f"{STACK}_{kind}"), internal=kind == "internal"
    )
    for kind in ("open", "internal")
]


class ProxyAdmin(StackUser):
    """Deploys the network of the add-on https, and a service that stands for its proxy."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, PROXY.partition("_")[0])
        self._enabling: Running | None = None

    def prepare(self, workload: str, steps: control.Steps) -> control.Steps:
        """Take a workload's steps. If it may use domains, enable the add-on first."""
        has_sites = workload == "releases" and self._cluster.scenario.has_networks
        if has_sites or workload in ("sites", "users", STACK):
            self._enabling = self._enabling or spawn(self._cluster.loop, self._enable())
            yield Wait(self._enabling.done)
        yield from steps

    def _enable(self) -> control.Steps:
        network = api.NetworkSpec(annotations=api.Annotations(name=PROXY_NETWORK), internal=True)
        proxy = specs.new_spec(PROXY)
        proxy.replicated.replicas = 2
        proxy.task.networks.add(network_id=PROXY_NETWORK)
        proxy.endpoint.ports.add(published_port=443, target_port=443)
        # Without routers, users can only store their domains. No task with a domain can run.
        services = [proxy] if self._cluster.scenario.has_networks else []
        while not isinstance((yield from self._deploy(services, networks=[network])), control.Done):
            yield 0.5


class DomainUser(StackUser):
    """Moves domains and paths between two services, changes their ports, and rolls back."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, STACK)

    def run(self, until: float) -> control.Steps:
        for step in next_steps(self._cluster, STACK, self._rng, until):
            yield from self._deploy_version(may_fail=not step)
            if not step:
                yield self._rng.expovariate(0.5)
                if self._rng.random() < 0.5:
                    yield from self._write(self._draw_undoing(), "undoes")
            elif (yield from wait_for(self._cluster, lambda v: running_tasks(v, SERVICES[0]))):
                self._cluster.goals.reach(STACK, "ran")
        while self._caller.has_open_write:
            yield 0.2
        while not isinstance((yield from self._deploy_version(may_fail=False)), control.Done):
            yield 0.5

    def _draw_undoing(self) -> control.Build:
        """Return a rollback of the stack or of a service, or a service's removal."""
        name, kind = self._rng.choice(SERVICES), self._rng.randrange(4)

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            if kind < 2:
                to = max(0, releases.require_releases(view, STACK)[-1].number - 1)
                request = api.RollbackStackRequest(name=STACK, to=to)
                return stack_rollback.rollback(view, request, ids, now_ns, STACK)[0]
            key = resolve.service(view, name).id
            if kind == 2:
                return service.rollback(view, key, 0, now_ns, STACK)
            return objects.remove(view, api.Service, key, STACK)

        return build

    def _deploy_version(self, *, may_fail: bool) -> control.Steps:
        rng, services = self._rng, [specs.new_spec(name) for name in SERVICES]
        for spec in services:
            spec.replicated.replicas = rng.randint(1, 3)
            specs.draw_restart_delay(rng, spec)
            specs.draw_updates(rng, spec, rolls_back=may_fail)
            for network in rng.sample(_NETWORKS, rng.randint(0, 2)):
                spec.task.networks.add(network_id=network.annotations.name)
            if rng.random() < 0.3:
                spec.endpoint.ports.add(target_port=rng.choice((80, 82)), open=rng.random() < 0.8)
            elif rng.random() < 0.3:
                spec.endpoint.mode = api.ENDPOINT_MODE_DNSRR
            if not may_fail:
                spec.task.force_update = self._requests
                spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
            elif rng.random() < 0.3:
                spec.task.container.image = BROKEN_IMAGE
        for name, paths in _PATHS_BY_NAME.items():
            entries = [
                rng.choice(services).domains.add(
                    name=name, path=path, port=rng.choice((80, 80, 81))
                )
                for path in paths
            ]
            if rng.random() < 0.5:
                rng.choice(entries).passwords["anna"] = PASSWORD_HASH
            elif not may_fail or rng.random() < 0.8:
                for entry in entries:
                    entry.open = True
        for port in (one for spec in services for one in spec.endpoint.ports if not may_fail):
            port.open = True
        return self._deploy(services, networks=_NETWORKS)
