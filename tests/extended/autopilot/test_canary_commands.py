"""An update waits at its canary, for swarmctl and for Docker's client."""

from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Cluster

QUICK = ("--update-monitor=0s", "--rollback-monitor=0s", "--update-parallelism=0")


def test_canary_waits_until_it_is_aborted_or_promoted(cluster: Cluster, docker: DockerCli) -> None:
    create = ("--name=web", "--replicas=3", "--label=swarm.canary=1", *QUICK, "swarm/demo")
    cluster.do("service", "create", *create)
    old = set(cluster.running("web"))
    said = cluster.do("service", "update", "--env-add=VERSION=2", "web")
    assert "1 of 3 replicas runs the new version as a canary (web.1)" in said
    assert len(old & set(cluster.running("web"))) == 2
    status = docker.do("service", "inspect", "--format={{json .UpdateStatus}}", "web")
    assert '"paused"' in status
    assert "swarmctl service promote web" in status

    cluster.do("service", "abort", "web")
    assert len(old & set(cluster.running("web"))) == 2
    assert "VERSION" not in cluster.do("service", "inspect", "--format={{json .Spec}}", "web")
    assert "has no canary" in cluster.run("service", "promote", "web").stderr

    cluster.do("service", "update", "--env-add=VERSION=3", "web")
    cluster.do("service", "promote", "web")
    assert not old & set(cluster.running("web"))
