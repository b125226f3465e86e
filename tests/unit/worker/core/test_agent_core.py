"""Tests of agent restarts, adoption, orphaned containers, concurrency limits and shutdown."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.runtime.driver import ContainerState


def restart(world):
    world.crash()
    world.start()
    world.pass_time(2)


def test_nothing_is_prepared_or_started_before_it_is_durable(world):
    world.held = {effects.Save}
    world.assign("t1")
    world.pass_time(5)
    assert not world.of(effects.Prepare)
    world.release(effects.Save)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_unwritable_database_blocks_only_starts(world):
    world.assign("t1")
    world.pass_time(1)
    world.held = {effects.Save}
    world.assign("t2")
    world.pass_time(0)
    world.pending.clear()
    world.give(events.SaveFailed("disk full"))
    assert any("disk full" in warning.message for warning in world.of(effects.Warn))
    world.pass_time(2)
    assert world.status("t1").state == api.TASK_STATE_RUNNING
    world.release(effects.Save)
    world.pass_time(1)
    assert world.status("t2").state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize("answer", [events.Saved(), events.SaveFailed("disk full")])
def test_task_counts_as_never_started_only_once_its_end_is_saved(world, answer):
    world.assign("t1", desired=api.TASK_STATE_READY)
    world.pass_time(1)
    world.held = {effects.Save}
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_READY
    world.answer(effects.Save, answer)
    world.pass_time(0.5)
    status = world.status("t1")
    assert status.state == api.TASK_STATE_SHUTDOWN
    assert status.never_started == isinstance(answer, events.Saved)
    assert world.core.tasks["t1"].status == status


def test_leaving_node_forgets_an_unstarted_task_before_its_end_is_saved(world):
    world.assign("t1", desired=api.TASK_STATE_READY)
    world.pass_time(1)
    world.held = {effects.Save}
    world.give(events.StopAll())
    world.pass_time(1)
    assert not world.core.tasks
    world.release(effects.Save)
    world.pass_time(1)
    assert world.of(effects.AllStopped)


def test_a_restarted_agent_finds_its_tasks_again(world):
    spec = api.ServiceSpec(endpoint=api.EndpointSpec(ports=[api.PortConfig(target_port=80)]))
    world.assign("t1", spec)
    world.pass_time(1)
    restart(world)
    assert world.containers["t1"].starts == 1
    assert world.status("t1").state == api.TASK_STATE_RUNNING
    assert world.open_ports["t1"][0].preferred == 50000, "other nodes know this port"
    world.exit("t1", 7)
    world.pass_time(1)
    assert world.status("t1").err == "task: non-zero exit (7)"


def test_exit_while_agent_was_down_is_reported(world):
    world.assign("t1")
    world.assign("t2")
    world.pass_time(1)
    world.crash()
    world.exit("t1", 0)
    world.exit("t2", 3)
    world.start()
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_COMPLETE
    assert world.status("t2").err == "task: non-zero exit (3)"
    assert world.status("t2").has_exited
    assert world.status("t2").container.exit_code == 3
    assert world.status("t2").container.container_id == "c-t2"
    assert len(world.of(effects.Start)) == 2


def test_tasks_are_adopted_without_a_manager(world):
    world.assign("t1")
    world.pass_time(1)
    world.manager_up = False
    restart(world)
    assert world.waits == {"t1"}


def test_a_container_that_vanished_is_not_started_again(world):
    world.assign("t1")
    world.pass_time(1)
    world.crash()
    del world.containers["t1"]
    world.start()
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_FAILED
    assert world.status("t1").err == "task: its container was removed from this node"


def test_a_start_that_may_have_happened_is_not_repeated(world):
    """Crash after STARTING is saved, once before and once after the container starts."""
    for task_id, happened in (("t1", False), ("t2", True)):
        world.held = {effects.Start}
        world.assign(task_id)
        world.pass_time(1)
        if happened:
            world.containers[task_id].state = ContainerState.RUNNING
            world.containers[task_id].starts = 1
        world.held = set()
        restart(world)
        assert world.containers[task_id].starts == 1
        assert world.status(task_id).state == api.TASK_STATE_RUNNING


def test_orphaned_containers_are_removed_after_assignments(world):
    world.assign("t1")
    world.pass_time(1)
    world.crash()
    world.rows.clear()
    world.manager_up = False
    world.start()
    world.pass_time(5)
    assert world.containers["t1"].state is ContainerState.RUNNING
    world.manager.tasks.clear()
    world.manager_up = True
    world.pass_time(5)
    assert not world.containers
    assert not world.core.tasks


def test_lost_database_is_rebuilt_from_assignments(world):
    world.assign("t1")
    world.pass_time(1)
    world.crash()
    world.rows.clear()
    world.start()
    world.pass_time(2)
    assert world.containers["t1"].starts == 1
    assert world.states("t1")[-1] == api.TASK_STATE_RUNNING
    assert world.waits == {"t1"}


def test_a_runtime_that_does_not_answer_at_start_is_asked_again(new_world):
    world = new_world(1)
    world.held = {effects.ListRuntime}
    world.start()
    world.assign("t1")
    world.pass_time(1)
    assert not world.of(effects.Prepare)
    world.pending.clear()
    world.give(events.RuntimeListFailed("no engine"))
    world.pass_time(2)
    assert len(world.of(effects.ListRuntime)) == 2
    world.release(effects.ListRuntime)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_concurrent_prepares_and_starts_are_limited(world):
    world.held = {effects.Prepare, effects.Start}
    for n in range(10):
        world.assign(f"t{n}")
    world.pass_time(1)
    assert len(world.of(effects.Prepare)) == 4
    world.release(effects.Prepare)
    assert len(world.of(effects.Prepare)) == 10
    assert len(world.of(effects.Start)) == 4
    world.release(effects.Start)
    world.pass_time(1)
    assert all(world.status(f"t{n}").state == api.TASK_STATE_RUNNING for n in range(10))


def test_tasks_that_a_complete_set_does_not_name_are_removed(world):
    world.assign("t1")
    world.assign("t2")
    world.pass_time(1)
    del world.manager.tasks["t1"]
    world.manager.revision += 1
    world.send_complete()
    world.pass_time(1)
    assert list(world.containers) == ["t2"]
    world.manager.revisions.clear()
    world.send_change()
    world.settle()
    assert ("revision", "svc-t1.1") in world.rows, "a manager sends it only once in a session"
    world.send_complete()
    world.settle()
    assert [key for kind, key in world.rows if kind == "revision"] == ["svc-t2.1"]


def test_older_assignments_are_refused(world):
    world.assign("t1")
    world.pass_time(1)
    world.manager.revision = 1
    world.manager.tasks.clear()
    world.send_complete()
    world.pass_time(3)
    assert world.containers["t1"].state is ContainerState.RUNNING
    assert len(world.of(effects.Disconnect)) >= 1
    world.manager.incarnation = 2
    world.pass_time(5)
    assert not world.containers, "a restored cluster counts anew"


def test_restored_cluster_replaces_spec_with_same_revision(world):
    """After a restore from backup, a different update can reuse a revision number."""
    world.assign("t1")
    world.pass_time(1)
    world.manager.incarnation, world.manager.revision = 2, 1
    world.manager.tasks.clear()
    spec = api.ServiceSpec()
    spec.task.container.image = "of-the-new-cluster"
    world.assign("t1", spec)
    world.pass_time(5)
    row = api.ServiceRevision.FromString(world.rows["revision", "svc-t1.1"])
    assert row.spec.task.container.image == "of-the-new-cluster"


def test_a_restarted_agent_still_refuses_older_assignments(world):
    world.assign("t1")
    world.pass_time(1)
    world.manager.revision = 1
    world.manager.tasks.clear()
    restart(world)
    assert world.containers["t1"].state is ContainerState.RUNNING


def test_a_task_without_its_spec_ends_the_session(world):
    sessions = len(world.of(effects.Connect))
    world.receive(
        assignments=api.Assignments(
            incarnation=1, store_version=9, tasks=[api.Task(id="t1", service_id="x")]
        )
    )
    world.pass_time(2)
    assert len(world.of(effects.Connect)) > sessions


@pytest.mark.parametrize(
    "reached_by",
    [
        {"ports": [api.PortConfig(target_port=80)]},
        {"networks": [api.NetworkReference(network_id="n1")]},
    ],
)
def test_the_ingress_table_survives_a_restart_without_managers(world, reached_by):
    service = api.IngressService(service_id="s1", **reached_by)
    world.manager.services = [service]
    world.manager.revision += 1
    world.send_complete()
    world.settle()
    world.manager_up = False
    world.crash()
    world.done.clear()
    world.start()
    world.settle()
    assert world.of(effects.UpdateRoutes) == [
        effects.UpdateRoutes(RouteChanges(services={"s1": service}))
    ]


def test_service_without_published_ports_is_forgotten(world):
    world.manager.services = [
        api.IngressService(service_id="s1", ports=[api.PortConfig(target_port=80)])
    ]
    world.manager.revision += 1
    world.send_complete()
    gone = api.Routes(removed_service_ids=["s1", "unknown"])
    world.receive(assignments=api.Assignments(incarnation=1, store_version=9, routes=gone))
    world.settle()
    assert world.of(effects.UpdateRoutes)[-1].changes == RouteChanges(services={"s1": None})
    assert ("ingress", "s1") not in world.rows


def test_stop_all_leaves_nothing_and_deregisters(world):
    world.assign("t1")
    world.assign("t2")
    world.pass_time(1)
    world.send_change(routes=api.Routes(services=[{"service_id": "s1"}]))
    world.held = {effects.Save}
    world.give(events.StopAll())
    world.assign("late")
    world.pass_time(3)
    assert not world.containers
    assert world.of(effects.UpdateRoutes)[-1].changes.services == {"s1": None}
    assert not world.of(effects.AllStopped)
    world.release(effects.Save)
    world.give(events.Wake())
    assert len(world.of(effects.AllStopped)) == 1
    assert world.status("t1").state == api.TASK_STATE_SHUTDOWN
    assert world.manager.heard[-1].WhichOneof("kind") == "goodbye"
    world.pass_time(5)
    assert world.manager.heard[-1].WhichOneof("kind") == "goodbye"


def subscribe(world, *task_ids, **options):
    world.receive(
        log_subscription=api.LogSubscription(
            id="sub", task_ids=task_ids, options=api.LogOptions(stdout=True, **options)
        )
    )
    world.settle()


def log_ends(world):
    return [m.logs for m in world.manager.heard if m.HasField("logs")]


def test_end_of_logs_is_reported(world):
    world.assign("t1")
    world.pass_time(1)
    subscribe(world, "t1")
    assert world.of(effects.ReadLogs)[0].task_id == "t1"
    assert not log_ends(world)
    world.give(events.LogsEnded("sub", "t1"))
    world.settle()
    assert [(end.done, end.error) for end in log_ends(world)] == [(True, "")]


def test_logs_of_a_future_task_are_followed_from_its_start(world):
    world.held = {effects.Prepare}
    world.assign("t1")
    world.pass_time(1)
    subscribe(world, "t1", follow=True)
    assert not world.of(effects.ReadLogs)
    world.release(effects.Prepare)
    world.pass_time(1)
    assert len(world.of(effects.ReadLogs)) == 1


def test_logs_are_available_right_after_a_restart(world):
    world.assign("t1")
    world.pass_time(1)
    world.held = {effects.ListRuntime}
    restart(world)
    subscribe(world, "t1")
    assert not log_ends(world)
    world.release(effects.ListRuntime)
    assert len(world.of(effects.ReadLogs)) == 1


def test_unstarted_task_has_no_logs_and_no_error(world):
    world.prepare_fails["t1"] = ("no such image", True)
    world.assign("t1")
    world.pass_time(1)
    for _ in range(2):
        subscribe(world, "t1")
        assert not world.of(effects.ReadLogs)
        assert [(end.done, end.error) for end in log_ends(world)] == [(True, "")]
        world.manager.heard.clear()
        restart(world)


def test_logs_of_forgotten_tasks_are_looked_up(world):
    subscribe(world, "t9")
    assert [effect.task_id for effect in world.of(effects.ReadLogs)] == ["t9"]


def test_log_subscriptions_end_with_their_session(world):
    world.assign("t1")
    world.pass_time(1)
    subscribe(world, "t1", follow=True)
    world.give(events.SessionClosed(world.manager.session, "reset"))
    assert world.of(effects.StopLogs) == [effects.StopLogs("sub")]


def test_failed_container_adoption_is_retried(world):
    world.assign("t1")
    world.pass_time(1)
    world.start_fails["t1"] = ("the engine does not answer", False)
    restart(world)
    assert world.containers["t1"].state is ContainerState.RUNNING
    assert len(world.of(effects.Start)) > 2
    del world.start_fails["t1"]
    world.pass_time(10)
    assert world.waits == {"t1"}
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_container_that_cannot_be_adopted_is_stopped(world):
    world.assign("t1")
    world.pass_time(1)
    world.start_fails["t1"] = ("the engine does not answer", False)
    restart(world)
    world.pass_time(60)
    assert world.containers["t1"].state is ContainerState.EXITED
    assert "cannot take over" in world.status("t1").err


def ask_for(world, task_id, attach_id="a1"):
    world.receive(attach=api.AttachRequest(id=attach_id, task_id=task_id))
    world.settle()


def test_attach_to_a_running_task_is_immediate(world):
    world.assign("t1")
    world.pass_time(1)
    ask_for(world, "t1")
    assert [(a.request.id, a.request.task_id) for a in world.of(effects.Attach)] == [("a1", "t1")]


def test_early_attach_happens_once_at_task_start(world):
    ask_for(world, "t1")
    world.held = {effects.Start}
    world.assign("t1")
    world.pass_time(1)
    assert not world.of(effects.Attach)
    world.release(effects.Start)
    world.pass_time(5)
    assert len(world.of(effects.Attach)) == 1


def test_cancelled_attach_request_is_dropped(world):
    ask_for(world, "t1", "a1")
    ask_for(world, "t1", "a2")
    ask_for(world, "other", "a3")
    world.receive(detach="a1")
    world.assign("t1")
    world.pass_time(1)
    assert [a.request.id for a in world.of(effects.Attach)] == ["a2"]


def test_detach_request_detaches_the_client(world):
    world.assign("t1")
    world.pass_time(1)
    ask_for(world, "t1")
    world.receive(detach="a1")
    assert world.of(effects.Detach) == [effects.Detach("a1")]


def test_finished_task_can_be_attached_for_its_output(world):
    world.assign("t1")
    world.pass_time(1)
    world.exit("t1", 3)
    world.pass_time(1)
    ask_for(world, "t1")
    assert len(world.of(effects.Attach)) == 1


def test_tasks_are_adopted_with_an_unwritable_database(world):
    world.assign("t1", api.ServiceSpec(endpoint={"ports": [{"target_port": 80}]}))
    world.pass_time(1)
    world._do_Save = lambda _: events.SaveFailed("disk full")
    restart(world)
    assert "t1" in world.open_ports
    world.exit("t1", 7)
    world.pass_time(1)
    assert world.status("t1").err == "task: non-zero exit (7)"


@pytest.mark.parametrize("is_listed", [True, False])
def test_leaving_node_removes_containers_that_it_forgot(world, is_listed):
    world.assign("running")
    world.assign("exited")
    world.assign("created", desired=api.TASK_STATE_READY)
    world.settle()
    world.exit("exited", 0)
    world.rows.clear()
    world.manager_up, world.held = False, set() if is_listed else {effects.ListRuntime}
    restart(world)
    world.give(events.StopAll())
    assert not world.of(effects.AllStopped)
    world.release(effects.ListRuntime)
    assert not world.containers
    assert world.of(effects.AllStopped)


@pytest.mark.parametrize("crashes", [True, False])
@pytest.mark.parametrize("order", ["shutdown", "orphaned"])
def test_task_that_the_managers_ended_is_stopped(world, order, crashes):
    world.declares_volume = True
    task = world.assign("t1")
    world.pass_time(1)
    world.held = {effects.Stop}
    if order == "shutdown":
        task.desired_state = api.TASK_STATE_SHUTDOWN
    else:
        task.status.CopyFrom(api.TaskStatus(state=api.TASK_STATE_ORPHANED))
    world.send_change([task])
    world.settle()
    if crashes:
        world.manager_up = False
        restart(world)
    assert world.core.tasks["t1"].status.data == ["t1"], "the next writer waits for this task"
    world.release(effects.Stop)
    assert world.containers["t1"].state is ContainerState.EXITED


@pytest.mark.parametrize("exists", [True, False])
def test_stop_that_arrives_before_the_list_is_no_failure(world, exists):
    world.assign("t1")
    world.pass_time(1)
    world.held = {effects.ListRuntime}
    restart(world)
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(1)
    assert not world.ended("t1")
    if not exists:
        world.containers.clear()
    world.release(effects.ListRuntime)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_SHUTDOWN


def test_container_that_forgot_its_start_is_not_run_again(world):
    world.assign("t1")
    world.pass_time(1)
    world.containers["t1"].state = ContainerState.CREATED
    restart(world)
    assert world.status("t1").state == api.TASK_STATE_FAILED


def test_only_an_unfinished_preparation_is_repeated(world):
    world.assign("finished", desired=api.TASK_STATE_READY)
    world.settle()
    world.held = {effects.Prepare}
    world.assign("unfinished")
    world.settle()
    world.containers["unfinished"] = world.containers["finished"]
    world.done.clear()
    restart(world)
    assert [each.run.task_id for each in world.of(effects.Prepare)] == ["unfinished"]


def test_agent_starts_with_rows_that_it_cannot_use(world):
    world.assign("t1")
    world.send_change(data_path_port=2378)
    world.pass_time(1)
    del world.rows["revision", "svc-t1.1"]
    world.rows |= {("future", ""): b""}
    restart(world)
    assert world.core.tasks["t1"].running
    assert len(world.of(effects.Warn)) == 2


def test_followed_logs_end_if_the_task_never_starts(world):
    world.held = {effects.Prepare}
    world.assign("t1")
    subscribe(world, "t1", follow=True)
    world.answer(effects.Prepare, events.PrepareFailed("t1", "no such image"))
    world.settle()
    assert [(end.done, end.error) for end in log_ends(world)] == [(True, "")]


def test_waiting_clients_end_with_their_session(world):
    world.held = {effects.Start}
    world.assign("t1")
    ask_for(world, "t1")
    subscribe(world, "t1", follow=True)
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.release(effects.Start)
    assert not world.of(effects.Attach | effects.ReadLogs)


def test_extended_subscription_reads_each_log_once(world):
    for task_ids in (["t1"], ["t1", "t2"]):
        world.assign(task_ids[-1])
        subscribe(world, *task_ids, follow=True)
    assert [read.task_id for read in world.of(effects.ReadLogs)] == ["t1", "t2"]
    world.give(events.LogsEnded("sub", "t1", "damaged"), events.LogsEnded("sub", "t2"))
    world.settle()
    assert [end.error for end in log_ends(world)] == ["damaged"]


def test_only_clients_that_still_follow_get_a_later_log(world):
    world.assign("t1")
    for key, follow in (("stays", True), ("leaves", True), ("once", False)):
        world.receive(
            log_subscription={"id": key, "task_ids": ["t1"], "options": {"follow": follow}}
        )
    world.receive(log_unsubscribe="leaves")
    world.receive(log_unsubscribe="unknown")
    world.give(events.LogsEnded("unknown", "t1"))
    world.settle()
    assert [read.subscription_id for read in world.of(effects.ReadLogs)] == ["stays"]


def test_tasks_withdrawn_in_the_queue_leave_room(world):
    for n in range(8):
        world.assign(f"t{n}")
    for n in reversed(range(8)):
        world.withdraw(f"t{n}")
    world.assign("new")
    world.settle()
    assert list(world.containers) == ["new"]
