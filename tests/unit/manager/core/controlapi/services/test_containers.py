"""Start, stop and kill are one transaction each, and the reconciler finishes them."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import containers
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.orchestrator.updates.depends_on import unmet_dependencies
from swarm.model.services.containers import is_stopped, new_container_spec
from tests.support.cores.routed_cluster import create_network, report_path
from tests.support.cores.small_cluster import CPU, SECOND, SmallCluster

ALWAYS, NEVER = api.RESTART_CONDITION_ANY, api.RESTART_CONDITION_NONE


class Docker(SmallCluster):
    """A cluster with one node, and a client that sends a request and is gone."""

    def __init__(self) -> None:
        super().__init__()
        self.add_node("a")

    def create(self, name: str = "c", restart=ALWAYS, port: int = 0, **fields) -> None:
        spec = new_container_spec()
        spec.MergeFrom(api.ServiceSpec(unstarted=True, **fields))
        spec.task.container.image = "nginx"
        spec.task.container.stop_grace_period_ns = 7 * SECOND
        spec.task.restart.condition = restart
        if port:
            spec.endpoint.ports.add(target_port=80, published_port=port)
        self.create_service(name, spec)

    def send(self, transaction: api.Transaction) -> None:
        applied = self.apply([transaction])
        assert applied.results[0].code == api.RESULT_OK
        self.commit(self.handle(applied.changes))

    def start(self, name: str = "c", **fields) -> None:
        request = api.StartContainerRequest(service_id=name, **fields)
        self.send(containers.start(self.store, request, "user"))

    def stop(self, key: str = "c", **options) -> None:
        request = api.StopContainerRequest(id=key, options=api.StopOptions(**options))
        self.send(containers.stop(self.store, request, "user"))

    def run_container(self, name: str = "c", **settings) -> api.Task:
        self.create(name, **settings)
        self.start(name)
        self.obey()
        [task] = self.running(name)
        return task

    def is_stopped(self, name: str = "c") -> bool:
        service = self.store.service(name)
        return is_stopped(self.store.spec(name, service.revision)) and not service.transition


@pytest.fixture
def docker() -> Docker:
    return Docker()


def signal(task: api.Task, name: str) -> api.KillContainerRequest:
    return api.KillContainerRequest(task_id=task.id, signal=name)


def test_start_keeps_the_prepared_task_and_is_idempotent(docker):
    docker.create()
    [prepared] = docker.tasks("c")
    docker.stop()
    assert docker.store.service("c").revision == 1
    for _ in range(2):
        docker.start()
    docker.obey()
    docker.start()
    docker.obey()
    assert [task.id for task in docker.tasks("c")] == [prepared.id]
    assert docker.running("c")
    assert not docker.store.service("c").transition


def test_new_leader_stops_container_that_failed_to_start(docker):
    docker.create(port=80)
    docker.start()
    docker.slow = True
    docker.report(docker.tasks("c")[0], api.TASK_STATE_REJECTED)
    docker.fail_over()
    docker.pass_time(60)
    service = docker.store.service("c")
    assert docker.is_stopped()
    assert (bool(service.start_error), list(service.ports)) == (True, [])
    assert len(docker.tasks("c")) == 1
    docker.start()
    docker.obey()
    assert docker.running("c")
    assert not docker.store.service("c").start_error


def test_start_fails_after_ten_seconds_without_a_node(docker):
    docker.create(task={"placement": {"constraints": ["node.id==none"]}})
    docker.start()
    docker.pass_time(9)
    assert not docker.is_stopped()
    docker.pass_time(2)
    assert docker.is_stopped()
    assert "no suitable node" in docker.store.service("c").start_error


def test_rm_container_is_removed_after_a_failed_start(docker):
    docker.create(restart=NEVER, remove_after_ns=30 * SECOND)
    docker.start()
    docker.report(docker.tasks("c")[0], api.TASK_STATE_FAILED)
    assert docker.store.service("c") is None


def test_stopped_rm_container_waits_for_its_attached_client(docker):
    docker.run_container(restart=NEVER, remove_after_ns=30 * SECOND)
    docker.stop()
    docker.pass_time(29)
    assert docker.store.service("c") is not None
    docker.pass_time(2)
    assert docker.store.service("c") is None


def test_start_takes_a_port_only_from_an_exited_container(docker):
    task = docker.run_container("old", restart=NEVER, port=80)
    docker.create("new", port=80)
    with pytest.raises(InvalidRequest, match="port '80' is already in use"):
        docker.start("new")
    docker.report(task, api.TASK_STATE_COMPLETE)
    docker.start("new")
    assert docker.is_stopped("old")
    assert [port.published_port for port in docker.store.service("new").ports] == [80]


def test_restart_stops_the_old_task_with_its_options(docker):
    old = docker.run_container(remove_after_ns=0)
    docker.start(restart=api.StopOptions(signal="INT"))
    assert docker.store.task(old.id).stop == api.StopOptions(signal="INT", grace_ns=7 * SECOND)
    assert [task.desired_state for task in docker.live("c")] == [api.TASK_STATE_READY]
    docker.pass_time(60)
    assert [task.id != old.id for task in docker.running("c")] == [True]


@pytest.mark.parametrize("stop", [Docker.stop, lambda docker: docker.scale("c", 0)])
def test_stop_during_a_start_fails_the_start(docker, stop):
    docker.create()
    docker.start()
    stop(docker)
    docker.pass_time(60)
    assert docker.store.service("c").start_error == "it was stopped"
    assert not docker.live("c")


def test_kill_shortens_a_stop_without_a_limit(docker):
    task = docker.run_container()
    docker.stop(grace_ns=-1)
    assert docker.store.task(task.id).stop.grace_ns > 365 * 24 * 3600 * SECOND
    docker.send(containers.kill(docker.store, signal(task, "KILL"), "user"))
    assert docker.store.task(task.id).stop == api.StopOptions(signal="KILL", grace_ns=0)


def test_container_is_not_restarted_after_its_stop_signal(docker):
    task = docker.run_container(port=80)
    assert not containers.ends_run(docker.store, signal(task, "HUP"))
    assert containers.ends_run(docker.store, signal(task, "TERM"))
    docker.send(containers.kill(docker.store, signal(task, "TERM"), "user"))
    docker.pass_time(60)
    assert docker.running("c"), "it ignores the signal"
    assert docker.store.service("c").ports
    assert not containers.ends_run(docker.store, signal(task, "TERM"))
    docker.fail_over()
    docker.report(task, api.TASK_STATE_FAILED)
    docker.pass_time(60)
    assert (docker.is_stopped(), len(docker.tasks("c"))) == (True, 1)
    with pytest.raises(InvalidRequest, match="is not running"):
        containers.kill(docker.store, signal(task, "KILL"), "user")


def test_stopped_service_keeps_its_tasks_until_it_is_scaled(docker):
    docker.create_service("web", docker.spec(2))
    docker.obey()
    docker.stop("web")
    docker.fail_over()
    docker.pass_time(60)
    assert [task.status.state for task in docker.tasks("web")] == [api.TASK_STATE_SHUTDOWN] * 2
    docker.scale("web", 1)
    docker.obey()
    assert len(docker.running("web")) == 1
    assert {task.slot for task in docker.tasks("web")} == {1}


def test_service_stopped_between_restarts_keeps_its_tasks(docker):
    docker.create_service("web", docker.spec(1))
    docker.obey()
    [failed] = docker.running("web")
    docker.report(failed, api.TASK_STATE_FAILED)
    docker.stop("web")
    docker.pass_time(60)
    assert docker.store.task(failed.id) is not None
    assert not docker.live("web")


def test_stopped_migration_has_not_completed(docker):
    docker.create_service("migrate", docker.spec(1))
    docker.obey()
    docker.stop("migrate")
    docker.obey()
    app = docker.spec(1)
    app.depends_on.add(service_name="migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    docker.create_service("app", app)
    assert list(unmet_dependencies(docker.store, docker.store.service("app")))


def test_stopped_task_of_a_service_is_replaced(docker):
    docker.create_service("web", docker.spec(1))
    docker.obey()
    [task] = docker.running("web")
    docker.stop(task.id, grace_ns=0)
    assert docker.store.task(task.id).HasField("stop")
    docker.report(task, api.TASK_STATE_FAILED)
    docker.pass_time(10)
    assert docker.running("web")


def test_invalid_requests_are_rejected(docker):
    docker.create_service("web", docker.spec(1))
    with pytest.raises(InvalidRequest, match="web is a service"):
        docker.start("web")
    with pytest.raises(InvalidRequest, match="invalid signal: NONE"):
        docker.stop("web", signal="NONE")
    with pytest.raises(InvalidRequest, match="invalid signal: NONE"):
        docker.start("web", restart={"signal": "NONE"})
    with pytest.raises(InvalidRequest, match="not found"):
        docker.stop("nosuch")


@pytest.mark.parametrize("field", ["err", "message"])
def test_failed_start_reports_its_own_error(docker, field):
    docker.report(docker.run_container(restart=NEVER), api.TASK_STATE_FAILED)
    docker.start()
    status = api.TaskStatus(state=api.TASK_STATE_REJECTED, **{field: "no such file"})
    change = api.TaskStatusChange(task_id=docker.tasks("c")[-1].id, status=status)
    docker.send(api.Transaction(changes=[api.Change(task_status=change)]))
    assert docker.store.service("c").start_error == "no such file"


def test_new_leader_finishes_a_start_that_succeeded(docker):
    docker.create()
    docker.start()
    docker.slow = True
    docker.obey()
    docker.fail_over()
    docker.run()
    assert not docker.store.service("c").transition


def test_restart_waits_for_the_room_of_a_slow_old_task(docker):
    docker.run_container(task={"resources": {"reservations": {"nano_cpus": 4 * CPU}}})
    docker.start(restart=api.StopOptions(grace_ns=60 * SECOND))
    docker.now += 11
    docker.revive("a")
    docker.obey()
    assert docker.running("c")


def test_slow_pull_fails_no_start_and_stop_is_no_error(docker):
    docker.create()
    docker.start()
    docker.now += 11
    docker.revive("a")
    docker.obey()
    docker.stop()
    assert not docker.store.service("c").start_error


def test_stopped_container_of_a_removed_node_is_orphaned(docker):
    docker.run_container()
    docker.stop()
    docker.remove_node("a")
    assert [task.status.state for task in docker.tasks("c")] == [api.TASK_STATE_ORPHANED]


def test_start_during_a_stop_runs_the_container_again(docker):
    old = docker.run_container()
    docker.stop()
    revision = docker.store.service("c").revision
    docker.stop()
    assert docker.store.service("c").revision == revision
    docker.start()
    docker.pass_time(10)
    assert [task.id != old.id for task in docker.running("c")] == [True]


def test_exited_container_starts_again_with_its_port(docker):
    docker.report(docker.run_container(restart=NEVER, port=80), api.TASK_STATE_COMPLETE)
    revision = docker.store.service("c").revision
    docker.start()
    docker.pass_time(1)
    assert docker.running("c")
    assert docker.store.service("c").revision == revision + 1


def test_start_that_changes_nothing_conflicts_with_a_stop(docker):
    docker.run_container()
    start = containers.start(docker.store, api.StartContainerRequest(service_id="c"), "user")
    docker.stop()
    assert docker.apply([start]).results[0].code == api.RESULT_VERSION


def test_start_takes_the_address_of_an_exited_container(docker):
    report_path(docker, "a")
    create_network(docker, "back", subnet="10.9.0.0/24")
    network_id = docker.store.get_by_name(api.Network, "back").id
    for name, ip in (("old", "10.9.0.5"), ("other", "10.9.0.6"), ("new", "10.9.0.5")):
        task = {"networks": [{"network_id": network_id, "fixed_address": ip}]}
        docker.report(docker.run_container(name, restart=NEVER, task=task), api.TASK_STATE_COMPLETE)
    assert (docker.is_stopped("old"), docker.is_stopped("other")) == (True, False)


def test_stopped_global_service_stays_global(docker):
    docker.create_service("agent", docker.spec(None))
    docker.obey()
    docker.stop("agent")
    assert docker.store.service("agent").revision == 1
    assert [task.HasField("stop") for task in docker.running("agent")] == [True]


@pytest.mark.parametrize(
    ("settings", "ending"),
    [
        ({}, ["KILL", "TERM"]),
        ({"restart": NEVER}, ["KILL"]),
        ({"task": {"container": {"stop_signal": "QUIT"}}}, ["KILL", "QUIT"]),
    ],
)
def test_only_kill_and_the_stop_signal_end_a_run(docker, settings, ending):
    task = docker.run_container(**settings)
    for name in ("KILL", "TERM", "QUIT"):
        assert containers.ends_run(docker.store, signal(task, name)) == (name in ending)
    docker.send(containers.kill(docker.store, signal(task, "KILL"), "user"))
    docker.obey()
    assert docker.is_stopped()
    # The transaction of `kill` reports these errors.
    for gone in (task, api.Task(id="unknown")):
        assert containers.ends_run(docker.store, signal(gone, "HUP"))


def test_killing_one_replica_leaves_the_others_alone(docker):
    docker.create_service("web", docker.spec(2, restart={"condition": ALWAYS}))
    docker.obey()
    task, _ = docker.running("web")
    assert not containers.ends_run(docker.store, signal(task, "TERM"))
    docker.send(containers.kill(docker.store, signal(task, "KILL"), "user"))
    assert [one.id for one in docker.running("web") if one.HasField("stop")] == [task.id]


def test_killing_the_old_task_does_not_cancel_a_restart(docker):
    old = docker.run_container()
    docker.start(restart=api.StopOptions())
    docker.send(containers.kill(docker.store, signal(old, "KILL"), "user"))
    docker.pass_time(10)
    assert docker.running("c")


def test_stop_signal_does_not_lift_the_timeout_of_a_stop(docker):
    task = docker.run_container()
    docker.stop(task.id)
    docker.send(containers.kill(docker.store, signal(task, "TERM"), "user"))
    assert docker.store.task(task.id).stop.grace_ns == 7 * SECOND


def test_container_on_a_down_node_cannot_be_killed(docker):
    task = docker.run_container()
    docker.say_goodbye("a")
    with pytest.raises(InvalidRequest, match="is not running"):
        containers.kill(docker.store, signal(task, "KILL"), "user")


def test_start_never_takes_the_port_of_a_service(docker):
    spec = docker.spec(1, restart={"condition": NEVER})
    spec.endpoint.ports.add(target_port=80, published_port=80)
    docker.create_service("web", spec, spec.endpoint.ports)
    docker.report(docker.tasks("web")[0], api.TASK_STATE_COMPLETE)
    docker.create(port=80)
    with pytest.raises(InvalidRequest, match="port '80' is already in use"):
        docker.start()
