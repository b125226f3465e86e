"""Nodes that run on Docker keep their containers and data through an upgrade."""

import pytest

from tests.support.ssh.faults import start_docker
from tests.support.ssh.releases import NEXT, OLD
from tests.support.ssh.site import start_site
from tests.support.waiting import until

CREATE_DB = """swarmctl service create -q --name db --constraint node.hostname==n2 -p 8080:8000 \
    --mount type=volume,target=/data swarm/demo"""
UPGRADE = "swarmctl cluster upgrade --password-file <(echo correct horse battery)"


@pytest.mark.timeout(1200)
def test_old_anonymous_volume_outlives_upgrade_and_removal() -> None:
    with start_site("n1", "n2", version=OLD) as site:
        n2 = site["n2"]
        start_docker(n2)
        site.run("swarmctl init ssh://root@n{1,2}")
        site.run(f"{CREATE_DB}; swarmctl exec db sh -c 'echo kept >/data/note'")
        starts = "docker inspect --format '{{.Id}} {{.State.StartedAt}}' $(docker ps -q)"
        before = n2.shell(starts)

        site.install_swarmctl(NEXT)
        assert f"All nodes run {NEXT}." in site.run(UPGRADE)
        assert n2.shell(starts) == before
        site.run("curl -fsS n1:8080")

        site.run(f"swarmctl service rm db; {CREATE_DB}")
        assert site.run("swarmctl exec db cat /data/note") == "kept\n"
        # Docker's cgroups belong to the real machine, so no container may stay.
        site.run("swarmctl service rm db")
        until(lambda: not n2.shell("docker ps -q"))
