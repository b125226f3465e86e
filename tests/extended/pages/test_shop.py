"""More tests of examples/shop: its releases with `compose up -d`, and an outage."""

from pathlib import Path

from tests.e2e.test_shop import (
    COMPOSE_UP,
    STACK_DEPLOY,
    Shop,
    await_title,
    check_releases,
    pytestmark,
)
from tests.support.cluster import Clusters
from tests.support.shop import count_sold, load_shop_images, send_customers
from tests.support.waiting import until

__all__ = ["pytestmark"]


def test_compose_up_releases_like_stack_deploy(clusters: Clusters, tmp_path: Path) -> None:
    check_releases(clusters.up(2, 0, "oci"), tmp_path, COMPOSE_UP)


def test_database_survives_an_outage_of_its_swarmd(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(1, 1, "oci", detects_failures=True)
    manager = cluster.leader()
    (worker,) = set(cluster.nodes()) - {manager}
    load_shop_images(cluster, tmp_path)
    cluster.do("node", "update", "--availability", "pause", manager)
    Shop(cluster, tmp_path / "shop", STACK_DEPLOY).release(builds=True)
    address = cluster.address(worker)
    await_title([address], "The shop")
    database = cluster.running("shop_db")
    with send_customers([address]) as visits:
        cluster.do("local", "pause", worker)
        until(lambda: "Down" in cluster.do("node", "ls"))
        cluster.do("node", "update", "--availability", "active", manager)
        assert "0 of 1 tasks run" in cluster.do("explain", "service", "shop_db")
        cluster.do("local", "unpause", worker)
        until(lambda: len(cluster.rows("service", "ps", "shop_db")) == 1)
    assert cluster.running("shop_db") == database
    await_title([address], "The shop")
    assert count_sold(address) >= len(visits.orders) > 0
