"""Tests for how updates pause, continue or roll back when their tasks fail."""

import pytest

from swarm import api
from swarm.model.messages import copy_with

SECOND = 1_000_000_000
BACK = api.UPDATE_FAILURE_ACTION_ROLLBACK


def spec(cluster, image, replicas=4, rollback=None, restart_s=1, **config):
    made = cluster.spec(
        replicas=replicas, image=image, restart=api.RestartPolicy(delay_ns=restart_s * SECOND)
    )
    config.setdefault("parallelism", 1)
    config.setdefault("monitor_ns", 5 * SECOND)
    made.update.CopyFrom(api.UpdateConfig(**config))
    if rollback is not None:
        made.rollback.CopyFrom(rollback)
    return made


def once(cluster, image, **config):
    """Return a spec for a single task that isn't restarted after a successful exit."""
    made = spec(cluster, image, 1, **config)
    made.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
    return made


def start(cluster, replicas=4, **config):
    cluster.create_service("web", spec(cluster, "one", replicas, **config))
    cluster.obey()


def update(cluster, image="two", replicas=4, **config):
    cluster.update_service("web", spec(cluster, image, replicas, **config))


def status(cluster):
    return cluster.store.service("web").update


def image(cluster):
    service = cluster.store.service("web")
    return cluster.store.spec("web", service.revision).task.container.image


def new_ones(cluster):
    revision = cluster.store.service("web").task_revision
    return [task for task in cluster.live("web") if task.revision == revision]


def fail_the_new_one(cluster):
    """Let the old task stop, then fail its replacement before it starts."""
    cluster.prepare()
    (new,) = [
        t for t in new_ones(cluster) if t.by_update and t.status.state < api.TASK_STATE_RUNNING
    ]
    for old in cluster.tasks("web"):
        if old.slot == new.slot and old.desired_state == api.TASK_STATE_SHUTDOWN:
            cluster.report(old, api.TASK_STATE_SHUTDOWN)
    cluster.report(cluster.store.task(new.id), api.TASK_STATE_FAILED)
    return new


def revisions(cluster):
    return sorted(task.revision for task in cluster.live("web"))


def test_update_records_start_and_completion_time(cluster):
    start(cluster, replicas=2)
    assert status(cluster).state == api.UPDATE_STATE_NONE
    update(cluster, replicas=2)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING
    assert status(cluster).message == "update in progress"
    began = status(cluster).started_at_ns
    assert began == cluster.now_ns
    cluster.obey()
    assert revisions(cluster) == [2, 2]
    assert status(cluster).state == api.UPDATE_STATE_UPDATING, "the last tasks are watched a little"
    cluster.pass_time(5.5)
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED
    assert status(cluster).message == "update completed"
    assert status(cluster).started_at_ns == began
    assert status(cluster).completed_at_ns >= began + 5 * SECOND
    assert cluster.run() == 0


def test_scaling_is_not_an_update(cluster):
    start(cluster)
    cluster.scale("web", 6)
    cluster.obey()
    assert status(cluster).state == api.UPDATE_STATE_NONE


def because(task):
    return f"due to failure or early termination of task web.{task.slot}: it failed"


def test_a_failure_pauses_the_update(cluster):
    start(cluster)
    update(cluster)
    failed = fail_the_new_one(cluster)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED
    assert status(cluster).message == (f"update paused {because(failed)}")
    cluster.pass_time(30)
    assert revisions(cluster) == [1, 1, 1, 1], "the failed replica is back at the stable revision"
    assert cluster.run() == 0


def test_exit_during_monitor_period_is_a_failure(cluster):
    start(cluster, replicas=1)
    update(cluster, replicas=1)
    cluster.obey()
    cluster.pass_time(4)
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED


@pytest.mark.parametrize(
    "condition", [api.RESTART_CONDITION_NONE, api.RESTART_CONDITION_ON_FAILURE]
)
def test_completed_one_shot_task_is_not_a_failure(cluster, condition):
    """A successful one-shot task, such as a migration, must not trigger a rollback."""

    def wish(image):
        made = spec(cluster, image, 1, failure_action=BACK)
        made.task.restart.condition = condition
        return made

    cluster.create_service("web", wish("one"))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    cluster.update_service("web", wish("two"))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    cluster.pass_time(10)
    assert (status(cluster).state, image(cluster)) == (api.UPDATE_STATE_COMPLETED, "two")
    assert cluster.live("web") == []


