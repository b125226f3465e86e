"""Volumes on a node that uses Docker, whose engine may have other volumes too."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.extended.nodes.test_image_volume import (
    keeps_its_rows,
    loses_its_volume_when_it_is_removed,
)
from tests.integration.test_volumes import create, volumes
from tests.support.cluster import Clusters
from tests.support.waiting import until


def test_unrelated_engine_volumes_are_not_touched(clusters: Clusters, dockerd: Path) -> None:
    def docker(*words: str) -> str:
        command = ["docker", "-H", f"unix://{dockerd}", "volume", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    docker("create", "theirs")
    before = docker("ls", "-q")
    cluster = clusters.up(1, 0, "docker")
    create(cluster, "web", "--mount", "src=data,dst=/v")
    create(cluster, "other", "--mount", "src=theirs,dst=/v")
    assert volumes(cluster) == {("data", "manager-1"), ("theirs", "manager-1")}
    assert "volume is in use - [" in cluster.run("volume", "rm", "data").stderr
    cluster.do("service", "rm", "web", "other")
    until(lambda: volumes(cluster, "--filter", "dangling=true"))
    assert "data on manager-1" in cluster.do("volume", "prune", "-af")
    until(lambda: "docker volume rm theirs" in cluster.run("volume", "rm", "-f", "theirs").stderr)
    assert docker("ls", "-q") == before
    docker("rm", "theirs")


def test_a_database_keeps_its_rows_on_an_engine(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(1, 0, "docker")
    keeps_its_rows(cluster, tmp_path)
    cluster.do("local", "kill", "--daemon-only", "--all")
    cluster.do("local", "start", "--all")
    assert cluster.rows_of("db") == 5
    loses_its_volume_when_it_is_removed(cluster)
