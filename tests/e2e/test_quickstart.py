"""Run the quickstart and the failover demo on each runtime, as a newcomer would."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, Clusters
from tests.support.leftovers import processes_of
from tests.support.needs import BY_RUNTIME, require
from tests.support.waiting import until


@pytest.fixture
def runtime(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    name: str = request.param
    require(*BY_RUNTIME[name])
    if name == "docker":
        monkeypatch.setenv("DOCKER_HOST", f"unix://{request.getfixturevalue('dockerd')}")
    return name


def quickstart(cluster: Cluster, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "swarm.local.quickstart", "--dir", str(cluster.folder), *words],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )


def ended(cluster: Cluster, number: signal.Signals) -> int:
    """Send a signal to the quickstart while its nodes start, and return its exit code."""
    words = ["-m", "swarm.local.quickstart", "--dir", str(cluster.folder), "--runtime", "process"]
    with subprocess.Popen([sys.executable, *words], stdout=subprocess.DEVNULL) as process:
        until(lambda: (cluster.folder / "worker-1" / "swarmd.pid").exists())
        process.send_signal(number)
        return process.wait(60)


@pytest.mark.parametrize("runtime", ["process", "oci", "docker"], indirect=True)
def test_quickstart_runs_to_its_end_and_cleans_up(clusters: Clusters, runtime: str) -> None:
    cluster = clusters.folder()
    if runtime == "process":
        # The quickstart must work again after a killed run and after a complete run.
        ended(cluster, signal.SIGKILL)
        assert quickstart(cluster, "--runtime", runtime).returncode == 0
    done = quickstart(cluster, "--runtime", runtime)
    assert done.returncode == 0, done.stdout + done.stderr
    told = done.stdout
    assert told.count("3 of 3 tasks are running") == 2
    first, second = re.findall(r"^(manager-\d) is the (?:new )?leader", told, re.MULTILINE)
    assert first != second
    # A busy machine can cause another election, so `second` may have lost the lead since.
    assert cluster.leader() != first
    nodes = cluster.nodes()
    assert [name for name, row in nodes.items() if row["State"] == "stopped"] == [first]
    running = cluster.running("web")
    assert len(running) == 3
    assert first not in running.values()
    url = re.findall(r"with web at (\S+)", told)[0]
    with urllib.request.urlopen(url, timeout=10) as response:
        assert response.read().startswith(b"service: web")
    *hints, dashboard_link = told.partition("Three commands to try:\n")[2].splitlines()
    with urllib.request.urlopen(dashboard_link.strip(), timeout=60) as response:
        assert "HttpOnly" in response.headers["Set-Cookie"]
    for line in hints:
        if line.startswith("    "):
            tried = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=False)
            assert tried.returncode == 0, f"{line}: {tried.stderr}"
    assert not cluster.folder.exists()
    assert processes_of(cluster.folder) == []


def test_a_quickstart_that_is_interrupted_leaves_nothing(clusters: Clusters) -> None:
    cluster = clusters.folder()
    assert ended(cluster, signal.SIGINT) == 130
    assert not cluster.folder.exists()


def shows_a_failover(told: str) -> None:
    assert re.search(r"manager-\d is the new leader\. .* after \d+ ms", told)
    assert told.count("All 3 tasks run on other nodes") == 2
    assert re.search(r"All \d+ changes that were confirmed are still there", told)


@pytest.mark.parametrize("runtime", ["oci", "docker"], indirect=True)
def test_the_failover_demonstration(clusters: Clusters, runtime: str) -> None:
    cluster = clusters.folder()
    shows_a_failover(cluster.do("local", "demo", "failover", "--runtime", runtime, timeout_s=200))
    assert not cluster.folder.exists()


def test_demonstration_leaves_existing_cluster_unchanged(clusters: Clusters) -> None:
    cluster = clusters.up(3, 1)
    cluster.do("service", "create", "--name", "web", "swarm/demo")
    shows_a_failover(cluster.do("local", "demo", "failover", timeout_s=200))
    assert [row["Name"] for row in cluster.rows("service", "ls")] == ["web"]
    assert {row["State"] for row in cluster.nodes().values()} == {"running"}


@pytest.mark.parametrize("runtime", ["oci", "docker"], indirect=True)
def test_containers_survive_daemons_but_not_power_loss(clusters: Clusters, runtime: str) -> None:
    cluster = clusters.up(3, 1, runtime)
    # A long heartbeat keeps nodes from being marked down while their agents restart.
    cluster.do("swarm", "update", "--dispatcher-heartbeat", "30s")
    cluster.do(
        "service", "create", "--name", "web", "--replicas", "4", "-p", "8088:8000", "swarm/demo"
    )
    before = cluster.running("web")
    # The demo's script runs short-lived processes until it prints this line.
    until(
        lambda: cluster.do("service", "logs", "web").count("demo listens") == 4, saying="4 servers"
    )
    started = {task: processes_with(task) for task in before}
    assert all(started.values())
    cluster.do("local", "kill", "--daemon-only", "--all")
    assert {row["State"] for row in cluster.nodes().values()} == {"stopped"}
    assert {task: processes_with(task) for task in before} == started
    assert len(cluster.do("local", "start", "--all").split()) == 4
    until(lambda: cluster.running("web") == before)
    assert {task: processes_with(task) for task in before} == started
    cluster.do("local", "kill", "--all")
    assert not any(processes_with(task) for task in before)
    cluster.do("local", "start", "--all")
    until(
        lambda: len(cluster.running("web")) == 4 and not set(cluster.running("web")) & set(before)
    )
    assert cluster.answer("worker-1", 8088)["service"] == "web"


def processes_with(task: str) -> set[str]:
    """Return the pid and start time of each process in the task's container."""
    mark = f"SWARM_TASK_ID={task}".encode()
    found: set[str] = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                if mark not in (entry / "environ").read_bytes().split(b"\0"):
                    continue
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:
                continue
            if fields[0] not in "ZX":
                found.add(f"{entry.name}@{fields[19]}")
    return found
