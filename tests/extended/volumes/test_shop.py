"""The README of examples/shop gets the shop back from a backup, if it has no standby."""

import shlex
import sys

from tests.support.networks.lab import start_lab
from tests.support.pages import blocks_of
from tests.support.paths import EXAMPLES
from tests.support.volumes.shop import SHOP_MARKS, ShopInLab, is_down
from tests.support.waiting import until

pytestmark = SHOP_MARKS

# This runs a script in a terminal, as a user would.
IN_TERMINAL = "import os, pty, sys; sys.exit(bool(pty.spawn(['sh', '-ec', sys.argv[1]])))"


def test_shop_returns_with_its_orders() -> None:
    blocks = [block.text for block in blocks_of(EXAMPLES / "shop" / "README.md")]
    (back_up,) = (text for text in blocks if "backup create" in text)
    (restore,) = (text for text in blocks if "backup restore" in text)
    assert len(restore.splitlines()) <= 3

    with start_lab(managers=1, workers=2) as lab:

        def follow(block: str) -> None:
            script = shlex.quote(f"cd; PATH={sys.prefix}/bin:$PATH; {block}")
            print(lab.nodes[0].shell(f'echo y | {sys.executable} -c "{IN_TERMINAL}" {script}'))

        lab.swarmctl("swarm update --failover off")
        shop = ShopInLab(lab)
        shop.deploy()
        with shop.ordering():
            shop.check_orders()
        follow(back_up)
        home, _ = shop.find_database()
        home.machine.cut_power()
        until(lambda: is_down(lab, home), saying="the database's node is down")

        follow(restore)

        assert shop.count_sold() == shop.acknowledged
        with shop.ordering():
            shop.check_orders()
        lab.swarmctl(f"node rm {home.name}")
