"""Tests for a stack's releases: when they are recorded, how they are judged, and rollbacks."""

from unittest.mock import patch

import pytest

from swarm import api
from swarm.client.operations.history import summarize_releases
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.images.logins import attach_login
from swarm.manager.core.controlapi.networks.networks import remove as remove_network
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, stack, stack_rollback
from swarm.manager.core.controlapi.stacks.serving import serving_releases
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store.retention import KEPT_REVISIONS
from swarm.model.images.login import Login
from swarm.model.messages import copy_with
from swarm.model.stacks.releases import name_release
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL
from tests.support.cores.releases import (
    FAILED,
    SUCCEEDED,
    ReleaseCluster,
    reason,
    spec,
    with_migration,
)
from tests.support.cores.routed_cluster import report_path


@pytest.fixture
def shop() -> ReleaseCluster:
    return ReleaseCluster()


def deploy_with_secret(shop: ReleaseCluster, data: bytes) -> None:
    web = spec("web")
    web.task.container.secrets.add(secret_name="key")
    shop.deploy(web, secrets=[api.SecretSpec(annotations=api.Annotations(name="key"), data=data)])


def test_partial_deployment_records_the_whole_stack(shop):
    shop.deploy(spec("db"), spec("web"))
    shop.deploy(spec("web", "v2"))
    newest = list(releases.history(shop.store, "shop", shop.now_ns))[-1]
    assert [entry.name for entry in newest.release.services] == ["db", "web"]
    assert [(c.name, c.action) for c in newest.changes] == [("web", api.STACK_ACTION_UPDATED)]
    assert (newest.release.who, shop.results()) == ("ann", {1: SUCCEEDED, 2: SUCCEEDED})


def test_repeats_restarts_and_one_offs_add_no_release(shop):
    restarted = spec("web")
    restarted.task.force_update = 1
    for made in (spec("web"), spec("web"), restarted, one_off()):
        shop.deploy(made)
    assert shop.results() == {1: SUCCEEDED}


def test_start_after_a_stop_adds_no_release(shop):
    shop.deploy(spec("web"))
    shop.update(spec("web", replicas=0))
    shop.deploy(spec("web"))
    assert shop.results() == {1: SUCCEEDED}


def test_release_that_is_replaced_early_is_unfinished(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "v2"), seconds=0)
    assert shop.results()[2] == api.RELEASE_STATE_IN_PROGRESS
    shop.deploy(spec("web", "v3"))
    assert shop.results() == {1: SUCCEEDED, 2: api.RELEASE_STATE_UNFINISHED, 3: SUCCEEDED}


@pytest.mark.parametrize("replace", [ReleaseCluster.deploy, ReleaseCluster.update])
def test_release_succeeds_if_replaced_just_after_its_trial(shop, replace):
    shop.deploy(spec("web"), seconds=4)
    shop.now += 2  # The trial ends, and the request arrives before the leader's next pass.
    assert not shop.store.releases_of("shop")[0].HasField("result")
    replace(shop, spec("web", "v2"))
    assert shop.results()[1] == SUCCEEDED


def test_release_that_starts_nothing_has_not_succeeded(shop):
    shop.deploy(spec("web", replicas=0))
    assert shop.results() == {1: api.RELEASE_STATE_UNFINISHED}


def test_release_fails_if_its_tasks_never_run(shop):
    nowhere = spec("db")
    nowhere.task.placement.constraints.append("node.labels.disk==ssd")
    shop.deploy(spec("web", "bad"))
    shop.deploy(nowhere, prune=True)
    assert shop.results() == {1: FAILED, 2: FAILED}
    with pytest.raises(InvalidRequest, match="no earlier release that succeeded"):
        shop.rollback()