@pytest.mark.parametrize("limit", [0, 2])
def test_one_shot_task_is_recognised_with_short_history(cluster, limit):
    cluster.keep_tasks(limit)
    cluster.create_service("web", once(cluster, "one", failure_action=BACK))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    for wanted in ("two", "three"):
        cluster.update_service("web", once(cluster, wanted, failure_action=BACK))
        cluster.obey()
        cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
        cluster.pass_time(10)
        assert (status(cluster).state, image(cluster)) == (api.UPDATE_STATE_COMPLETED, wanted)
        assert len(cluster.tasks("web")) == max(limit, 1)


def test_one_shot_task_is_recognised_after_overtaken_update(cluster):
    cluster.create_service("web", once(cluster, "one", failure_action=BACK))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    cluster.update_service("web", once(cluster, "two", failure_action=BACK))
    cluster.report(*new_ones(cluster), api.TASK_STATE_PREPARING)
    cluster.update_service("web", once(cluster, "three", failure_action=BACK))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    cluster.pass_time(10)
    assert (status(cluster).state, image(cluster)) == (api.UPDATE_STATE_COMPLETED, "three")


def test_service_stays_long_running_after_failed_update(cluster):
    cluster.create_service("web", once(cluster, "one"))
    cluster.obey()
    cluster.update_service("web", once(cluster, "two"))
    fail_the_new_one(cluster)
    cluster.update_service("web", once(cluster, "three"))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED


def test_early_exit_fails_update_of_long_running_service(cluster):
    def wish(image):
        made = spec(cluster, image, 2)
        made.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
        return made

    cluster.create_service("web", wish("one"))
    cluster.obey()
    cluster.update_service("web", wish("two"))
    cluster.obey(2)
    cluster.report(next(t for t in new_ones(cluster) if t.by_update), api.TASK_STATE_COMPLETE)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED


def test_exit_after_monitor_period_is_not_a_failure(cluster):
    start(cluster, replicas=4)
    update(cluster, delay_ns=4 * SECOND)
    cluster.pass_time(7)
    first = min(new_ones(cluster), key=lambda task: task.running_at_ns)
    cluster.report(first, api.TASK_STATE_FAILED)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING
    assert status(cluster).failures == 0


def test_long_delay_extends_the_monitor_period(cluster):
    start(cluster, replicas=4)
    update(cluster, delay_ns=6 * SECOND)
    cluster.pass_time(6.4)
    first = min(new_ones(cluster), key=lambda task: task.running_at_ns)
    cluster.report(first, api.TASK_STATE_FAILED)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED


def test_failure_of_an_old_task_does_not_fail_the_update(cluster):
    start(cluster)
    update(cluster, delay_ns=60 * SECOND)
    cluster.obey()
    old = next(task for task in cluster.running("web") if task.revision == 1)
    cluster.report(old, api.TASK_STATE_FAILED)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING
    assert status(cluster).failures == 0


def test_a_restart_of_a_failed_task_is_not_counted_again(cluster):
    start(cluster)
    update(cluster, max_failure_ratio=0.25)
    fail_the_new_one(cluster)
    assert status(cluster).failures == 1
    assert status(cluster).state == api.UPDATE_STATE_UPDATING, "one of four is tolerated"
    cluster.pass_time(1.5)
    again = [task for task in new_ones(cluster) if not task.by_update]
    cluster.report(again[0], api.TASK_STATE_FAILED)
    assert status(cluster).failures == 1


def test_more_failures_than_the_ratio_pause(cluster):
    start(cluster)
    update(cluster, max_failure_ratio=0.25)
    fail_the_new_one(cluster)
    fail_the_new_one(cluster)
    assert status(cluster).failures == 2
    assert status(cluster).state == api.UPDATE_STATE_PAUSED


def test_as_many_failures_as_the_ratio_are_tolerated(cluster):
    start(cluster, replicas=25)
    update(cluster, replicas=25, max_failure_ratio=0.04)
    fail_the_new_one(cluster)
    assert (status(cluster).slots, status(cluster).failures) == (25, 1)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING


def test_failure_action_continue_ignores_failures(cluster):
    start(cluster)
    update(cluster, failure_action=api.UPDATE_FAILURE_ACTION_CONTINUE)
    for _ in range(4):
        fail_the_new_one(cluster)
    assert revisions(cluster) == [2, 2, 2, 2]
    cluster.pass_time(8)
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED


def test_old_task_keeps_its_slot_if_new_task_gives_up(cluster):
    """A start-first update tries the failing replacement only once."""

    def wish(image):
        made = spec(cluster, image, 1, order=1, failure_action=api.UPDATE_FAILURE_ACTION_CONTINUE)
        made.task.restart.condition = api.RESTART_CONDITION_NONE
        return made

    cluster.create_service("web", wish("one"))
    cluster.obey()
    cluster.update_service("web", wish("two"))
    cluster.report(*new_ones(cluster), api.TASK_STATE_FAILED)
    for _ in range(2):
        assert revisions(cluster) == [1]
        cluster.pass_time(10)
        assert status(cluster).state == api.UPDATE_STATE_COMPLETED
        cluster.fail_over()
    cluster.resume("web")
    assert revisions(cluster) == [1, 2]


def test_completed_new_task_replaces_old_task(cluster):
    """The new task completes before it is ever reported as running."""

    def wish(image):
        made = spec(cluster, image, 1, order=1)
        made.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
        return made

    cluster.create_service("web", wish("one"))
    cluster.obey()
    cluster.update_service("web", wish("two"))
    cluster.report(*new_ones(cluster), api.TASK_STATE_COMPLETE)
    assert cluster.live("web") == []


def test_new_task_that_exits_and_restarts_keeps_old_task(cluster):
    start(cluster, replicas=1)
    update(cluster, replicas=1, order=1, failure_action=api.UPDATE_FAILURE_ACTION_CONTINUE)
    cluster.report(*new_ones(cluster), api.TASK_STATE_COMPLETE)
    assert [task.revision for task in cluster.running("web")] == [1]


def test_a_failure_counts_on_a_paused_node_too(cluster):
    cluster.create_service("web", spec(cluster, "one", None))
    cluster.obey()
    update(cluster, replicas=None)
    (new,) = new_ones(cluster)
    cluster.slow = True
    cluster.set_availability(new.node_id, api.NODE_AVAILABILITY_PAUSE)
    cluster.report(new, api.TASK_STATE_FAILED)
    cluster.deliver()
    assert status(cluster).failures == 1


def test_task_stopped_before_running_does_not_block_update(cluster):
    """The stopped task is on a down node, and its successors have been reaped."""
    start(cluster, replicas=1)
    cluster.keep_tasks(1)
    update(cluster, replicas=1, failure_action=api.UPDATE_FAILURE_ACTION_CONTINUE)
    (new,) = new_ones(cluster)
    cluster.report(new, api.TASK_STATE_PREPARING)
    cluster.say_goodbye(new.node_id)
    cluster.report(*new_ones(cluster), api.TASK_STATE_FAILED)
    cluster.pass_time(20)
    assert len(cluster.running("web")) == 1
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED


@pytest.mark.parametrize("kept", [1, 5])
def test_the_delay_is_kept_after_a_failure_too(cluster, kept):
    """The update delay also survives a leader change and a minimal task history."""
    start(cluster)
    cluster.keep_tasks(kept)
    update(cluster, delay_ns=60 * SECOND, failure_action=api.UPDATE_FAILURE_ACTION_CONTINUE)
    fail_the_new_one(cluster)
    cluster.pass_time(25)
    cluster.fail_over()
    cluster.pass_time(25)
    assert revisions(cluster) == [1, 1, 1, 2]
    cluster.pass_time(11)
    assert revisions(cluster) == [1, 1, 2, 2]


def test_unchanged_update_resumes_a_paused_update(cluster):
    start(cluster)
    update(cluster)
    fail_the_new_one(cluster)
    cluster.resume("web")
    cluster.pass_time(10)
    assert revisions(cluster) == [2, 2, 2, 2]
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED


