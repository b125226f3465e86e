"""Run the quickstart and the demo on each runtime, as a newcomer would."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.quickstart import deploy_visits, follow_hints, run_quickstart
from tests.support.loopback.shop import read_demo_outcome
from tests.support.needs import BY_RUNTIME, TRANSFERS, needs, require
from tests.support.paths import ROOT
from tests.support.waiting import until

# Like an ordinary user in the group `docker`, these nodes may not create a router.
WITHOUT_ROUTER = ("setpriv", "--bounding-set", "-net_admin", "--inh-caps", "-net_admin")


@pytest.fixture
def runtime(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    name: str = request.param
    require(*BY_RUNTIME[name])
    if name == "docker":
        monkeypatch.setenv("DOCKER_HOST", f"unix://{request.getfixturevalue('dockerd')}")
    return name


def ended(cluster: Cluster, number: signal.Signals) -> int:
    """Send a signal to the quickstart while its nodes start, and return its exit code."""
    words = ["-m", "swarm.local.quickstart", "--dir", str(cluster.folder), "--runtime", "process"]
    with subprocess.Popen([sys.executable, *words], stdout=subprocess.DEVNULL) as process:
        until(lambda: (cluster.folder / "worker-1" / "swarmd.pid").exists())
        process.send_signal(number)
        return process.wait(60)


def test_quickstart_works_after_killed_and_complete_runs(clusters: Clusters) -> None:
    cluster = clusters.folder()
    ended(cluster, signal.SIGKILL)
    run_quickstart(cluster, "process")
    follow_hints(cluster, run_quickstart(cluster, "process"))


def test_quickstart_without_containers_names_the_remedy(clusters: Clusters) -> None:
    cluster = clusters.folder()
    output = run_quickstart(cluster, "demo")
    assert output.splitlines()[-1].startswith("`sudo ./deploy/quickstart`")
    for command in (
        "run --rm alpine true",
        "exec web.1 true",
        "pull alpine",
        "service create --mount source=data,target=/data swarm/demo",
        f"stack deploy -c {ROOT}/examples/visits/compose.yaml visits",
    ):
        done = cluster.run(*command.split())
        assert done.returncode != 0
        assert "use sudo" in done.stderr
    follow_hints(cluster, output)


@pytest.mark.parametrize("prefix", [(), WITHOUT_ROUTER], ids=["root", "user"])
def test_quickstart_leaves_nothing_in_docker(
    clusters: Clusters, dockerd: Path, prefix: tuple[str, ...]
) -> None:
    cluster = clusters.folder()
    cluster.docker_host = f"unix://{dockerd}"
    before = list_docker_objects(cluster)
    output = run_quickstart(cluster, "docker", prefix)
    deploy_visits(cluster)
    cluster.do("network", "create", "other")
    cluster.do("service", "create", "--name", "stranger", "--network", "other", "swarm/demo")
    assert "bad address" in cluster.run("exec", "stranger", "wget", "http://counter:8000").stderr
    follow_hints(cluster, output)
    assert list_docker_objects(cluster) <= before


def list_docker_objects(cluster: Cluster) -> set[str]:
    script = "docker ps -aq; docker network ls -q; docker volume ls -q; docker images -aq"
    listed = subprocess.check_output(["sh", "-ec", script], env=cluster.environment(), text=True)
    return set(listed.split())


def test_a_quickstart_that_is_interrupted_leaves_nothing(clusters: Clusters) -> None:
    cluster = clusters.folder()
    assert ended(cluster, signal.SIGINT) == 130
    assert not cluster.folder.exists()


@needs("dockerd", *TRANSFERS)
@pytest.mark.timeout(600)
@pytest.mark.parametrize("runtime", ["oci", "docker"], indirect=True)
def test_demo_returns_with_the_orders_and_cleans_up(runtime: str) -> None:
    def list_own_folders() -> set[Path]:
        return set(ROOT.glob(f".state/demo.{demo.pid}.*"))

    with subprocess.Popen([ROOT / "deploy/demo-failover.sh"], stdout=subprocess.PIPE) as demo:
        until(list_own_folders)
        output = demo.communicate()[0].decode()
    assert demo.returncode == 0, output
    victim, home = read_demo_outcome(output)
    assert home != victim
    assert not list_own_folders()


@pytest.mark.parametrize("runtime", ["oci", "docker"], indirect=True)
def test_containers_survive_daemons_but_not_power_loss(clusters: Clusters, runtime: str) -> None:
    cluster = clusters.up(3, 1, runtime)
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
