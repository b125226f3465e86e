"""Tests for the restart policy's condition, delay, attempt limit and window."""

import pytest

from swarm import api
from swarm.manager.core.planning.explanation import explain
from swarm.model.services.restart import has_run, should_restart

SECOND = 1_000_000_000


def start(cluster, **policy):
    restart = api.RestartPolicy(**policy)
    cluster.create_service("web", cluster.spec(replicas=1, restart=restart))
    cluster.obey()
    return cluster.running("web")[0]


def end(cluster, state):
    """Report that the running task has exited with the given state."""
    cluster.report(cluster.running("web")[0], state)


def test_a_failed_task_is_replaced_after_the_delay(cluster):
    first = start(cluster)
    end(cluster, api.TASK_STATE_FAILED)
    old, new = cluster.tasks("web")
    assert (old.id, old.desired_state) == (first.id, api.TASK_STATE_SHUTDOWN)
    assert (new.slot, new.desired_state) == (1, api.TASK_STATE_READY)
    assert new.start_after_ns == cluster.now_ns + 5 * SECOND
    cluster.pass_time(4.5)
    assert cluster.running("web") == []
    cluster.pass_time(1)
    assert [task.id for task in cluster.running("web")] == [new.id]
    assert cluster.run() == 0


def test_task_rejected_during_delay_restarts_after_delay(cluster):
    start(cluster)
    end(cluster, api.TASK_STATE_FAILED)
    for _ in range(3):
        *_, waiting = cluster.tasks("web")
        cluster.report(waiting, api.TASK_STATE_REJECTED)
        cluster.fail_over()
        cluster.pass_time((waiting.start_after_ns - cluster.now_ns) / SECOND - 0.5)
        assert cluster.tasks("web")[-1].id == waiting.id, "followed before its delay was over"
        cluster.pass_time(1)
        *_, new = cluster.tasks("web")
        assert new.id != waiting.id
        assert new.start_after_ns >= waiting.start_after_ns + 5 * SECOND


def test_delayed_last_attempt_ends_immediately(cluster):
    start(cluster, max_attempts=1)
    end(cluster, api.TASK_STATE_FAILED)
    *_, waiting = cluster.tasks("web")
    cluster.report(waiting, api.TASK_STATE_REJECTED)
    assert cluster.tasks("web")[-1].desired_state == api.TASK_STATE_SHUTDOWN
    cluster.pass_time(20)
    assert len(cluster.tasks("web")) == 2


@pytest.mark.parametrize(
    ("condition", "state", "restarted"),
    [
        (api.RESTART_CONDITION_ANY, api.TASK_STATE_COMPLETE, True),
        (api.RESTART_CONDITION_ANY, api.TASK_STATE_FAILED, True),
        (api.RESTART_CONDITION_ON_FAILURE, api.TASK_STATE_COMPLETE, False),
        (api.RESTART_CONDITION_ON_FAILURE, api.TASK_STATE_FAILED, True),
        (api.RESTART_CONDITION_ON_FAILURE, api.TASK_STATE_REJECTED, True),
        (api.RESTART_CONDITION_NONE, api.TASK_STATE_FAILED, False),
        (api.RESTART_CONDITION_NONE, api.TASK_STATE_COMPLETE, False),
    ],
)
def test_restart_condition_decides_whether_task_restarts(cluster, condition, state, restarted):
    start(cluster, condition=condition, delay_ns=0)
    end(cluster, state)
    cluster.obey()
    assert bool(cluster.running("web")) == restarted
    assert cluster.run() == 0


def test_shut_down_task_restarts_under_any_condition(cluster):
    """This happens if the cluster is restored from a backup taken before the task stopped."""
    start(cluster, condition=api.RESTART_CONDITION_NONE, delay_ns=0)
    end(cluster, api.TASK_STATE_SHUTDOWN)
    cluster.obey()
    assert len(cluster.running("web")) == 1


def test_slot_that_gave_up_is_not_restarted_by_new_leader(cluster):
    start(cluster, condition=api.RESTART_CONDITION_NONE)
    end(cluster, api.TASK_STATE_FAILED)
    (task,) = cluster.tasks("web")
    assert task.desired_state == api.TASK_STATE_SHUTDOWN
    cluster.fail_over()
    cluster.pass_time(60)
    assert cluster.run() == 0
    assert len(cluster.tasks("web")) == 1


def test_attempts_are_counted_per_slot_and_run_out(cluster):
    start(cluster, max_attempts=2, delay_ns=0)
    for _ in range(2):
        end(cluster, api.TASK_STATE_FAILED)
        cluster.obey()
    assert len(cluster.running("web")[0].restarts_at_ns) == 2
    cluster.fail_over()
    end(cluster, api.TASK_STATE_FAILED)
    cluster.obey()
    assert cluster.running("web") == []
    assert cluster.run() == 0


