"""Create services with volumes on a local cluster, and check that they keep their data."""

import json
from pathlib import Path

from tests.support.images.database import DATABASE, write_database_image
from tests.support.loopback.cluster import Cluster
from tests.support.waiting import until


def create(cluster: Cluster, name: str, *words: str) -> None:
    """Create a service that writes to its volume and exits immediately on SIGTERM."""
    command = ("sh", "-c", "trap exit TERM; echo kept > /v/file; sleep 1000 & wait")
    cluster.do("service", "create", "--name", name, *words, "swarm/demo", *command)


def volumes(cluster: Cluster, *words: str) -> set[tuple[str, str]]:
    return {(row["Name"], row["Node"]) for row in cluster.rows("volume", "ls", *words)}


def keeps_its_rows(cluster: Cluster, tmp_path: Path) -> None:
    """Check that a database with only an image VOLUME keeps its data when it is replaced."""
    archive = tmp_path / "database.tar"
    write_database_image(archive)
    cluster.do("image", "load", "-i", str(archive))
    cluster.do(
        "service", "create", "--name", "db", "--restart-delay=0s", "--update-monitor=1s", DATABASE
    )
    (name,) = {name for name, _ in volumes(cluster)}
    assert cluster.rows_of("db") == 1

    (before,) = cluster.running("db")
    cluster.do("kill", before)
    until(lambda: set(cluster.running("db")) - {before}, saying="another task after the crash")
    assert cluster.rows_of("db") == 2

    cluster.do("service", "update", "--force", "db")
    assert cluster.rows_of("db") == 3
    cluster.do("service", "update", "--env-add", "A=1", "db")
    assert cluster.rows_of("db") == 4

    cluster.do("service", "scale", "db=0")
    until(lambda: not cluster.running("db"))
    assert cluster.do("volume", "prune", "-af") == "Total reclaimed space: 0B\n"
    assert "is in use" in cluster.run("volume", "rm", name).stderr
    cluster.do("service", "scale", "db=1")
    assert cluster.rows_of("db") == 5

    labels = json.loads(cluster.do("volume", "inspect", name))[0]["Labels"]
    assert labels["com.docker.volume.anonymous"] == ""


def keeps_its_volume_until_it_is_pruned(cluster: Cluster) -> None:
    (kept,) = volumes(cluster)
    cluster.do("service", "update", "--mount-add", "target=/empty", "db")
    assert len(volumes(cluster)) == 2
    both = volumes(cluster)
    cluster.do("service", "rm", "db")
    until(lambda: volumes(cluster, "--filter", "dangling=true") == both, saying="both are unused")
    assert kept[0] in cluster.do("volume", "prune", "-f")
