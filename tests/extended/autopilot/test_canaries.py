"""A canary stays one replica through faults, and ends without a failed request."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from swarm import api
from swarm.model.services.tasks import is_desired_running
from swarm.model.services.updates import is_canary_waiting
from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.load import PORT, load
from tests.support.waiting import until

WEB = "shop_web"
STACK_FILE = """\
services:
  web:
    image: swarm/demo
    command: [sh, -c, "{command}"]
    environment: [VERSION={version}]
    ports: ["{port}:8000"]
    healthcheck: {{test: "wget -qO- 127.0.0.1:8000/healthz", interval: 1s, retries: 1000}}
    deploy:
      replicas: 6
      labels: {{swarm.canary: "{canaries}"}}
      update_config: {{order: start-first, monitor: 3s, parallelism: {parallelism}}}
      rollback_config: {{order: start-first, monitor: 1s}}
      restart_policy: {{delay: 1s}}
  front:
    image: swarm/demo
    environment: [VERSION={version}]
    depends_on: {{web: {{condition: service_healthy}}}}
    deploy: {{update_config: {{monitor: 1s}}}}
"""


class Shop:
    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self._path = cluster, folder / "compose.yaml"

    def deploy(self, version: int, *, canaries: int = 1, crashes: bool = False) -> str:
        """Deploy a version, check the exit code, and return the output."""
        command = "exit 3" if crashes else "exec /bin/demo"
        values = {"version": version, "canaries": canaries, "parallelism": 1 if crashes else 3}
        self._path.write_text(STACK_FILE.format(command=command, port=PORT, **values))
        done = self.cluster.run("stack", "deploy", "-c", str(self._path), "shop")
        assert done.returncode == int(crashes), done.stdout + done.stderr
        return done.stdout + done.stderr

    def tasks(self, version: int, service: str = WEB) -> list[api.Task]:
        """Return the tasks of a version, including those that have ended."""
        with self.cluster.connect() as client:
            views = client.tasks.list(service_ids=[client.services.get(service).service.id])
        return [v.task for v in views if f"VERSION={version}" in v.spec.task.container.env]

    def running(self, version: int, service: str = WEB) -> list[api.Task]:
        tasks = filter(is_desired_running, self.tasks(version, service))
        return [task for task in tasks if task.status.state == api.TASK_STATE_RUNNING]

    def kill(self, node: str) -> None:
        """Kill a node, wait until its tasks run elsewhere, and start it again."""
        self.cluster.do("local", "kill", node)

        def is_replaced() -> bool:
            nodes = list(self.cluster.running(WEB).values())
            return len(nodes) == 6 and node not in nodes

        until(is_replaced, saying=f"the tasks of {node} run elsewhere")
        self.cluster.do("local", "start", node)


@pytest.fixture
def shop(clusters: Clusters, tmp_path: Path) -> Shop:
    made = Shop(clusters.up(3, 1, "oci", detects_failures=True), tmp_path)
    made.deploy(1)
    return made


def test_canary_stays_one_replica_until_it_ends(shop: Shop) -> None:
    cluster = shop.cluster
    said = shop.deploy(2)
    assert "1 of 6 replicas runs the new version as a canary" in said
    assert "Service shop_front waits until the canary of shop_web is promoted" in said

    def check_one_canary(old: int) -> None:
        with cluster.connect() as client:
            until(lambda: is_canary_waiting(client.services.get(WEB).service))
        assert len({task.slot for task in shop.tasks(2)}) == 1
        assert (len(shop.running(1)), len(shop.running(2))) == (old, 1)
        assert not shop.tasks(2, "shop_front")

    node_by_task = cluster.running(WEB)
    shop.kill(Counter(node_by_task[task.id] for task in shop.running(1)).most_common(1)[0][0])
    check_one_canary(old=5)
    shop.kill(cluster.leader())
    check_one_canary(old=5)
    cluster.do("service", "scale", f"{WEB}=8")
    check_one_canary(old=7)
    shop.deploy(2)
    check_one_canary(old=5)

    for name in cluster.nodes():
        cluster.answer(name, PORT)
    with load([cluster.address(name) for name in cluster.nodes()]) as seen:
        cluster.do("stack", "promote", "shop")
        assert (len(shop.running(2)), len(shop.running(2, "shop_front"))) == (6, 1)
        shop.deploy(3)
        until(lambda: shop.running(3)[0].id in seen.answered_by, saying="the canary answers")
        cluster.do("stack", "abort", "shop")
        assert (len(shop.running(2)), shop.tasks(3, "shop_front")) == (6, [])
    assert seen.failures == []
    results = [row["Result"] for row in cluster.rows("stack", "history", "shop")]
    assert results[:3] == ["succeeded", "unfinished", "succeeded"]


def test_crashing_version_does_not_spread(shop: Shop) -> None:
    assert "rolled back" in shop.deploy(2, crashes=True)
    assert "canary aborted" in shop.cluster.do("explain", "service", WEB)
    assert (len(shop.running(1)), len({task.slot for task in shop.tasks(2)})) == (6, 1)

    assert "update paused" in shop.deploy(3, canaries=0, crashes=True)
    shop.kill(shop.cluster.running(WEB)[shop.running(1)[-1].id])
    assert (len(shop.running(1)), len({task.slot for task in shop.tasks(3)})) == (6, 1)


def test_docker_sees_a_pause_and_promotes_by_label(shop: Shop, tmp_path: Path) -> None:
    docker = DockerCli(shop.cluster.read_record().managers[0].docker_socket, tmp_path)
    done = docker.run("service", "update", "--env-add=VERSION=2", WEB)
    assert "service update paused: 1 of 6 replicas runs" in done.stdout + done.stderr
    docker.do("service", "rollback", "--detach", WEB)
    until(lambda: len(shop.running(1)) == 6 and not shop.running(2))

    docker.run("service", "update", "--env-add=VERSION=3", WEB)
    docker.do("service", "update", "--label-add=swarm.canary=0", WEB)
    assert len(shop.running(3)) == 6

    timed = ("--label-add=swarm.canary=1", "--label-add=swarm.canary.promote-after=2s")
    docker.do("service", "update", *timed, "--env-add=VERSION=4", WEB)
    assert len(shop.running(4)) == 6
