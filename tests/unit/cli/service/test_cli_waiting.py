"""Tests for deciding when a service has converged, and for the messages until then."""

import pytest

from swarm import api
from swarm.client.operations.waiting.progress import Convergence, progress_of
from swarm.model.services.health import Criteria

RUNNING = api.TASK_STATE_RUNNING
SHUTDOWN = api.TASK_STATE_SHUTDOWN


def check_convergence(service: api.ServiceView, tasks, left_as_is=()) -> Convergence:
    """Judge a service long after its tasks have started."""
    criteria = Criteria(service, 1 << 62, is_left_as_is=lambda task: task.id in left_as_is)
    return progress_of(criteria, tasks)


def view(replicas: int | None = 2, revision: int = 1, pending: str = "") -> api.ServiceView:
    """Return a replicated service, or a global one if `replicas` is None."""
    made = api.ServiceView(
        service=api.Service(
            id="s", task_revision=revision, pending=api.PendingReason(message=pending)
        )
    )
    if replicas is None:
        made.spec.global_service.SetInParent()
    else:
        made.spec.replicated.replicas = replicas
    return made


def task(
    slot: int, state: int = RUNNING, desired: int = RUNNING, revision: int = 1, node: str = "n"
) -> api.Task:
    made = api.Task(
        id=f"t{slot}{state}{revision}{node}",
        slot=slot,
        node_id=node,
        revision=revision,
        desired_state=desired,  # type: ignore[arg-type]
    )
    made.status.state = state  # type: ignore[assignment]
    made.meta.created_at_ns = revision
    return made


@pytest.mark.parametrize(
    ("replicas", "tasks", "converged"),
    [
        (2, [task(1), task(2)], True),
        (0, [], True),
        (2, [task(1)], False),
        (2, [task(1), task(2, api.TASK_STATE_STARTING)], False),
        (1, [task(1), task(2)], False),
        (1, [task(1), task(2, RUNNING, api.TASK_STATE_REMOVE)], False),
        (1, [task(1), task(2, SHUTDOWN, api.TASK_STATE_REMOVE)], True),
        (1, [task(1), task(1, api.TASK_STATE_FAILED, SHUTDOWN)], True),
        (None, [], False),
        (None, [task(0, node="a"), task(0, node="b")], True),
        (None, [task(0, node="a"), task(0, api.TASK_STATE_PREPARING, node="b")], False),
    ],
)
def test_converged(replicas, tasks, converged) -> None:
    assert check_convergence(view(replicas), tasks).converged is converged


def test_tasks_of_the_old_spec_do_not_count() -> None:
    seen = check_convergence(view(2, revision=2), [task(1), task(2, revision=2)])
    assert (seen.view.running, seen.view.total, seen.converged) == (1, 2, False)


def test_slots_are_always_displayed_from_one() -> None:
    seen = check_convergence(view(3), [task(7), task(4, api.TASK_STATE_PREPARING)])
    assert [(slot.name, slot.state) for slot in seen.view.slots] == [
        ("1/3", "preparing"),
        ("2/3", "running"),
        ("3/3", ""),
    ]


def test_pending_reason_is_shown_and_service_is_kept(manager, cluster, swarmctl) -> None:
    reason = "no suitable node (scheduling constraints not satisfied on 2 nodes)"

    def place(state, service_id) -> None:
        state.services[service_id].pending.message = reason

    cluster.place = place
    result = swarmctl("service", "create", "--name", "web", "--wait-timeout", "300ms", "nginx")
    assert result.code == 1
    assert f"pending: {reason}\n" in result.out
    assert result.err == (
        f"Service web is not ready after 300ms: 0 of 1 tasks are running: "
        f"{reason}. It keeps trying. See `swarmctl explain service web`.\n"
    )


def test_a_tasks_error_is_shown(manager, cluster, swarmctl) -> None:
    def place(state, service_id) -> None:
        service = state.services[service_id]
        state.add_task(service, 1, "m1", api.TASK_STATE_PENDING, err="no such image: x")

    cluster.place = place
    result = swarmctl("service", "create", "--wait-timeout", "200ms", "x")
    assert "1/1: no such image: x\n" in result.out
    assert "tasks are running: no such image: x." in result.err


def test_last_failure_is_shown_during_restart_delay() -> None:
    failed = [task(slot, api.TASK_STATE_REJECTED, SHUTDOWN) for slot in (1, 2)]
    for at, old in enumerate(failed):
        old.status.err, old.status.timestamp_ns = f"no such image: x{old.slot}", at
    waiting = task(1, api.TASK_STATE_ASSIGNED, api.TASK_STATE_READY)
    waiting.id = "t1new"
    assert check_convergence(view(2), [*failed, waiting, task(2)]).failure == "no such image: x1"
    assert check_convergence(view(2, revision=2), failed).failure == "", "of an older spec"


