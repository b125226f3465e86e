"""Tests of what only a real node knows about a task's data: its folders and missing volumes."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

ADD_ROW = "echo row >> /data/rows; trap exit TERM; sleep 1000 & wait"
QUICK = ("--restart-delay", "0s", "--update-monitor", "1ms", "--entrypoint", "sh")


@on_oci
def test_folder_ties_a_task_and_missing_volume_stops_it(cluster: Cluster, tmp_path: Path) -> None:
    mounts = {"files": f"type=bind,src={tmp_path},dst=/data", "db": "src=rows,dst=/data"}
    for name, mount in mounts.items():
        cluster.do(
            "service",
            "create",
            "--name",
            name,
            "--mount",
            mount,
            *QUICK,
            "swarm/demo",
            "-c",
            ADD_ROW,
        )
    (home,) = cluster.running("files").values()
    assert f"The folder {tmp_path} is there." in cluster.do("explain", "service", "files")
    drain = ("node", "update", "--availability", "drain", home)
    stuck = cluster.run(*drain, "--max-unavailable", "1")
    assert (stuck.returncode, "--stop-stateful" in stuck.stderr) == (1, True)
    cluster.do(*drain, "--stop-stateful")
    assert not cluster.running("files")
    cluster.do("node", "update", "--availability", "active", home)
    assert (cluster.rows_of("files"), *cluster.running("files").values()) == (2, home)

    cluster.do("service", "scale", "db=0")
    until(lambda: not cluster.rows("service", "ps", "db"))
    shutil.rmtree(cluster.do("volume", "inspect", "-f", "{{.Mountpoint}}", "rows").strip())
    until(lambda: [row["Status"] for row in cluster.rows("volume", "ls")] == ["missing"])
    cluster.do("service", "scale", "--detach", "db=1")
    refusal = "The volume rows had data on this node, but is missing."
    until(lambda: refusal in cluster.do("service", "ps", "--no-trunc", "db"), saying=refusal)
    cluster.do("volume", "abandon", "--force", "rows")
    assert cluster.rows_of("db") == 1
