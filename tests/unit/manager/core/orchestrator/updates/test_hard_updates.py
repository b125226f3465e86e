"""Regression tests from the simulator: overlapping updates, clock skew and rejected proposals."""

import pytest

from swarm import api
from tests.support.cores.placement import drain

SECOND = 1_000_000_000
HOUR = 3600 * SECOND
START_FIRST = api.UpdateConfig(parallelism=1, order=1)


def update(cluster, image, replicas=1):
    spec = cluster.spec(replicas=replicas, image=image)
    spec.update.CopyFrom(START_FIRST)
    cluster.update_service("web", spec)


def start(cluster, replicas=1):
    spec = cluster.spec(replicas=replicas)
    spec.update.CopyFrom(START_FIRST)
    cluster.create_service("web", spec)
    cluster.obey()


def begin_update_on_other_node(cluster):
    """Return the running task of one replica, and its successor."""
    start(cluster)
    (old,) = cluster.running("web")
    cluster.set_availability(old.node_id, api.NODE_AVAILABILITY_PAUSE)
    update(cluster, "nginx:2")
    cluster.set_availability(old.node_id, api.NODE_AVAILABILITY_ACTIVE)
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    assert new.node_id != old.node_id
    return old, new


def test_reverted_start_first_update_keeps_the_old_task(cluster):
    start(cluster)
    (old,) = cluster.running("web")
    update(cluster, "nginx:2")
    assert [task.revision for task in cluster.live("web")] == [1, 2]
    service = api.Service()
    service.CopyFrom(cluster.store.service("web"))
    service.revision = service.task_revision = 1
    cluster.propose(lambda draft: draft.replace(service))
    cluster.obey()
    assert [task.id for task in cluster.live("web")] == [old.id]
    assert cluster.run() == 0


def test_start_first_updates_in_a_row_keep_one_old_task(cluster):
    start(cluster)
    (first,) = cluster.running("web")
    update(cluster, "nginx:2")
    (second,) = [task for task in cluster.live("web") if task.revision == 2]
    cluster.report(second, api.TASK_STATE_PREPARING)
    update(cluster, "nginx:3")
    live = cluster.live("web")
    assert [task.revision for task in live] == [1, 3], "of the two old ones, the one that runs"
    assert live[0].id == first.id


@pytest.mark.parametrize("mode", ["replicated", "global_service"])
@pytest.mark.parametrize("last_image", ["nginx:2", "nginx:3"])
def test_change_to_stop_first_keeps_old_tasks_running(cluster, mode, last_image):
    def spec_with(image, order):
        spec = cluster.spec(replicas=3, image=image)
        getattr(spec, mode).SetInParent()
        spec.update.CopyFrom(api.UpdateConfig(order=order))
        return spec

    cluster.create_service("web", spec_with("nginx:1", api.UPDATE_ORDER_START_FIRST))
    cluster.obey()
    old_ids = {task.id for task in cluster.running("web")}
    cluster.update_service("web", spec_with("nginx:2", api.UPDATE_ORDER_START_FIRST))

    cluster.update_service("web", spec_with(last_image, api.UPDATE_ORDER_STOP_FIRST))

    due = [task for task in cluster.tasks("web") if task.desired_state == api.TASK_STATE_RUNNING]
    assert {task.id for task in due} == old_ids
    cluster.obey()
    newest = cluster.store.service("web").task_revision
    assert [task.revision for task in cluster.running("web")] == [newest] * len(old_ids)


def test_start_first_stops_an_old_task_that_waits_to_start(cluster):
    start(cluster)
    (first,) = cluster.running("web")
    cluster.report(first, api.TASK_STATE_FAILED)
    (waiting,) = cluster.live("web")
    assert waiting.desired_state == api.TASK_STATE_READY
    update(cluster, "nginx:2")
    assert [task.revision for task in cluster.live("web")] == [2]


def test_an_update_does_not_wait_for_a_workers_clock(cluster):
    start(cluster, replicas=2)
    spec = cluster.spec(replicas=2, image="nginx:2")
    spec.update.CopyFrom(api.UpdateConfig(parallelism=1, delay_ns=SECOND))
    cluster.update_service("web", spec)
    cluster.prepare()
    (old,) = [
        task for task in cluster.tasks("web") if task.desired_state == api.TASK_STATE_SHUTDOWN
    ]
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    cluster.report(new, api.TASK_STATE_RUNNING, at_ns=cluster.now_ns + HOUR)
    cluster.pass_time(10)
    assert [task.revision for task in cluster.running("web")] == [2, 2]


def test_restart_ignores_clock_of_earlier_leader(cluster):
    spec = cluster.spec(replicas=1, restart=api.RestartPolicy(delay_ns=SECOND))
    cluster.create_service("web", spec)
    cluster.obey()
    cluster.now += 3600
    for name in "abc":
        cluster.revive(name)
    (task,) = cluster.running("web")
    cluster.report(task, api.TASK_STATE_FAILED)
    (waiting,) = cluster.live("web")
    assert waiting.desired_state == api.TASK_STATE_READY
    cluster.now -= 3600
    cluster.fail_over()
    cluster.pass_time(10)
    assert [running.id for running in cluster.running("web")] == [waiting.id]