def test_rollback_ends_at_the_old_spec(cluster):
    start(cluster)
    kept = {task.id for task in cluster.live("web")}
    update(cluster, failure_action=BACK)
    cluster.obey(3)  # The first replica is updated.
    failed = fail_the_new_one(cluster)
    assert image(cluster) == "one"
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_STARTED
    assert status(cluster).message == (f"update rolled back {because(failed)}")
    assert cluster.store.service("web").previous_revision == 0
    cluster.pass_time(10)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert status(cluster).message.startswith("rollback completed: update rolled back due to")
    assert revisions(cluster) == [1, 1, 1, 1]
    assert len(kept & {task.id for task in cluster.live("web")}) == 2
    assert cluster.run() == 0


@pytest.mark.parametrize("paused", [False, True])
def test_rollback_after_scaling_restores_pre_update_spec(cluster, paused):
    start(cluster)
    update(cluster, failure_action=0 if paused else BACK)
    if paused:
        fail_the_new_one(cluster)
        assert status(cluster).state == api.UPDATE_STATE_PAUSED
    cluster.scale("web", 5)
    if paused:
        cluster.roll_back("web")
    else:
        cluster.obey()
        cluster.report(next(t for t in new_ones(cluster) if t.by_update), api.TASK_STATE_FAILED)
    cluster.pass_time(10)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert (image(cluster), revisions(cluster)) == ("one", [1, 1, 1, 1])


def test_no_rollback_ends_at_a_spec_that_failed_before(cluster):
    start(cluster)
    update(cluster)
    fail_the_new_one(cluster)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED
    update(cluster, "three", failure_action=BACK)
    fail_the_new_one(cluster)
    cluster.pass_time(10)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert (image(cluster), revisions(cluster)) == ("one", [1, 1, 1, 1])


def test_paused_but_fully_deployed_spec_is_rollback_target(cluster):
    """The spec failed once because a dependency was down, and has run well since."""
    start(cluster, replicas=1)
    wish = spec(cluster, "two", 1)
    wish.task.container.mounts.add(source="/srv", target="/data")
    cluster.update_service("web", wish)
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_FAILED)
    cluster.pass_time(60)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED
    update(cluster, "three", replicas=1, failure_action=BACK)
    fail_the_new_one(cluster)
    cluster.pass_time(10)
    assert (status(cluster).state, image(cluster)) == (api.UPDATE_STATE_ROLLBACK_COMPLETED, "two")


def test_a_rollback_is_never_rolled_back(cluster):
    start(cluster)
    update(cluster, failure_action=BACK, parallelism=2, monitor_ns=60 * SECOND)
    cluster.obey()
    cluster.report(new_ones(cluster)[0], api.TASK_STATE_FAILED)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_STARTED
    fail_the_new_one(cluster)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_PAUSED
    assert status(cluster).message.startswith("rollback paused due to failure")
    assert image(cluster) == "one"


def test_update_pauses_if_rollback_needs_a_taken_port(cluster):
    published = spec(cluster, "one")
    port = published.endpoint.ports.add(target_port=80, published_port=8080)
    cluster.create_service("web", published, ports=[port])
    cluster.obey()
    update(cluster, failure_action=BACK)
    # A deployment can give the old port to another service.
    service = copy_with(cluster.store.service("web"))
    service.ClearField("ports")
    service.ClearField("port_change")
    cluster.propose(lambda draft: draft.replace(service))
    cluster.create_service("other", published, ports=[port])
    failed = fail_the_new_one(cluster)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED
    paused, _, reason = status(cluster).message.partition(". It can't be rolled back: ")
    assert paused == f"update paused {because(failed)}"
    assert "8080" in reason
    assert "other" in reason
    cluster.pass_time(30)
    assert (image(cluster), revisions(cluster)) == ("two", [1, 1, 1, 1])
    assert not cluster.failures


def test_update_pauses_if_there_is_no_previous_version(cluster):
    start(cluster)
    update(cluster, failure_action=BACK)
    service = copy_with(cluster.store.service("web"), previous_revision=0)
    cluster.propose(lambda draft: draft.replace(service))
    fail_the_new_one(cluster)
    assert (status(cluster).state, image(cluster)) == (api.UPDATE_STATE_PAUSED, "two")
    assert status(cluster).message.endswith(
        ". It can't be rolled back, because the service has no previous version"
    )


