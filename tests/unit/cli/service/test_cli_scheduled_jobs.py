"""Tests for what swarmctl says about scheduled jobs."""

import time

import pytest

from swarm import api

HOUR_NS = 3600 * 10**9


@pytest.fixture
def report(manager, cluster, swarmctl) -> api.Service:
    def plan(state, service_id) -> None:
        next_ns = time.time_ns() + 5 * HOUR_NS
        schedule = api.Schedule(expression="0 0 * * *", timezone="UTC", next_ns=next_ns)
        state.services[service_id].schedule.CopyFrom(schedule)

    cluster.place = plan
    result = swarmctl("service", "create", "--name", "report", "--mode", "replicated-job", "x")
    assert result.code == 0
    assert result.out.splitlines()[1].startswith("The next run is at")
    cluster.log_answers = [api.ServiceLogsResponse(lines=[{"data": b"no table"}])]
    return next(iter(cluster.services.values()))


def let_run_reach(cluster, run_state, task_state, failures=0) -> None:
    def place(state, service_id) -> None:
        service = state.services[service_id]
        task = state.add_task(service, 1, "m1", task_state, err="exit 3")
        task.run, task.failures = service.run.number, failures
        service.run.state, service.run.ended_at_ns = run_state, time.time_ns() - 3 * HOUR_NS

    cluster.place = place


def test_successful_run_is_shown_with_the_next_time(report, cluster, swarmctl) -> None:
    let_run_reach(cluster, api.RUN_STATE_SUCCEEDED, api.TASK_STATE_COMPLETE)
    result = swarmctl("service", "run", "report")
    assert (result.code, "Run 1 succeeded" in result.out) == (0, True)
    assert "(last run succeeded 3 hours ago, next in 5 hours)" in swarmctl("service", "ls").out


@pytest.mark.parametrize(
    ("state", "said"),
    [(api.RUN_STATE_FAILED, "Run 1 failed"), (api.RUN_STATE_RUNNING, "keeps failing: exit 3")],
)
def test_failing_run_ends_with_its_log(report, cluster, swarmctl, state, said) -> None:
    let_run_reach(cluster, state, api.TASK_STATE_FAILED, failures=2)
    result = swarmctl("service", "run", "report")
    assert (result.code, said in result.err) == (1, True)
    assert result.err.endswith("no table\n")


def test_timeout_says_that_the_run_continues(report, cluster, swarmctl) -> None:
    let_run_reach(cluster, api.RUN_STATE_RUNNING, api.TASK_STATE_RUNNING)
    result = swarmctl("service", "run", "--wait-timeout", "100ms", "report")
    assert (result.code, "continues" in result.err) == (1, True)
