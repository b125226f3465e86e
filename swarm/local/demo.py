"""The quickstart's story: a web service survives the loss of the leader."""

from __future__ import annotations

import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.names import hostnames
from swarm.local import addresses
from swarm.local import cluster as clusters
from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster
from swarm.model.images.reference import DEMO_NAME
from swarm.model.quoting import join_words

T = TypeVar("T")

SERVICE = "web"
_REPLICAS = 3
# This is the first port that the service tries to publish.
_PORT = 8080
_PORTS_TRIED = 50
_POLL_S = 0.02
# Polling faster would slow down task startup, and the demo rounds its timings to 0.1 s anyway.
_TASKS_POLL_S = 0.1
_HTTP_TIMEOUT_S = 5.0
_LEADER_TIMEOUT_S, _TASKS_TIMEOUT_S, _PAGE_TIMEOUT_S = 15.0, 60.0, 20.0


class Demo:
    """Runs the steps and passes each line of output to `say`. A failed step raises LocalError."""

    def __init__(self, cluster: LocalCluster, client: Client, say: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._client = client
        self._say = say

    def run(self) -> str:
        """Run all steps, and return the URL at which the service has last answered."""
        self._swarmctl("node", "ls")
        self._swarmctl(
            *("service", "create", "--quiet", "--name", SERVICE),
            *("--replicas", str(_REPLICAS), "-p", _choose_port(self._cluster), DEMO_NAME),
        )
        self._wait_running()
        self._show_running()
        url = self._kill_leader()
        self._swarmctl("node", "ls")
        return url

    def _kill_leader(self) -> str:
        """Kill the leader, time the election and the tasks' return, and start it again."""
        lost = self._wait_for_leader()
        self._say(f"\n{lost} is the leader. Now it is killed, with its agent and its tasks.")
        killed_at = clusters.kill(self._cluster, [lost], daemon_only=False)
        successor = self._wait_for_leader(lost)
        took_s = time.monotonic() - killed_at
        self._say(f"{successor} is the new leader after {took_s * 1000:.0f} ms.")
        self._wait_running(lost)
        took_s = time.monotonic() - killed_at
        self._say(f"All {_REPLICAS} tasks run on other nodes after {took_s:.1f} s.")
        url = self._show_running(lost)
        self._say(f"\nNow {lost} is started again.")
        clusters.start(self._cluster, [lost])
        return url

    def _show_running(self, lost: str = "") -> str:
        """Show the tasks, and the page that a node other than `lost` serves. Return its URL."""
        self._swarmctl("service", "ps", "--filter", "desired-state=running", SERVICE)
        node = next(node for node in reversed(self._cluster.nodes) if node.name != lost)
        port = self._client.services.get(SERVICE).service.ports[0].published_port
        url = f"http://{node.host}:{port}/"
        said = _poll_until(lambda: _fetch_page(url), _PAGE_TIMEOUT_S, f"{url} didn't answer")
        self._say(f"\n{SERVICE}: {_REPLICAS} of {_REPLICAS} tasks are running")
        self._say(f"{url} answers: {SERVICE}.{said.get('slot')} on {said.get('node')}")
        return url

    def _swarmctl(self, *words: str) -> None:
        """Run a swarmctl command and show it with its output."""
        self._say(f"\n$ swarmctl {join_words(words)}")
        done = subprocess.run(
            [sys.executable, "-P", "-m", "swarm.cli", *words],
            env={**os.environ, "SWARM_HOST": ",".join(self._cluster.hosts)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        for line in done.stdout.splitlines():
            self._say(line.rstrip())
        if done.returncode != 0:
            raise LocalError(f"swarmctl {words[0]}: {' '.join(done.stderr.split())}")

    def _wait_for_leader(self, lost: str = "") -> str:
        """Wait until a node other than `lost` is the leader, and return its name."""

        def find_leader() -> str:
            leaders = (view.node for view in self._client.nodes.list() if view.manager.leader)
            name = next((node.description.hostname for node in leaders), "")
            return "" if name == lost else name

        return _poll_until(find_leader, _LEADER_TIMEOUT_S, "the cluster had no leader")

    def _wait_running(self, lost: str = "") -> None:
        """Wait until all replicas run on other nodes than `lost`."""

        def are_running() -> bool:
            service_id = self._client.services.get(SERVICE).service.id
            tasks = [view.task for view in self._client.tasks.list(service_ids=[service_id])]
            names = hostnames(self._client)
            running = (
                t for t in tasks if t.status.state == t.desired_state == api.TASK_STATE_RUNNING
            )
            return sum(names.get(task.node_id) != lost for task in running) >= _REPLICAS

        problem = f"{SERVICE} didn't have {_REPLICAS} running tasks"
        _poll_until(are_running, _TASKS_TIMEOUT_S, problem, _TASKS_POLL_S)


def _fetch_page(url: str) -> dict[str, str]:
    """Fetch the demo service's web page and parse its fields, such as the node name."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, timeout=_HTTP_TIMEOUT_S) as response:
        head = response.read().decode(errors="replace").partition("\n\n")[0]
    return dict(line.split(": ", 1) for line in head.splitlines() if ": " in line)


def _poll_until(
    look: Callable[[], T], timeout_s: float, problem: str, poll_s: float = _POLL_S
) -> T:
    deadline = time.monotonic() + timeout_s
    while True:
        with suppress(SwarmError, OSError):
            if found := look():
                return found
        if time.monotonic() > deadline:
            raise LocalError(f"{problem} within {timeout_s:g} s")
        time.sleep(poll_s)


def _choose_port(cluster: LocalCluster) -> str:
    """Return a --publish value with a port that is free on this machine."""
    for port in range(_PORT, _PORT + _PORTS_TRIED):
        if addresses.is_free(cluster.nodes[0].host, port):
            return f"{port}:8000"
    return "8000"
