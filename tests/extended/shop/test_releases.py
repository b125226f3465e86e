"""Many good and bad releases of examples/shop, with both commands that deploy it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.shop import (
    APP,
    SHOP_MARKS,
    STACK_DEPLOY,
    ShopReleases,
    await_title,
    copy_shop,
    count_sold,
    load_shop_images,
    read_title,
    send_customers,
)
from tests.support.waiting import until

pytestmark = SHOP_MARKS

COMPOSE_UP = "compose -f {folder}/compose.yaml up -q -d"


@pytest.mark.parametrize("command", [STACK_DEPLOY, COMPOSE_UP], ids=["stack", "compose"])
def test_bad_releases_fail_no_request(clusters: Clusters, tmp_path: Path, command: str) -> None:
    cluster = clusters.up(2, 0, "oci")
    load_shop_images(cluster, tmp_path)
    shop = ShopReleases(cluster, tmp_path / "shop", command)
    addresses = [cluster.address(name) for name in cluster.nodes()]
    assert shop.release(builds=True)[0] == {"shop_db", *APP}
    await_title(addresses, "The shop")
    database = cluster.running("shop_db")

    with send_customers(addresses) as visits:
        shop.edit("app/web.py", '"The shop"', '"Good"')
        assert shop.release(builds=True)[0] == APP
        until(lambda: {"The shop", "Good"} == {read_title(addresses[0]) for _ in range(10)})
        cluster.do("stack", "promote", "shop")
        await_title(addresses, "Good")
        good = cluster.do("stack", "history", "-q", "shop").split()[0]

        shop.folder, shop.host = copy_shop(tmp_path / "clone", shop.folder), cluster.hosts()[1]
        assert shop.release(builds=False)[0] == set()

        # This version's page would fail without the migration.
        slow = "SELECT pg_sleep(3); CREATE VIEW offers AS SELECT * FROM products"
        shop.set_migration("002-slow.sql", slow)
        shop.edit("app/web.py", '"Good"', '"Slow"')
        shop.edit("app/web.py", "SELECT id FROM products", "SELECT id FROM offers")
        assert shop.release(builds=True)[0] == APP
        cluster.do("stack", "promote", "shop")
        await_title(addresses, "Slow")
        servers = cluster.running("shop_web")

        shop.set_migration("003-new.sql", "DROP TABLE misspelled")
        shop.edit("app/web.py", '"Slow"', '"Bad"')
        started, errors = shop.release(builds=True, code=1)
        assert started == {"shop_migrate"}
        assert 'table "misspelled" does not exist' in errors
        assert cluster.running("shop_web") == servers

        shop.set_migration("003-new.sql", "SELECT 1")
        shop.edit("app/web.py", 'HTTPStatus.OK, "healthy"', 'HTTPStatus.BAD_GATEWAY, "broken"')
        started, errors = shop.release(builds=True, code=1)
        assert (started, "unhealthy" in errors) == (APP, True)
        assert cluster.running("shop_web") == servers

        missing = "127.0.0.1:1/shop/web:missing"
        shop.edit("compose.yaml", "  web:\n", f"  web:\n    image: {missing}\n    build: !reset\n")
        started, errors = shop.release(builds=False, code=1)
        assert missing in errors
        assert cluster.running("shop_web") == servers

        # The web servers already run the last good release, and its migration isn't repeated.
        assert shop.release(builds=False, command="stack rollback -q shop")[0] == set()
        further = f"stack rollback -q --to {good} shop"
        assert shop.release(builds=False, command=further)[0] == {"shop_web"}
        await_title(addresses, "Good")

    assert visits.failures == []
    assert "Bad" not in visits.titles
    assert count_sold(addresses[0]) == len(visits.orders) > 0
    assert cluster.running("shop_db") == database
    cluster.do("service", "run", "shop_report")
    assert f"Honey: {len(visits.orders)} sold" in cluster.do("service", "logs", "shop_report")
