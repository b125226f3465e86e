"""When a wait for services ends, judged on the states that a real reconciler produces."""

import pytest

from swarm import api
from swarm.client.operations.waiting.deployment_monitor import DeploymentError, DeploymentMonitor
from swarm.client.operations.waiting.service_states import ServiceState
from swarm.manager.api.calls.views import service_view, task_view
from swarm.manager.core.controlapi.services import service as validate
from swarm.manager.core.controlapi.stacks import stack
from tests.support.cores.small_cluster import SmallCluster

NEVER = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
ON_FAILURE = api.RestartPolicy(condition=api.RESTART_CONDITION_ON_FAILURE)


class Shop(SmallCluster):
    """A cluster whose services a monitor watches."""

    def deploy(self, name, image="one", replicas=1, *, after="", back=False, **task):
        spec = self.spec(replicas, image, **task)
        spec.annotations.name = name
        if after:
            spec.depends_on.add(service_name=after, condition=api.DEPENDENCY_CONDITION_COMPLETED)
        spec.update.parallelism, spec.update.delay_ns = 1, 3_000_000_000
        if back:
            spec.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
        old = self.store.service_by_name(name)
        if old is None:
            change = validate.create(self.store, spec, self.ids, "user")
        else:
            change = validate.update(self.store, old.id, 0, spec, "user")
        self.commit(self.handle(self.apply([change]).changes))

    def states(self):
        return [
            ServiceState(
                service_view(row, self.store),
                [task_view(task, self.store) for task in self.tasks(row.id)],
            )
            for row in self.store.services()
        ]

    def begin_wait(self, *wanted, **options):
        self.monitor = DeploymentMonitor(self.states(), wanted, **options)

    def has_converged(self, *names):
        self.monitor.ingest_states(self.states(), self.now_ns)
        self.monitor.check_services(names)
        return all(self.monitor.progress_by_name[name].converged for name in names)

    def wait(self, seconds, *names):
        for _ in range(seconds):
            self.has_converged(*names)
            self.pass_time(1)
        return self.has_converged(*names)

    def end_newest(self, name, state=api.TASK_STATE_FAILED, error="exit 3", cause=0):
        """End the service's newest task, after any restart delay."""
        key = self.store.service_by_name(name).id
        while (task := self.live(key)[-1]).status.state != api.TASK_STATE_RUNNING:
            self.pass_time(1)
        status = api.TaskStatus(state=state, err=error, cause=cause, timestamp_ns=self.now_ns)
        change = api.Change(task_status=api.TaskStatusChange(task_id=task.id, status=status))
        self.commit(self.handle(self.apply([api.Transaction(changes=[change])]).changes))
        return task


@pytest.fixture
def shop():
    made = Shop()
    made.add_node("a")
    return made


def test_slow_job_is_awaited_before_its_dependent(shop):
    shop.deploy("migrate", restart=NEVER)
    shop.deploy("web", after="migrate")
    shop.begin_wait()
    assert not shop.wait(10, "migrate")
    assert not shop.has_converged("web")
    shop.end_newest("migrate", api.TASK_STATE_COMPLETE, "")
    assert shop.wait(7, "migrate", "web")


@pytest.mark.parametrize(("policy", "failures"), [(NEVER, 1), (ON_FAILURE, 3)])
def test_failing_job_fails_the_wait_for_its_dependent(shop, policy, failures):
    shop.deploy("migrate", restart=policy)
    shop.deploy("web", after="migrate")
    shop.begin_wait()
    for _ in range(failures):
        assert not shop.has_converged("web")
        task = shop.end_newest("migrate")
    with pytest.raises(DeploymentError, match="exit 3") as raised:
        shop.has_converged("web")
    assert "Service web hasn't started, because it waits for migrate" in raised.value.message
    assert raised.value.task.id == task.id


def test_failed_job_of_second_release_keeps_the_old_version(shop):
    for image in ("one", "two"):
        shop.deploy("migrate", image, restart=NEVER)
        shop.deploy("web", image, after="migrate")
        shop.begin_wait()
        assert not shop.wait(10, "web")
        if image == "one":
            shop.end_newest("migrate", api.TASK_STATE_COMPLETE, "")
            assert shop.wait(7, "migrate", "web")
    shop.end_newest("migrate")
    with pytest.raises(DeploymentError, match="Service web keeps running its old version"):
        shop.has_converged("migrate", "web")
    shop.deploy("web", "two", 2, after="migrate")
    shop.begin_wait(scaling=True)
    assert shop.wait(7, "web")
    assert "new tasks run the old version" in shop.monitor.progress_by_name["web"].warnings[0]


def test_crash_loop_never_converges_and_ends_the_wait(shop):
    shop.deploy("web")
    shop.begin_wait(verify_s=2)
    for _ in range(5):
        assert not shop.wait(1, "web")
        shop.end_newest("web")
    with pytest.raises(DeploymentError, match="Service web keeps failing: exit 3"):
        shop.has_converged("web")


def test_third_unhealthy_task_ends_the_wait(shop):
    shop.deploy("web")
    shop.begin_wait(verify_s=2)
    for _ in range(3):
        assert not shop.wait(1, "web")
        shop.end_newest("web", error="unhealthy", cause=api.TASK_CAUSE_UNHEALTHY)
    with pytest.raises(DeploymentError, match="Service web keeps failing: unhealthy"):
        shop.has_converged("web")


