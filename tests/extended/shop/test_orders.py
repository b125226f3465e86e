"""Commands and faults that must lose no order of examples/shop, while a customer orders."""

from __future__ import annotations

import re
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, STATE, SWARMD, Lab, Node, start_lab
from tests.support.volumes.shop import SHOP_MARKS, ShopInLab, check_restore_and_move, is_down
from tests.support.waiting import until

pytestmark = SHOP_MARKS


@contextmanager
def stray_volume(lab: Lab, node: Node) -> Generator[None]:
    """Give the node's runtime a volume with the database's name and a file, during the block."""

    def is_reported() -> bool:
        lab.swarmctl("volume ls")  # The node then looks at its volumes.
        return "shop_data" in lab.client.nodes.get(node.name).node.description.outside_volumes

    folder = f"{STATE}/node/worker/runtime/oci/volumes/shop_data"
    if lab.runtime == "docker":
        node.shell("docker volume create shop_data")
        folder = f"{STATE}/docker/volumes/shop_data/_data"
    node.shell(f"mkdir -p {folder} && touch {folder}/stray")
    until(is_reported)
    yield
    node.shell(f"rm {folder}/stray")
    until(lambda: not is_reported())


def check_orders_survive(lab: Lab) -> None:
    shop = ShopInLab(lab)
    shop.deploy()
    check_restore_and_move(shop)
    home, _ = shop.find_database()
    (other,) = (node for node in lab.nodes[1:] if node != home)
    idle = f"--detach {IMAGE_MOUNT} --env TASK_ID=idle --stop-grace-period 0s"
    on_home = f"--constraint node.hostname=={home.name}"
    lab.swarmctl(f"service create --name busy --replicas 2 {on_home} {idle} {IMAGE}")

    with shop.ordering():
        shop.check_orders()
        with stray_volume(lab, other):
            lab.swarmctl("service scale -d shop_db=0")
            lab.wait_for_tasks("shop_db", 0)
            lab.swarmctl("service scale -d shop_db=1")
            shop.check_orders()

        refusal = shop.refusal_of("service scale shop_db=2")
        assert re.search(r"swarm.volumes.multi-writer=true.*exit 1", refusal, re.DOTALL)

        mount = "--mount src=shop_data,dst=/backup"
        lab.swarmctl(f"service create --name backup --mode global {mount} {idle} {IMAGE}")
        lab.wait_for_tasks("backup", 3)
        lab.swarmctl("stack rm shop")
        shop.deploy()
        shop.check_orders()

        refusal = shop.refusal_of(f"node rm --force {home.name}")
        assert re.search("shop_data.*--abandon-volumes.*exit 1", refusal, re.DOTALL)
        plan = shop.refusal_of(f"node rm --force --plan {home.name}")
        assert re.search(f"starts on {other.name}.*without.*shop_data.*exit 2", plan, re.DOTALL)

        database = shop.find_database()
        home.signal_processes(SWARMD)
        until(lambda: is_down(lab, home), saying="the database's node is down")
        home.start_swarmd(lab.runtime)
        lab.wait_for_nodes()
        shop.check_orders()
        assert shop.find_database() == database

        former_id = lab.client.nodes.get(home.name).node.id
        token = lab.swarmctl("join-token -q worker").strip()
        home.swarmctl("leave")
        until(lambda: is_down(lab, home), saying="the node has left")
        home.swarmctl(f"join --token {token} {lab.nodes[0].address}")
        shop.check_orders()
        lab.swarmctl(f"node rm {former_id}")
        shop.check_orders()


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_shop_loses_no_order(runtime: str) -> None:
    with start_lab(runtime, managers=1, workers=2) as lab:
        check_orders_survive(lab)
