"""`swarmctl local` with several clusters, unusual folders, interruptions and crashes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarm.local import processes, record
from tests.support.linux.leftovers import mounts_of, processes_of
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until


def test_a_cluster_is_ready_when_up_returns(clusters: Clusters) -> None:
    cluster = clusters.up(3, 2)
    nodes = cluster.nodes()
    assert list(nodes) == ["manager-1", "manager-2", "manager-3", "worker-1", "worker-2"]
    assert {row["State"] for row in nodes.values()} == {"running"}
    assert [row["Role"] for row in nodes.values()] == ["manager"] * 3 + ["worker"] * 2
    assert len({row["Address"] for row in nodes.values()}) == 5
    assert all(row["Address"].startswith("127.") for row in nodes.values())
    for row in nodes.values():
        os.kill(int(row["PID"]), 0)
    listed = cluster.rows("node", "ls")
    assert {row["Hostname"]: row["Status"] for row in listed} == dict.fromkeys(nodes, "Ready")
    assert sum(1 for row in listed if row["ManagerStatus"]) == 3

    def read_statuses() -> list[str]:
        return sorted(row["ManagerStatus"] for row in cluster.rows("node", "ls"))

    # On a busy machine, a manager can be unreachable for a moment.
    until(lambda: read_statuses() == ["", "", "Leader", "Reachable", "Reachable"])
    assert cluster.do("local", "env").splitlines()[0] == (
        f"export SWARM_HOST={','.join(cluster.hosts())}"
    )
    assert "export DOCKER_BUILDKIT=0" in cluster.do("local", "env").splitlines()
    again = cluster.run("local", "up")
    assert again.returncode == 1
    assert "already" in again.stderr
    assert len(again.stderr.splitlines()) == 1
    cluster.do("local", "down")
    assert not cluster.folder.exists()
    assert processes_of(cluster.folder) == []
    assert mounts_of(cluster.folder) == []


def test_two_clusters_run_side_by_side(clusters: Clusters) -> None:
    with ThreadPoolExecutor(2) as threads:
        one, other = threads.map(lambda _: clusters.up(1, 1), range(2))
    blocks = {record.load(cluster.folder).block for cluster in (one, other)}
    assert len(blocks) == 2
    for cluster in (one, other):
        cluster.do("service", "create", "--name", "web", "-p", "8099:8000", "swarm/demo")
    one.do("local", "kill", "--all")
    one.do("local", "down")
    assert len(other.running("web")) == 1
    assert other.answer("worker-1", 8099)["service"] == "web"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_up_leaves_nothing_behind(clusters: Clusters, number: signal.Signals) -> None:
    cluster = clusters.folder()
    words = ["local", "up", "--dir", str(cluster.folder), "--runtime", "process"]
    with subprocess.Popen(
        [sys.executable, "-m", "swarm.cli", *words], stdout=subprocess.DEVNULL
    ) as process:
        until(lambda: (cluster.folder / "manager-2" / "swarmd.pid").exists())
        process.send_signal(number)
        process.wait(60)
    if number is signal.SIGKILL:
        # The daemons survive the kill, so the next `local up` must remove them first.
        cluster.do("local", "up", "--managers", "1", "--workers", "0", "--runtime", "process")
        assert list(cluster.nodes()) == ["manager-1"]
    else:
        assert process.returncode == 130
        assert not cluster.folder.exists()
        assert processes_of(cluster.folder) == []


def test_daemon_crash_during_up_is_reported_with_log(clusters: Clusters) -> None:
    cluster = clusters.folder()
    words = ["local", "up", "--dir", str(cluster.folder), "--runtime", "process"]
    manager = cluster.folder / "manager-1"
    with subprocess.Popen(
        [sys.executable, "-m", "swarm.cli", *words],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        until(lambda: (manager / "swarmd.log").exists() and (manager / "swarmd.log").read_text())
        pid, _ = json.loads((manager / "swarmd.pid").read_text())
        os.kill(pid, signal.SIGSEGV)
        _, said = process.communicate(timeout=60)
    assert process.returncode == 1
    assert "manager-1: its daemon was killed by SIGSEGV: " in said
    assert said.rstrip().endswith("Fatal Python error: Segmentation fault")
    assert len(said.splitlines()) == 1
    assert not cluster.folder.exists()


def test_a_recycled_pid_is_not_signalled(clusters: Clusters) -> None:
    cluster = clusters.up(1, 0)
    node = record.load(cluster.folder).nodes[0]
    cluster.do("local", "kill", "--daemon-only", "manager-1")
    with subprocess.Popen(["sleep", "60"]) as other:
        (node.state_dir / "swarmd.pid").write_text(f"[{other.pid}, 1]")
        assert processes.find_daemon(node) is None
        cluster.do("local", "down")
        assert other.poll() is None
        other.kill()


def test_a_folder_with_a_long_name(clusters: Clusters) -> None:
    cluster = clusters.folder()
    cluster.folder = cluster.folder / ("long" * 30)
    cluster.do("local", "up", "--managers", "1", "--workers", "0", "--runtime", "process")
    sockets = record.load(cluster.folder).sockets
    assert os.path.isdir(sockets)  # noqa: PTH112
    cluster.do("service", "create", "--name", "web", "swarm/demo")
    cluster.do("local", "down")
    assert not os.path.exists(sockets)  # noqa: PTH110
    assert not cluster.folder.exists()
    cluster.folder = cluster.folder.parent
    cluster.folder.rmdir()