def test_slot_removal_survives_two_rejections(cluster):
    start(cluster, replicas=2)
    cluster.slow = True
    cluster.scale("web", 1)
    for _ in range(2):
        (victim,) = {
            change.replace.task.id
            for transactions in cluster.in_flight
            for transaction in transactions
            for change in transaction.changes
        }
        task = cluster.store.task(victim)
        cluster.report(task, api.TASK_STATE_RUNNING, at_ns=task.status.timestamp_ns + 1)
        entries, cluster.in_flight = cluster.in_flight, []
        for transactions in entries:
            applied = cluster.apply(transactions, cluster.term)
            assert all(result.code for result in applied.results), "its task has changed"
            cluster.reconciler.proposal_done(transactions, applied.results, cluster.store)
            cluster.commit(cluster.handle(applied.changes))
    cluster.deliver()
    cluster.obey()
    assert len(cluster.running("web")) == 1


def test_node_loss_during_rollback_adds_no_second_task(cluster):
    old, new = begin_update_on_other_node(cluster)
    service = api.Service()
    service.CopyFrom(cluster.store.service("web"))
    service.revision = service.task_revision = 1

    def both(draft):
        draft.replace(service)
        node = api.Node()
        node.CopyFrom(draft.node(new.node_id))
        node.spec.availability = api.NODE_AVAILABILITY_DRAIN
        draft.replace(node)

    cluster.propose(both)
    assert [task.id for task in cluster.live("web")] == [old.id]
    cluster.obey()
    assert [task.id for task in cluster.live("web")] == [old.id]


def test_drain_evicts_old_task_of_start_first_update(cluster):
    old, new = begin_update_on_other_node(cluster)
    cluster.report(new, api.TASK_STATE_PREPARING)
    cluster.set_availability(old.node_id, api.NODE_AVAILABILITY_DRAIN)
    assert [task.id for task in cluster.live("web")] == [new.id]


def test_start_first_keeps_old_task_if_new_node_drains(cluster):
    old, new = begin_update_on_other_node(cluster)
    cluster.slow = True
    cluster.create_service("other", cluster.spec())
    assert cluster.in_flight
    cluster.report(new, api.TASK_STATE_RUNNING)
    cluster.set_availability(new.node_id, api.NODE_AVAILABILITY_DRAIN)
    cluster.deliver()
    assert [task.id for task in cluster.running("web")] == [old.id]


def test_start_first_task_fails_while_stop_is_in_flight(cluster):
    start(cluster)
    (old,) = cluster.running("web")
    update(cluster, "nginx:2")
    (new,) = [task for task in cluster.live("web") if task.id != old.id]
    cluster.slow = True
    cluster.report(new, api.TASK_STATE_RUNNING)
    assert cluster.in_flight
    cluster.report(new, api.TASK_STATE_FAILED)
    cluster.deliver()
    assert [task.id for task in cluster.running("web")] == [old.id]


def test_reverted_update_never_starts_its_waiting_task(cluster):
    start(cluster)
    (old,) = cluster.running("web")
    spec = cluster.spec(image="nginx:2")
    spec.update.order = api.UPDATE_ORDER_START_FIRST
    spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
    cluster.update_service("web", spec)
    cluster.report(cluster.live("web")[-1], api.TASK_STATE_FAILED)
    waiting = cluster.live("web")[-1]
    assert waiting.desired_state == api.TASK_STATE_READY
    service = api.Service()
    service.CopyFrom(cluster.store.service("web"))
    service.revision = service.task_revision = 1
    service.update.state = api.UPDATE_STATE_PAUSED

    cluster.propose(lambda draft: draft.replace(service))
    cluster.pass_time(10)

    assert [task.id for task in cluster.live("web")] == [old.id]


def begin_update(cluster, order):
    """Update a service with one replica. Return its old task and the unprepared successor."""
    specs = [cluster.spec(1, image) for image in ("nginx", "nginx:2")]
    for spec in specs:
        spec.update.order = spec.rollback.order = order
        spec.update.failure_action = api.UPDATE_FAILURE_ACTION_CONTINUE
    cluster.create_service("web", specs[0])
    cluster.obey()
    cluster.update_service("web", specs[1])
    return cluster.tasks("web")


def test_change_to_start_first_keeps_the_outgoing_task(cluster):
    old, _ = begin_update(cluster, api.UPDATE_ORDER_STOP_FIRST)
    update(cluster, "nginx:3")
    cluster.report(cluster.tasks("web")[-1], api.TASK_STATE_READY)
    assert [task.id for task in cluster.running("web")] == [old.id]
    assert [task.revision for task in cluster.live("web")] == [1, 3]


