"""Tests for canaries: what keeps an update on them, and what promotes or aborts it."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.warnings.services import find_warnings
from swarm.manager.core.errors import InvalidRequest
from swarm.model.docker.service import service_to_json
from swarm.model.services.updates import (
    describe_canary,
    has_canary,
    is_canary_waiting,
    was_rolled_back,
)
from tests.support.cores.releases import (
    SUCCEEDED,
    CanaryCluster,
    job,
    reason,
    spec,
    web,
    with_migration,
)

pytestmark = pytest.mark.story

AFTER = "swarm.canary.promote-after"


@pytest.fixture
def shop() -> CanaryCluster:
    """Return a cluster in which one of six replicas tries the image v2."""
    made = CanaryCluster()
    made.add_node("b")
    made.deploy(web("v1"))
    made.deploy(web("v2"))
    return made


def mixed(old: int, new: int, image="v2") -> list[str]:
    return ["v1"] * old + [image] * new


def test_update_waits_at_its_canary_and_says_so(shop):
    assert shop.versions() == mixed(5, 1)
    assert describe_canary(shop.row()) == (
        "1 of 6 replicas runs v2:latest as a canary (web.1). Run `swarmctl service promote web` "
        "to continue, or `swarmctl service abort web` to go back."
    )
    assert [each.text for each in shop.explain("web").problems] == [describe_canary(shop.row())]
    status = service_to_json(api.ServiceView(service=shop.row()))["UpdateStatus"]
    assert (status["State"], status["Message"]) == ("paused", describe_canary(shop.row()))
    assert shop.results()[2] == api.RELEASE_STATE_IN_PROGRESS
    assert reason(shop) == "the canary of web isn't promoted"


@pytest.mark.parametrize("node", ["a", "b"])
def test_lost_node_and_leader_change_no_version(shop, node):
    shop.silent.add(node)
    shop.fail_over()
    shop.pass_time(60)
    assert node not in shop.spread(shop.row().id)
    assert shop.versions() == mixed(5, 1)
    assert is_canary_waiting(shop.row())


def test_failed_old_task_returns_with_the_old_version(shop):
    old = next(task for task in shop.running(shop.row().id) if task != shop.canary())
    shop.report(old, api.TASK_STATE_FAILED)
    shop.pass_time(20)
    assert shop.versions() == mixed(5, 1)


@pytest.mark.parametrize("node", ["a", "b"])
def test_rolling_drain_moves_old_tasks_and_canaries(shop, node):
    def drain(row: api.Node) -> None:
        row.spec.availability = api.NODE_AVAILABILITY_DRAIN
        row.spec.drain.max_unavailable = 1

    shop.change_node(node, drain)
    shop.pass_time(20)
    assert node not in shop.spread(shop.row().id)
    assert shop.versions() == mixed(5, 1)


def test_scaling_neither_promotes_nor_aborts(shop):
    for replicas, new in ((8, 1), (8, 1), (2, 1), (1, 0), (0, 0), (3, 1)):
        shop.deploy(web("v2", replicas))
        assert shop.versions() == mixed(replicas - new, new)
        assert is_canary_waiting(shop.row())


def test_higher_count_adds_canaries_but_leaves_one_replica(shop):
    shop.deploy(web("v2", canary=9))
    assert shop.versions() == mixed(1, 5)


def test_newer_spec_replaces_the_canary_and_abort_skips_both(shop):
    shop.deploy(web("v3"))
    assert shop.versions() == mixed(5, 1, "v3")
    shop.end(service="web")
    assert shop.versions() == mixed(6, 0)


@pytest.mark.parametrize("target", [{"service": "web"}, {"stack": "shop"}])
def test_promotion_finishes_without_a_revision(shop, target):
    shop.end(promote=True, **target)
    assert (shop.versions(), shop.row().revision) == (mixed(0, 6), 2)
    assert shop.results() == {1: SUCCEEDED, 2: SUCCEEDED}
    with pytest.raises(InvalidRequest, match="has no canary"):
        shop.end(**target)


@pytest.mark.parametrize("promoted", [web("v2", canary=0), spec("web", "v2", 6)])
def test_label_promotes_and_rollback_has_no_canary(shop, promoted):
    shop.deploy(promoted)
    assert shop.versions() == mixed(0, 6)
    shop.roll_back(shop.row().id)
    shop.pass_time(20)
    assert shop.versions() == mixed(6, 0)


def test_abort_by_a_user_needs_no_attention(shop):
    assert not shop.end(service="web").notes
    assert "canary aborted by ben" in shop.row().update.message
    assert shop.problems() == []


def test_second_rollback_does_not_spread_an_aborted_canary(shop):
    shop.roll_back(shop.row().id)
    shop.pass_time(20)
    assert shop.versions() == mixed(6, 0)
    with pytest.raises(InvalidRequest, match="previous spec"):
        shop.roll_back(shop.row().id)


@pytest.mark.parametrize(
    ("state", "health"), [(api.TASK_STATE_FAILED, ""), (api.TASK_STATE_RUNNING, "unhealthy")]
)
def test_late_failure_of_a_canary_aborts(shop, state, health):
    shop.report(shop.canary(), state, health=health)
    shop.pass_time(20)
    assert shop.versions() == mixed(6, 0)
    assert was_rolled_back(shop.row())
    assert "canary aborted due to" in shop.row().update.message
    assert "canary aborted due to" in shop.problems()[0].text
    assert shop.results()[2] == api.RELEASE_STATE_FAILED


def test_promote_after_counts_across_leaders(shop):
    shop.deploy(web("v3", labels={AFTER: "1m"}), seconds=40)
    shop.fail_over()
    shop.pass_time(15)
    assert shop.versions() == mixed(5, 1, "v3")
    shown = service_to_json(api.ServiceView(service=shop.row()))
    assert shown["UpdateStatus"]["State"] == "updating"
    shop.pass_time(10)
    assert shop.versions() == mixed(0, 6, "v3")


def test_plan_ends_at_the_canary(shop):
    request = api.DeployStackRequest(name="shop", services=[web("v3", labels={AFTER: "1s"})])
    answer = shop.plan(deploy_stack=request)
    assert (answer.tasks_started, answer.cut_off) == (1, False)
    assert "ends at the canary of web, which is 1 of 6" in answer.notes[-1]
    promotion = api.EndCanariesRequest(service="web", promote=True)
    assert shop.plan(end_canaries=promotion).tasks_started == 5


def test_other_ports_are_refused(shop):
    changed = web("v3", 1)
    changed.endpoint.ports.add(target_port=80)
    with pytest.raises(InvalidRequest, match=r"Set the label swarm\.canary to 0"):
        shop.deploy(changed)


def test_single_replica_and_restart_get_no_canary():
    shop = CanaryCluster()
    shop.deploy(web("v1", 1), web("v1", 2, name="api"))
    restarted = web("v1", 2, name="api")
    restarted.task.force_update = 1
    shop.deploy(web("v2", 1), restarted)
    assert (shop.versions(), has_canary(shop.row("api"))) == (["v2"], False)
    assert "gets a normal update" in find_warnings(shop.store, web("v2", 1))[0]


def release(image: str) -> list[api.ServiceSpec]:
    _, migrate, needy = with_migration(image)
    front = spec("front", image)
    front.depends_on.add(service_name="web")
    return [migrate, spec("cache", image), web(image, 3, depends_on=needy.depends_on), front]


def test_stack_abort_undoes_the_whole_release():
    shop = CanaryCluster()
    shop.deploy(*release("v1"))
    shop.deploy(*release("v2"))
    assert (shop.versions("cache"), shop.versions("front")) == (["v2"], ["v1"])
    shop.started.clear()
    assert shop.end(stack="shop").notes[0] == "Stack shop returns to release 1."
    assert set(shop.started) == {("cache", "v1"), ("web", "v1")}
    assert shop.results() == {1: SUCCEEDED, 2: api.RELEASE_STATE_UNFINISHED, 3: SUCCEEDED}


def test_stack_promote_releases_the_dependents():
    shop = CanaryCluster()
    shop.deploy(*release("v1"))
    shop.deploy(*release("v2"))
    answer = shop.end(stack="shop", promote=True)
    assert {made.annotations.name for made in answer.services} == {"web", "front"}
    assert not answer.notes
    assert (shop.versions(), shop.versions("front")) == (mixed(0, 3), ["v2"])


def test_stack_abort_keeps_the_release_before_a_manual_canary(shop):
    shop.end(stack="shop", promote=True)
    shop.update(web("v3"))
    assert "Only the canaries go back" in shop.end(stack="shop").notes[0]
    assert shop.versions() == mixed(0, 6)


def test_canary_that_keeps_its_task_runs():
    shop, moved = CanaryCluster(), web("v1")
    moved.task.placement.constraints.append("node.hostname==a")
    shop.deploy(web("v1"))
    shop.deploy(moved)
    assert is_canary_waiting(shop.row())


@pytest.mark.parametrize("target", [{"service": "web"}, {"stack": "shop"}])
def test_waiting_run_leaves_an_aborted_release(target):
    def deploy(image: str) -> None:
        nightly = job("manual", image)
        nightly.depends_on.add(service_name="web")
        shop.deploy(web(image), nightly)

    shop = CanaryCluster()
    deploy("v1")
    deploy("v2")
    shop.submit(service.run(shop.store, shop.row("job").id, shop.now_ns, "ann", replace=False))
    shop.end(**target)
    if "service" in target:
        shop.roll_back(shop.row("job").id)
        shop.obey()
    assert shop.versions("job") == ["v1"]


def test_waiting_for_a_canary_is_a_problem_only_after_its_abort():
    shop = CanaryCluster()
    shop.deploy(*release("v1"))
    shop.deploy(*release("v2"))
    assert not problems_of_service(shop.store, shop.row("front"), shop.now_ns)
    shop.end(service="web")
    assert problems_of_service(shop.store, shop.row("front"), shop.now_ns)


def test_canary_is_promoted_only_after_it_has_started(shop):
    shop.stuck_images.add("v3")
    shop.deploy(web("v3", canary=4, labels={AFTER: "1s"}), seconds=10)
    assert not is_canary_waiting(shop.row())
    assert describe_canary(shop.row()) == (
        "4 of 6 replicas start v3:latest as a canary (web.1, web.2, web.3, ...)."
    )
    shop.stuck_images.clear()
    shop.pass_time(5)
    assert shop.versions() == mixed(0, 6, "v3")


def test_single_canary_that_hangs_is_not_promoted(shop):
    shop.stuck_images.add("v3")
    shop.deploy(web("v3", labels={AFTER: "1s"}), seconds=10)
    assert (has_canary(shop.row()), is_canary_waiting(shop.row())) == (True, False)


def test_version_that_no_replica_tries_is_not_promoted(shop):
    shop.deploy(web("v2", 1, labels={AFTER: "1m"}), seconds=70)
    assert shop.versions() == ["v1"]
    assert describe_canary(shop.row()).startswith("Too few replicas are left to try v2")


def test_lower_count_adds_no_canary(shop):
    for count in (2, 1):
        shop.deploy(web("v2", canary=count))
        assert shop.versions() == mixed(4, 2)


def test_unhealthy_old_task_does_not_abort_its_cure(shop):
    shop.end(service="web")
    for task in shop.running(shop.row().id):
        shop.report(task, api.TASK_STATE_RUNNING, health="unhealthy")
    shop.deploy(web("v3"))
    assert shop.versions() == mixed(5, 1, "v3")


def test_reboot_does_not_abort_a_canary(shop):
    shop.report(shop.canary(), api.TASK_STATE_SHUTDOWN)
    shop.pass_time(20)
    assert shop.versions() == mixed(5, 1)


def test_clock_step_does_not_promote_a_canary(shop):
    shop.deploy(web("v3", labels={AFTER: "1m"}))
    shop.clock_set_s += 3600
    shop.pass_time(1)
    shop.report(shop.canary(), api.TASK_STATE_RUNNING, health="healthy")
    shop.pass_time(5)
    assert "The update continues after 1m" in describe_canary(shop.row())


def test_service_that_never_worked_gets_no_canary():
    shop = CanaryCluster()
    shop.deploy(web("bad", 2), seconds=1)
    shop.deploy(web("v2", 2))
    assert shop.versions() == mixed(0, 2)


def test_canary_of_a_one_shot_replica_may_complete():
    shop, specs = CanaryCluster(), [web(image, 2) for image in ("v1", "v2")]
    for made in specs:
        made.task.restart.condition = api.RESTART_CONDITION_NONE
        shop.deploy(made)
        first = min(shop.running(shop.row().id), key=lambda task: task.slot)
        shop.report(first, api.TASK_STATE_COMPLETE)
    assert is_canary_waiting(shop.row())


def test_planned_promotion_is_refused_for_a_newer_canary(shop):
    planned = shop.store.store_version
    shop.deploy(web("v3"))
    with pytest.raises(InvalidRequest, match="has changed since --check-index"):
        shop.end(service="web", promote=True, check_index=planned)


def test_canary_that_has_not_started_can_only_be_aborted():
    shop = CanaryCluster()
    shop.deploy(*release("v1"))
    shop.stuck_images.add("v2")
    shop.deploy(*release("v2"))
    with pytest.raises(InvalidRequest, match="canary of web hasn't started"):
        shop.end(service="web", promote=True)
    shop.end(service="web")
    assert not has_canary(shop.row())


def test_stack_without_a_good_release_can_abort():
    shop = CanaryCluster()
    with pytest.raises(InvalidRequest, match="nothing found in stack"):
        shop.end(stack="shop")
    shop.deploy(*release("v1"), spec("mail", "bad"))
    shop.deploy(*release("v2"))
    assert [made.annotations.name for made in shop.end(stack="shop").services] == ["web"]
    assert shop.versions() == mixed(3, 0)


def test_ports_can_change_whenever_there_is_no_canary():
    shop, port = CanaryCluster(), {"ports": [{"target_port": 80}]}
    shop.deploy(web("v1", 2))
    with pytest.raises(InvalidRequest, match="can't try other ports"):
        shop.deploy(web("v2", 2, endpoint=port))
    shop.deploy(web("v2", 1, endpoint=port))
    shop.rollback()
    assert (shop.versions(), shop.row().ports) == (mixed(2, 0), [])
