"""Tests that `swarmctl volume` keeps the volumes that containers or services still use."""

from __future__ import annotations

from pathlib import Path

from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.loopback.volumes import create, volumes
from tests.support.waiting import until


@on_oci
def test_volumes_of_all_nodes(cluster: Cluster) -> None:
    both = {("data", "manager-1"), ("data", "worker-1")}
    create(cluster, "web", "--mode", "global", "--mount", "src=data,dst=/v,volume-label=of=web")
    rows = ("--constraint", "node.role==worker", "--mount", "src=rows-{{.Task.Slot}},dst=/v")
    create(cluster, "db", *rows)
    assert volumes(cluster) == {*both, ("rows-1", "worker-1")}
    assert volumes(cluster, "--filter", "label=of=web") == both
    assert volumes(cluster, "--filter", "dangling=true") == set()
    place = cluster.do("volume", "inspect", "-f", "{{.Mountpoint}}", "rows-1").strip()
    assert Path(place, "file").read_text() == "kept\n"

    (task,) = cluster.running("db")
    refused = cluster.run("volume", "rm", "rows-1")
    assert refused.returncode == 1
    assert refused.stderr == (
        f"Error: remove rows-1: volume is in use - [{task}]. "
        "Remove the service or container that mounts it, or deploy that service without it.\n"
    )

    # A service that is scaled to zero still protects its volumes.
    cluster.do("service", "scale", "db=0")
    until(lambda: cluster.rows("service", "ps", "db") == [] or not cluster.running("db"))
    assert "service db]" in cluster.run("volume", "rm", "rows-1").stderr
    assert cluster.do("volume", "prune", "-af") == "Total reclaimed space: 0B\n"
    assert Path(place, "file").exists()
    items = cluster.rows("system", "df", "--verbose")
    assert [item["InUse"] for item in items if item.get("Name") == "rows-1"] == [True]

    cluster.do("service", "rm", "db")
    until(lambda: volumes(cluster, "--filter", "dangling=true") == {("rows-1", "worker-1")})
    assert cluster.do("volume", "prune", "-f") == "Total reclaimed space: 0B\n"
    pruned = cluster.do("volume", "prune", "-af").splitlines()
    assert pruned[:3] == ["Deleted Volumes:", "rows-1 on worker-1", ""]
    assert not Path(place).exists()
    assert volumes(cluster) == both

    cluster.do("service", "rm", "web")
    until(lambda: volumes(cluster, "--filter", "dangling=true") == both)
    assert cluster.do("volume", "rm", "-f", "--node", "worker-1", "data") == "data\n"
    assert volumes(cluster) == {("data", "manager-1")}
    assert cluster.do("volume", "rm", "-f", "data") == "data\n"
    assert volumes(cluster) == set()
