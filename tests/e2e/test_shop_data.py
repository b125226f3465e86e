"""Back up, restore and move the database of examples/shop. extended/shop adds faults.

A machine that has Docker uses it, so each machine of this story runs its own dockerd.
"""

from __future__ import annotations

from tests.support.networks.lab import start_lab
from tests.support.volumes.shop import (
    SHOP_MARKS,
    ShopInLab,
    check_restore_and_move,
)

pytestmark = SHOP_MARKS


def test_restore_and_move_keep_the_orders() -> None:
    with start_lab("docker", managers=1, workers=2) as lab:
        shop = ShopInLab(lab)
        shop.deploy()
        check_restore_and_move(shop)
