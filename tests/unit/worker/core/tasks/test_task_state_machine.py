"""Tests of one task's lifecycle, as observed by its manager and its runtime."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.model.services.containers import new_container_spec
from swarm.worker.core import effects, events
from swarm.worker.runtime.driver import HealthStatus, Started


def published(**fields):
    port = api.PortConfig(target_port=80, published_port=8080, **fields)
    return api.ServiceSpec(endpoint=api.EndpointSpec(ports=[port]))


def test_started_task_reports_running(world):
    world.assign("t1")
    world.pass_time(1)
    status = world.status("t1")
    assert status.state == api.TASK_STATE_RUNNING
    assert status.message == "started"
    assert status.container.container_id == "c-t1"
    assert status.container.pid == 4711
    assert not status.container.health
    assert world.containers["t1"].starts == 1


def test_task_with_desired_state_ready_is_not_started(world):
    world.assign("t1", desired=api.TASK_STATE_READY)
    world.pass_time(5)
    assert world.status("t1").state == api.TASK_STATE_READY
    assert world.containers["t1"].starts == 0
    world.want("t1", api.TASK_STATE_RUNNING)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize(
    ("code", "fields", "state", "message", "err"),
    [
        (0, {}, api.TASK_STATE_COMPLETE, "finished", ""),
        (1, {}, api.TASK_STATE_FAILED, "started", "task: non-zero exit (1)"),
        (
            137,
            {"oom": True},
            api.TASK_STATE_FAILED,
            "started",
            "task: non-zero exit (137): out of memory",
        ),
        (
            None,
            {"message": "the monitor died"},
            api.TASK_STATE_FAILED,
            "started",
            "task: the monitor died",
        ),
    ],
)
def test_task_exit_is_reported_with_dockers_messages(world, code, fields, state, message, err):
    world.assign("t1")
    world.pass_time(1)
    world.exit("t1", code, **fields)
    world.pass_time(1)
    status = world.status("t1")
    assert (status.state, status.message, status.err) == (state, message, err)
    assert (status.cause == api.TASK_CAUSE_OUT_OF_MEMORY) == ("oom" in fields)
    assert status.container.HasField("exit_code") == (code is not None)
    assert "t1" in world.containers, "kept for its logs"
    world.withdraw("t1")
    world.pass_time(1)
    assert "t1" not in world.containers
    assert ("task", "t1") not in world.rows


def test_task_that_can_never_run_is_rejected(world):
    world.prepare_fails["t1"] = ("No such image: nothing:latest", True)
    world.assign("t1")
    world.pass_time(1)
    status = world.status("t1")
    assert (status.state, status.message) == (api.TASK_STATE_REJECTED, "preparing")
    assert status.err == "No such image: nothing:latest"


def test_task_with_forbidden_host_access_is_rejected(world):
    spec = api.ServiceSpec()
    spec.task.networks.add(network_id="host")
    world.assign("t1", spec)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_REJECTED
    assert "Start swarmd with `--allow host-network`" in world.status("t1").err
    assert not world.of(effects.Prepare)


def test_unknown_placeholder_is_rejected(world):
    spec = api.ServiceSpec()
    spec.task.container.env.append("A={{.Node.Colour}}")
    world.assign("t1", spec)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_REJECTED
    assert "variable A has an invalid placeholder" in world.status("t1").err
    assert "Colour" not in world.status("t1").err
    assert not world.of(effects.Prepare)


def test_a_start_that_fails_fails_the_task(world):
    world.start_fails["t1"] = ("exec: no such file", False, 127)
    world.assign("t1")
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_FAILED
    assert world.status("t1").err == "starting container failed: exec: no such file"
    assert world.status("t1").container.exit_code == 127
    assert world.status("t1").cause == api.TASK_CAUSE_START


def test_a_task_with_a_health_check_runs_once_it_is_healthy(world):
    world.health["t1"] = HealthStatus.STARTING
    world.assign("t1")
    world.pass_time(10)
    assert world.status("t1").state == api.TASK_STATE_STARTING
    world.report_health("t1", HealthStatus.HEALTHY)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_an_unhealthy_task_is_stopped_and_fails(world):
    world.assign("t1", published())
    world.pass_time(1)
    world.report_health("t1", HealthStatus.UNHEALTHY)
    world.settle()
    assert world.of(effects.Stop)[0].grace_s == 10
    world.pass_time(1)
    status = world.status("t1")
    assert (status.state, status.err) == (api.TASK_STATE_FAILED, "task: unhealthy container")
    assert status.cause == api.TASK_CAUSE_UNHEALTHY
    assert status.container.exit_code == 143


def test_task_with_advisory_health_runs_and_reports_changes(world):
    world.health["t1"] = HealthStatus.STARTING
    world.assign("t1", api.ServiceSpec(task={"container": {"health_is_advisory": True}}))
    for health in (HealthStatus.STARTING, HealthStatus.UNHEALTHY, HealthStatus.HEALTHY):
        world.pass_time(1)
        world.report_health("t1", health)
        world.pass_time(1)
        status = world.status("t1")
        assert (status.state, status.container.health) == (api.TASK_STATE_RUNNING, health.value)
        assert status.container.was_healthy == (health is HealthStatus.HEALTHY)
    world.report_health("t1", HealthStatus.UNHEALTHY)
    world.pass_time(1)
    assert world.status("t1").container.was_healthy


@pytest.mark.parametrize(
    ("health", "state"),
    [
        (HealthStatus.HEALTHY, api.TASK_STATE_RUNNING),
        (HealthStatus.UNHEALTHY, api.TASK_STATE_FAILED),
    ],
)
def test_task_that_must_be_ready_needs_its_advisory_check(world, health, state):
    world.health["t1"] = HealthStatus.STARTING
    spec = api.ServiceSpec(task={"container": {"health_is_advisory": True}})
    world.assign("t1", spec, api.TASK_STATE_READY).must_be_ready = True
    world.want("t1", api.TASK_STATE_RUNNING)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_STARTING
    world.report_health("t1", health)
    world.pass_time(1)
    assert world.status("t1").state == state


def test_a_stopped_task_is_shut_down_whatever_its_exit_code(world):
    world.assign("t1")
    world.pass_time(1)
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(1)
    status = world.status("t1")
    assert (status.state, status.message, status.err) == (api.TASK_STATE_SHUTDOWN, "shutdown", "")
    assert status.container.exit_code == 143
    assert "t1" in world.containers


def test_unstarted_task_shuts_down_immediately(world):
    world.held = {effects.Prepare}
    world.assign("t1")
    world.pass_time(1)
    world.want("t1", api.TASK_STATE_REMOVE)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_SHUTDOWN
    assert world.of(effects.CancelPrepare)
    world.withdraw("t1")
    world.pass_time(1)
    assert not world.of(effects.Remove), "the preparing is still under way"
    world.release(effects.Prepare)
    world.pass_time(1)
    assert not world.of(effects.Start)
    assert "t1" not in world.containers


def test_stop_during_start_waits_for_the_start(world):
    world.held = {effects.Start}
    world.assign("t1")
    world.pass_time(1)
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(1)
    assert not world.of(effects.Stop)
    world.release(effects.Start)
    world.pass_time(1)
    assert world.states("t1")[-1] == api.TASK_STATE_SHUTDOWN
    assert world.containers["t1"].exit is not None


def test_new_ports_after_restart_have_a_later_timestamp(world, monkeypatch):
    """A delayed status with the old ports must not overwrite the new ones."""
    world.assign("t1", published())
    world.pass_time(1)
    before = world.status("t1")

    def elsewhere(effect):
        target = effect.ports[0].port.target
        endpoint = api.PortEndpoint(target_port=target, host="10.0.0.1", port=60000)
        return events.PortsOpened(effect.task_id, [endpoint])

    monkeypatch.setattr(world, "_do_OpenPorts", elsewhere)
    world.crash()
    world.start()
    world.pass_time(2)
    after = world.status("t1")
    assert (after.state, after.endpoints[0].port) == (before.state, 60000)
    assert after.timestamp_ns > before.timestamp_ns


def test_task_leaves_load_balancing_before_it_is_stopped(world):
    world.assign("t1", published())
    world.pass_time(1)
    assert world.status("t1").endpoints[0].port == 50000
    world.held = {effects.ClosePorts}
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.pass_time(0.1)
    assert not world.of(effects.ClosePorts), "other nodes still send connections"
    world.pass_time(0.2)
    close = world.of(effects.ClosePorts)[0]
    assert (close.drain_s, close.cut) == (5.0, False)
    assert not world.of(effects.Stop)
    world.pass_time(3)
    world.release(effects.ClosePorts)
    assert world.of(effects.Stop)[0].grace_s == pytest.approx(7, abs=0.2)
    world.pass_time(1)
    assert [c.cut for c in world.of(effects.ClosePorts)] == [False, True]
    assert world.status("t1").state == api.TASK_STATE_SHUTDOWN
    assert not world.status("t1").endpoints
    world.withdraw("t1")
    world.pass_time(1)
    assert not world.core.tasks


def test_task_without_clients_leaves_no_drain_timer(world):
    world.assign("t1")
    world.pass_time(1)
    world.held = {effects.Stop}
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.settle()
    assert world.of(effects.Stop)
    assert world.core.tasks["t1"].next_wakeup() is None


def ask_to_stop(world, desired, **options) -> list[tuple[str, float]]:
    """Store a user's request, and return the signal and grace period of each stop so far."""
    world.manager.tasks["t1"].stop.CopyFrom(api.StopOptions(**options))
    world.want("t1", desired)
    world.pass_time(60)
    return [(stop.signal, stop.grace_s) for stop in world.of(effects.Stop)]