@pytest.mark.parametrize(("image", "state"), [("v2", SUCCEEDED), ("bad", FAILED)])
@pytest.mark.parametrize("change", [{"image": "v3"}, {"replicas": 0}, {"replicas": 2}])
def test_later_service_update_keeps_the_result(shop, image, state, change):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", image))
    shop.update(spec("web", **{"image": image} | change))
    assert shop.results()[2] == state


def test_rollback_skips_any_number_of_bad_releases(shop):
    shop.deploy(spec("db"), spec("web"))
    for number in range(KEPT_REVISIONS + 1):
        shop.deploy(spec("web", "bad", aliases=[f"try{number}"]), seconds=1)
    assert len(shop.results()) == releases.KEPT_RELEASES + 1
    shop.started.clear()
    assert shop.rollback().rollback_to == 1
    assert shop.images() == {"db": "v1", "web": "v1"}
    assert ("db", "v1") not in shop.started
    assert shop.results()[KEPT_REVISIONS + 3] == SUCCEEDED


def test_rollback_finishes_an_automatic_rollback(shop):
    back = api.UpdateConfig(parallelism=1, failure_action=api.UPDATE_FAILURE_ACTION_ROLLBACK)
    shop.deploy(spec("api"), spec("web", update=back))
    shop.deploy(spec("api", "v2"), spec("web", "bad", update=back))
    assert shop.images() == {"api": "v2", "web": "v1"}
    shop.rollback()
    assert shop.images() == {"api": "v1", "web": "v1"}
    assert shop.results() == {1: SUCCEEDED, 2: FAILED, 3: SUCCEEDED}
    assert not shop.store.service_by_name("web").update.state


def test_rollback_recreates_and_removes_services(shop):
    cache = spec("cache")
    cache.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="dump", target="/data")
    cache.task.container.mounts.add(type=api.MOUNT_TYPE_TMPFS, target="/tmp")
    shop.deploy(spec("web"), spec("mail"))
    shop.deploy(spec("web"), cache, prune=True)
    notes = shop.rollback().notes
    assert shop.images() == {"web": "v1", "mail": "v1"}
    assert "Services give up these volumes, which are kept: dump." in notes
    assert "dump" in volumes.referenced_names(shop.store)


def test_rollback_brings_back_a_services_mode(shop):
    everywhere = spec("web")
    everywhere.global_service.SetInParent()
    shop.deploy(spec("db"), spec("web"))
    shop.deploy(spec("db"), prune=True)
    shop.deploy(spec("db"), everywhere)
    shop.rollback(to=1)
    assert shop.store.current_spec(shop.store.service_by_name("web").id).HasField("replicated")


def test_second_rollback_to_a_release_changes_nothing(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "bad"))
    shop.rollback()
    assert "already matches release 1" in shop.rollback().notes[0]
    assert list(shop.results()) == [1, 2, 3]


@pytest.mark.parametrize("as_job", [True, False])
@pytest.mark.parametrize("second", [("v2", "v2"), ("v2", "bad"), ("bad", "v2")])
def test_rollback_runs_no_migration(shop, second, as_job):
    shop.deploy(*with_migration("v1", as_job=as_job))
    shop.deploy(*with_migration(*second, as_job=as_job))
    assert shop.results()[2] == (FAILED if "bad" in second else SUCCEEDED)
    shop.started.clear()
    assert "These jobs are restored, but don't run again: migrate." in shop.rollback().notes
    assert shop.images() == {"db": "v1", "web": "v1"}
    assert set(shop.started) <= {("web", "v1")}
    assert shop.results()[3] == SUCCEEDED
    assert "didn't run it again" in shop.explain("migrate").note
    shop.deploy(*with_migration("v3", as_job=as_job))
    assert ("migrate", "v3") in shop.started
    assert shop.images()["web"] == "v3"


