"""The life of a real cluster in five tests. They need no root and no program."""

from __future__ import annotations

from pathlib import Path

from swarm import api
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.daemons import Daemons, settled
from tests.support.waiting import until

PORT = 8070


def test_worker_joins_with_its_token_and_runs_a_task(daemons: Daemons) -> None:
    manager, worker = daemons.new().start(), daemons.new().start()
    created = manager.init(availability=api.NODE_AVAILABILITY_PAUSE)

    worker.join(created.worker_token, created.join_address)

    until(lambda: settled(manager, 1, 2), saying="both nodes are ready")
    manager.create_service("web", 1)
    [task_id] = until(manager.running, saying="the task runs")
    assert task_id in worker.task_pids()


def test_replicas_spread_and_answer_through_every_node(cluster: Cluster) -> None:
    cluster.do("service", "create", "--name=web", "--replicas=3", f"-p={PORT}:8000", "swarm/demo")

    node_by_task = cluster.running("web")
    assert len(node_by_task) == 3
    assert set(node_by_task.values()) == {"manager-1", "worker-1"}
    for node in ("manager-1", "worker-1"):
        assert cluster.answer(node, PORT)["task"] in node_by_task


def test_update_replaces_all_tasks(cluster: Cluster) -> None:
    cluster.do(
        "service", "create", "--name=web", "--replicas=2", "--update-monitor=1ms", "swarm/demo"
    )
    before = cluster.running("web")

    cluster.do("service", "update", "--env-add=VERSION=2", "web")

    after = cluster.running("web")
    assert len(after) == 2
    assert not before.keys() & after.keys()


def test_service_survives_the_loss_of_the_leader(clusters: Clusters) -> None:
    cluster = clusters.up(3, 0, detects_failures=True)
    cluster.do("service", "create", "--name=web", "--replicas=3", "swarm/demo")
    lost = cluster.leader()

    cluster.do("local", "kill", lost)

    cluster.do("service", "scale", "--detach", "web=4")
    until(
        lambda: sum(node != lost for node in cluster.running("web").values()) == 4,
        saying="four tasks run on the other nodes",
    )


def test_backup_brings_a_service_to_a_new_node(
    cluster: Cluster, daemons: Daemons, tmp_path: Path
) -> None:
    cluster.do("service", "create", "--detach", "--name=web", "--replicas=0", "swarm/demo")
    (tmp_path / "passphrase").write_text("correct horse battery")
    backup = (f"--password-file={tmp_path}/passphrase", f"{tmp_path}/backup")
    cluster.do("cluster", "backup", *backup)

    new_node = ("--host", f"unix://{daemons.new().start().socket}")
    cluster.do(*new_node, "cluster", "restore", *backup)

    assert cluster.do(*new_node, "service", "ls", "--format={{.Name}}") == "web\n"
