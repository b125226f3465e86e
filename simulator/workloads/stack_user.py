"""The base of the simulated users who each deploy one stack."""

from collections.abc import Sequence

from simulator.invariants.rollbacks import check_deployment
from simulator.workloads.goal_steps import must_succeed
from simulator.world import control
from simulator.world.agent_checks import SECRET_MARK
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.store import Ids, View

_TIMEOUT_S = 5.0


class StackUser:
    def __init__(self, cluster: Cluster, stack_name: str) -> None:
        self._cluster = cluster
        self._name = stack_name
        self._rng = cluster.streams.of(stack_name)
        self._caller = control.Caller(cluster, stack_name, self._rng, _TIMEOUT_S)
        self._requests = 0

    def _deploy(
        self,
        services: list[api.ServiceSpec],
        *words: str,
        networks: Sequence[api.NetworkSpec] = (),
        data_from: str = "",
    ) -> control.Steps:
        request = api.DeployStackRequest(
            name=self._name, services=services, networks=networks, prune=True, data_from=data_from
        )
        for used in (one for spec in services for one in spec.task.container.secrets):
            secret = request.secrets.add(data=SECRET_MARK + used.file.name.encode())
            secret.annotations.name = used.secret_name

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            transaction, _ = stack.deploy(view, request, ids, now_ns, self._name)
            check_deployment(view, request, transaction)
            return transaction

        return self._write(must_succeed(build), "deploys", *words)

    def _write(self, build: control.Build, *words: str) -> control.Steps:
        """Send a request, and note it in the trace with `words`."""
        self._requests += 1
        request_id = f"{self._name}.{self._requests}"
        self._cluster.note(self._name, "client", *words, request_id)
        return (yield from self._caller.write(control.Change(request_id, build)))
