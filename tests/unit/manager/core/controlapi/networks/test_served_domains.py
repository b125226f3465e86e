"""The proxy learns when it may keep a connection, and when a site restarts."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.networks.served_domains import SETTLING_NS, list_served
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.messages import copy_with
from tests.support.cores.releases import CanaryCluster, web
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.stacks_with_users import PASSWORD_HASH, StacksWithDomains, site_of
from tests.support.users import ROOT


class Shop(CanaryCluster):
    def release(self, image: str, replicas=2, canary=0, order=api.UPDATE_ORDER_START_FIRST) -> None:
        spec = web(image, replicas, canary, domains=[api.Domain(name="a.org", port=80)])
        spec.update.order = order
        self.deploy(spec)

    def served(self, now_ns: int = 0) -> api.ServedDomain:
        (served,) = list_served(self.store, [self.row()], now_ns or self.now_ns + SETTLING_NS)
        return served


@pytest.fixture
def shop() -> Shop:
    made = Shop()
    allow_domains(made)
    made.release("v1")
    return made


def test_new_task_gets_a_new_pool_once_the_routers_know_it(shop):
    before = shop.served().pool
    shop.release("v1", replicas=3)
    after = shop.served().pool
    assert 0 < before < after
    assert [shop.served(after + SETTLING_NS + ns).pool for ns in (-1, 0)] == [0, after]


def test_no_connection_is_kept_while_a_task_drains(shop):
    shop.report = lambda *_, **__: None  # The agents stop nothing.
    shop.release("v1", replicas=1)
    assert (shop.served().state, shop.served().pool) == (api.SITE_STATE_SERVING, 0)


def test_no_connection_is_kept_until_a_canary_ends(shop):
    shop.release("v2", canary=1)
    assert not shop.served().pool
    shop.end(service="web")
    assert shop.served().pool


def test_no_connection_is_kept_while_older_agents_run(shop):
    cluster = copy_with(shop.store.cluster(), feature_level=FEATURE_LEVEL - 1)
    shop.propose(lambda draft: draft.replace(cluster))
    assert not shop.served().pool


def test_tasks_of_a_down_node_serve_nobody(shop):
    for node_id in [node.id for node in shop.store.nodes()]:
        shop.silent.add(node_id)
    shop.pass_time(120)
    assert (shop.served().state, shop.served().pool) == (api.SITE_STATE_DOWN, 0)


def test_only_an_update_counts_as_a_restart(shop):
    shop.release("v1", replicas=1)
    shop.stuck_images.add("v2")
    shop.release("v2", replicas=1, order=api.UPDATE_ORDER_STOP_FIRST)
    for task in shop.running(shop.row().id):
        shop.report(task, api.TASK_STATE_FAILED)
    assert shop.served().state == api.SITE_STATE_RESTARTING
    shop.release("v2", replicas=0)
    assert shop.served().state == api.SITE_STATE_DOWN


def test_path_gets_the_protections_of_its_name():
    cluster = StacksWithDomains()
    locked = site_of("shop_web", "a.test:80", passwords={"ann": PASSWORD_HASH}, allow=["::1/128"])
    cluster.deploy(ROOT, "shop", locked, site_of("shop_api", "a.test/api:80"))
    for name in ("shop_web", "shop_api"):
        (served,) = list_served(cluster.store, [cluster.store.service_by_name(name)], 0)
        assert (served.domain.passwords, served.domain.allow) == (
            {"ann": PASSWORD_HASH},
            ["::1/128"],
        )
