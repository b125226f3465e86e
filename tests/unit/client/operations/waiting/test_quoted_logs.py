"""A failed deployment quotes the right logs, and gives only advice that can help."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client.operations.waiting import convergence
from swarm.client.operations.waiting.deployment_monitor import DeploymentError
from swarm.client.operations.waiting.health import wait_for_stack, wait_until_working
from tests.support.cores.releases import spec
from tests.support.cores.sites import SiteCluster, site

REQUEST = api.CheckHealthRequest(stack="shop")
LOGS = "The log of nginx.1 ends with:\n  line of nginx\nThe log of app.1 ends with:\n  line of app"


@pytest.fixture
def shop(monkeypatch) -> SiteCluster:
    cluster = SiteCluster()

    def read_tail(_client, task_id, _count):
        return [f"line of {cluster.store.task(task_id).service_name}"], []

    monkeypatch.setattr(convergence, "read_tail", read_tail)
    return cluster


def client_of(shop: SiteCluster) -> SimpleNamespace:
    return SimpleNamespace(
        cluster=SimpleNamespace(check_health=lambda request: shop.check(stack=request.stack)),
        tasks=SimpleNamespace(get=lambda key: api.TaskView(task=shop.store.task(key))),
    )


def break_app(shop: SiteCluster, seconds: int = 30) -> None:
    shop.deploy(spec("db"), spec("app"), site("nginx"))
    shop.forced_status = 500
    shop.deploy(spec("app", "v2"), seconds=seconds)


@pytest.mark.parametrize("seconds", [12, 30])
def test_failed_release_quotes_the_service_that_it_changed(shop, seconds):
    break_app(shop, seconds)
    with pytest.raises(DeploymentError) as raised:
        wait_until_working(client_of(shop), REQUEST, timeout_s=0 if seconds == 12 else 9)
    assert raised.value.message.endswith(LOGS)
    assert "swarm.site.check" not in raised.value.message


def test_failed_update_of_a_service_quotes_that_service(shop):
    break_app(shop)
    with pytest.raises(DeploymentError) as raised:
        wait_for_stack(client_of(shop), "shop", timeout_s=1e-9)
    assert raised.value.message.endswith(LOGS)


def test_domain_that_has_never_answered_gets_the_advice(shop):
    shop.deploy(site("web", "answers-500"), seconds=30)
    with pytest.raises(DeploymentError, match=r"add the label swarm\.site\.check"):
        wait_until_working(client_of(shop), REQUEST)
