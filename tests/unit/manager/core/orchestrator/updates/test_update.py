"""Rolling updates replace outdated tasks in batches of `parallelism`."""

import pytest

from swarm import api

SECOND = 1_000_000_000


def update(cluster, image="nginx:2", replicas=4, **config):
    spec = cluster.spec(replicas=replicas, image=image)
    if config:
        spec.update.CopyFrom(api.UpdateConfig(**config))
    cluster.update_service("web", spec)


def start(cluster, replicas=4):
    cluster.create_service("web", cluster.spec(replicas=replicas))
    cluster.obey()


def revisions(cluster):
    return sorted(task.revision for task in cluster.live("web"))


def test_one_slot_at_a_time_stop_first(cluster):
    start(cluster)
    update(cluster)
    assert revisions(cluster) == [1, 1, 1, 2]
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    (old,) = [t for t in cluster.tasks("web") if t.slot == new.slot and t.id != new.id]
    assert (old.desired_state, new.desired_state) == (api.TASK_STATE_RUNNING, api.TASK_STATE_READY)
    cluster.prepare()
    assert cluster.store.task(old.id).desired_state == api.TASK_STATE_SHUTDOWN
    assert cluster.store.task(new.id).desired_state == api.TASK_STATE_READY
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    assert cluster.store.task(new.id).desired_state == api.TASK_STATE_RUNNING
    assert revisions(cluster) == [1, 1, 1, 2], "the next one waits until this one runs"
    cluster.report(new, api.TASK_STATE_RUNNING)
    assert revisions(cluster) == [1, 1, 2, 2]
    cluster.obey()
    assert revisions(cluster) == [2, 2, 2, 2]
    assert len(cluster.running("web")) == 4
    assert cluster.run() == 0


def test_parallelism(cluster):
    start(cluster)
    update(cluster, parallelism=3)
    assert revisions(cluster) == [1, 2, 2, 2]
    cluster.obey()
    assert revisions(cluster) == [2, 2, 2, 2]


def test_parallelism_0_updates_all_slots_together(cluster):
    start(cluster)
    update(cluster, parallelism=0)
    assert revisions(cluster) == [2, 2, 2, 2]


def test_start_first_keeps_the_old_one_until_the_new_one_runs(cluster):
    start(cluster, replicas=1)
    (old,) = cluster.running("web")
    update(cluster, replicas=1, parallelism=1, order=1)
    assert revisions(cluster) == [1, 2]
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    assert new.desired_state == api.TASK_STATE_RUNNING
    cluster.report(new, api.TASK_STATE_RUNNING)
    assert cluster.store.task(old.id).desired_state == api.TASK_STATE_SHUTDOWN
    cluster.obey()
    assert cluster.run() == 0


def test_the_delay_is_kept_between_slots(cluster):
    start(cluster)
    update(cluster, parallelism=1, delay_ns=10 * SECOND)
    cluster.obey()
    assert revisions(cluster) == [1, 1, 1, 2]
    cluster.pass_time(9)
    assert revisions(cluster) == [1, 1, 1, 2]
    cluster.pass_time(2)
    assert revisions(cluster) == [1, 1, 2, 2]
    cluster.pass_time(30)
    assert revisions(cluster) == [2, 2, 2, 2]


def test_update_of_only_labels_keeps_the_delay(cluster):
    start(cluster)
    update(cluster, parallelism=1, delay_ns=10 * SECOND)
    cluster.obey()
    spec = cluster.spec(replicas=4, image="nginx:2")
    spec.update.CopyFrom(api.UpdateConfig(parallelism=1, delay_ns=10 * SECOND))
    spec.annotations.labels["owner"] = "somebody"
    cluster.update_service("web", spec)
    assert revisions(cluster) == [1, 1, 1, 2]
    cluster.pass_time(11)
    assert revisions(cluster) == [1, 1, 2, 2]


@pytest.mark.parametrize("lacks", ["a node", "memory"])
def test_task_without_room_does_not_block_update(cluster, lacks):
    def wish(image):
        made = cluster.spec(3 if lacks == "a node" else 4, image)
        made.update.CopyFrom(api.UpdateConfig(parallelism=1))
        if lacks == "a node":
            made.task.placement.max_replicas_per_node = 1
        else:
            made.task.resources.reservations.memory_bytes = 5 << 30
        return made

    cluster.create_service("web", wish("one"))
    cluster.obey()
    if lacks == "a node":
        cluster.say_goodbye("a")
        cluster.obey()
    before = cluster.spread("web")
    assert before.pop("") == 1
    for revision, image in enumerate(["two", "three"], 2):
        cluster.update_service("web", wish(image))
        cluster.pass_time(20)
        running = {task.node_id: task.revision for task in cluster.running("web")}
        assert running == dict.fromkeys(before, revision)
        assert cluster.store.service("web").update.state == api.UPDATE_STATE_COMPLETED
    cluster.roll_back("web")
    cluster.pass_time(20)
    assert {task.revision for task in cluster.running("web")} == {2}