def test_users_stop_replaces_the_drain_and_the_grace_period(world):
    world.assign("t1", published())
    world.pass_time(1)
    world.held = {effects.Stop, effects.ClosePorts}
    shutdown = api.TASK_STATE_SHUTDOWN
    assert ask_to_stop(world, shutdown, signal="INT", grace_ns=90 * 10**9) == [("INT", 90)]
    assert ask_to_stop(world, shutdown, signal="KILL", grace_ns=0) == [("INT", 90), ("KILL", 0)]


def test_users_stop_during_a_drain_leaves_no_timer(world):
    world.assign("t1", published())
    world.pass_time(1)
    world.held = {effects.Stop}
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    assert ask_to_stop(world, api.TASK_STATE_SHUTDOWN, signal="KILL", grace_ns=0)[0] == ("KILL", 0)


@pytest.mark.parametrize(
    ("options", "desired"),
    [({}, api.TASK_STATE_SHUTDOWN), ({"grace_ns": 10**17}, api.TASK_STATE_REMOVE)],
)
def test_task_that_ignores_a_users_signal_can_be_removed(world, options, desired):
    world.assign("t1")
    world.pass_time(1)
    world.held = {effects.Stop}
    [(_, grace_s)] = ask_to_stop(world, api.TASK_STATE_RUNNING, signal="TERM", **options)
    assert grace_s > 10**7
    assert ask_to_stop(world, desired, signal="TERM", **options)[1:] == [("", 10)]


