"""Jobs run each slot to completion once per update, with limited concurrency."""

import pytest

from swarm import api
from swarm.manager.core.orchestrator.jobs.jobs import is_complete
from swarm.model.services.tasks import is_desired_running, is_terminal

SECOND = 1_000_000_000


def job(cluster, total=6, concurrent=2, image="work", **restart):
    restart.setdefault("delay_ns", SECOND)
    made = cluster.spec(image=image, restart=api.RestartPolicy(**restart))
    made.replicated_job.CopyFrom(
        api.ReplicatedJob(max_concurrent=concurrent, total_completions=total)
    )
    return made


def on_every_node(cluster):
    made = cluster.spec(image="work", restart=api.RestartPolicy(delay_ns=SECOND))
    made.global_job.CopyFrom(api.GlobalJob())
    return made


def active(cluster):
    return [task for task in cluster.live("web") if not is_terminal(task)]


def completed(cluster):
    """Return the sorted numbers of the completed slots."""
    service = cluster.store.service("web")
    return sorted(
        {
            (t.slot, t.node_id if not t.slot else "")
            for t in cluster.tasks("web")
            if is_complete(service, [t])
        }
    )


def finish(cluster, task, state=api.TASK_STATE_COMPLETE):
    cluster.report(cluster.store.task(task.id), state)


def test_job_respects_concurrency_until_complete(cluster):
    cluster.create_service("web", job(cluster))
    for done in range(6):
        cluster.obey()
        assert len(active(cluster)) == min(2, 6 - done)
        finish(cluster, active(cluster)[0])
    cluster.obey()
    assert [slot for slot, _ in completed(cluster)] == [1, 2, 3, 4, 5, 6]
    assert not cluster.live("web")
    assert cluster.run() == 0


def test_completed_task_is_not_rerun_under_restart_any(cluster):
    cluster.create_service("web", job(cluster, total=1, concurrent=1))
    cluster.obey()
    finish(cluster, active(cluster)[0])
    cluster.pass_time(10)
    assert len(cluster.tasks("web")) == 1


def test_failed_task_is_rerun_in_its_slot(cluster):
    cluster.create_service("web", job(cluster, total=2, concurrent=1))
    cluster.obey()
    (first,) = active(cluster)
    finish(cluster, first, api.TASK_STATE_FAILED)
    (again,) = active(cluster)
    assert again.slot == first.slot
    assert again.start_after_ns >= cluster.now_ns + SECOND
    cluster.pass_time(2)
    finish(cluster, again)
    cluster.obey()
    assert [task.slot for task in active(cluster)] == [2]


def test_slot_that_gave_up_does_not_block_other_slots(cluster):
    spec = job(cluster, total=2, concurrent=1, condition=api.RESTART_CONDITION_NONE)
    cluster.create_service("web", spec)
    cluster.obey()
    finish(cluster, active(cluster)[0], api.TASK_STATE_FAILED)
    cluster.obey()
    (second,) = active(cluster)
    finish(cluster, second)
    cluster.pass_time(10)
    assert completed(cluster) == [(2, "")]
    assert not active(cluster)
    assert cluster.run() == 0


def test_update_runs_the_job_again(cluster):
    cluster.create_service("web", job(cluster, total=2, concurrent=2))
    cluster.obey()
    finish(cluster, active(cluster)[0])
    (left,) = active(cluster)
    cluster.update_service("web", job(cluster, total=2, concurrent=2))
    assert cluster.store.task(left.id).desired_state == api.TASK_STATE_SHUTDOWN
    cluster.obey()
    assert completed(cluster) == []
    assert sorted(task.slot for task in active(cluster)) == [1, 2]
    for task in active(cluster):
        finish(cluster, task)
    assert len(completed(cluster)) == 2
    assert not cluster.store.service("web").HasField("update")


def test_task_of_lost_node_runs_elsewhere_and_counts_once(cluster):
    cluster.create_service("web", job(cluster, total=1, concurrent=1))
    cluster.obey()
    (first,) = active(cluster)
    cluster.say_goodbye(first.node_id)
    cluster.obey()
    (second,) = active(cluster)
    assert second.node_id != first.node_id
    finish(cluster, first)
    cluster.obey()
    assert not cluster.live("web"), "it was complete all the while"
    assert completed(cluster) == [(1, "")]


@pytest.mark.parametrize("after", [0, 1, 3])
def test_new_leader_continues_the_job(cluster, after):
    cluster.create_service("web", job(cluster, total=4, concurrent=2))
    cluster.obey()
    for _ in range(after):
        finish(cluster, active(cluster)[0])
        cluster.obey()
    cluster.fail_over()
    cluster.obey()
    assert len(active(cluster)) == min(2, 4 - after)
    while active(cluster):
        finish(cluster, active(cluster)[0])
        cluster.obey()
    assert len(completed(cluster)) == 4
    assert cluster.run() == 0