@pytest.mark.parametrize("image", ["v2", "v3"])
def test_wait_survives_tasks_that_overtook_its_request(shop, image):
    shop.deploy(*with_migration("v1"))
    shop.deploy(*with_migration("v2", "bad"))
    # A request that was validated before the tasks of v1 existed records no stable revision.
    web = copy_with(shop.store.service_by_name("web"), stable_revision=0)
    shop.propose(lambda draft: draft.replace(web))
    services = with_migration(image, "bad")
    services[-1].replicated.replicas = 2
    shop.deploy(*services)
    assert [shop.image_of(task) for task in shop.live(web.id)] == ["v1"]


def test_plan_says_that_a_release_is_in_progress(shop):
    again = api.DeployStackRequest(name="shop", services=[spec("web", "v2")])
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "v2"), seconds=0)
    assert shop.plan(deploy_stack=again).notes[0].startswith("Release 2 is still in progress")
    shop.pass_time(20)
    assert not shop.plan(deploy_stack=again).notes


def test_explain_says_that_an_update_is_paused(shop):
    shop.deploy(spec("web"))
    assert not shop.explain("web").problems
    shop.deploy(spec("web", "bad"))
    assert "update paused due to failure" in shop.explain("web").problems[0].text


def test_plan_names_the_release_and_its_tasks(shop):
    shop.deploy(spec("db"), spec("web"))
    shop.deploy(spec("web", "v2"))
    answer = shop.plan(rollback_stack=api.RollbackStackRequest(name="shop"))
    assert answer.notes == ["The rollback restores release 1.", stack_rollback.DATA_NOTE]
    assert [task.service_name for task in (*answer.started, *answer.stopped)] == ["web", "web"]
    shop.deploy(spec("db"), prune=True)
    with pytest.raises(InvalidRequest, match="stack shop has changed since --check-index"):
        shop.rollback(check_index=answer.index)


def test_secrets_stay_as_long_as_their_releases(shop):
    for number in range(releases.KEPT_RELEASES + 2):
        deploy_with_secret(shop, b"%d" % number)
    assert len(shop.store.rows(api.Secret)) == releases.KEPT_RELEASES
    shop.rollback(to=3)
    web = shop.store.service_by_name("web")
    (reference,) = shop.store.spec(web.id, web.revision).task.container.secrets
    assert shop.store.secret(reference.secret_id).spec.data == b"2"


def test_removed_secret_makes_the_rollback_fail(shop):
    for data in (b"old", b"new"):
        deploy_with_secret(shop, data)
    shop.remove(shop.store.get_by_name(api.Secret, "key"))
    with pytest.raises(InvalidRequest, match="needs what was removed: secret key"):
        shop.rollback()


def test_prune_keeps_the_images_of_releases(shop):
    for digit in "123":
        image = api.Image(id=f"sha256:{digit * 64}", names=["app"])
        shop.submit(images.register(shop.store, [image], "ann"))
        shop.deploy(spec("web", "app"))
    assert images.prune(shop.store, True, "ann").deleted == []
    shop.submit(images.remove(shop.store, "1111", False, "ann").transaction)
    with pytest.raises(InvalidRequest, match="removed: image app:latest"):
        shop.rollback(to=1)


@pytest.mark.parametrize("one_by_one", [False, True])
def test_removed_stack_leaves_nothing_behind(shop, one_by_one):
    shop.deploy(spec("db"), spec("web"), spec("pruned"))
    shop.deploy(spec("db"), spec("web"), prune=True)
    if one_by_one:
        for row in list(shop.store.services()):
            assert shop.results()
            shop.remove(row)
    else:
        shop.submit(stack.remove(shop.store, "shop", "ann")[0])
    shop.pass_time(5)
    assert [*shop.store.rows(api.Release), *shop.store.rows(api.ServiceRevision)] == []
    shop.deploy(spec("web"))
    assert shop.results() == {1: SUCCEEDED}


def one_off() -> api.ServiceSpec:
    made = spec("web-run")
    made.annotations.labels[ONE_OFF_OF_LABEL] = "web"
    made.task.restart.condition = api.RESTART_CONDITION_NONE
    return made