def test_attempts_outside_of_the_window_do_not_count(cluster):
    start(cluster, max_attempts=1, delay_ns=0, window_ns=30 * SECOND)
    end(cluster, api.TASK_STATE_FAILED)
    cluster.pass_time(31)
    end(cluster, api.TASK_STATE_FAILED)
    cluster.obey()
    assert cluster.running("web"), "the first attempt is forgotten"
    cluster.pass_time(10)
    end(cluster, api.TASK_STATE_FAILED)
    cluster.pass_time(60)
    assert cluster.running("web") == [], "the second within the window was one too many"


@pytest.mark.parametrize("window_s", [2, 4, 5])
def test_attempts_run_out_in_window_shorter_than_delays(cluster, window_s):
    """Docker never sees two attempts within such a window, so it restarts forever."""
    start(cluster, max_attempts=2, delay_ns=2 * SECOND, window_ns=window_s * SECOND)
    for _ in range(2):
        end(cluster, api.TASK_STATE_FAILED)
        cluster.pass_time(2.5)
        assert cluster.running("web")
    end(cluster, api.TASK_STATE_FAILED)
    cluster.pass_time(60)
    assert cluster.running("web") == []


def test_task_that_outlives_short_window_is_restarted(cluster):
    start(cluster, max_attempts=2, delay_ns=2 * SECOND, window_ns=2 * SECOND)
    for _ in range(4):
        end(cluster, api.TASK_STATE_FAILED)
        cluster.pass_time(7)
        assert cluster.running("web")


@pytest.mark.parametrize("fast_s", [-3600, 3600])
def test_restart_window_ignores_the_workers_clock(cluster, fast_s):
    start(cluster, max_attempts=1, delay_ns=0, window_ns=30 * SECOND)

    def fail():
        at_ns = cluster.now_ns + fast_s * SECOND
        cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED, at_ns)
        cluster.obey()

    fail()
    cluster.pass_time(31)
    fail()
    assert cluster.running("web"), "the first attempt is forgotten"
    cluster.pass_time(10)
    fail()
    assert cluster.running("web") == [], "the second within the window was one too many"


@pytest.mark.parametrize("fast_s", [-3600, 0, 3600])
def test_failing_node_is_avoided_despite_clock_skew(cluster, fast_s):
    start(cluster, delay_ns=0)

    def fail_six_times():
        nodes = []
        for _ in range(6):
            (task,) = cluster.running("web")
            nodes.append(task.node_id)
            cluster.report(task, api.TASK_STATE_FAILED, cluster.now_ns + fast_s * SECOND)
            cluster.pass_time(10)
        return nodes

    assert fail_six_times() == [*"aaaaa", "b"]
    cluster.pass_time(301)
    end(cluster, api.TASK_STATE_FAILED)
    cluster.obey()
    assert cluster.running("web")[0].node_id == "a", "five minutes later it is as good as others"


def test_new_revision_resets_the_attempt_counter(cluster):
    policy = api.RestartPolicy(max_attempts=1, delay_ns=0)
    start(cluster, max_attempts=1, delay_ns=0)
    for _ in range(2):
        end(cluster, api.TASK_STATE_FAILED)
        cluster.obey()
    assert cluster.running("web") == []
    cluster.update_service("web", cluster.spec(replicas=1, image="nginx:2", restart=policy))
    cluster.obey()
    (task,) = cluster.running("web")
    assert list(task.restarts_at_ns) == []


def test_new_leader_resumes_a_partly_elapsed_delay(cluster):
    start(cluster)
    end(cluster, api.TASK_STATE_FAILED)
    cluster.pass_time(3)
    cluster.fail_over()
    cluster.pass_time(1.5)
    assert cluster.running("web") == []
    cluster.pass_time(1)
    assert len(cluster.running("web")) == 1


def test_should_restart_depends_only_on_the_task():
    from swarm import api

    policy = api.RestartPolicy(max_attempts=2, delay_ns=0, window_ns=10 * SECOND)
    status = api.TaskStatus(state=api.TASK_STATE_FAILED, timestamp_ns=100 * SECOND)
    recent = [91 * SECOND, 99 * SECOND]
    assert not should_restart(api.Task(status=status, restarts_at_ns=recent), policy)
    assert should_restart(
        api.Task(status=status, restarts_at_ns=[90 * SECOND, 99 * SECOND]), policy
    )
    running = api.TASK_STATE_RUNNING
    assert running < status.state, "only ended tasks are asked about"


def task(slot, state=api.TASK_STATE_RUNNING, revision=1, node=""):
    meta = api.Meta(created_at_ns=revision)
    status = api.TaskStatus(state=state)
    return api.Task(slot=slot, node_id=node, revision=revision, meta=meta, status=status)


