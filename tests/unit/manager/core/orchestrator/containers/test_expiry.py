"""The leader removes a `run --rm` service once its task has finished."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service as validate
from swarm.manager.core.errors import InvalidRequest

SECOND = 1_000_000_000


def run(cluster, name="run", after_ns=0):
    spec = cluster.spec(restart=api.RestartPolicy(condition=api.RESTART_CONDITION_NONE))
    spec.remove_after_ns = after_ns
    cluster.create_service(name, spec)
    return cluster.tasks(name)[0]


@pytest.mark.parametrize(
    "state", [api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED]
)
def test_service_is_removed_however_its_task_ends(cluster, state):
    task = run(cluster)
    cluster.report(task, state)
    cluster.obey()
    assert cluster.store.service("run") is None
    assert not cluster.tasks("run")
    assert not cluster.store.revisions_of_service("run")


def test_service_is_kept_while_its_task_runs(cluster):
    task = run(cluster)
    cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.pass_time(60)
    cluster.fail_over()
    cluster.pass_time(60)
    assert cluster.store.service("run") is not None
    assert len(cluster.running("run")) == 1


def test_stopped_service_is_removed_after_its_task_stops(cluster):
    task = run(cluster)
    cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.scale("run", 0)
    assert cluster.store.service("run") is not None
    cluster.obey()
    assert cluster.store.service("run") is None


def test_service_stopped_before_it_ran_is_removed(new_cluster):
    cluster = new_cluster()
    run(cluster)
    cluster.scale("run", 0)
    cluster.run()
    assert cluster.store.service("run") is None


def test_removal_waits_for_the_configured_delay(cluster):
    cluster.report(run(cluster, after_ns=30 * SECOND), api.TASK_STATE_COMPLETE)
    cluster.pass_time(29)
    assert cluster.store.service("run") is not None
    assert cluster.tasks("run")[0].status.state == api.TASK_STATE_COMPLETE
    cluster.pass_time(2)
    assert cluster.store.service("run") is None


@pytest.mark.parametrize("after_s", [0, 30])
def test_new_leader_removes_the_expired_service(cluster, after_s):
    task = run(cluster, after_ns=after_s * SECOND)
    cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.slow = True
    cluster.report(task, api.TASK_STATE_COMPLETE)
    cluster.fail_over()
    cluster.pass_time(after_s + 2)
    assert cluster.store.service("run") is None


def test_leader_with_earlier_clock_does_not_delay_removal(cluster):
    task = run(cluster, after_ns=30 * SECOND)
    cluster.report(task, api.TASK_STATE_COMPLETE)
    cluster.clock_set_s = -3600.0
    cluster.fail_over()
    cluster.pass_time(31)
    assert cluster.store.service("run") is None


def test_a_task_lost_with_its_node_is_run_again(cluster):
    task = run(cluster)
    cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.say_goodbye(task.node_id)
    cluster.obey()
    (again,) = cluster.running("run")
    assert again.id != task.id
    cluster.report(again, api.TASK_STATE_COMPLETE)
    cluster.obey()
    assert cluster.store.service("run") is None


def test_service_without_expiry_is_kept(cluster):
    cluster.create_service("web", cluster.spec(restart=api.RestartPolicy(condition=1)))
    cluster.report(cluster.tasks("web")[0], api.TASK_STATE_COMPLETE)
    cluster.scale("web", 0)
    cluster.pass_time(60)
    assert cluster.store.service("web") is not None


def test_expiry_requires_exactly_one_replica(cluster):
    spec = cluster.spec(2)
    spec.annotations.name = "run"
    spec.remove_after_ns = 0
    with pytest.raises(
        InvalidRequest, match="only a service with one replica can be removed when it ends"
    ):
        validate.create(cluster.store, spec, cluster.ids, "user")


def test_finished_task_is_kept_until_removal_is_stored(cluster):
    task = run(cluster, after_ns=30 * SECOND)
    cluster.report(task, api.TASK_STATE_COMPLETE)
    cluster.now += 31
    cluster.fail_over()
    while not cluster.in_flight:
        output = cluster.handle()
        cluster.in_flight = output.proposals
    operations = [
        c.WhichOneof("operation") for ts in cluster.in_flight for t in ts for c in t.changes
    ]
    assert operations == ["delete"]
    cluster.resume("run")  # A concurrent update causes the removal to be rejected.
    assert cluster.store.task(task.id) is not None
    cluster.deliver()
    assert cluster.store.service("run") is None


def test_update_of_a_finished_service_runs_before_removal(cluster):
    cluster.report(run(cluster, after_ns=SECOND), api.TASK_STATE_COMPLETE)
    cluster.now += 1
    spec = cluster.spec(image="two")
    spec.remove_after_ns = SECOND
    cluster.update_service("run", spec)
    cluster.obey()
    assert [task.revision for task in cluster.running("run")] == [2]