def list_actions(changes) -> dict[str, int]:
    return {change.name: change.action for change in changes}


def test_history_shows_created_and_removed_services(shop):
    shop.deploy(spec("old"), seconds=0)
    shop.deploy(spec("new"), prune=True, seconds=0)
    _, second = releases.history(shop.store, "shop", shop.now_ns)
    expected = {"new": api.STACK_ACTION_CREATED, "old": api.STACK_ACTION_REMOVED}
    assert list_actions(second.changes) == expected


@pytest.mark.parametrize(
    ("specs", "expected"),
    [
        ([spec("web", "stuck")], "web isn't ready"),
        (with_migration("stuck")[1:], "migrate hasn't completed"),
        ([spec("web", "bad")], "web failed (it failed)"),
    ],
)
def test_history_says_why_a_release_has_not_succeeded(shop, specs, expected):
    shop.stuck_images.add("stuck")
    shop.deploy(*specs)
    assert reason(shop) == expected


@pytest.mark.parametrize("deployed", ["v1", "hotfix"])
def test_deployment_after_a_manual_update_is_a_release(shop, deployed):
    shop.deploy(spec("web"))
    shop.update(spec("web", "hotfix"))
    shop.deploy(spec("web", deployed))
    assert shop.results() == {1: SUCCEEDED, 2: SUCCEEDED}


def test_stopped_release_gets_another_chance_to_succeed(shop):
    shop.deploy(spec("web"), seconds=1)
    shop.update(spec("web", replicas=0))
    shop.deploy(spec("web"))
    assert shop.results() == {1: api.RELEASE_STATE_UNFINISHED, 2: SUCCEEDED}


def test_removing_the_broken_service_makes_no_good_release(shop):
    shop.deploy(spec("db"), spec("web", "bad"))
    shop.remove(shop.store.service_by_name("web"))
    shop.pass_time(20)
    assert shop.results() == {1: FAILED}


def test_manual_change_of_placement_makes_no_good_release(shop):
    nowhere = spec("db")
    nowhere.task.placement.constraints.append("node.labels.disk==ssd")
    shop.deploy(nowhere)
    shop.update(spec("db"))
    assert (shop.images(), shop.results()) == ({"db": "v1"}, {1: FAILED})


def test_scaling_and_one_offs_do_not_end_a_trial(shop):
    shop.deploy(spec("web"), one_off(), seconds=1)
    shop.remove(shop.store.service_by_name("web-run"))
    shop.update(spec("web", replicas=2))
    assert shop.results() == {1: SUCCEEDED}


def test_one_off_is_pruned_only_after_it_has_ended(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "v2"), one_off())
    shop.rollback()
    shop.deploy(spec("web"), prune=True)
    shop.report(*shop.running(shop.store.service_by_name("web-run").id), api.TASK_STATE_COMPLETE)
    shop.deploy(spec("web"), prune=True)
    assert shop.store.service_by_name("web-run") is None
    assert list(shop.results()) == [1, 2, 3]


def test_rollback_undoes_a_deployment_that_pruned_all(shop):
    shop.deploy(spec("web"))
    shop.deploy(prune=True)
    shop.rollback()
    assert shop.images() == {"web": "v1"}
    assert shop.results() == {1: SUCCEEDED, 2: SUCCEEDED, 3: SUCCEEDED}


def test_rollback_needs_an_earlier_release(shop):
    with pytest.raises(InvalidRequest, match="has no releases"):
        shop.rollback()
    shop.deploy(spec("web"))
    with pytest.raises(InvalidRequest, match="no earlier release"):
        shop.rollback()


def test_planned_rollback_is_refused_after_a_manual_update(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "v2"))
    planned = shop.store.store_version
    shop.update(spec("web", "hotfix"))
    with pytest.raises(InvalidRequest, match="service web has changed"):
        shop.rollback(check_index=planned)
    assert shop.rollback(check_index=shop.store.store_version).rollback_to == 1