def test_restart_after_exit_code_0_is_explained() -> None:
    ended = task(1, api.TASK_STATE_COMPLETE, SHUTDOWN)
    waiting = task(1, api.TASK_STATE_ASSIGNED, api.TASK_STATE_READY)
    waiting.meta.created_at_ns = 2
    seen = check_convergence(view(1), [ended, waiting])
    reason = "its command ended with exit code 0, so it is restarted"
    assert (seen.failure, [slot.error for slot in seen.view.slots]) == (reason, [reason])
    assert not check_convergence(view(1), [ended, task(1)]).failure


def test_failing_service_times_out_with_reason(manager, cluster, swarmctl) -> None:
    def place(state, service_id) -> None:
        service = state.services[service_id]
        failed = api.TASK_STATE_FAILED
        state.add_task(service, 1, "m1", failed, SHUTDOWN, err="task: non-zero exit (1)")
        state.add_task(service, 1, "m1", api.TASK_STATE_ASSIGNED)

    cluster.place = place
    result = swarmctl("service", "create", "--wait-timeout", "200ms", "x")
    assert "tasks are running: task: non-zero exit (1)." in result.err


def test_service_is_removed_while_waiting(manager, cluster, swarmctl) -> None:
    cluster.place = lambda *_: None
    enter = manager._enter

    def removed_at_the_watch(name, request, context) -> None:
        enter(name, request, context)
        if name == "Watch":
            with cluster.changed:
                cluster.services.clear()
                cluster.revision += 1
                cluster.changed.notify_all()

    manager._enter = removed_at_the_watch
    result = swarmctl("service", "create", "--name", "web", "nginx")
    assert result.code == 1
    assert "was removed" in result.err


def test_ctrl_c_stops_waiting_and_says_work_continues(
    manager, cluster, swarmctl, monkeypatch
) -> None:
    import swarm.client.operations.waiting.deployment_monitor as waiting

    cluster.place = lambda *_: None

    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(waiting, "progress_of", interrupted)
    result = swarmctl("service", "create", "--name", "web", "nginx")
    (service_id,) = cluster.services
    assert result.code == 130
    assert result.out.endswith(
        "Operation continuing in background.\n"
        f"Use `swarmctl service ps {service_id}` to check progress.\n"
    )


def test_completed_one_shot_task_counts_as_converged() -> None:
    once = view(2)
    once.spec.task.restart.condition = api.RESTART_CONDITION_NONE
    done = task(1, api.TASK_STATE_COMPLETE, SHUTDOWN)
    assert not check_convergence(once, [done]).converged
    assert not check_convergence(once, [done, task(2, api.TASK_STATE_STARTING)]).converged
    seen = check_convergence(once, [done, task(2)])
    assert (seen.converged, seen.view.running, seen.ended) == (True, 2, "")
    again = task(1, api.TASK_STATE_STARTING)
    again.meta.created_at_ns = 2
    assert not check_convergence(once, [done, task(2), again]).converged
    assert not check_convergence(view(2), [done, task(2)]).converged, "it is to run on"


def test_waiting_ends_if_a_task_fails_permanently() -> None:
    once = view(2)
    once.service.name = "migrate"
    once.spec.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
    once.spec.task.restart.max_attempts = 1
    failed = task(1, api.TASK_STATE_FAILED, SHUTDOWN)
    failed.status.err = "task: non-zero exit (1)"
    assert check_convergence(once, [failed, task(2)]).ended == "", "there is another attempt"
    failed.restarts_at_ns.append(1)
    starting = task(2, api.TASK_STATE_STARTING)
    assert check_convergence(once, [failed, starting]).ended == "", "the others are waited for"
    seen = check_convergence(once, [failed, task(2)])
    assert not seen.converged
    assert "a task ended and won't be restarted" in seen.ended


def updating(state: int, message: str = "why", **config: int) -> api.ServiceView:
    made = view(1, revision=2)
    made.service.update.state = state  # type: ignore[assignment]
    made.service.name = "web"
    made.service.update.message = message
    made.spec.update.monitor_ns = 5_000_000_000
    made.spec.rollback.monitor_ns = 7_000_000_000
    return made


def test_update_in_monitor_period_has_not_converged() -> None:
    seen = check_convergence(updating(api.UPDATE_STATE_UPDATING), [task(1, revision=2)])
    assert (seen.converged, seen.view.verify_seconds, seen.ended) == (False, 5, "")
    seen = check_convergence(updating(api.UPDATE_STATE_COMPLETED), [task(1, revision=2)])
    assert (seen.converged, seen.view.verify_seconds, seen.ended) == (True, None, "")


def test_rollback_shows_its_reason() -> None:
    seen = check_convergence(updating(api.UPDATE_STATE_ROLLBACK_STARTED), [task(1, revision=3)])
    assert seen.view.rollback
    assert seen.view.rollback_message == "why"
    assert seen.view.running == 0, "tasks of the spec that failed do not count"


def job_view(total: int | None = 3, concurrent: int = 2) -> api.ServiceView:
    """Return a replicated job, or a global one if `total` is None."""
    made = api.ServiceView(service=api.Service(id="s", revision=2, task_revision=2))
    if total is None:
        made.spec.global_job.SetInParent()
    else:
        made.spec.replicated_job.total_completions = total
        made.spec.replicated_job.max_concurrent = concurrent
    return made