def test_running_is_reported_only_after_ports_are_open(world):
    world.held = {effects.OpenPorts}
    world.assign("t1", published())
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_STARTING
    world.release(effects.OpenPorts)
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING
    assert [(e.target_port, e.host, e.port) for e in world.status("t1").endpoints] == [
        (80, "10.0.0.1", 50000)
    ]


def test_a_host_port_that_is_taken_fails_the_task(world):
    world.held = {effects.OpenPorts}
    world.assign("t1", published(publish_mode=api.PUBLISH_MODE_HOST))
    world.pass_time(1)
    assert world.of(effects.OpenPorts)[0].ports[0].host_port == 8080
    world.pending.clear()
    world.give(events.PortsFailed("t1", "port 8080/tcp is in use on this node"))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_FAILED
    assert world.status("t1").err == "port 8080/tcp is in use on this node"
    assert world.containers["t1"].exit is not None


@pytest.mark.parametrize(
    ("kind", "failure", "cause"),
    [
        (effects.Wait, events.WaitFailed, "start"),
        (effects.WatchHealth, events.HealthFailed, "start"),
        (effects.Stop, events.StopFailed, "user"),
        (effects.Stop, events.StopFailed, "removal"),
        (effects.Remove, events.RemoveFailed, "removal"),
    ],
)
def test_failed_call_is_repeated_after_a_growing_pause(world, kind, failure, cause):
    world.held = {kind}
    world.assign("t1")
    world.settle()
    if cause == "user":
        ask_to_stop(world, api.TASK_STATE_SHUTDOWN, grace_ns=1)
    elif cause == "removal":
        world.withdraw("t1")
    world.settle()
    for calls, pause_s in enumerate((1, 2, 4), 1):
        world.answer(kind, failure("t1", "no engine"))
        world.pass_time(pause_s - 0.125)
        assert len(world.of(kind)) == len(world.of(effects.Warn)) == calls
        world.pass_time(0.125)
    world.withdraw("t1")
    world.release(kind)
    assert not world.containers
    assert not world.core.tasks


@pytest.mark.parametrize(
    ("kind", "failure"),
    [(effects.Prepare, events.PrepareFailed), (effects.Start, events.StartFailed)],
)
@pytest.mark.parametrize(
    ("refused", "desired", "state"),
    [
        (False, api.TASK_STATE_RUNNING, api.TASK_STATE_FAILED),
        (True, api.TASK_STATE_RUNNING, api.TASK_STATE_REJECTED),
        (False, api.TASK_STATE_SHUTDOWN, api.TASK_STATE_SHUTDOWN),
    ],
)
def test_startup_error_counts_unless_task_was_stopped(
    world, kind, failure, refused, desired, state
):
    world.held = {kind}
    world.assign("t1")
    world.settle()
    world.want("t1", desired)
    world.answer(kind, failure("t1", "no", refused))
    world.pass_time(1)
    assert world.status("t1").state == state
    assert world.status("t1").never_started == (kind is effects.Prepare)
    world.withdraw("t1")
    world.settle()
    assert not world.core.tasks


