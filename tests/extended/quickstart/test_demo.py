"""The README's demo, in which a shop loses the machine of its database."""

import subprocess
from pathlib import Path

import pytest

from tests.support.loopback.shop import read_demo_outcome
from tests.support.needs import OCI, TRANSFERS, needs
from tests.support.paths import ROOT


@pytest.mark.timeout(600)
@needs(*OCI, "dockerd", *TRANSFERS)
def test_shop_returns_with_its_orders_and_nothing_stays() -> None:
    before = set(Path("/var/tmp").glob("swarm-demo.*"))
    output = subprocess.check_output([ROOT / "deploy/demo-failover.sh"], text=True)
    victim, home = read_demo_outcome(output)
    assert home != victim
    assert set(Path("/var/tmp").glob("swarm-demo.*")) == before
