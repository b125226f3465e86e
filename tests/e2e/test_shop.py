"""A good and a bad release of examples/shop, while customers order. extended/shop has more."""

from __future__ import annotations

from pathlib import Path

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.shop import (
    APP,
    SHOP_MARKS,
    STACK_DEPLOY,
    ShopReleases,
    await_title,
    count_sold,
    load_shop_images,
    send_customers,
)

pytestmark = SHOP_MARKS


def test_release_and_rollback_fail_no_request(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(2, 0, "oci")
    load_shop_images(cluster, tmp_path)
    shop = ShopReleases(cluster, tmp_path / "shop", STACK_DEPLOY)
    addresses = [cluster.address(name) for name in cluster.nodes()]
    assert shop.release(builds=True)[0] == {"shop_db", *APP}
    await_title(addresses, "The shop")

    with send_customers(addresses) as visits:
        shop.edit("app/web.py", '"The shop"', '"Good"')
        assert shop.release(builds=True)[0] == APP
        cluster.do("stack", "promote", "shop")
        await_title(addresses, "Good")
        servers = cluster.running("shop_web")

        shop.set_migration("002-new.sql", "DROP TABLE misspelled")
        started, errors = shop.release(builds=True, code=1)
        assert started == {"shop_migrate"}
        assert 'table "misspelled" does not exist' in errors
        assert cluster.running("shop_web") == servers

        first = cluster.do("stack", "history", "-q", "shop").split()[-1]
        rollback = f"stack rollback -q --to {first} shop"
        assert shop.release(builds=False, command=rollback)[0] == {"shop_web"}
        await_title(addresses, "The shop")

    assert visits.failures == []
    assert count_sold(addresses[0]) == len(visits.orders) > 0