def test_rollback_swaps_two_ports_back(shop):
    def deploy(**ports: int) -> None:
        endpoints = {
            name: {"ports": [{"target_port": 80, "published_port": port}]}
            for name, port in ports.items()
        }
        shop.deploy(*(spec(name, endpoint=endpoint) for name, endpoint in endpoints.items()))

    deploy(blue=80, green=81)
    deploy(blue=81, green=80)
    shop.rollback()
    assert shop.store.service_by_name("blue").ports[0].published_port == 80


def test_rollback_needs_its_config_and_a_network_by_name(shop):
    report_path(shop, "a")
    shop.submit(images.register(shop.store, [api.Image(id=f"sha256:{'1' * 64}", names=["v1"])], ""))
    web, networks = spec("web"), [api.NetworkSpec(annotations={"name": "back"})]
    web.task.container.configs.add(config_name="site")
    web.task.networks.add(network_name="back")
    shop.deploy(web, networks=networks, configs=[{"annotations": {"name": "site"}, "data": b"1"}])
    shop.deploy(spec("web"))
    back = shop.store.get_by_name(api.Network, "back")
    with pytest.raises(InvalidRequest, match="is in use by a stack's earlier release"):
        remove_network(shop.store, back.id, "ann", prune=True)
    shop.submit(remove_network(shop.store, back.id, "ann"))
    with pytest.raises(InvalidRequest, match=r"removed: network back\."):
        shop.rollback()
    shop.deploy(networks=networks)
    shop.rollback()
    shop.deploy(spec("web"))
    shop.remove(shop.store.get_by_name(api.Config, "site"))
    with pytest.raises(InvalidRequest, match=r"removed: config site\."):
        shop.rollback()


def test_rollback_keeps_tasks_that_a_bad_restart_left(shop):
    bad = spec("web", "bad", 2)
    bad.task.force_update = 1
    shop.deploy(spec("db"), spec("web", replicas=2))
    shop.deploy(bad)
    shop.started.clear()
    expected = {"db": api.STACK_ACTION_UNCHANGED, "web": api.STACK_ACTION_UPDATED}
    assert (list_actions(shop.rollback().changes), shop.started) == (expected, [])


def test_rollback_does_not_wait_for_a_broken_dependency(shop):
    needs = [api.ServiceDependency(service_name="db")]
    for image in ("v1", "v2"):
        shop.deploy(spec("db", f"db-{image}"), spec("web", image, depends_on=needs))
    shop.stuck_images.add("db-v1")
    shop.rollback()
    assert shop.images() == {"web": "v1"}


def test_rollback_to_an_unproved_release_runs_its_migration(shop):
    shop.stuck_images.add("stuck")
    shop.deploy(*with_migration("v1"), spec("mail", "stuck"))
    shop.deploy(*with_migration("v2"), spec("mail", "stuck"))
    shop.started.clear()
    assert "Release 1 didn't succeed" in shop.rollback(to=1).notes[0]
    assert shop.started == [("migrate", "v1"), ("web", "v1")]


def test_rollback_skips_a_job_that_nothing_waits_for(shop):
    for image in ("v1", "v2"):
        shop.deploy(*with_migration(image)[:2])
    shop.rollback()
    assert shop.started.count(("migrate", "v1")) == 1


@pytest.mark.parametrize("as_job", [True, False])
def test_migration_runs_again_after_its_rollback(shop, as_job):
    for image in ("v1", "v2"):
        shop.deploy(*with_migration(image, as_job=as_job))
    shop.rollback()
    shop.started.clear()
    for image in ("v1", "v2"):
        shop.deploy(*with_migration(image, as_job=as_job))
    assert shop.started == [("migrate", "v2"), ("web", "v2")]