def test_failures_before_the_wait_do_not_count(shop):
    shop.deploy("web")
    for _ in range(6):
        shop.end_newest("web")
    shop.begin_wait()
    assert shop.wait(70, "web")


@pytest.mark.parametrize(
    ("error", "cause", "tries"),
    [
        ("manifest unknown", api.TASK_CAUSE_IMAGE, 3),
        ("no such folder: /srv/photos", api.TASK_CAUSE_OTHER, 6),
        ("no such folder: /srv/images", api.TASK_CAUSE_OTHER, 6),
        ("no such folder: /srv/my image", api.TASK_CAUSE_OTHER, 6),
    ],
)
def test_rejections_end_the_wait(shop, error, cause, tries):
    """Only after five rejections does the scheduler try another node, which may have the folder."""
    shop.deploy("web")
    shop.begin_wait()
    for _ in range(tries):
        assert not shop.has_converged("web")
        shop.end_newest("web", api.TASK_STATE_REJECTED, error, cause)
    with pytest.raises(DeploymentError, match=f"Service web can't start: {error}"):
        shop.has_converged("web")


def fail_update(shop, **options):
    shop.deploy("web", replicas=3, **options)
    shop.pass_time(10)
    shop.deploy("web", "two", 3, **options)
    shop.begin_wait()
    return shop.end_newest("web")


def test_paused_update_names_reason_old_tasks_and_remedy(shop):
    fail_update(shop)
    with pytest.raises(DeploymentError) as raised:
        shop.has_converged("web")
    assert raised.value.message.startswith("service update paused: exit 3. ")
    assert "the old version. Undo the update with `swarmctl service rollback web`." in str(
        raised.value
    )


def test_scaling_a_paused_service_succeeds_with_a_warning(shop):
    fail_update(shop)
    shop.deploy("web", "two", 4)
    shop.begin_wait(scaling=True)
    assert shop.wait(15, "web")
    assert "is still paused" in shop.monitor.progress_by_name["web"].warnings[0]


def test_rollback_fails_only_the_wait_for_its_update(shop):
    fail_update(shop, back=True)
    with pytest.raises(DeploymentError, match="service update rolled back: exit 3"):
        shop.wait(30, "web")
    service = shop.store.service_by_name("web")
    shop.begin_wait((service.id, service.revision))
    assert shop.wait(15, "web"), "a later command asks for the restored revision"


def test_scaling_down_waits_unless_the_node_is_down(shop):
    shop.deploy("web")
    shop.pass_time(10)
    shop.deploy("web", replicas=0)
    shop.begin_wait(scaling=True)
    assert not shop.has_converged("web")
    shop.say_goodbye("a")
    assert shop.has_converged("web")
    (warning,) = shop.monitor.progress_by_name["web"].warnings
    assert "is down" in warning


def begin_canary(shop):
    """Update "web", which has a canary, and "front", which waits for it."""
    for image in ("one", "two"):
        shop.pass_time(20)
        web, front = shop.spec(3, image), shop.spec(1, image)
        web.annotations.name, front.annotations.name = "web", "front"
        web.annotations.labels["swarm.canary"] = "1"
        front.depends_on.add(service_name="web")
        request = api.DeployStackRequest(name="shop", services=[web, front])
        shop.request(stack.deploy(shop.store, request, shop.ids, shop.now_ns, "user")[0])
    shop.begin_wait(verify_s=0)


def test_wait_ends_once_the_canary_has_stayed_up(shop):
    begin_canary(shop)
    assert not shop.wait(3, "web")
    assert shop.wait(3, "web", "front")
    progress = shop.monitor.progress_by_name
    assert "1 of 3 replicas runs two" in progress["web"].canary
    assert "until the canary of web is promoted" in progress["front"].canary


def test_crashing_canary_fails_the_wait(shop):
    begin_canary(shop)
    shop.end_newest("web")
    with pytest.raises(DeploymentError, match="rolled back: exit 3"):
        shop.wait(20, "web", "front")


def test_wrong_port_ends_the_wait_at_the_first_failure(shop):
    shop.deploy("web")
    shop.begin_wait()
    shop.end_newest("web", error="the domain's port is 81", cause=api.TASK_CAUSE_WRONG_PORT)
    with pytest.raises(DeploymentError, match="the domain's port is 81"):
        shop.has_converged("web")


@pytest.mark.parametrize(("exit_code", "count"), [(137, 1), (143, 0)])
def test_killed_old_tasks_cause_one_hint_about_init(shop, exit_code, count):
    shop.deploy("web", replicas=2)
    shop.pass_time(10)
    shop._add_data = lambda _, status: setattr(status.container, "exit_code", exit_code)
    shop.deploy("web", "two", replicas=2)
    shop.begin_wait()
    assert shop.wait(20, "web")
    assert " ".join(shop.monitor.progress_by_name["web"].advice).count("`init: true`") == count
    shop.begin_wait()
    assert shop.wait(1, "web")
    assert not shop.monitor.progress_by_name["web"].advice
