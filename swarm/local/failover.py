"""The failover story, which the quickstart and `swarmctl local demo failover` both tell."""

from __future__ import annotations

import time

from swarm.local import cluster as clusters
from swarm.local.errors import LocalError
from swarm.local.record import MANAGER, LocalNode
from swarm.local.stage import Stage, port_flag
from swarm.local.writers import Writers
from swarm.model.images.reference import DEMO_NAME

MANAGERS, WORKERS = 3, 2
_REPLICAS = 3
_TAKEOVER_TIMEOUT_S = 30.0


class Failover:
    """Runs a web service, kills nodes and shows the recovery. A failed step raises LocalError."""

    def __init__(self, stage: Stage, service: str) -> None:
        self._stage = stage
        self._say = stage.say
        self._service = service
        # The URL at which the service has last answered.
        self.url = ""

    def create_service(self) -> None:
        self._stage.swarmctl(
            *("service", "create", "--quiet", "--name", self._service),
            *("--replicas", str(_REPLICAS), "-p", port_flag(self._stage.cluster), DEMO_NAME),
        )
        self._stage.wait_running(self._service, _REPLICAS)
        self._show_running()

    def kill_leader(self, writers: Writers | None = None) -> None:
        """Kill the leader and time the election, or the first change by `writers` after it."""
        leader = self._stage.wait_for_leader()
        moment = self._kill_node(leader, "is the leader")
        successor = self._stage.wait_for_leader(besides=leader.name)
        news, at = f"{successor.name} is the new leader", time.monotonic()
        if writers is not None:
            write = writers.first_after(moment, _TAKEOVER_TIMEOUT_S)
            if write is None:
                raise LocalError(f"no change was accepted within {_TAKEOVER_TIMEOUT_S:g} s")
            news, at = f"{news}. It accepted the first change", write.acknowledged
        self._say(f"{news} after {(at - moment) * 1000:.0f} ms.")
        self._show_recovery(leader, moment)

    def kill_worker(self) -> None:
        """Kill a node that runs a task. Prefer a worker, and avoid the leader."""
        self._stage.wait_running(self._service, _REPLICAS)
        names = self._stage.running_on(self._service)
        leader = self._stage.wait_for_leader().name
        busy = [node for node in self._stage.cluster.nodes if node.name in names]
        victim = min(busy, key=lambda node: (node.name == leader, node.role == MANAGER))
        self._show_recovery(victim, self._kill_node(victim, "runs a task"))

    def _kill_node(self, node: LocalNode, why: str) -> float:
        """Kill a node, and return the monotonic time at which its daemon was gone."""
        self._say("")
        self._say(f"{node.name} {why}. Now it is killed, with its agent and its tasks.")
        return clusters.kill(self._stage.cluster, [node.name], daemon_only=False)

    def _show_recovery(self, lost: LocalNode, moment: float) -> None:
        self._stage.wait_running(self._service, _REPLICAS, without=[lost.name])
        took_s = time.monotonic() - moment
        self._say(f"All {_REPLICAS} tasks run on other nodes after {took_s:.1f} s.")
        self._show_running(lost.name)
        self._say("")
        self._say(f"Now {lost.name} is started again.")
        clusters.start(self._stage.cluster, [lost.name])

    def _show_running(self, lost: str = "") -> None:
        """Show the service's tasks, and its page as a node other than `lost` serves it."""
        service = self._service
        self._stage.swarmctl("service", "ps", "--filter", "desired-state=running", service)
        node = next(node for node in reversed(self._stage.cluster.nodes) if node.name != lost)
        self.url = f"http://{node.host}:{self._stage.published_port(service)}/"
        said = self._stage.fetch_page(self.url)
        self._say("")
        self._say(f"{service}: {_REPLICAS} of {_REPLICAS} tasks are running")
        self._say(f"{self.url} answers: {service}.{said.get('slot')} on {said.get('node')}")