@pytest.mark.parametrize("as_job", [True, False])
def test_rollback_ends_a_repeated_migration_that_hangs(shop, as_job):
    shop.deploy(*with_migration("v1", "schema", as_job=as_job))
    shop.stuck_images.add("schema")
    again = with_migration("v2", "schema", as_job=as_job)
    again[1].task.force_update = 1
    shop.deploy(*again)
    shop.rollback()
    assert not shop.live(shop.store.service_by_name("migrate").id)
    assert shop.results()[3] == SUCCEEDED


def test_same_file_resumes_a_paused_update(shop):
    shop.deploy(spec("web", replicas=2))
    shop.deploy(spec("web", "v2", 2), seconds=1)
    shop.report(shop.running(shop.store.service_by_name("web").id)[0], api.TASK_STATE_FAILED)
    shop.deploy(spec("web", "v2", 2))
    assert shop.store.service_by_name("web").update.state == api.UPDATE_STATE_COMPLETED


def test_same_file_leaves_a_service_that_crashed_once(shop):
    shop.deploy(spec("web", replicas=2))
    shop.report(shop.running(shop.store.service_by_name("web").id)[0], api.TASK_STATE_FAILED)
    shop.deploy(spec("web", replicas=2))
    assert shop.store.service_by_name("web").revision == 1


def test_each_update_runs_a_job_without_a_schedule(shop):
    _, job, _ = with_migration("v1")
    shop.deploy(job)
    shop.update(job)
    assert shop.started == [("migrate", "v1")] * 2


def test_new_service_ignores_an_earlier_failed_update(shop):
    shop.deploy(spec("db"))
    shop.deploy(spec("db", "bad"))
    shop.deploy(spec("web", depends_on=[{"service_name": "db"}]))
    assert shop.images() == {"db": "v1", "web": "v1"}


def test_scaling_does_not_release_a_held_update(shop):
    needs = [{"service_name": "db"}]
    shop.deploy(spec("db"), spec("web", depends_on=needs))
    shop.deploy(spec("db", "bad"), spec("web", "v2", depends_on=needs))
    shop.update(spec("web", "v2", 2, depends_on=needs))
    assert shop.images()["web"] == "v1"
    shop.update(spec("web", "v3", 2, depends_on=needs))
    assert shop.images()["web"] == "v3"


def test_large_release_is_judged_by_all_its_services(shop):
    shop.stuck_images.add("stuck")
    with patch("swarm.manager.core.leader.release_recorder._TASKS_PER_PASS", 2):
        shop.deploy(spec("api", replicas=3), spec("web", "stuck"))
        shop.fail_over()
        shop.pass_time(1)
    assert shop.results() == {1: api.RELEASE_STATE_IN_PROGRESS}


def test_rollback_resumes_a_paused_update_of_its_release(shop):
    shop.deploy(spec("web", replicas=2))
    shop.deploy(spec("web", "v2", 2), seconds=1)
    shop.report(shop.running(shop.store.service_by_name("web").id)[0], api.TASK_STATE_FAILED)
    assert stack_rollback.DATA_NOTE in shop.rollback(to=2).notes
    assert shop.store.service_by_name("web").update.state == api.UPDATE_STATE_COMPLETED


def test_rollback_starts_no_migration_that_has_a_dependency(shop):
    for image in ("v1", "v2"):
        specs = with_migration(image)
        specs[0].task.container.image = f"db-{image}"
        specs[1].depends_on.add(service_name="db")
        shop.deploy(*specs)
    shop.stuck_images.add("db-v1")
    shop.rollback()
    assert not shop.explain("migrate").waits_for


def test_rollback_mentions_no_volume_that_stays_in_use(shop):
    for image in ("v1", "v2"):
        db = spec("db", image)
        db.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
        shop.deploy(db)
    assert shop.rollback().notes == [stack_rollback.DATA_NOTE]


