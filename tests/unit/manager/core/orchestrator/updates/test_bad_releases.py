"""A bad release stops no task that it can't replace, and reaches no further replica."""

import pytest

from swarm import api
from swarm.cli.service.list import _format_replicas
from swarm.manager.api.calls.views import service_view
from swarm.manager.core.controlapi.stacks import stack
from swarm.model.services.updates import is_paused
from tests.support.cores.small_cluster import CPU

COMPLETED = api.DEPENDENCY_CONDITION_COMPLETED


def revisions(cluster, service="web"):
    return sorted(task.revision for task in cluster.running(service))


def start(cluster, spec):
    cluster.create_service("web", spec)
    cluster.obey()


def pause_update(cluster, spec):
    """Update the service, and let its first new task crash after the start."""
    cluster.update_service("web", spec)
    while not (new := [task for task in cluster.running("web") if task.revision == 2]):
        cluster.obey(1)
    cluster.report(new[0], api.TASK_STATE_FAILED)
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_PAUSED


@pytest.mark.parametrize("order", api.UpdateOrder.values())
def test_paused_update_gives_new_tasks_the_stable_spec(cluster, order):
    start(cluster, cluster.spec(6))
    broken = cluster.spec(6, image="broken")
    broken.update.CopyFrom(api.UpdateConfig(parallelism=1, order=order, delay_ns=1))
    pause_update(cluster, broken)
    cluster.fail_over()
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    cluster.say_goodbye("c")
    cluster.scale("web", 8)
    cluster.pass_time(10)
    assert revisions(cluster) == [1] * 8
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_PAUSED


def test_replica_with_data_is_not_downgraded_by_a_pause(cluster):
    def database(image):
        spec = cluster.spec(image=image)
        spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
        return spec

    start(cluster, database("db:16"))
    pause_update(cluster, database("db:17"))
    cluster.pass_time(10)
    assert revisions(cluster) == [2]


def test_paused_update_avoids_a_spec_that_never_worked(cluster):
    start(cluster, cluster.spec(image="broken"))
    cluster.report(*cluster.running("web"), api.TASK_STATE_FAILED)
    pause_update(cluster, cluster.spec(image="fixed"))
    cluster.pass_time(10)
    assert revisions(cluster) == [2]


def whole_node(spec):
    spec.task.resources.reservations.nano_cpus = 4 * CPU


def host_port(spec):
    spec.endpoint.ports.add(target_port=80, published_port=80, publish_mode=api.PUBLISH_MODE_HOST)


def one_per_node(spec):
    spec.task.placement.max_replicas_per_node = 1


@pytest.mark.parametrize("replicas", [3, None])
@pytest.mark.parametrize("fill_nodes", [whole_node, host_port, one_per_node])
def test_old_task_runs_until_its_successor_is_prepared(cluster, fill_nodes, replicas):
    """The successor needs the old task's room, as there is no other."""
    specs = [cluster.spec(replicas, image=image) for image in ("one", "missing", "three")]
    for spec in specs:
        fill_nodes(spec)
    start(cluster, specs[0])
    before = cluster.running("web")
    cluster.update_service("web", specs[1])
    cluster.fail_over()
    cluster.run()
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    cluster.report(new, api.TASK_STATE_REJECTED)
    cluster.pass_time(10)
    assert [task.id for task in cluster.live("web")] == [task.id for task in before]
    cluster.update_service("web", specs[2])
    cluster.pass_time(10)
    assert revisions(cluster) == [3, 3, 3]


def test_forced_update_spreads_tasks_over_new_nodes(new_cluster):
    cluster = new_cluster()
    cluster.add_node("a")
    start(cluster, cluster.spec(4))
    cluster.add_node("b")
    forced = cluster.spec(4, force_update=1)
    forced.update.parallelism = 0
    cluster.update_service("web", forced)
    cluster.obey()
    assert cluster.spread("web") == {"a": 2, "b": 2}


class Shop:
    """A stack whose service `web` waits for a migration and for a healthy service `api`."""

    def __init__(self, cluster, kind):
        self.cluster, self.kind = cluster, kind

    def deploy(self, version, failure_action=api.UPDATE_FAILURE_ACTION_PAUSE, **others):
        """Deploy `version` of each service, unless `others` names another one for it."""
        versions = dict.fromkeys(NAMES, version) | others
        specs = {name: self.cluster.spec(image=f"{name}:{versions[name]}") for name in NAMES}
        for name, spec in specs.items():
            spec.annotations.name = name
        specs["api"].update.failure_action = failure_action
        specs["migrate"].task.restart.condition = api.RESTART_CONDITION_NONE
        if self.kind == "job":
            specs["migrate"].replicated_job.total_completions = 1
        specs["web"].depends_on.add(service_name="migrate", condition=COMPLETED)
        specs["web"].depends_on.add(service_name="api", condition=api.DEPENDENCY_CONDITION_HEALTHY)
        request = api.DeployStackRequest(name="shop", services=specs.values())
        transaction, _ = stack.deploy(
            self.cluster.store, request, self.cluster.ids, self.cluster.now_ns, "user"
        )
        self.cluster.commit(self.cluster.handle(self.cluster.apply([transaction]).changes))
        self.cluster.obey()

    def running(self, name):
        return self.cluster.running(self.cluster.store.service_by_name(name).id)

    def end(self, name, state):
        self.cluster.report(*self.running(name), state)
        self.cluster.pass_time(12)

    def web_images(self):
        specs = (self.cluster.store.spec(t.service_id, t.revision) for t in self.running("web"))
        return [spec.task.container.image for spec in specs]


