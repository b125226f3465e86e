"""A deployment, its release, the problems and `explain` agree about a service."""

from collections.abc import Sequence
from typing import NamedTuple

import pytest

from swarm import api
from swarm.client.operations.waiting.deployment_monitor import DeploymentError, DeploymentMonitor
from swarm.manager.core.controlapi.stacks import releases, stack_rollback
from swarm.manager.core.planning.explanation import explain
from tests.support.cores.programs_cluster import NEVER, ProgramsCluster, service
from tests.support.cores.small_cluster import CPU, SECOND

pytestmark = pytest.mark.story

SUCCEEDED, FAILED = api.RELEASE_STATE_SUCCEEDED, api.RELEASE_STATE_FAILED
LONG_TRIAL = {"monitor_ns": 30 * SECOND}
BACK = {"failure_action": api.UPDATE_FAILURE_ACTION_ROLLBACK}
GO_ON = {"failure_action": api.UPDATE_FAILURE_ACTION_CONTINUE}
START_FIRST = {"order": api.UPDATE_ORDER_START_FIRST}
HALF_A_NODE = {"reservations": {"nano_cpus": 2 * CPU}}
TWO_NODES = {"reservations": {"nano_cpus": 8 * CPU}}
NOWHERE = {"constraints": ["node.labels.gpu==yes"]}
TIMEOUT_S = 200


class Shop(ProgramsCluster):
    def wait(self, clock_ahead_s: int = 0) -> tuple[bool, str]:
        """Wait as `stack deploy` does. Return its success, and its warnings or its error."""
        monitor = DeploymentMonitor([], forgives_broken_checks=True)
        for _ in range(TIMEOUT_S):
            monitor.ingest_states(self.states(), self.now_ns + clock_ahead_s * SECOND)
            progress = monitor.progress_by_name
            try:
                monitor.check_services(progress)
            except DeploymentError as error:
                return False, error.message
            if all(one.converged for one in progress.values()):
                said = (text for one in progress.values() for text in (*one.warnings, *one.advice))
                return True, " ".join(said)
            self.pass_time(1)
        return False, monitor.build_timeout_error(progress, TIMEOUT_S).message

    def release(self, *specs: api.ServiceSpec) -> tuple[bool, str]:
        self.deploy("shop", *specs)
        return self.wait()

    def result(self) -> api.ReleaseResult:
        return list(releases.history(self.store, "shop", self.now_ns))[-1].release.result

    def rollback_target(self) -> int:
        request = api.RollbackStackRequest(name="shop")
        return stack_rollback.rollback(self.store, request, self.ids, self.now_ns, "ann")[
            1
        ].rollback_to


@pytest.fixture
def shop() -> Shop:
    return Shop()


def app(*args, **fields) -> list[api.ServiceSpec]:
    return [service("app", *args, **fields)]


def migration(image: str) -> list[api.ServiceSpec]:
    return [*app(image, restart=NEVER), service("web", after="app")]


class Case(NamedTuple):
    """A release with the service "app". The texts are parts of what users read, or "" for nothing.

    The release succeeds unless it has a `reason`. `explained` is the field of `explain` that says
    what is wrong.
    """

    specs: Sequence[api.ServiceSpec]
    printed: str = ""
    reason: str = ""
    problem: str = ""
    explained: str = ""
    earlier: Sequence[api.ServiceSpec] = ()


CASES = {
    "new server": Case(app(replicas=3)),
    "good update": Case(app("newer", 3), earlier=app(replicas=3)),
    "server exits with 0 after a second": Case(
        app("exits:1"), "keeps failing", "app failed", "ended with exit code 0", "failing"
    ),
    "crash within a long trial": Case(
        app("crashes:10", update=LONG_TRIAL), "keeps failing", "app failed", "in a row", "failing"
    ),
    "crash after the trial": Case(app("crashes:10"), problem="in a row", explained="failing"),
    "room for 2 of 3 replicas": Case(
        app("newer", 3, resources=HALF_A_NODE),
        printed="runs only 2 of 3 tasks",
        problem="1 task is without a node",
        explained="waiting",
        earlier=app(replicas=3, resources=HALF_A_NODE),
    ),
    "unhealthy after the trial": Case(
        app("sickens:20"), problem="fails its health check", explained="problems"
    ),
    "unhealthy within the trial": Case(
        app("sickens:2"), "health check", "app is unhealthy", "health check", "problems"
    ),
    "health check that has never passed": Case(
        app("sickens:0"), "fails its health check", "", "fails its health check", "problems"
    ),
    "missing image": Case(app("missing"), "can't start", "app failed", "in a row", "failing"),
    "no restart": Case(
        app("crashes:1", restart=NEVER), "won't be restarted", "app failed", "isn't", "failing"
    ),
    "script ends": Case(app("exits:1", restart=NEVER)),
    "server with a port ends": Case(
        app("exits:1", port=80, restart=NEVER), "exit code 0", "app failed", "isn't", "failing"
    ),
    "worker exits now and then": Case(app("exits:61")),
    "hourly command": Case(app("exits:1", restart={"delay_ns": 3600 * SECOND})),
    "slow migration": Case(migration("exits:30")),
    "failed migration": Case(
        migration("crashes:30"), "web hasn't started", "app failed", "isn't restarted", "failing"
    ),
    "paused update": Case(
        app("crashes:1"), "update paused", "app paused", "update paused", "problems", app()
    ),
    "automatic rollback": Case(
        app("crashes:1", update=BACK), "rolled back", "rolled back", "rolled", "problems", app()
    ),
    "update ignores failures": Case(
        app("crashes:1", update=GO_ON), "keeps failing", "app failed", "in a row", "failing", app()
    ),
    "old task covers a failed one": Case(
        app("missing", update=GO_ON | START_FIRST, restart=NEVER),
        "won't be restarted",
        "app failed",
        "isn't restarted",
        "failing",
        app(),
    ),
    "fix of a crash loop": Case(app(), earlier=app("crashes:1")),
    "no node fits": Case(
        app(placement=NOWHERE), "not ready", "no node can run app", "without a node", "waiting"
    ),
    "global service fits nowhere": Case(
        app(replicas=None, resources=TWO_NODES), "can't start", "no node", "No node", "waiting"
    ),
    "global update fits nowhere": Case(
        app("missing", None, resources=TWO_NODES),
        "can't start",
        "no node",
        "No node",
        "problems",
        app(replicas=None),
    ),
    "global service for later nodes": Case(
        app(replicas=None, placement=NOWHERE), explained="waiting"
    ),
}


