"""`swarmctl local demo failover`, which kills a leader and a worker and shows the recovery."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from swarm.client import Client, NotFoundError
from swarm.local import cluster as clusters
from swarm.local import members, processes, record
from swarm.local.errors import LocalError
from swarm.local.record import MANAGER, LocalCluster, LocalNode
from swarm.local.stage import Stage, port_flag
from swarm.local.writers import Writers, find_lost, remove_all
from swarm.model.reference import DEMO_NAME

Say = Callable[[str], None]

SERVICE = "failover"
_WRITERS = "failover-write"
_REPLICAS = 3
_MANAGERS, _WORKERS = 3, 2
_TAKEOVER_TIMEOUT_S = 30.0


def run(folder: Path, runtime: str, say: Say) -> None:
    """Run the demo on the cluster in `folder`, or on a temporary one if there is none.

    Raise LocalError if the cluster doesn't recover or loses an acknowledged write.
    """
    if record.exists(folder):
        cluster = record.load(folder)
        _check_cluster(cluster)
        with members.connect(cluster) as client:
            _remove_services(client)
            try:
                _Failover(Stage(cluster, client, say)).show()
            finally:
                _remove_services(client)
        return
    cluster = clusters.up(folder, _MANAGERS, _WORKERS, runtime, say)
    try:
        with members.connect(cluster) as client:
            _Failover(Stage(cluster, client, say)).show()
    finally:
        clusters.down(folder)
    say("The demonstration cluster is removed.")


def _check_cluster(cluster: LocalCluster) -> None:
    stopped = [node.name for node in cluster.nodes if processes.find_daemon(node) is None]
    if stopped:
        raise LocalError(
            f"{', '.join(stopped)} is not running. Start all nodes with `swarmctl local start "
            "--all`."
        )
    if len(cluster.managers) < _MANAGERS:
        raise LocalError(
            "This demonstration needs three managers. Create the cluster with --managers 3."
        )


def _remove_services(client: Client) -> None:
    remove_all(client, _WRITERS)
    with suppress(NotFoundError):
        client.services.remove(SERVICE)


class _Failover:
    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._say = stage.say
        self._writers = Writers(stage.client, _WRITERS, DEMO_NAME)

    def show(self) -> None:
        flag = port_flag(self._stage.cluster)
        self._stage.swarmctl(
            *("service", "create", "--quiet", "--name", SERVICE),
            *("--replicas", str(_REPLICAS), "-p", flag, DEMO_NAME),
        )
        self._stage.swarmctl("service", "ps", SERVICE)
        self._say("")
        self._say("Two clients now create one service after another.")
        self._writers.start()
        try:
            self._kill_leader()
            self._kill_worker()
        finally:
            writes = self._writers.stop()
        lost = find_lost(self._stage.client, writes)
        if lost:
            raise LocalError(f"{len(lost)} of {len(writes)} confirmed changes are lost: {lost[0]}")
        self._say("")
        self._say(f"All {len(writes)} changes that were confirmed are still there.")

    def _kill_leader(self) -> None:
        leader = self._stage.wait_for_leader()
        self._say("")
        self._say(
            f"{leader.name} is the leader. Now its power fails: daemon, agent and tasks stop at "
            "once."
        )
        moment = self._cut_power(leader)
        write = self._writers.first_after(moment, _TAKEOVER_TIMEOUT_S)
        if write is None:
            raise LocalError(f"no change was accepted within {_TAKEOVER_TIMEOUT_S:g} s")
        successor = self._stage.wait_for_leader(besides=leader.name)
        self._say(
            f"{successor.name} is the new leader. It accepted the first change after "
            f"{(write.acknowledged - moment) * 1000:.0f} ms."
        )
        self._show_recovery(leader, moment)

    def _kill_worker(self) -> None:
        victim = self._pick_victim()
        self._say("")
        self._say(f"{victim.name} runs a task. Now its power fails too.")
        self._show_recovery(victim, self._cut_power(victim))

    def _pick_victim(self) -> LocalNode:
        """Choose a node that runs a task, preferring workers and avoiding the leader."""
        self._stage.wait_running(SERVICE, _REPLICAS)
        names = self._stage.running_on(SERVICE)
        leader = self._stage.wait_for_leader().name
        busy = [node for node in self._stage.cluster.nodes if node.name in names]
        found = [node for node in busy if node.name != leader]
        found.sort(key=lambda node: node.role == MANAGER)
        return found[0] if found else busy[0]

    def _cut_power(self, node: LocalNode) -> float:
        """Kill a node, and return the monotonic time at which its daemon was gone."""
        return clusters.kill(self._stage.cluster, [node.name], daemon_only=False)

    def _show_recovery(self, lost: LocalNode, moment: float) -> None:
        self._stage.wait_running(SERVICE, _REPLICAS, without=[lost.name])
        took_s = time.monotonic() - moment
        self._say(f"All {_REPLICAS} tasks run on other nodes after {took_s:.1f} s.")
        self._stage.swarmctl("service", "ps", "--filter", "desired-state=running", SERVICE)
        node = next(node for node in self._stage.cluster.nodes if node.name != lost.name)
        url = f"http://{node.host}:{self._stage.published_port(SERVICE)}/"
        said = self._stage.fetch_page(url)
        self._say("")
        self._say(f"{url} answers: slot {said.get('slot')} on {said.get('node')}.")
        clusters.start(self._stage.cluster, [lost.name])
        self._say(f"{lost.name} is running again.")
