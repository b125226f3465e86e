"""A node that returns after its removal stops serving, and keeps its data."""

import pytest

from tests.support.networks.lab import start_lab
from tests.support.volumes.shop import is_down
from tests.support.volumes.transfers import find_folder, list_older
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(300)


def test_removed_node_stops_and_brings_its_data_back() -> None:
    def accepts_connections() -> bool:
        return "OK" in lab.outside.shell(
            f"busybox nc -w1 {home.address} 8080 </dev/null && echo OK; :"
        )

    with start_lab(managers=1, workers=1) as lab:
        manager, home = lab.nodes
        lab.create_service(
            "db", "--mount src=data,dst=/data --constraint node.role==worker -p 8080:80"
        )
        (task,) = lab.wait_for_tasks("db", 1)
        (find_folder(lab, "data") / "file").write_text("rows")
        until(accepts_connections)
        with home.cut_off():
            until(lambda: is_down(lab, home), saying="the node is down")
            lab.swarmctl(f"node rm --force --abandon-volumes {home.name}")
        until(lambda: not task.process.exists(), saying="the old database has stopped")
        until(lambda: not accepts_connections(), saying="its port is closed")

        home.swarmctl("leave --force")
        home.swarmctl(
            f"join --token {lab.swarmctl('join-token -q worker').strip()} {manager.address}"
        )
        (older,) = until(lambda: list_older(lab), saying="the node reports its data")
        lab.swarmctl(f"volume generation use --force {older}")
        assert lab.swarmctl("exec db.1 busybox cat /data/file") == "rows"
