"""A database's machine is cut off briefly, and then loses its power. extended/failover has more."""

from __future__ import annotations

import json
import time

import pytest

from swarm.model.failover import WAIT_MIN_S
from tests.support.needs import POOL, needs
from tests.support.networks.lab import deploy, start_lab
from tests.support.networks.power import boot_on_disk, expose_identity
from tests.support.volumes.failovers import (
    await_standby,
    place_customers,
    prepare_shop,
    show,
    without_power,
)
from tests.support.waiting import until

pytestmark = [needs(*POOL, "python3-psycopg2"), pytest.mark.timeout(600)]


def test_short_outage_loses_nothing_and_long_one_fails_over() -> None:
    with start_lab("oci", workers=0, start_node=boot_on_disk) as lab:
        for node in lab.nodes:
            expose_identity(node)
        deploy(lab, "shop", json.dumps(prepare_shop(lab)))
        with place_customers(lab).ordering() as customers:
            node, standby = await_standby(lab)
            # The customer on this node still orders, and the standby gets none of that.
            with node.cut_off():
                until(lambda: "takes over at" in show(standby, "volume ls"), saying="data waits")
                time.sleep(WAIT_MIN_S)  # With the least wait, the standby would take over by now.
            customers.await_acks()
            assert customers.list_lost(standby) == []

            lab.swarmctl("swarm update --failover 40s")
            assert await_standby(lab) == (node, standby)
            with without_power(lab, node):
                customers.check_failover(node, "The machine stays off")
