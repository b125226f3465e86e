"""Volumes on a node that uses Docker, whose engine may have other volumes too."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.volumes import (
    create,
    keeps_its_rows,
    keeps_its_volume_until_it_is_pruned,
    volumes,
)
from tests.support.waiting import until


def test_unrelated_engine_volumes_are_not_touched(clusters: Clusters, dockerd: Path) -> None:
    def docker(*words: str) -> str:
        command = ["docker", "-H", f"unix://{dockerd}", "volume", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    docker("create", "theirs")
    before = docker("ls", "-q")
    cluster = clusters.up(1, 0, "docker")
    create(cluster, "web", "--mount", "src=data,dst=/v")
    create(cluster, "other", "--mount", "src=theirs,dst=/v", "-l", "swarm.volumes.shared=theirs")
    assert volumes(cluster) == {("data", "manager-1")}
    assert "volume is in use - [" in cluster.run("volume", "rm", "data").stderr
    cluster.do("service", "rm", "web", "other")
    until(lambda: volumes(cluster, "--filter", "dangling=true"))
    assert "data on manager-1" in cluster.do("volume", "prune", "-af")
    assert cluster.run("volume", "rm", "theirs").returncode
    until(lambda: docker("ls", "-q") == before, saying="only their volume is left")
    docker("rm", "theirs")


def test_a_database_keeps_its_rows_on_an_engine(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(1, 0, "docker")
    keeps_its_rows(cluster, tmp_path)
    cluster.do("local", "kill", "--daemon-only", "--all")
    cluster.do("local", "start", "--all")
    assert cluster.rows_of("db") == 5
    keeps_its_volume_until_it_is_pruned(cluster)


def test_task_waits_for_a_container_outside_the_cluster(clusters: Clusters, dockerd: Path) -> None:
    def docker(*words: str) -> str:
        return subprocess.check_output(["docker", "-H", f"unix://{dockerd}", *words], text=True)

    cluster = clusters.up(1, 0, "docker")
    create(cluster, "db", "--mount", "src=orders,dst=/v")
    image = docker("ps", "--filter", "name=db.1", "--format", "{{.Image}}").strip()
    cluster.do("service", "scale", "db=0")
    folder = cluster.do("volume", "inspect", "-f", "{{.Mountpoint}}", "orders").strip()
    docker("run", "-d", "--name", "old-db", "--network", "none", "-v", f"{folder}:/v", image)
    try:
        cluster.do("service", "scale", "--detach", "db=1")
        reason = "container old-db writes to volume orders"
        until(lambda: reason in cluster.run("service", "ps", "db").stderr)
        until(lambda: reason in cluster.do("explain", "service", "db"))
        until(lambda: reason in cluster.do("explain", "cluster"))
    finally:
        docker("rm", "-f", "old-db")
    until(lambda: "1 of 1 tasks run" in cluster.do("explain", "service", "db"))
