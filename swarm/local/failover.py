"""The quickstart's story: a web service survives the loss of the leader."""

from __future__ import annotations

import time

from swarm.local import cluster as clusters
from swarm.local.stage import Stage, port_flag
from swarm.model.images.reference import DEMO_NAME

MANAGERS, WORKERS = 3, 2
_REPLICAS = 3


class Failover:
    """Runs a web service, and kills the leader. A failed step raises LocalError."""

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

    def kill_leader(self) -> None:
        """Kill the leader, time the election and the tasks' return, and start it again."""
        lost = self._stage.wait_for_leader().name
        self._say("")
        self._say(f"{lost} is the leader. Now it is killed, with its agent and its tasks.")
        killed_at = clusters.kill(self._stage.cluster, [lost], daemon_only=False)
        successor = self._stage.wait_for_leader(besides=lost).name
        took_s = time.monotonic() - killed_at
        self._say(f"{successor} is the new leader after {took_s * 1000:.0f} ms.")
        self._stage.wait_running(self._service, _REPLICAS, without=[lost])
        took_s = time.monotonic() - killed_at
        self._say(f"All {_REPLICAS} tasks run on other nodes after {took_s:.1f} s.")
        self._show_running(lost)
        self._say("")
        self._say(f"Now {lost} is started again.")
        clusters.start(self._stage.cluster, [lost])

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
