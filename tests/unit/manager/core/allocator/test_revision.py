"""A new spec decides which tasks are replaced, and which version a failure returns to."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.store.retention import KEPT_REVISIONS
from swarm.model.messages import copy_with
from swarm.model.services.updates import has_canary, is_canary_waiting, is_paused
from tests.support.cores.releases import CanaryCluster, spec, web


@pytest.fixture
def shop() -> CanaryCluster:
    made = CanaryCluster()
    made.deploy(spec("web", "v1", 3), seconds=0)
    return made


def pause_after_last_replica(shop: CanaryCluster, *, restart_s: int) -> None:
    """Pause an update to v2 whose replicas have data, so that they all stay on v2."""
    shop.unnamed_data["web"] = ["/data"]
    shop.deploy(spec("web", "v2", 3), seconds=0)
    shop.report(shop.running(shop.row().id)[-1], api.TASK_STATE_FAILED)
    shop.pass_time(restart_s)
    assert is_paused(shop.row())


@pytest.mark.parametrize(("restart_s", "fallback"), [(0, 1), (6, 2)])
def test_paused_spec_is_a_fallback_only_if_all_tasks_run_it(shop, restart_s, fallback):
    pause_after_last_replica(shop, restart_s=restart_s)
    shop.deploy(spec("web", "v3", 3), seconds=0)
    assert (shop.row().stable_revision, shop.row().previous_revision) == (fallback, fallback)


def test_second_bad_release_falls_back_to_the_good_one(shop):
    shop.deploy(spec("web", "bad", 3), seconds=6)
    worse = spec("web", "bad", 3)
    worse.task.container.env.append("FIXED=no")
    shop.deploy(worse, seconds=6)
    assert shop.versions() == ["v1"] * 3
    assert shop.row().previous_revision == 1


def test_spec_that_is_still_monitored_is_no_fallback(shop):
    shop.deploy(spec("web", "v2", 3), seconds=0)
    shop.deploy(spec("web", "bad", 3), seconds=6)
    assert shop.versions() == ["v1", "v2", "v2"]
    assert shop.row().previous_revision == 2


@pytest.mark.parametrize("setting", ["update", "rollback"])
def test_new_update_settings_resume_a_paused_update(shop, setting):
    pause_after_last_replica(shop, restart_s=0)
    tolerant = copy_with(shop.store.current_spec(shop.row().id))
    getattr(tolerant, setting).max_failure_ratio = 0.5
    shop.update_service(shop.row().id, tolerant)
    assert not is_paused(shop.row())


def test_canary_right_after_an_update_aborts_to_that_update(shop):
    shop.deploy(spec("web", "v2", 3), seconds=0)
    shop.deploy(web("v3", 3), seconds=0)
    shop.roll_back(shop.row().id)
    shop.obey()
    assert shop.versions() == ["v2"] * 3


def test_abort_skips_an_unfinished_update_before_the_canary(shop):
    shop.stuck_images.add("v2")
    shop.deploy(spec("web", "v2", 3), seconds=0)
    shop.deploy(web("v3", 3), seconds=0)
    shop.roll_back(shop.row().id)
    shop.obey()
    assert shop.versions() == ["v1"] * 3


def test_canary_label_does_not_halt_an_update_in_progress(shop):
    shop.stuck_images.add("v2")
    shop.deploy(spec("web", "v2", 3), seconds=0)
    shop.stuck_images.clear()
    shop.deploy(web("v2", 3), seconds=0)
    assert shop.versions() == ["v2"] * 3


def test_newer_spec_with_one_replica_does_not_end_a_canary(shop):
    shop.deploy(web("v2", 3), seconds=0)
    shop.deploy(web("v3", 1), seconds=0)
    assert has_canary(shop.row())
    assert shop.versions() == ["v1"]


@pytest.mark.parametrize(
    ("changed", "keeps_waiting"),
    [(web("v2", 4), True), (web("v2", 3, canary=2), False), (web("v3", 3), False)],
    ids=["scaled", "more canaries", "newer image"],
)
def test_trial_time_starts_again_only_for_new_canaries(shop, changed, keeps_waiting):
    shop.deploy(web("v2", 3), seconds=6)
    shop.slow = True
    shop.deploy(changed, seconds=0)
    assert is_canary_waiting(shop.row()) == keeps_waiting


def test_other_endpoint_mode_replaces_the_tasks(shop):
    changed = spec("web", "v1", 3, endpoint={"mode": api.ENDPOINT_MODE_DNSRR})
    shop.request(service.update(shop.store, shop.row().id, 0, changed, "ann"))
    assert [task.revision for task in shop.running(shop.row().id)] == [2] * 3


def test_new_restart_policy_replaces_a_services_tasks(shop):
    before = {task.id for task in shop.running(shop.row().id)}
    shop.deploy(spec("web", "v1", 3, task={"restart": {"max_attempts": 3}}), seconds=0)
    assert before.isdisjoint(task.id for task in shop.running(shop.row().id))


def test_return_to_a_spec_in_another_order_keeps_its_tasks(shop):
    shop.stuck_images.add("v3")
    for image, env in (("v2", ["A=1", "B=2"]), ("v3", []), ("v2", ["B=2", "A=1"])):
        shop.deploy(spec("web", image, 3, task={"container": {"env": env}}), seconds=0)
    assert [task.revision for task in shop.running(shop.row().id)] == [2] * 3


def test_tasks_never_get_a_revision_that_is_being_pruned(shop):
    shop.create_service("idle", shop.spec(0, "first"))
    shop.slow = True
    for image in (*range(KEPT_REVISIONS), "first"):
        shop.update_service("idle", shop.spec(0, str(image)))
    shop.deliver()
    assert shop.store.spec("idle", 1) is None
    assert shop.store.spec("idle", shop.store.service("idle").task_revision) is not None


def test_stopped_service_starts_without_a_canary(shop):
    shop.deploy(web("v1", 0), seconds=0)
    shop.deploy(web("v2", 3), seconds=0)
    assert shop.versions() == ["v2"] * 3


def test_new_placement_rules_bind_only_the_canary(shop):
    shop.deploy(web("v1", 3, task={"placement": {"constraints": ["node.id==a"]}}), seconds=0)
    assert sorted(task.revision for task in shop.running(shop.row().id)) == [1, 1, 2]


def test_newer_canary_is_a_new_update(shop):
    shop.deploy(web("v2", 3), seconds=1)
    shop.deploy(web("v3", 3), seconds=0)
    assert shop.row().update.started_at_ns == shop.now_ns


def test_scaling_clears_the_status_of_a_finished_update(shop):
    shop.deploy(spec("web", "v2", 3), seconds=6)
    shop.deploy(spec("web", "v2", 4), seconds=0)
    assert not shop.row().HasField("update")


def test_autoscaling_begins_with_the_present_count(shop):
    scaled = spec("web", "v1", 1)
    scaled.annotations.labels.update({"swarm.autoscale.cpu": "1", "swarm.autoscale.max": "8"})
    shop.deploy(scaled, seconds=0)
    assert shop.versions() == ["v1"] * 3
