"""Docker's client learns that a node didn't answer."""

from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until


def test_logs_that_are_not_complete_are_said_to_be_so(clusters: Clusters) -> None:
    cluster = clusters.up(1, 1, detects_failures=True)
    docker = DockerCli(cluster.read_record().managers[0].docker_socket)
    options = ("--detach", "--no-resolve-image", "--name=apart", "--mode=global")
    docker.do("service", "create", *options, "swarm/demo")
    until(lambda: len(docker.lines("service", "logs", "apart")) == 2, saying="a line of each node")
    cluster.do("local", "pause", "worker-1")
    logs = docker.run("service", "logs", "apart")
    assert logs.returncode == 1
    assert len(logs.stdout.splitlines()) == 1
    assert "worker-1" in logs.stderr
