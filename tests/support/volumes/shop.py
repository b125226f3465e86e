"""Run examples/shop on several machines, and check that it loses no order."""

import re
import threading
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from swarm import api
from tests.support.images.debian import write_shop_images
from tests.support.loopback.shop import PORT, copy_shop
from tests.support.needs import TRANSFERS, needs
from tests.support.networks.lab import STATE, Lab, Node
from tests.support.volumes.s3 import target_command
from tests.support.volumes.transfers import list_older
from tests.support.waiting import until

SHOP_MARKS = [
    needs("dockerd", "postgresql", "python3-psycopg2", *TRANSFERS),
    pytest.mark.timeout(600),
]
# Only the database runs on the two workers.
PLACEMENT = """\
services:
  db: {deploy: {placement: {constraints: [node.role == worker]}}}
  migrate: {deploy: {placement: {constraints: [node.role == manager]}}}
  web: {deploy: {replicas: 1, placement: {constraints: [node.role == manager]}}}
"""


class ShopInLab:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.acknowledged = 0
        self._url = f"http://{lab.nodes[0].address}:{PORT}"
        self._folder = copy_shop(lab.outside.path("/run/shop"))
        (self._folder / "placement.yaml").write_text(PLACEMENT)
        for archive in write_shop_images(lab.outside.path(STATE)):
            lab.swarmctl(f"image load <{archive}")

    def deploy(self) -> str:
        files = f"-c {self._folder}/compose.yaml -c {self._folder}/placement.yaml"
        return self.lab.swarmctl(f"stack deploy -q {files} shop 2>&1")

    def refusal_of(self, arguments: str) -> str:
        """Run swarmctl, and return its output followed by its exit code."""
        return self.lab.swarmctl(f"{arguments} 2>&1; echo exit $?")

    def find_database(self) -> tuple[Node, str]:
        (task,) = self.lab.wait_for_tasks("shop_db", 1)
        return task.node, task.id

    def _request(self, arguments: str) -> str:
        return self.lab.outside.run(f"curl -sf --max-time 5 {arguments} && echo OK || true")

    @contextmanager
    def ordering(self) -> Generator[None]:
        """Place orders until the block ends, and count those that the shop accepts."""
        over = threading.Event()

        def order() -> None:
            while not over.wait(0.1):
                self.acknowledged += "OK" in self._request(f"-X POST {self._url}/order/1")

        thread = threading.Thread(target=order)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    def check_orders(self) -> None:
        """Wait for one more order, and check that the shop knows all that it has accepted."""
        before = self.acknowledged
        until(lambda: self.acknowledged > before, saying="the shop accepts an order")
        expected = self.acknowledged
        assert self.count_sold() >= expected

    def count_sold(self) -> int:
        return sum(map(int, until(lambda: re.findall(r"(\d+) sold", self._request(self._url)))))


def is_down(lab: Lab, node: Node) -> bool:
    return lab.client.nodes.get(node.name).node.status.state == api.NODE_STATE_DOWN


def check_restore_and_move(shop: ShopInLab) -> None:
    lab = shop.lab
    lab.swarmctl(target_command(lab, "offsite", "node:n1"))
    with shop.ordering():
        shop.check_orders()
        before = shop.acknowledged
        lab.swarmctl("backup create shop")
        after = shop.count_sold()
        until(lambda: shop.acknowledged > after, saying="an order that the backup lacks")
    lab.swarmctl("backup restore --force shop")
    shop.acknowledged = shop.count_sold()
    assert before <= shop.acknowledged <= after

    home, _ = shop.find_database()
    with shop.ordering():
        lab.swarmctl("volume move shop_data")
        shop.check_orders()
    assert shop.find_database()[0] != home
    until(lambda: len(list_older(lab)) == 1, saying="only the replaced data is kept")
