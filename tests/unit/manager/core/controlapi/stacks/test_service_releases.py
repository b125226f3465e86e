"""A new version of one service is a release of its stack."""

import pytest

from swarm import api
from swarm.client.operations.history import describe_role
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, service_releases
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.orchestrator.jobs.job_code import choose_code
from swarm.manager.core.requests.requests import check_transaction
from swarm.model.messages import copy_with
from tests.support.cores.releases import (
    FAILED,
    SUCCEEDED,
    CanaryCluster,
    ReleaseCluster,
    job,
    spec,
    web,
)
from tests.support.cores.verdicts import Shop


@pytest.fixture
def shop() -> ReleaseCluster:
    cluster = ReleaseCluster()
    cluster.deploy(spec("db"), spec("web"), files=["compose.yaml"])
    return cluster


def roles(shop: ReleaseCluster) -> list[str]:
    return list(map(describe_role, releases.history(shop.store, "shop", shop.now_ns)))


@pytest.mark.parametrize(("image", "state"), [("v2", SUCCEEDED), ("bad", FAILED)])
def test_new_image_is_a_release_that_can_be_rolled_back(shop, image, state):
    assert shop.change_service("web", image) == 2
    assert shop.results() == {1: SUCCEEDED, 2: state}
    assert roles(shop).index("serving") == (1 if state == SUCCEEDED else 0)
    assert shop.store.releases_of("shop")[-1].files == ["compose.yaml"]
    assert shop.rollback().rollback_to == 1
    assert shop.images() == {"db": "v1", "web": "v1"}


def test_scaling_and_restarts_make_no_release(shop):
    assert shop.change_service("web", replicas=3) == shop.change_service("web") == 0
    row = shop.store.service_by_name("web")
    restarted = copy_with(shop.store.current_spec(row.id))
    restarted.task.force_update += 1
    asked = api.UpdateServiceRequest(service_id=row.id, spec=restarted, makes_release=True)
    assert service_releases.update(shop.store, asked, shop.now_ns, "ann")[1] == 0


@pytest.mark.parametrize("image", ["v3", "bad"])
def test_rollback_of_the_service_is_one_of_the_stack(shop, image):
    shop.change_service("web", "v2")
    shop.change_service("web", image)
    assert shop.change_service("web", rollback=True) == 4
    assert shop.store.releases_of("shop")[-1].rollback_to == 2
    assert (shop.results()[4], roles(shop)[-1]) == (SUCCEEDED, "serving")
    shop.rollback()
    assert shop.images()["web"] == "v2"


def test_dockers_update_makes_no_release_and_is_shown(shop):
    row = shop.store.service_by_name("web")
    asked = api.UpdateServiceRequest(service_id=row.id, spec=shop.store.current_spec(row.id))
    asked.spec.task.container.image = "v2"
    shop.submit(service_releases.update(shop.store, asked, shop.now_ns, "ann")[0])
    shop.pass_time(20)
    assert roles(shop) == ["serving with changes"]


def test_stack_without_releases_gets_none():
    cluster, made = ReleaseCluster(), spec("web")
    made.annotations.labels["com.docker.stack.namespace"] = "shop"
    cluster.submit(service.create(cluster.store, made, cluster.ids, "ann"))
    assert cluster.change_service("web", "v2") == 0


def test_plan_names_the_release_and_the_requested_spec(shop):
    row = shop.store.service_by_name("web")
    asked = api.UpdateServiceRequest(service_id=row.id, makes_release=True)
    asked.spec.CopyFrom(shop.store.current_spec(row.id))
    asked.spec.task.container.image, asked.spec.replicated.replicas = "v2", 51
    planned = shop.plan(update_service=asked)
    assert planned.notes == ["This makes release 2 of stack shop."]
    assert planned.objects[0].new_service.update == asked.spec.update


def test_release_of_one_service_begins_with_a_snapshot():
    shop = Shop()
    row = shop.row("g_web")
    asked = api.UpdateServiceRequest(service_id=row.id, makes_release=True)
    asked.spec.CopyFrom(shop.store.current_spec(row.id))
    asked.spec.task.container.image = "v2"
    shop.submit(service_releases.update(shop.store, asked, shop.now_ns, "ann")[0])
    shop.pass_time(80)
    assert shop.verdict()[0] == "g: release 2 serves https://shop.example.com."
    assert next(releases.history(shop.store, "g", shop.now_ns)).has_snapshot


def test_deployer_may_make_a_release_of_its_own_stack():
    cluster = ReleaseCluster()
    cluster.deploy(spec("shop_web"))
    row = cluster.store.service_by_name("shop_web")
    asked = api.UpdateServiceRequest(service_id=row.id, makes_release=True)
    asked.spec.CopyFrom(cluster.store.current_spec(row.id))
    asked.spec.task.container.hostname = "www"
    transaction, _ = service_releases.update(cluster.store, asked, cluster.now_ns, "ann")
    rights = api.UserSpec(role=api.USER_ROLE_DEPLOYER, stacks=["blog"], host_access=True)
    with pytest.raises(InvalidRequest, match="may not"):
        check_transaction(cluster.store, api.User(id="ann", spec=rights), transaction)
    rights.stacks.append("shop")
    check_transaction(cluster.store, api.User(id="ann", spec=rights), transaction)


def code_of_job(shop: ReleaseCluster) -> str:
    row = shop.store.service_by_name("job")
    return shop.store.spec(row.id, choose_code(shop.store, row).revision).task.container.image


@pytest.mark.parametrize("is_from_docker", [True, False])
def test_failed_update_of_another_service_keeps_a_jobs_code(is_from_docker):
    shop = ReleaseCluster()
    shop.deploy(spec("db"), spec("web"), job("manual"))
    shop.change_service("web", "bad")
    if is_from_docker:
        shop.update(job("manual", "v2"))
    else:
        shop.change_service("job", "v2")
    assert code_of_job(shop) == "v2"
    shop.change_service("db", "bad")
    assert code_of_job(shop) == "v2"


def test_failed_update_starts_no_job_of_a_failed_release():
    shop = ReleaseCluster()
    shop.deploy(spec("db"), spec("web"), job("manual"))
    shop.deploy(spec("db"), spec("web", "bad"), job("manual", "v2"))
    shop.change_service("db", "bad")
    assert code_of_job(shop) == "v1"


@pytest.mark.parametrize("scaled", ["", "db", "web"])
def test_abort_of_an_updates_canary_keeps_earlier_scaling(scaled):
    shop = CanaryCluster()
    shop.deploy(spec("db", replicas=2), web("v1", replicas=2), seconds=60)
    if scaled:
        shop.change_service(scaled, replicas=3)
    before = shop.versions("db"), shop.versions("web")
    shop.change_service("web", "v2")
    shop.end(stack="shop")
    assert (shop.versions("db"), shop.versions("web")) == before
    assert shop.store.releases_of("shop")[-1].rollback_to == (0 if scaled else 1)


def test_start_of_the_released_version_names_no_release(shop):
    shop.update(spec("web", "v2", replicas=0))
    assert shop.change_service("web", "v1", replicas=1) == 0
    assert shop.results() == {1: SUCCEEDED}