@pytest.mark.parametrize("order", api.UpdateOrder.values())
def test_old_task_that_fails_during_an_update_is_let_go(cluster, order):
    old, new = begin_update(cluster, order)
    cluster.report(old, api.TASK_STATE_FAILED)
    assert [(task.id, task.desired_state) for task in cluster.tasks("web")] == [
        (old.id, api.TASK_STATE_SHUTDOWN),
        (new.id, api.TASK_STATE_RUNNING),
    ]


@pytest.mark.parametrize("order", api.UpdateOrder.values())
def test_rollback_replaces_an_old_task_that_has_just_failed(cluster, order):
    old, _ = begin_update(cluster, order)
    cluster.slow = True
    cluster.report(old, api.TASK_STATE_FAILED)
    cluster.roll_back("web")
    cluster.drop()
    cluster.obey()
    assert [task.revision for task in cluster.running("web")] == [1]


def test_outgoing_task_serves_during_its_successors_delay(cluster):
    old, new = begin_update(cluster, api.UPDATE_ORDER_STOP_FIRST)
    cluster.report(new, api.TASK_STATE_REJECTED)
    cluster.pass_time(4.5)
    assert [task.id for task in cluster.running("web")] == [old.id]
    cluster.pass_time(0.5)
    assert [task.revision for task in cluster.running("web")] == [2]


@pytest.mark.parametrize("event", ["drain", "update"])
def test_prepared_successor_that_cannot_start_stops_nothing(cluster, event):
    cluster.create_service("web", cluster.spec())
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.update_service("web", cluster.spec(image="nginx:2"))
    old, new = cluster.tasks("web")
    cluster.slow = True
    cluster.report(new, api.TASK_STATE_READY)
    if event == "drain":
        cluster.set_availability(new.node_id, api.NODE_AVAILABILITY_DRAIN)
    else:
        cluster.update_service("web", cluster.spec(image="nginx:3"))
    cluster.drop()
    assert [task.id for task in cluster.running("web")] == [old.id]


def test_start_first_does_not_wait_for_a_stopping_task(cluster):
    begin_update(cluster, api.UPDATE_ORDER_START_FIRST)
    update(cluster, "nginx:3")
    assert cluster.tasks("web")[-1].desired_state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize(
    "second", [{"image": "nginx:2"}, {"resources": {"reservations": {"nano_cpus": 1}}}]
)
def test_second_update_without_a_node_reaches_one_replica(cluster, second):
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    nowhere = api.Placement(constraints=["node.id==none"])
    cluster.update_service("web", cluster.spec(3, placement=nowhere))
    cluster.update_service("web", cluster.spec(3, placement=nowhere, **second))
    cluster.obey()
    assert sorted(task.revision for task in cluster.live("web")) == [1, 1, 3]


@pytest.mark.parametrize(
    ("state", "desired"),
    [
        (api.TASK_STATE_PREPARING, api.TASK_STATE_RUNNING),
        (api.TASK_STATE_STARTING, api.TASK_STATE_READY),
    ],
)
def test_wait_for_a_stop_ends_only_if_no_process_can_exist(cluster, state, desired):
    cluster.create_service("web", cluster.spec())
    cluster.report(*cluster.tasks("web"), state)
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    for seconds, expected in ((59, api.TASK_STATE_READY), (1, desired)):
        cluster.now += seconds
        cluster.reconciler.extend_deadlines(seconds)
        cluster.run()
        assert [task.desired_state for task in cluster.live("web")] == [expected]


def test_update_is_not_blamed_for_a_replica_that_has_passed(cluster):
    """Its task ran, and only the replacements after two drains fail."""
    start(cluster)
    update(cluster, "nginx:2")
    cluster.obey()
    for _ in range(2):
        cluster.set_availability(cluster.live("web")[0].node_id, api.NODE_AVAILABILITY_DRAIN)
    for _ in range(2):
        cluster.report(*cluster.live("web"), api.TASK_STATE_REJECTED)
    assert cluster.store.service("web").update.state != api.UPDATE_STATE_PAUSED


def test_drain_moves_an_updated_replica_of_a_paused_update(cluster):
    cluster.create_service("web", cluster.spec(replicas=2))
    cluster.obey()
    spec = cluster.spec(replicas=2, image="nginx:2")
    spec.update.order = api.UPDATE_ORDER_START_FIRST
    cluster.update_service("web", spec)
    updated, broken = (task for task in cluster.tasks("web") if task.by_update)
    cluster.report(updated, api.TASK_STATE_RUNNING)
    cluster.report(broken, api.TASK_STATE_FAILED)
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_PAUSED

    drain(cluster, updated.node_id)

    assert updated.id in {task.id for task in cluster.running("web")}
    cluster.obey()
    assert updated.node_id not in cluster.spread("web")
    assert sorted(task.slot for task in cluster.running("web")) == [1, 2]