NAMES = ("migrate", "api", "web")


@pytest.fixture(params=["job", "service"])
def shop(cluster, request):
    shop = Shop(cluster, request.param)
    shop.deploy(1)
    shop.end("migrate", api.TASK_STATE_COMPLETE)
    return shop


def test_every_release_waits_for_its_migration(shop):
    for old, new in ((1, 2), (2, 1)):
        shop.deploy(new)
        shop.cluster.pass_time(12)
        assert shop.web_images() == [f"web:{old}"]
        shop.end("migrate", api.TASK_STATE_COMPLETE)
        assert shop.web_images() == [f"web:{new}"]


def test_old_version_is_kept_up_after_a_failed_migration(shop):
    shop.deploy(2)
    shop.end("migrate", api.TASK_STATE_FAILED)
    shop.cluster.fail_over()
    shop.end("web", api.TASK_STATE_FAILED)
    assert shop.web_images() == ["web:1"]


def test_same_file_runs_a_failed_migration_again(shop):
    for version in (2, 1):  # The first success of version 1 doesn't count for its second run.
        shop.deploy(version)
        shop.end("migrate", api.TASK_STATE_FAILED)
        shop.deploy(version)
        shop.end("migrate", api.TASK_STATE_COMPLETE)
        assert shop.web_images() == [f"web:{version}"]
        shop.deploy(version)
        assert not shop.running("migrate")


def test_migration_may_end_after_replacing_one_that_hung(shop):
    for version in (2, 3):
        shop.deploy(version)
    shop.end("migrate", api.TASK_STATE_COMPLETE)
    assert not is_paused(shop.cluster.store.service_by_name("migrate"))
    assert shop.web_images() == ["web:3"]


@pytest.mark.parametrize(
    "action", [api.UPDATE_FAILURE_ACTION_PAUSE, api.UPDATE_FAILURE_ACTION_ROLLBACK]
)
def test_failed_update_of_a_dependency_holds_the_release(shop, action):
    shop.deploy(2, failure_action=action)
    shop.end("api", api.TASK_STATE_FAILED)
    shop.end("migrate", api.TASK_STATE_COMPLETE)
    assert shop.running("api")
    assert shop.web_images() == ["web:1"]
    shop.deploy(2, failure_action=action)
    shop.cluster.pass_time(12)
    assert shop.web_images() == ["web:2"]


@pytest.mark.parametrize("state", [api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED])
def test_list_tells_a_finished_migration_from_a_failed_one(shop, state):
    shop.deploy(2)
    [task], store = shop.running("migrate"), shop.cluster.store
    shop.cluster.report(task, state)
    shown = _format_replicas(service_view(store.service(task.service_id), store))
    assert (shown == "0/1 (1/1 completed)") == (state == api.TASK_STATE_COMPLETE)


def test_scaling_a_rolled_back_dependency_releases_nothing(shop):
    shop.deploy(2, failure_action=api.UPDATE_FAILURE_ACTION_ROLLBACK)
    shop.end("api", api.TASK_STATE_FAILED)
    shop.end("migrate", api.TASK_STATE_COMPLETE)
    shop.cluster.scale(shop.running("api")[0].service_id, 2)
    shop.cluster.pass_time(12)
    assert (len(shop.running("api")), shop.web_images()) == (2, ["web:1"])
    shop.deploy(2)
    shop.cluster.pass_time(24)
    assert shop.web_images() == ["web:2"]


@pytest.mark.parametrize("rollback_s", [0, 12])
def test_release_without_the_failed_update_goes_live(shop, rollback_s):
    """The second file changes no service, because the cluster has already rolled `api` back."""
    action = api.UPDATE_FAILURE_ACTION_ROLLBACK
    shop.deploy(1, failure_action=action)
    shop.deploy(2, failure_action=action)
    shop.cluster.report(*shop.running("migrate"), api.TASK_STATE_COMPLETE)
    shop.cluster.report(*shop.running("api"), api.TASK_STATE_FAILED)
    shop.cluster.pass_time(rollback_s)
    shop.deploy(2, failure_action=action, api=1)
    shop.cluster.pass_time(12)
    assert shop.web_images() == ["web:2"]


def test_resumed_update_waits_for_the_new_migration(shop):
    shop.deploy(2)
    shop.cluster.report(*shop.running("migrate"), api.TASK_STATE_COMPLETE)
    while shop.web_images() != ["web:2"]:
        shop.cluster.pass_time(1)
    shop.end("web", api.TASK_STATE_FAILED)
    shop.deploy(2, migrate=3)
    assert shop.web_images() == ["web:1"]


def test_rollback_of_a_waiting_update_ends_the_wait(shop):
    shop.deploy(2)
    shop.deploy(3)
    web = shop.cluster.store.service_by_name("web")
    shop.cluster.roll_back(web.id)
    web = shop.cluster.store.service(web.id)
    assert (web.held, web.task_revision, web.stable_revision) == (False, 1, 0)


def test_removing_a_migration_releases_nothing(shop):
    shop.deploy(2)
    shop.cluster.remove_service(shop.cluster.store.service_by_name("migrate").id)
    shop.cluster.pass_time(12)
    assert shop.web_images() == ["web:1"]


def test_stable_spec_inherits_no_failures_of_a_bad_release(cluster):
    once = api.RestartPolicy(max_attempts=1, delay_ns=0)
    start(cluster, cluster.spec(restart=once))
    pause_update(cluster, cluster.spec(image="broken", restart=once))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_FAILED)
    cluster.obey()
    assert revisions(cluster) == [1]