def test_lowering_completions_stops_surplus_tasks(cluster):
    cluster.create_service("web", job(cluster, total=3, concurrent=3))
    cluster.obey()
    cluster.update_service("web", job(cluster, total=1, concurrent=3))
    cluster.obey()
    assert [task.slot for task in active(cluster)] == [1]


def test_the_history_of_a_slot_is_bounded(cluster):
    cluster.create_service("web", job(cluster, total=1, concurrent=1))
    for _ in range(8):
        cluster.obey()
        finish(cluster, active(cluster)[0], api.TASK_STATE_FAILED)
        cluster.pass_time(61)
    assert len(cluster.tasks("web")) <= 5
    finish(cluster, active(cluster)[0])
    cluster.obey()
    assert completed(cluster) == [(1, "")]


def test_a_completion_is_never_reaped(cluster):
    """Tasks on a down node must not push a completed task out of the history."""
    change = api.Cluster()
    change.CopyFrom(cluster.store.cluster())
    change.spec.task_history_limit = 1
    cluster.propose(lambda draft: draft.replace(change))
    cluster.create_service("web", job(cluster, total=1, concurrent=1))
    cluster.obey()
    (first,) = active(cluster)
    cluster.say_goodbye(first.node_id)
    cluster.obey()
    finish(cluster, active(cluster)[0])
    cluster.obey()
    assert completed(cluster) == [(1, "")]
    assert not active(cluster)


def test_global_job_runs_once_on_current_and_new_nodes(cluster):
    cluster.create_service("web", on_every_node(cluster))
    cluster.obey()
    assert sorted(task.node_id for task in active(cluster)) == ["a", "b", "c"]
    for task in active(cluster):
        finish(cluster, task)
    cluster.obey()
    assert not active(cluster)
    cluster.add_node("d")
    cluster.obey()
    (new,) = active(cluster)
    assert new.node_id == "d"
    cluster.fail_over()
    cluster.obey()
    assert [task.id for task in active(cluster)] == [new.id]


def test_a_global_job_leaves_a_drained_node_and_comes_back(cluster):
    cluster.create_service("web", on_every_node(cluster))
    cluster.obey()
    cluster.set_availability("b", api.NODE_AVAILABILITY_DRAIN)
    cluster.obey()
    assert sorted(task.node_id for task in active(cluster)) == ["a", "c"]
    cluster.set_availability("b", 0)
    cluster.obey()
    assert sorted(task.node_id for task in active(cluster)) == ["a", "b", "c"]


def test_removed_jobs_leave_nothing(cluster):
    cluster.create_service("web", job(cluster))
    cluster.obey()
    finish(cluster, active(cluster)[0])
    cluster.remove_service("web")
    cluster.obey()
    assert not cluster.tasks("web")
    assert not any(
        is_desired_running(t) and t.status.state == api.TASK_STATE_RUNNING
        for t in cluster.store.tasks()
    )


def test_global_job_that_gave_up_is_not_run_again(cluster):
    spec = on_every_node(cluster)
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    cluster.create_service("web", spec)
    finish(cluster, active(cluster)[0], api.TASK_STATE_FAILED)
    assert len(cluster.tasks("web")) == 3


def test_global_job_outlasts_a_rolling_drain_but_no_label(cluster):
    spec = on_every_node(cluster)
    spec.task.placement.constraints.append("node.labels.out!=yes")
    cluster.create_service("web", spec)
    cluster.obey()
    rolling = api.NodeSpec(availability=api.NODE_AVAILABILITY_DRAIN, drain={"max_unavailable": 1})
    for name in "ab":
        cluster.change_node(name, lambda node: node.spec.MergeFrom(rolling))
    for name in "bc":
        cluster.change_node(name, lambda node: node.spec.annotations.labels.update(out="yes"))
    assert cluster.spread("web") == {"a": 1}


def test_late_completion_survives_the_shortest_history(cluster):
    cluster.keep_tasks(1)
    cluster.create_service("web", job(cluster, total=1))
    cluster.obey()
    (first,) = active(cluster)
    cluster.say_goodbye(first.node_id)
    finish(cluster, first)
    cluster.obey()
    assert (completed(cluster), active(cluster)) == ([(1, "")], [])


def test_task_that_completes_during_its_eviction_is_not_rerun(cluster):
    cluster.create_service("web", job(cluster, total=1))
    (first,) = active(cluster)
    cluster.slow = True
    cluster.say_goodbye(first.node_id)
    finish(cluster, first)
    cluster.deliver()
    assert [task.id for task in cluster.tasks("web")] == [first.id]