def test_deployment_can_force_a_restart(shop):
    web = spec("web")
    for count in (0, 1, 0):
        web.task.force_update = count
        shop.deploy(web)
    assert shop.started == [("web", "v1")] * 2


def test_rolled_back_job_has_no_update_in_progress(shop):
    for image in ("v1", "v2"):
        shop.deploy(with_migration(image)[1])
    shop.roll_back(shop.store.service_by_name("migrate").id)
    assert not shop.store.service_by_name("migrate").update.state


def test_update_that_replaces_no_task_blocks_no_dependent(shop):
    shop.deploy(spec("db"))
    shop.deploy(spec("db", "v2", replicas=0), spec("web", depends_on=[{"service_name": "db"}]))
    assert shop.images() == {"web": "v1"}


def logins_of(shop: ReleaseCluster) -> dict[str, str]:
    return {row.registry: row.registry_auth for row in shop.store.rows(api.RegistryLogin)}


def test_stack_keeps_the_newest_login_of_each_registry(shop):
    expired = Login("ann", "old").to_header("a.test")
    for_a, for_b = map(Login("ann", "new").to_header, ("a.test", "b.test"))
    shop.deploy(spec("web", "a.test/v1"), registry_auths={"web": expired})
    shop.deploy(spec("web", "a.test/v2"), registry_auths={"web": for_a})
    shop.deploy(spec("web", "b.test/v3"), registry_auths={"web": for_b})
    # Docker's client sends an empty login, and some tools send that of another registry.
    shop.deploy(spec("db", "a.test/db"), registry_auths={"db": "e30="})
    shop.deploy(spec("db", "a.test/db"), registry_auths={"db": for_b})
    assert logins_of(shop) == {"a.test": for_a, "b.test": for_b}
    shop.roll_back(key := shop.store.service_by_name("web").id)
    assert shop.store.registry_auth(key, shop.store.current_spec(key)) == for_a


def test_login_goes_with_the_last_service_that_can_use_it(shop):
    for_a, for_b = map(Login("ann", "new").to_header, ("a.test", "b.test"))
    services = [spec("db", "a.test/db"), spec("job", "b.test/job"), spec("web", "b.test/web")]
    shop.deploy(*services, registry_auths={"db": for_a, "job": for_b})
    shop.deploy(services[2], prune=True)
    shop.rollback()
    assert logins_of(shop) == {"b.test": for_b}
    shop.submit(stack.remove(shop.store, "shop", "ann")[0])
    shop.pass_time(1)
    assert not logins_of(shop)


def test_service_without_a_stack_owns_its_login(shop):
    for name in ("my_web", "my_db"):
        made = service.create(shop.store, spec(name), shop.ids, "ann")
        shop.submit(attach_login(shop.store, made, spec(name), name))
    shop.remove(shop.store.service_by_name("my_db"))
    shop.pass_time(1)
    assert list(logins_of(shop).values()) == ["my_web"]


def test_release_from_a_wrong_clock_still_has_its_trial() -> None:
    shop = ReleaseCluster()
    shop.clock_set_s += 3600
    shop.stuck_images.add("v1")
    shop.deploy(spec("web", update=api.UpdateConfig(monitor_ns=60 * 10**9)))
    shop.clock_set_s -= 3600
    shop.stuck_images.clear()
    shop.pass_time(2)
    assert reason(shop) == "web hasn't run long enough"


def test_rollback_skips_a_release_that_was_rolled_back(shop):
    for image in ("v1", "v2", "v3"):
        shop.deploy(spec("web", image))
    assert [shop.rollback().rollback_to for _ in range(2)] == [2, 2]
    shop.rollback(to=1)
    assert shop.rollback().rollback_to == 1
    shop.rollback(to=3)
    shop.deploy(spec("web", "bad"))
    shop.rollback()
    assert shop.images() == {"web": "v3"}