def test_update_after_a_rollback_is_rolled_back_too(cluster):
    start(cluster)
    update(cluster, failure_action=BACK)
    fail_the_new_one(cluster)
    cluster.pass_time(10)
    service = cluster.store.service("web")
    assert (service.previous_revision, image(cluster)) == (0, "one")
    cluster.update_service("web", spec(cluster, "three", failure_action=BACK))
    fail_the_new_one(cluster)
    assert image(cluster) == "one", "one previous spec is always there after an update"


def test_start_first_keeps_old_task_if_new_one_fails(cluster):
    start(cluster)
    before = {task.id for task in cluster.live("web")}
    update(cluster, order=1, failure_action=BACK, rollback=api.UpdateConfig(parallelism=1, order=1))
    (new,) = [task for task in new_ones(cluster) if task.by_update]
    cluster.report(new, api.TASK_STATE_FAILED)
    assert before <= {task.id for task in cluster.running("web")}
    cluster.pass_time(10)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert {task.id for task in cluster.live("web")} == before


def test_two_simultaneous_failures_keep_both_old_tasks(cluster):
    """The second failed slot must not get a duplicate of its old task."""
    start(cluster)
    before = {task.id for task in cluster.live("web")}
    update(cluster, order=1, parallelism=2, failure_action=BACK)
    cluster.slow = True
    for new in [task for task in new_ones(cluster) if task.by_update]:
        cluster.report(new, api.TASK_STATE_FAILED)
    cluster.drop()
    assert image(cluster) == "one"
    cluster.pass_time(10)
    assert {task.id for task in cluster.live("web")} == before


def test_paused_start_first_update_keeps_old_task_running(cluster):
    start(cluster)
    before = {task.id for task in cluster.live("web")}
    update(cluster, order=1)
    cluster.report(*new_ones(cluster), api.TASK_STATE_FAILED)
    cluster.pass_time(10)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED
    assert before == {task.id for task in cluster.live("web")}


def test_manual_rollback_can_be_reversed(cluster):
    start(cluster)
    update(cluster)
    cluster.pass_time(10)
    cluster.roll_back("web")
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_STARTED
    assert status(cluster).message == "manually requested rollback"
    assert image(cluster) == "one"
    cluster.pass_time(10)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert revisions(cluster) == [1, 1, 1, 1]
    cluster.roll_back("web")
    cluster.pass_time(10)
    assert image(cluster) == "two"
    assert revisions(cluster) == [2, 2, 2, 2]


def test_rollback_with_no_work_completes_immediately(cluster):
    start(cluster)
    cluster.scale("web", 2)
    cluster.obey()
    cluster.roll_back("web")
    cluster.obey()
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert len(cluster.running("web")) == 4


def test_rollback_uses_its_own_configuration(cluster):
    quick = api.UpdateConfig(parallelism=3, monitor_ns=SECOND)
    start(cluster, rollback=quick)
    update(cluster, rollback=quick)
    cluster.pass_time(10)
    cluster.roll_back("web")
    assert revisions(cluster) == [1, 1, 1, 2]


@pytest.mark.parametrize("seconds", [0, 3])
def test_new_leader_keeps_the_failure_count(cluster, seconds):
    start(cluster)
    update(cluster, max_failure_ratio=0.25)
    fail_the_new_one(cluster)
    cluster.fail_over()
    cluster.run()
    assert status(cluster).failures == 1
    fail_the_new_one(cluster)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED
    cluster.fail_over()
    cluster.pass_time(seconds)
    assert revisions(cluster) == [1, 1, 1, 1]
    assert cluster.run() == 0


def test_new_leader_monitors_and_completes_the_update(cluster):
    start(cluster)
    update(cluster)
    cluster.obey()
    assert revisions(cluster) == [2, 2, 2, 2]
    cluster.fail_over()
    cluster.pass_time(1)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING
    cluster.pass_time(5)
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED


def test_new_leader_respects_the_update_delay(cluster):
    start(cluster)
    update(cluster, delay_ns=10 * SECOND)
    cluster.obey()
    assert revisions(cluster) == [1, 1, 1, 2]
    cluster.fail_over()
    cluster.pass_time(8)
    assert revisions(cluster) == [1, 1, 1, 2]
    cluster.pass_time(3)
    assert revisions(cluster) == [1, 1, 2, 2]


