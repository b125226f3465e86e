"""`swarmctl local demo failover`, which kills a leader and a worker and shows the recovery."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from swarm.client import Client, NotFoundError
from swarm.local import cluster as clusters
from swarm.local import members, processes, record
from swarm.local.cluster import Say
from swarm.local.errors import LocalError
from swarm.local.failover import MANAGERS, WORKERS, Failover
from swarm.local.record import LocalCluster
from swarm.local.stage import Stage
from swarm.local.writers import Writers, find_lost, remove_all
from swarm.model.images.reference import DEMO_NAME

SERVICE = "failover"
_WRITERS = "failover-write"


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
                _show_failover(Stage(cluster, client, say))
            finally:
                _remove_services(client)
        return
    cluster = clusters.up(folder, MANAGERS, WORKERS, runtime, say)
    try:
        with members.connect(cluster) as client:
            _show_failover(Stage(cluster, client, say))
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
    if len(cluster.managers) < MANAGERS:
        raise LocalError(
            "This demonstration needs three managers. Create the cluster with --managers 3."
        )


def _remove_services(client: Client) -> None:
    remove_all(client, _WRITERS)
    with suppress(NotFoundError):
        client.services.remove(SERVICE)


def _show_failover(stage: Stage) -> None:
    failover, writers = Failover(stage, SERVICE), Writers(stage.client, _WRITERS, DEMO_NAME)
    failover.create_service()
    stage.say("")
    stage.say("Two clients now create one service after another.")
    writers.start()
    try:
        failover.kill_leader(writers)
        failover.kill_worker()
    finally:
        writes = writers.stop()
    if lost := find_lost(stage.client, writes):
        raise LocalError(f"{len(lost)} of {len(writes)} confirmed changes are lost: {lost[0]}")
    stage.say("")
    stage.say(f"All {len(writes)} changes that were confirmed are still there.")