@pytest.mark.parametrize("kind", [effects.Save, effects.FindOutsideWriters])
def test_task_stopped_just_before_its_start_never_runs(world, kind):
    world.declares_volume = True
    world.assign("t1", desired=api.TASK_STATE_READY)
    world.settle()
    world.held = {kind}
    world.want("t1", api.TASK_STATE_RUNNING)
    world.settle()
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.release(kind)
    assert not world.of(effects.Start)


def test_stopping_task_fails_neither_for_health_nor_ports(world):
    world.held = {effects.OpenPorts}
    world.assign("t1", published())
    world.settle()
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.report_health("t1", HealthStatus.UNHEALTHY)
    world.answer(effects.OpenPorts, events.PortsFailed("t1", "in use"))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_SHUTDOWN


def test_exit_code_is_kept_if_the_stop_returns_first(world):
    world.assign("t1", new_container_spec())
    world.settle()
    world.want("t1", api.TASK_STATE_SHUTDOWN)
    world.answer(effects.Stop, events.Stopped("t1"))
    world.exit("t1", 3, finished_at_ns=77)
    world.pass_time(1)
    status = world.status("t1")
    assert status.state == api.TASK_STATE_SHUTDOWN
    assert (status.container.exit_code, status.timestamp_ns) == (3, 77)
    assert not world.core.tasks["t1"].running


def test_users_grace_period_lasts_until_the_task_is_removed(world):
    world.assign("t1")
    world.settle()
    world.held = {effects.Stop}
    assert ask_to_stop(world, api.TASK_STATE_SHUTDOWN, grace_ns=90 * 10**9) == [("", 90)]
    world.withdraw("t1")
    assert world.of(effects.Stop)[-1].grace_s == 10


def test_standalone_container_reports_each_health_change(world):
    world.health["t1"] = HealthStatus.STARTING
    world.assign("t1", new_container_spec())
    world.pass_time(1)
    status = world.status("t1")
    assert status.container.health == "starting"
    world.report_health("t1", HealthStatus.STARTING)
    world.pass_time(1)
    assert world.status("t1") == status


def test_status_has_the_paths_that_the_task_has_found(world):
    world.held = {effects.Prepare}
    world.assign("t1", desired=api.TASK_STATE_READY)
    world.settle()
    world.answer(effects.Prepare, events.Prepared("t1", found_paths=["/srv"]))
    world.pass_time(1)
    assert world.status("t1").found_paths == ["/srv"]
    assert not world.status("t1").never_started


@pytest.mark.parametrize("confined", [True, False])
@pytest.mark.parametrize("runtime", ["process", "oci"])
def test_deployers_task_never_runs_as_a_plain_process(world, runtime, confined):
    world.give(events.Described(api.NodeDescription(engine={"runtime": runtime})))
    world.assign("t1", api.ServiceSpec(confined=confined))
    world.settle()
    assert (not world.containers) == (confined and runtime == "process")


def test_revoked_host_access_stops_only_new_starts(world):
    world.give(events.Described(api.NodeDescription(engine={"allowed": ["host-network"]})))
    spec = api.ServiceSpec(task={"networks": [{"network_id": "host"}]})
    world.assign("running", spec)
    world.assign("created", spec, api.TASK_STATE_READY)
    world.pass_time(1)
    world.crash()
    world.want("created", api.TASK_STATE_RUNNING)
    world.start()
    world.pass_time(1)
    assert world.status("running").state == api.TASK_STATE_RUNNING
    assert world.status("created").state == api.TASK_STATE_REJECTED
    assert not world.containers["created"].starts


@pytest.mark.parametrize(("command", "shown"), [([], ["redis"]), (["redis"], [])])
def test_status_shows_only_the_images_part_of_the_command(world, command, shown):
    world.held = {effects.Start}
    world.assign("t1", api.ServiceSpec(task={"container": {"command": command, "args": ["pw"]}}))
    world.settle()
    world.answer(
        effects.Start, events.TaskStarted("t1", Started("c", 1, 1, command=["redis", "pw"]))
    )
    world.pass_time(1)
    assert world.status("t1").container.image_command == shown


def test_later_status_keeps_the_kinds_of_paths(world):
    world.held = {effects.Prepare, effects.Start}
    world.assign("t1")
    world.settle()
    kinds = {"/srv/db": api.PATH_KIND_FILE}
    world.answer(effects.Prepare, events.Prepared("t1", path_kinds=kinds))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_STARTING
    assert dict(world.status("t1").path_kinds) == kinds
