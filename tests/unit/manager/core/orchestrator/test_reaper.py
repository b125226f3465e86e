"""Tests for deleting old tasks and unused service revisions."""

from swarm import api


def fail(cluster, times):
    for _ in range(times):
        cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
        cluster.pass_time(60)


def test_five_tasks_are_kept_per_slot_the_live_one_included(cluster):
    cluster.create_service("web", cluster.spec(1, restart=api.RestartPolicy(delay_ns=0)))
    cluster.obey()
    fail(cluster, 8)
    assert len(cluster.tasks("web")) == 5
    assert len(cluster.live("web")) == 1
    assert cluster.run() == 0


def test_lower_limit_applies_now_and_negative_keeps_all(cluster):
    cluster.keep_tasks(-1)
    cluster.create_service("web", cluster.spec(1, restart=api.RestartPolicy(delay_ns=0)))
    cluster.obey()
    fail(cluster, 8)
    assert len(cluster.tasks("web")) == 9
    cluster.keep_tasks(2)
    assert len(cluster.tasks("web")) == 2
    cluster.keep_tasks(0)
    assert len(cluster.tasks("web")) == 1
    assert len(cluster.running("web")) == 1


def test_attempts_that_are_counted_are_kept(cluster):
    policy = api.RestartPolicy(delay_ns=0, max_attempts=7)
    cluster.create_service("web", cluster.spec(1, restart=policy))
    cluster.obey()
    fail(cluster, 7)
    assert len(cluster.tasks("web")) == 8


def test_unused_revisions_beyond_last_20_are_pruned(cluster):
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    for number in range(30):
        spec = cluster.spec(1)
        spec.annotations.labels["n"] = str(number)
        cluster.update_service("web", spec)
    kept = list(cluster.store.revisions_of_service("web"))
    assert kept[0] == 1, "the running task names it"
    assert kept[-1] == 31
    assert len(kept) == 21
    assert cluster.run() == 0
    cluster.update_service("web", cluster.spec(1, image="nginx:2"))
    cluster.obey()
    cluster.remove_service("web")
    cluster.obey()
    assert list(cluster.store.revisions_of_service("web")) == []


def test_a_rollback_names_no_revision_that_is_being_deleted(cluster):
    """The last task of the first revision is reaped just as the update fails."""

    def update(image, number=0):
        spec = cluster.spec(2, image=image)
        spec.annotations.labels["n"] = str(number)
        config = api.UpdateConfig(parallelism=0, failure_action=api.UPDATE_FAILURE_ACTION_ROLLBACK)
        spec.update.CopyFrom(config)
        cluster.update_service("web", spec)

    cluster.keep_tasks(1)
    cluster.create_service("web", cluster.spec(2, image="one"))
    cluster.obey()
    for number in range(25):
        update("one", number)
    update("two")
    cluster.prepare()
    first, second = (t for t in cluster.tasks("web") if t.desired_state == api.TASK_STATE_SHUTDOWN)
    cluster.report(first, api.TASK_STATE_SHUTDOWN)
    cluster.slow = True
    cluster.report(second, api.TASK_STATE_SHUTDOWN)
    (new,) = (task for task in cluster.live("web") if task.slot == first.slot)
    cluster.report(new, api.TASK_STATE_FAILED)
    cluster.deliver()
    service = cluster.store.service("web")
    assert service.update.state == api.UPDATE_STATE_ROLLBACK_STARTED
    assert cluster.store.spec("web", service.task_revision) is not None


def test_task_that_is_still_stopping_is_kept(cluster):
    cluster.keep_tasks(1)
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    (old,) = cluster.running("web")
    cluster.set_availability(old.node_id, api.NODE_AVAILABILITY_DRAIN)
    assert cluster.store.task(old.id).desired_state == api.TASK_STATE_SHUTDOWN
    cluster.obey()
    assert cluster.store.task(old.id) is None