def test_rollback_returns_to_a_release_replaced_in_its_trial(shop):
    shop.deploy(*with_migration("v1"))
    shop.deploy(*with_migration("v2"), seconds=2)
    shop.deploy(*with_migration("v3", "bad"))
    shop.started.clear()
    assert (shop.results()[2], shop.rollback().rollback_to) == (api.RELEASE_STATE_UNFINISHED, 2)
    assert (shop.images()["web"], shop.started) == ("v2", [])


def test_unproved_release_gets_only_one_rollback(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "v2"), seconds=2)
    shop.deploy(spec("web", "v3"))
    shop.stuck_images.add("v2")
    assert [shop.rollback().rollback_to for _ in range(2)] == [2, 1]


def test_rollback_has_the_commit_that_it_restores(shop):
    shop.deploy(spec("web"), commit={"id": "a" * 40, "subject": "Add\x1bnotes", "is_dirty": True})
    shop.deploy(spec("web", "v2"))
    shop.rollback()
    assert list(map(name_release, shop.store.releases_of("shop"))) == [
        'release 1 (aaaaaaa-dirty "Add notes")',
        "release 2",
        'release 3 (aaaaaaa-dirty "Add notes")',
    ]
    with pytest.raises(InvalidRequest, match="isn't a full hash"):
        shop.deploy(spec("web"), commit={"id": "main"})


BACK = api.UpdateConfig(parallelism=1, failure_action=api.UPDATE_FAILURE_ACTION_ROLLBACK)
RELABELLED = spec("db")
RELABELLED.annotations.labels["port"] = "81"


@pytest.mark.parametrize(
    ("specs", "expected"),
    [
        (with_migration("v2"), "2"),
        (with_migration("v2", "bad"), "1 (2 failed)"),
        (with_migration("v1", "bad"), "1 (2 failed)"),
        (with_migration("bad", "v2"), "1 (2 failed)"),
        ([spec("db", "bad", update=BACK)], "1 (2 failed)"),
        ([spec("mail", "bad")], "1 (2 failed)"),
        ([spec("db", "v2"), spec("mail", "bad")], "none (2 failed)"),
        ([RELABELLED, spec("mail", "bad")], "none (2 failed)"),
        ([spec("db", "v2"), spec("mail", "bad", replicas=0)], "2"),
        ([spec("db", "v2"), spec("web", "bad")], "1 and 2 (2 failed)"),
        ([spec("db", replicas=0), spec("web", replicas=0)], "none"),
    ],
)
def test_running_tasks_decide_which_release_serves(shop, specs, expected):
    shop.deploy(*with_migration("v1"))
    shop.deploy(*specs)
    assert summarize_releases([*releases.summarize(shop.store, "shop", shop.now_ns)]) == expected


def test_release_keeps_serving_after_a_manual_update(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "bad"))
    shop.update(spec("web", "hotfix"))
    assert [one.number for one in serving_releases(shop.store, "shop", shop.now_ns)] == [1]


def test_unproved_release_that_crashes_later_is_no_target(shop):
    shop.deploy(spec("web"))
    shop.deploy(spec("web", "v2"), seconds=2)
    shop.deploy(spec("db"))
    shop.report(*shop.running(shop.store.service_by_name("web").id), api.TASK_STATE_FAILED)
    assert shop.rollback().rollback_to == 1


def test_only_the_newest_release_has_the_advice(shop):
    shop.deploy(spec("web"))
    request = api.RecordAdviceRequest(name="shop", advice=[{"text": "A\x1bport is open."}])
    shop.submit(releases.record_advice(shop.store, request, "ann"))
    shop.deploy(spec("web", "v2"))
    shop.rollback()
    stored = [[one.text for one in row.advice] for row in shop.store.releases_of("shop")]
    assert stored == [[], [], ["A port is open."]]
    with pytest.raises(InvalidRequest, match="has no releases"):
        releases.record_advice(shop.store, api.RecordAdviceRequest(name="bank"), "ann")