def test_node_lost_during_update_does_not_block_next_one(cluster):
    def wish(image):
        made = cluster.spec(3, image)
        made.task.placement.max_replicas_per_node = 1
        made.update.CopyFrom(api.UpdateConfig(parallelism=1))
        return made

    cluster.create_service("web", wish("one"))
    cluster.obey()
    cluster.update_service("web", wish("two"))
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    cluster.say_goodbye(new.node_id)
    cluster.pass_time(20)
    assert sorted(task.revision for task in cluster.running("web")) == [1, 1]
    cluster.update_service("web", wish("three"))
    cluster.pass_time(20)
    assert [task.revision for task in cluster.running("web")] == [3, 3]
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_COMPLETED


def test_unplaceable_update_stops_no_task(cluster):
    start(cluster)
    for image in ("two", "three"):
        wish = cluster.spec(4, image, placement=api.Placement(constraints=["node.hostname==typo"]))
        wish.update.CopyFrom(api.UpdateConfig(parallelism=1))
        cluster.update_service("web", wish)
        cluster.pass_time(10)
        assert len(cluster.running("web")) == 4


def test_only_the_task_spec_replaces_tasks(cluster):
    start(cluster)
    before = {task.id for task in cluster.live("web")}
    spec = cluster.spec(replicas=4)
    spec.annotations.labels["team"] = "blue"
    cluster.update_service("web", spec)
    cluster.scale("web", 5)
    assert before <= {task.id for task in cluster.live("web")}


def test_a_new_leader_finishes_the_update(cluster):
    start(cluster, replicas=6)
    update(cluster, replicas=6)
    cluster.obey(most=5)
    assert revisions(cluster) not in ([1] * 6, [2] * 6)
    cluster.fail_over()
    cluster.obey()
    assert revisions(cluster) == [2] * 6
    assert cluster.run() == 0


def test_a_slot_that_gave_up_is_updated_too(cluster):
    none = api.RestartPolicy(condition=2)
    cluster.create_service("web", cluster.spec(replicas=2, restart=none))
    cluster.obey()
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    assert len(cluster.live("web")) == 1
    cluster.update_service("web", cluster.spec(replicas=2, image="nginx:2", restart=none))
    cluster.obey()
    assert [task.revision for task in cluster.running("web")] == [2, 2]


def test_global_update_skips_nodes_that_are_down(cluster):
    cluster.create_service("web", cluster.spec(None))
    cluster.obey()
    cluster.say_goodbye("b")
    cluster.update_service("web", cluster.spec(None, image="nginx:2"))
    cluster.obey()
    assert sorted((t.node_id, t.revision) for t in cluster.running("web")) == [
        ("a", 2),
        ("b", 1),
        ("c", 2),
    ]
    cluster.revive("b")
    cluster.obey()
    assert revisions(cluster) == [2, 2, 2]


def test_broken_replica_is_updated_first(cluster):
    start(cluster)
    broken = max(cluster.running("web"), key=lambda task: task.slot)
    cluster.report(broken, api.TASK_STATE_FAILED)
    update(cluster)
    assert [task.slot for task in cluster.live("web") if task.revision == 2] == [broken.slot]


def test_update_is_unfinished_until_its_last_task_runs(cluster):
    start(cluster, replicas=1)
    update(cluster, replicas=1, monitor_ns=0)
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_UPDATING
    cluster.obey()
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_COMPLETED


def test_health_reports_do_not_extend_the_delay(cluster):
    start(cluster, replicas=2)
    update(cluster, replicas=2, parallelism=1, delay_ns=10 * SECOND)
    cluster.pass_time(8)
    (new,) = [task for task in cluster.running("web") if task.revision == 2]
    cluster.report(new, api.TASK_STATE_RUNNING, health="healthy")
    cluster.pass_time(2)
    assert revisions(cluster) == [2, 2]


def test_clock_of_an_earlier_leader_does_not_extend_delay(cluster):
    cluster.clock_set_s = 3600
    start(cluster, replicas=2)
    update(cluster, replicas=2, parallelism=1, delay_ns=10 * SECOND)
    cluster.obey()
    cluster.clock_set_s = 0
    cluster.fail_over()
    cluster.pass_time(10)
    assert revisions(cluster) == [2, 2]


def test_replica_without_room_is_updated_last(cluster):
    specs = [cluster.spec(3, image, placement={"max_replicas_per_node": 1}) for image in "12"]
    cluster.create_service("web", specs[0])
    cluster.obey()
    cluster.remove_node(min(cluster.running("web"), key=lambda task: task.slot).node_id)
    cluster.update_service("web", specs[1])
    assert [task.slot for task in cluster.live("web") if task.revision == 2 and task.node_id] == [2]
