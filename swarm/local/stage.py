"""Demo helpers that print commands, run them and wait for them to take effect."""

from __future__ import annotations

import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TypeVar

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.names import hostnames
from swarm.local import addresses, members
from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster, LocalNode

T = TypeVar("T")

PORT = 8080
"""The first port that the demo service tries to publish."""
_PORTS_TRIED = 50
_POLL_S = 0.02
# Polling faster would slow down task startup, and the demo rounds its timings to 0.1 s anyway.
_TASKS_POLL_S = 0.1
_HTTP_TIMEOUT_S = 5.0


class Stage:
    """Runs demo steps on a local cluster and passes each line of output to `say`."""

    def __init__(self, cluster: LocalCluster, client: Client, say: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.client = client
        self.say = say

    def swarmctl(self, *words: str) -> None:
        """Run a swarmctl command and show it with its output. Raise LocalError if it fails."""
        self.say("")
        self.say(f"$ swarmctl {' '.join(words)}")
        done = subprocess.run(
            [sys.executable, "-P", "-m", "swarm.cli", *words],
            env={**os.environ, "SWARM_HOST": ",".join(self.cluster.hosts)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        for line in done.stdout.splitlines():
            self.say(line.rstrip())
        if done.returncode != 0:
            raise LocalError(f"swarmctl {words[0]}: {' '.join(done.stderr.split())}")

    def wait_for_leader(self, timeout_s: float = 15.0, besides: str = "") -> LocalNode:
        """Wait until a node other than `besides` is the leader. Raise LocalError on timeout."""

        def look() -> LocalNode | None:
            found = members.find_leader(self.cluster, self.client)
            return found if found is not None and found.name != besides else None

        return self._poll_until(look, timeout_s, "the cluster had no leader")

    def _running_on(self, service: str) -> list[str]:
        """Return the name of the node that hosts each of the service's running tasks."""
        service_id = self.client.services.get(service).service.id
        tasks = self.client.tasks.list(service_ids=[service_id])
        names = hostnames(self.client)
        return [
            names.get(view.task.node_id, "")
            for view in tasks
            if view.task.status.state == api.TASK_STATE_RUNNING
            and view.task.desired_state == api.TASK_STATE_RUNNING
        ]

    def wait_running(
        self, service: str, replicas: int, *, without: Collection[str] = (), timeout_s: float = 60.0
    ) -> None:
        """Wait until `replicas` tasks run on nodes that aren't in `without`.

        Raise LocalError on timeout.
        """

        def look() -> bool:
            nodes = [name for name in self._running_on(service) if name not in without]
            return len(nodes) >= replicas

        problem = f"{service} didn't have {replicas} running tasks"
        self._poll_until(look, timeout_s, problem, _TASKS_POLL_S)

    def fetch_page(self, url: str, timeout_s: float = 20.0) -> dict[str, str]:
        """Fetch the demo service's web page and parse its fields, such as the node name.

        Raise LocalError on timeout.
        """

        def get() -> dict[str, str]:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(url, timeout=_HTTP_TIMEOUT_S) as response:
                head = response.read().decode(errors="replace").partition("\n\n")[0]
            return dict(line.split(": ", 1) for line in head.splitlines() if ": " in line)

        return self._poll_until(get, timeout_s, f"{url} didn't answer")

    def published_port(self, service: str) -> int:
        view = self.client.services.get(service)
        return view.service.ports[0].published_port

    def _poll_until(
        self, look: Callable[[], T | None], timeout_s: float, problem: str, poll_s: float = _POLL_S
    ) -> T:
        deadline = time.monotonic() + timeout_s
        while True:
            with suppress(SwarmError, OSError):
                found = look()
                if found:
                    return found
            if time.monotonic() > deadline:
                raise LocalError(f"{problem} within {timeout_s:g} s")
            time.sleep(poll_s)


def port_flag(cluster: LocalCluster) -> str:
    """Return a --publish value with a port that is free on this machine."""
    for port in range(PORT, PORT + _PORTS_TRIED):
        if addresses.is_free(cluster.nodes[0].host, port):
            return f"{port}:8000"
    return "8000"
