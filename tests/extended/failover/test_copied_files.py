"""A file that `volume cp` writes while no task runs survives the loss of its machine."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from swarm.model.failover import COPY_PERIOD_S
from tests.support.needs import POOL, needs
from tests.support.networks.lab import deploy, start_lab
from tests.support.networks.power import boot_on_disk, expose_identity
from tests.support.volumes.failovers import await_standby, without_power
from tests.support.waiting import until

pytestmark = [needs(*POOL), pytest.mark.timeout(600)]

_PROJECT = """
services: {app: {image: swarm/demo, init: true, volumes: ["data:/data"]}}
volumes: {data: {}}
"""


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_copied_file_reaches_the_standby(runtime: str, tmp_path: Path) -> None:
    (tmp_path / "settings").write_text("edited")
    with start_lab(runtime, workers=0, start_node=boot_on_disk) as lab:
        for node in lab.nodes:
            expose_identity(node)
        deploy(lab, "shop", _PROJECT)
        await_standby(lab)
        lab.swarmctl("service scale shop_app=0")
        lab.outside.run(f"tar -cf {tmp_path}/archive -C {tmp_path} settings")
        lab.swarmctl(f"volume cp - shop_data: <{tmp_path}/archive")
        time.sleep(COPY_PERIOD_S)
        with without_power(lab, await_standby(lab)[0]):
            write = f"volume cp {tmp_path}/settings shop_data:late 2>&1 || true"
            until(lambda: "is down" in lab.swarmctl(write), saying="the copy is refused")
            lab.swarmctl("volume move --force shop")
            assert lab.swarmctl("volume cp shop_data: - | tar -xO") == "edited"
