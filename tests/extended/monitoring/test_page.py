"""The commands of the how-to work as they stand."""

from pathlib import Path

import pytest

from tests.support.monitoring.stack import load_images
from tests.support.networks.lab import Lab, use_machines
from tests.support.pages import (
    MONITOR_PAGE,
    blocks_of,
    installed_machines,
    run_blocks,
    setup_blocks_of,
)


@pytest.mark.timeout(600)
def test_reader_enables_monitoring(tmp_path: Path) -> None:
    machines = installed_machines(["n1"])
    with use_machines(machines) as (n1,):
        run_blocks(setup_blocks_of(MONITOR_PAGE), machines)
        lab = Lab("oci", [n1], n1, [n1.path("/run/swarm/swarmd.sock")])
        with lab.client:
            load_images(lab, tmp_path)
        run_blocks(blocks_of(MONITOR_PAGE), machines)