def test_failed_slot_does_not_wait_for_its_rollback_turn(cluster):
    start(cluster)
    update(cluster, failure_action=BACK, parallelism=2)
    cluster.obey()
    broken = new_ones(cluster)[1]
    cluster.report(broken, api.TASK_STATE_FAILED)
    assert broken.slot in [task.slot for task in new_ones(cluster)]


def test_node_loss_is_not_a_failure_and_slot_is_retried(cluster):
    start(cluster)
    update(cluster)
    (new,) = new_ones(cluster)
    for old in cluster.tasks("web"):
        if old.slot == new.slot and old.id != new.id:
            cluster.report(old, api.TASK_STATE_SHUTDOWN)
    cluster.say_goodbye(new.node_id)
    assert status(cluster).failures == 0
    outdated_and_up = [t for t in cluster.running("web") if t.revision == 1]
    assert len(outdated_and_up) + len(new_ones(cluster)) >= 3
    (successor,) = [task for task in new_ones(cluster) if task.slot == new.slot]
    assert successor.by_update
    assert successor.status.state < api.TASK_STATE_RUNNING


@pytest.mark.parametrize("by_s", [-3600.0, 3600.0])
def test_clock_step_does_not_change_update_duration(cluster, by_s):
    start(cluster, replicas=1)
    update(cluster, replicas=1)
    cluster.obey()
    cluster.run()
    assert status(cluster).state == api.UPDATE_STATE_UPDATING, "its last task is watched"
    cluster.clock_set_s = by_s
    cluster.pass_time(3)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING
    cluster.pass_time(4)
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED


def test_failed_manual_rollback_is_paused(cluster):
    start(cluster, replicas=1, rollback=api.UpdateConfig(failure_action=BACK))
    update(cluster, replicas=1)
    cluster.pass_time(6)
    cluster.roll_back("web")
    fail_the_new_one(cluster)
    assert (status(cluster).state, image(cluster)) == (api.UPDATE_STATE_ROLLBACK_PAUSED, "one")


def test_rollback_tolerates_its_ratio_of_failures(cluster):
    start(cluster, rollback=api.UpdateConfig(parallelism=1, max_failure_ratio=0.25))
    update(cluster)
    cluster.pass_time(6)
    cluster.roll_back("web")
    fail_the_new_one(cluster)
    assert status(cluster).state == api.UPDATE_STATE_ROLLBACK_STARTED


def test_paused_update_keeps_its_first_reason(cluster):
    start(cluster)
    update(cluster, parallelism=0)
    cluster.obey()
    first, second, *_ = cluster.running("web")
    for task in (first, second):
        cluster.report(task, api.TASK_STATE_FAILED)
    assert status(cluster).message == f"update paused {because(first)}"


def test_failure_of_an_overtaken_update_does_not_count(cluster):
    start(cluster)
    update(cluster, parallelism=0)
    cluster.obey()
    update(cluster, "three")
    overtaken = next(task for task in cluster.live("web") if task.revision == 2)
    cluster.report(overtaken, api.TASK_STATE_FAILED)
    assert status(cluster).state == api.UPDATE_STATE_UPDATING


@pytest.mark.parametrize(
    ("condition", "end"),
    [
        (api.RESTART_CONDITION_ON_FAILURE, api.TASK_STATE_FAILED),
        (api.RESTART_CONDITION_ANY, api.TASK_STATE_COMPLETE),
    ],
)
def test_unexpected_exit_after_a_one_shot_task_pauses(cluster, condition, end):
    cluster.create_service("web", once(cluster, "one"))
    cluster.obey()
    cluster.report(*cluster.running("web"), api.TASK_STATE_COMPLETE)
    new = once(cluster, "two")
    new.task.restart.condition = condition
    cluster.update_service("web", new)
    cluster.obey()
    cluster.report(*cluster.running("web"), end)
    assert status(cluster).state == api.UPDATE_STATE_PAUSED


def test_one_shot_task_may_end_before_it_is_seen_running(cluster):
    cluster.create_service("web", once(cluster, "one"))
    cluster.report(*cluster.live("web"), api.TASK_STATE_COMPLETE)
    cluster.update_service("web", once(cluster, "two"))
    cluster.report(*cluster.live("web"), api.TASK_STATE_COMPLETE)
    cluster.pass_time(6)
    assert status(cluster).state == api.UPDATE_STATE_COMPLETED