def spec(mode, count, condition):
    made = api.ServiceSpec()
    match mode:
        case "replicated":
            made.replicated.replicas = count
        case "replicated_job":
            made.replicated_job.total_completions = count
        case _:
            getattr(made, mode).SetInParent()
    made.task.restart.condition = condition
    return made


DONE, FAILED = api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED


@pytest.mark.parametrize(
    ("mode", "count", "tasks", "expected"),
    [
        ("replicated", 1, [task(1)], False),
        ("replicated", 1, [], False),
        ("replicated", 0, [], True),
        ("replicated", 0, [task(1)], False),
        ("replicated", 1, [task(1, DONE)], True),
        ("replicated", 1, [task(1, FAILED)], True),
        ("replicated", 2, [task(1, DONE)], False),
        ("replicated", 2, [task(1, DONE), task(2)], False),
        ("replicated", 1, [task(1, DONE), task(1, revision=2)], False),
        ("global_service", 0, [task(0, DONE, node="a"), task(0, node="b")], False),
        ("global_service", 0, [task(0, DONE, node="a"), task(0, DONE, node="b")], True),
    ],
)
def test_service_has_run_when_no_task_follows(mode, count, tasks, expected):
    service = api.Service(task_revision=1)
    assert has_run(service, spec(mode, count, api.RESTART_CONDITION_NONE), tasks) is expected
    is_stopped = expected and not tasks
    assert has_run(service, spec(mode, count, api.RESTART_CONDITION_ANY), tasks) is is_stopped


def test_job_has_run_when_each_slot_is_complete():
    service, job = (
        api.Service(task_revision=1),
        spec("replicated_job", 2, api.RESTART_CONDITION_ANY),
    )
    assert not has_run(service, job, [task(1, DONE), task(2, FAILED), task(2)])
    assert has_run(service, job, [task(1, DONE), task(2, FAILED), task(2, DONE)])


def crash_and_wait(cluster, state=api.TASK_STATE_FAILED):
    """End the running task, wait for its replacement, and return the delay in seconds."""
    end(cluster, state)
    delay_s = max(0, round((cluster.live("web")[0].start_after_ns - cluster.now_ns) / SECOND))
    cluster.fail_over()
    cluster.pass_time(delay_s + 0.5)
    return delay_s


@pytest.mark.parametrize(
    ("policy", "limit", "delays"),
    [
        ({}, None, [5, 5, 10, 20, 40, 60, 60]),
        ({"delay_ns": SECOND}, "8s", [1, 1, 2, 4, 8, 8]),
        ({"delay_ns": 0}, None, [0, 0, 1, 2, 4]),
        ({"delay_ns": 90 * SECOND}, None, [90, 90, 90]),
        ({}, "0", [5, 5, 5, 5]),
        ({"max_attempts": 9}, None, [5, 5, 5, 5]),
    ],
)
def test_restart_delay_doubles_up_to_its_limit(cluster, policy, limit, delays):
    spec = cluster.spec(restart=api.RestartPolicy(**policy))
    if limit is not None:
        spec.annotations.labels["swarm.restart.max-delay"] = limit
    cluster.create_service("web", spec)
    cluster.obey()
    assert [crash_and_wait(cluster) for _ in delays] == delays


@pytest.mark.parametrize("reason", ["long run", "exit code 0", "force"])
def test_backoff_starts_again(cluster, reason):
    start(cluster)
    assert [crash_and_wait(cluster) for _ in range(3)] == [5, 5, 10]
    if reason == "long run":
        cluster.pass_time(60)
    elif reason == "exit code 0":
        assert crash_and_wait(cluster, api.TASK_STATE_COMPLETE) == 5
    else:
        end(cluster, api.TASK_STATE_FAILED)
        cluster.update_service("web", cluster.spec(force_update=1))
        cluster.obey()
        assert cluster.running("web")
        cluster.pass_time(6)
    assert [crash_and_wait(cluster) for _ in range(3)] == [5, 5, 10]


def test_first_failure_stays_in_the_history(cluster):
    first = start(cluster, delay_ns=0)
    began_ns = cluster.now_ns
    for _ in range(8):
        crash_and_wait(cluster)
    (slot,) = explain(cluster.store, api.ExplainRequest(service="web"), cluster.now_ns).failing
    assert (slot.failures, slot.failing_since_ns, slot.first_task_id) == (8, began_ns, first.id)
    assert len(cluster.tasks("web")) == 5


def test_failed_task_of_a_removed_node_is_not_run_again(cluster):
    task = start(cluster, condition=api.RESTART_CONDITION_NONE)
    cluster.slow = True
    end(cluster, api.TASK_STATE_FAILED)
    cluster.remove_node(task.node_id)
    cluster.drop()
    assert [task.status.state for task in cluster.tasks("web")] == [api.TASK_STATE_FAILED]