DONE = api.TASK_STATE_COMPLETE


def test_a_job_has_converged_when_every_slot_is_complete() -> None:
    tasks = [task(1, DONE, SHUTDOWN, 2), task(2, RUNNING, RUNNING, 2), task(3, DONE, SHUTDOWN, 1)]
    seen = check_convergence(job_view(), tasks)
    assert seen.view.job
    assert (seen.view.running, seen.view.total, seen.converged) == (1, 3, False)
    assert (seen.view.active, seen.view.active_max) == (1, 2)
    tasks += [task(2, DONE, SHUTDOWN, 2), task(3, DONE, SHUTDOWN, 2)]
    assert check_convergence(job_view(), tasks).converged


def test_a_slot_that_was_complete_twice_counts_once() -> None:
    tasks = [task(1, DONE, SHUTDOWN, 2, node) for node in "ab"]
    assert check_convergence(job_view(2), tasks).view.running == 1


def test_a_global_job_counts_nodes() -> None:
    tasks = [task(0, DONE, SHUTDOWN, 2, "a"), task(0, RUNNING, RUNNING, 2, "b")]
    assert (
        check_convergence(job_view(None), tasks).view.running,
        check_convergence(job_view(None), []).converged,
    ) == (
        1,
        False,
    )
    assert check_convergence(job_view(None), tasks[:1]).converged


def test_skipped_job_has_converged() -> None:
    job = job_view()
    job.service.run_skipped = True
    assert check_convergence(job, []).converged


def test_update_does_not_wait_for_unchanged_tasks() -> None:
    paused, updated = task(0, node="a"), task(0, revision=2, node="b")
    service = view(None, revision=2)
    assert not check_convergence(service, [paused, updated]).converged, "its turn has not come"
    seen = check_convergence(service, [paused, updated], left_as_is=[paused.id])
    assert (seen.converged, seen.view.running, seen.view.total) == (True, 2, 2)


def test_progress_of_a_global_update_counts_all_its_nodes() -> None:
    tasks = [task(0, node="a"), task(0, node="b"), task(0, revision=2, node="c")]
    seen = check_convergence(view(None, revision=2), tasks)
    assert (seen.converged, seen.view.running, seen.view.total) == (False, 1, 3)


def test_complete_update_is_not_held_up_by_a_task_without_a_node() -> None:
    tasks = [task(1, revision=2), task(2, api.TASK_STATE_PENDING, revision=2, node="")]
    service = view(2, revision=2, pending="no suitable node")
    assert not check_convergence(service, tasks).converged, (
        "no update was needed: both are waited for"
    )
    service.service.update.state = api.UPDATE_STATE_COMPLETED
    seen = check_convergence(service, tasks)
    assert (seen.converged, seen.view.running, seen.view.total) == (True, 1, 2)
    assert seen.view.message == "no suitable node"


def test_held_task_shows_previous_task_stopping() -> None:
    old = task(1, RUNNING, SHUTDOWN)
    held = task(1, api.TASK_STATE_READY, api.TASK_STATE_READY, revision=2)
    (slot,) = check_convergence(view(1, revision=2), [old, held]).view.slots
    assert slot.error == "waiting for the previous task to stop"


@pytest.mark.parametrize("replicas", [1, None])
def test_wait_ends_if_no_node_has_a_network(replicas) -> None:
    service = view(replicas)
    service.no_node, service.no_network = "no suitable node", "n1 has no nftables"
    seen = check_convergence(service, [])
    assert not seen.converged
    assert "can't start, because n1 has no nftables" in seen.ended


def test_error_ends_with_the_log_of_the_failed_task(manager, cluster, swarmctl) -> None:
    def place(state, service_id) -> None:
        service = state.services[service_id]
        state.add_task(service, 1, "m1", api.TASK_STATE_FAILED, SHUTDOWN, err="exit 3")

    cluster.place = place
    cluster.log_answers = [api.ServiceLogsResponse(lines=[{"data": b"no \x1btable"}])]
    words = "service create -q --name job --mode replicated-job --restart-condition none x"
    result = swarmctl(*words.split())
    assert result.code == 1
    assert "(exit 3)" in result.err
    assert result.err.endswith("The log of job.1 ends with:\n  no table\n")


@pytest.mark.parametrize("words", ["scale web=1", "update --replicas 1 web"])
def test_scaling_to_the_same_number_resumes_nothing(manager, cluster, swarmctl, words) -> None:
    swarmctl("service", "create", "--name", "web", "x")
    (service,) = cluster.services.values()
    service.update.state = api.UPDATE_STATE_PAUSED
    result = swarmctl("service", *words.split())
    assert (result.code, "UpdateService" in manager.calls) == (0, False)
    assert "The update of service web is still paused" in result.err


@pytest.mark.parametrize(
    "words", ["service create -d --wait-timeout 1s x", "compose --compatibility=false -p x down"]
)
def test_option_without_effect_says_so(manager, swarmctl, words) -> None:
    assert "has no effect" in swarmctl(*words.split()).err