def assert_says(text: str, part: str) -> None:
    assert part in text if part else text == ""


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_all_reports_agree(shop, case):
    if case.earlier:
        shop.release(*case.earlier)
    has_succeeded, printed = shop.release(*case.specs)
    assert has_succeeded == (not case.reason)
    assert_says(printed, case.printed)
    # No report may waver while a crashing task runs for a moment.
    for second in range(70):
        result = shop.result()
        assert result.state == (SUCCEEDED if has_succeeded else FAILED)
        assert_says(result.reason, case.reason)
        if second >= 30 or case.reason or not case.problem:
            assert_says(" ".join(p.text for p in shop.problems() if p.name == "app"), case.problem)
            answer = explain(shop.store, api.ExplainRequest(service="app"), shop.now_ns)
            fields = (name for name in ("failing", "waiting", "problems") if getattr(answer, name))
            assert_says(" ".join(fields), case.explained)
        shop.pass_time(1)


def test_rollback_skips_a_release_whose_worker_exits(shop):
    shop.release(service("web"))
    shop.release(service("web"), *app("exits:1"))
    shop.release(service("web", "crashes:1"))
    assert shop.rollback_target() == 1


@pytest.mark.parametrize("later", ["crashes:1", "exits:1", "missing"])
def test_success_outlasts_the_tasks_that_proved_it(shop, later):
    shop.keep_tasks(2)
    shop.deploy("shop", *app())
    shop.fail_over()
    shop.pass_time(5)
    shop.stand_ins["runs"] = later
    shop.report(next(iter(shop.store.tasks())), api.TASK_STATE_FAILED)
    shop.pass_time(100)
    assert shop.problems()
    assert shop.result().state == SUCCEEDED


def test_release_succeeds_once_its_cause_is_removed(shop):
    shop.release(*app("crashes:1"))
    shop.stand_ins["crashes:1"] = "runs"
    shop.pass_time(50)
    assert shop.result().state == SUCCEEDED
    assert shop.problems()
    shop.pass_time(60)
    assert not shop.problems()


def test_release_that_is_replaced_on_trial_is_no_target(shop):
    shop.release(service("web"))
    shop.deploy("shop", *app("crashes:10", update=LONG_TRIAL))
    shop.pass_time(8)
    assert shop.result().reason == "app hasn't run long enough"
    shop.release(service("web", "missing"))
    assert shop.rollback_target() == 1


def test_unhealthy_task_that_a_release_keeps_fails_it(shop):
    shop.release(*app("sickens:20"))
    shop.pass_time(30)
    shop.deploy("shop", *app("sickens:20"), service("web"))
    shop.pass_time(5)
    assert (shop.result().state, shop.result().reason) == (FAILED, "app is unhealthy")


def test_one_passed_health_check_proves_no_release(shop):
    shop.deploy("shop", *app("crashes:2"))
    shop.report(next(iter(shop.store.tasks())), api.TASK_STATE_RUNNING, health="healthy")
    assert not shop.wait()[0]
    assert shop.result().state == FAILED


@pytest.mark.parametrize("image", ["runs", "newer"])
def test_dead_task_on_a_drained_node_fails_no_release(shop, image):
    shop.add_node("b")
    shop.release(*app(replicas=None, restart=NEVER))
    shop.report(next(iter(shop.store.tasks_of_node("b"))), api.TASK_STATE_FAILED)
    shop.set_availability("b", api.NODE_AVAILABILITY_DRAIN)
    assert shop.release(*app(image, None, restart=NEVER), service("web")) == (True, "")
    assert (shop.result().state, shop.problems()) == (SUCCEEDED, [])


def test_success_is_stored_when_the_last_slow_node_dies(shop):
    shop.add_node("b")
    shop.silent.add("b")
    shop.release(*app(replicas=None, update={"monitor_ns": 0}))
    assert shop.store.releases_of("shop")[0].result.state == SUCCEEDED


def test_large_release_is_judged_over_several_passes(shop, monkeypatch):
    monkeypatch.setattr("swarm.manager.core.leader.release_recorder._TASKS_PER_PASS", 2)
    shop.deploy("shop", *app(replicas=5))
    shop.pass_time(5)
    assert shop.store.releases_of("shop")[0].result.state == SUCCEEDED


@pytest.mark.parametrize("clock_ahead_s", [-3600, 3600])
def test_wrong_clock_of_the_client_changes_no_trial(shop, clock_ahead_s):
    shop.deploy("shop", *app(update=LONG_TRIAL))
    began = shop.now
    assert shop.wait(clock_ahead_s) == (True, "")
    assert shop.now - began == 30


def test_timeout_says_that_the_old_version_still_runs(shop: Shop) -> None:
    spec = service("web")
    spec.replicated.replicas = 3
    shop.release(spec)
    spec.task.resources.reservations.nano_cpus = 8 * CPU
    _, error = shop.release(spec)
    assert "is not ready after" in error
    assert "3 tasks still run the old version." in error
