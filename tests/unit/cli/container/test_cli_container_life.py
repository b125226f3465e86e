"""Tests for `swarmctl start`, `restart`, `wait` and `port`."""

import pytest

from swarm import api


@pytest.fixture
def later(manager_class, cluster, monkeypatch) -> list[api.Service]:
    """Make watches report the existing objects, and then the services in the returned list."""
    services: list[api.Service] = []

    def watch(_self, _request, _context):
        listed = [api.Object(service=service) for service in cluster.services.values()]
        listed += [api.Object(task=task) for task in cluster.tasks.values()]
        yield api.WatchResponse(events=[{"object": each} for each in listed], current=True)
        for service in services:
            yield api.WatchResponse(events=[{"object": {"service": service}}])

    def start(self, request, context):
        self._enter("StartContainer", request, context)
        return api.StartContainerResponse(service_version=100)

    monkeypatch.setattr(manager_class, "Watch", watch)
    monkeypatch.setattr(manager_class, "StartContainer", start)
    return services


@pytest.fixture
def one(later, manager, swarmctl) -> None:
    assert swarmctl("run", "-d", "--name", "one", "-p", "8080:80", "demo:1").code == 0


@pytest.mark.parametrize("error", ["", "no suitable node"])
def test_start_waits_for_the_managers_result(one, later, swarmctl, error) -> None:
    later.append(api.Service(meta={"version": 99}, start_error="an earlier start failed"))
    later.append(api.Service(meta={"version": 100}, transition=api.TRANSITION_STARTING))
    later.append(api.Service(meta={"version": 101}, start_error=error))
    done = swarmctl("start", "one")
    failed = (1, "", f"cannot start container one: {error}\n")
    assert (done.code, done.out, done.err) == (failed if error else (0, "one\n", ""))


def test_restart_is_one_request(one, later, manager, swarmctl) -> None:
    later.append(api.Service(meta={"version": 100}))
    assert swarmctl("restart", "-t", "0", "one").out == "one\n"
    assert manager.requests[-1].restart == api.StopOptions(grace_ns=0)
    assert not {"StopContainer", "UpdateService"} & set(manager.calls)


def test_wait_prints_the_exit_code(one, cluster, swarmctl) -> None:
    (task,) = cluster.tasks.values()
    task.status.state, task.status.container.exit_code = api.TASK_STATE_FAILED, 4
    done = swarmctl("wait", "nosuch", "one")
    assert (done.code, done.out, done.err) == (1, "4\n", "Error: no such container: nosuch\n")
    task.status.state, task.status.container.exit_code = api.TASK_STATE_COMPLETE, 0
    assert swarmctl("wait", "one").out == "0\n"
    cluster.tasks.clear()
    next(iter(cluster.specs.values())).replicated.replicas = 0
    assert "Container one was stopped" in swarmctl("wait", "one").err


def test_port_lists_published_ports(one, swarmctl) -> None:
    assert swarmctl("port", "one").out == "80/tcp -> 0.0.0.0:8080\n"
    assert swarmctl("port", "one", "80").out == "0.0.0.0:8080\n"
    other = swarmctl("port", "one", "81/tcp")
    assert (other.code, other.err) == (1, "Error: No public port '81/tcp' published for one\n")
