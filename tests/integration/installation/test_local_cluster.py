"""Tests for starting, breaking and cleaning up clusters with `swarmctl local`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.local import processes, record
from swarm.worker.runtime.processes import is_alive
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.waiting import until


def test_kill_stops_tasks_and_start_restores_node(clusters: Clusters) -> None:
    cluster = clusters.up(1, 1)
    cluster.do("service", "create", "--name", "web", "--mode", "global", "swarm/demo")
    before = cluster.running("web")
    lost = next(task for task, node in before.items() if node == "worker-1")
    family = processes.daemon_and_agent(record.load(cluster.folder).node("worker-1"))
    assert len(family) == 2  # Each node has a daemon process and an agent process.
    cluster.do("local", "kill", "worker-1")
    assert not any(is_alive(process) for process in family)
    assert tasks_of(cluster, "worker-1") == []
    assert cluster.nodes()["worker-1"]["State"] == "stopped"
    again = cluster.run("local", "kill", "worker-1")
    assert again.returncode == 1
    assert "is not running" in again.stderr
    assert cluster.do("local", "start", "worker-1").split() == ["worker-1"]
    assert cluster.do("local", "start", "--all").split() == []
    until(lambda: lost not in cluster.running("web"), saying="the node reports its lost task")
    until(lambda: sorted(cluster.running("web").values()) == ["manager-1", "worker-1"])


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("ps",), "contains no local cluster"),
        (("down",), "contains no local cluster"),
        (("kill",), "Give the names of the nodes, or --all."),
        (("up", "--managers", "0"), "at least one manager"),
        (("up", "--managers", "150", "--workers", "150"), "at most 200"),
        (("up", "--runtime", "wasm"), 'Unknown runtime "wasm"'),
        (("dance",), "dance"),
    ],
)
def test_errors_say_what_to_do(clusters: Clusters, words: tuple[str, ...], said: str) -> None:
    cluster = clusters.folder()
    done = cluster.run("local", *words)
    assert done.returncode != 0
    assert said in done.stderr
    assert "Traceback" not in done.stderr
    assert not cluster.folder.exists()


def test_unrelated_files_in_the_folder_are_kept(clusters: Clusters) -> None:
    cluster = clusters.folder()
    cluster.folder.mkdir()
    (cluster.folder / "notes").write_text("mine")
    cluster.do("local", "up", "--managers", "1", "--workers", "0", "--runtime", "process")
    cluster.do("local", "down")
    assert [path.name for path in cluster.folder.iterdir()] == ["notes"]
    shutil.rmtree(cluster.folder)


def test_failed_up_reports_the_reason_and_cleans_up(clusters: Clusters) -> None:
    cluster = clusters.folder()
    environment = {**os.environ, "DOCKER_HOST": f"unix://{cluster.folder}/nobody"}
    words = ["local", "up", "--dir", str(cluster.folder), "--runtime", "docker"]
    done = subprocess.run(
        [sys.executable, "-m", "swarm.cli", *words],
        env=environment,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert done.returncode == 1
    assert "docker: cannot reach Docker" in done.stderr
    assert not cluster.folder.exists()


def tasks_of(cluster: Cluster, node: str) -> list[int]:
    """Return the PIDs of a node's demo tasks, identified by their environment."""
    mark = f"SWARM_NODE={node}".encode()
    folder = os.fsencode(cluster.folder)
    found: list[int] = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                words = (entry / "cmdline").read_bytes()
                variables = (entry / "environ").read_bytes().split(b"\0")
                place = os.fsencode((entry / "cwd").readlink())
            except OSError:
                continue
            if b"demo_server" in words and mark in variables and place.startswith(folder):
                found.append(int(entry.name))
    return sorted(found)
