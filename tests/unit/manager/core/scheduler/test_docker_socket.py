"""A replica that mounts Docker's socket runs on a manager, or the user is told why it doesn't."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.warnings.nodes import drain_warnings
from swarm.manager.core.controlapi.warnings.services import find_warnings_of_all
from swarm.manager.core.planning.explanation import explain
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with
from swarm.model.services.settings import REBALANCE
from swarm.model.stacks.stacks import RUN_LABEL
from tests.support.cores.small_cluster import CPU, SmallCluster

SOCKET = "/var/run/docker.sock"
ACTIVE, DRAIN = api.NODE_AVAILABILITY_ACTIVE, api.NODE_AVAILABILITY_DRAIN


def spec_of(
    *sources: str, replicas: int | None = 1, node: str = "", name: str = "tool"
) -> api.ServiceSpec:
    spec = SmallCluster.spec(replicas, name)
    spec.annotations.name = name
    spec.task.placement.constraints.extend([f"node.hostname=={node}"] if node else [])
    for source in sources:
        is_path = source.startswith("/")
        kind = api.MOUNT_TYPE_BIND if is_path else api.MOUNT_TYPE_VOLUME
        spec.task.container.mounts.add(
            type=kind, source=source, target=f"/{source}", read_only=is_path
        )
    return spec


def deploy(cluster: SmallCluster, *specs: api.ServiceSpec) -> list[str]:
    """Create the services, and return the warnings from before their tasks are placed."""
    cluster.slow = True
    for spec in specs:
        cluster.create_service(spec.annotations.name, spec)
    warnings = find_warnings_of_all(cluster.store, specs)
    cluster.fail_over(Scale(scored_nodes=1))
    cluster.obey()
    return warnings


def note_on(cluster: SmallCluster, name: str = "tool") -> str:
    return explain(cluster.store, api.ExplainRequest(service=name), cluster.now_ns).note


@pytest.fixture
def cluster(cluster: SmallCluster) -> SmallCluster:
    """Return the nodes a, b and c. The manager c is the busiest."""

    def promote(node: api.Node) -> None:
        node.role = node.spec.role = api.NODE_ROLE_MANAGER

    cluster.change_node("c", promote)
    deploy(cluster, spec_of(replicas=5, node="c", name="others"))
    return cluster


@pytest.mark.parametrize("path", [SOCKET, "//run/./docker.sock", "/run/swarm/docker-read.sock"])
def test_replicas_with_a_socket_run_on_a_manager(cluster, path: str) -> None:
    assert not deploy(cluster, spec_of(path, replicas=2))
    assert cluster.spread("tool") == {"c": 2}
    answer = explain(cluster.store, api.ExplainRequest(service="tool"), cluster.now_ns)
    assert "whole cluster" in answer.placed[0].reason


def test_volume_group_follows_the_socket(cluster) -> None:
    assert not deploy(cluster, spec_of("media", name="server"), spec_of("media", SOCKET))
    assert cluster.spread("server") == cluster.spread("tool") == {"c": 1}


def test_global_service_runs_everywhere_without_a_warning(cluster) -> None:
    assert not deploy(cluster, spec_of(SOCKET, replicas=None))
    assert len(cluster.spread("tool")) == 3


@pytest.mark.parametrize("replicas", [None, 0])
def test_global_or_stopped_service_may_exclude_managers(cluster, replicas: int | None) -> None:
    assert not deploy(cluster, spec_of(SOCKET, replicas=replicas, node="a"))


def test_only_new_tasks_count_after_an_update(cluster) -> None:
    spec = spec_of(SOCKET, node="a")
    spec.task.resources.reservations.nano_cpus = 3 * CPU
    deploy(cluster, spec)
    spec.task.ClearField("placement")
    for _ in range(2):  # The second task needs the CPUs of the first.
        spec.task.force_update += 1
        cluster.slow = True
        cluster.update_service("tool", spec)
        assert not find_warnings_of_all(cluster.store, [spec])
        cluster.deliver()
        cluster.pass_time(10)
    cluster.set_availability("c", api.NODE_AVAILABILITY_PAUSE)
    assert not find_warnings_of_all(cluster.store, [spec])


def test_ended_or_waiting_task_needs_no_move(cluster) -> None:
    spec = spec_of(SOCKET, replicas=2)
    cluster.slow = True
    cluster.create_service("tool", spec)
    for slot, node_id, state in (1, "a", api.TASK_STATE_SHUTDOWN), (2, "", api.TASK_STATE_RUNNING):
        task = api.Task(id=str(slot), service_id="tool", revision=1, slot=slot, node_id=node_id)
        cluster.apply([objects.create(copy_with(task, desired_state=state), "")])
    assert not find_warnings_of_all(cluster.store, [spec])


def test_manager_takes_one_replica_with_a_host_port(cluster) -> None:
    spec = spec_of(SOCKET, replicas=2)
    spec.endpoint.ports.add(target_port=80, published_port=80, publish_mode=api.PUBLISH_MODE_HOST)
    assert "can take only 1 of the replicas" in str(deploy(cluster, spec))


def test_group_that_is_too_large_gets_a_warning(cluster) -> None:
    specs = spec_of("media", SOCKET), spec_of("media", name="app")
    for spec in specs:
        spec.task.resources.reservations.nano_cpus = 3 * CPU
    assert "Manager c has no room for all services" in str(deploy(cluster, *specs))


@pytest.mark.parametrize("home", ["a", "c"])
def test_data_of_a_colocated_service_on_a_worker_wins(cluster, home: str) -> None:
    deploy(cluster, spec_of("old", name="db", node=home))
    cluster.update_service("db", spec_of("old", name="db"))
    warnings = deploy(cluster, spec_of("new", SOCKET), spec_of("new", "old", name="app"))
    assert ("doesn't have the service's data" in str(warnings)) == (home == "a")
    assert cluster.spread("tool") == {home: 1}


def test_services_that_need_a_worker_get_one_warning(cluster) -> None:
    (warning,) = deploy(cluster, spec_of(SOCKET, node="a"), spec_of(SOCKET, node="a", name="cron"))
    assert f"tool, cron: On a worker, {SOCKET} shows only that node's containers" in warning
    assert "Manager c doesn't meet node.hostname==a" in warning
    assert cluster.spread("tool") == {"a": 1}


def test_colocated_service_that_needs_a_worker_wins(cluster) -> None:
    (warning,) = deploy(cluster, spec_of("media", SOCKET), spec_of("media", node="b", name="app"))
    assert "Manager c can't run app" in warning
    assert cluster.spread("app") == cluster.spread("tool") == {"b": 1}


def test_data_on_a_worker_wins(cluster) -> None:
    deploy(cluster, spec_of("media", name="server"))
    (warning,) = deploy(cluster, spec_of("media", SOCKET))
    assert "`swarmctl volume move --to c VOLUME`" in warning
    assert cluster.spread("tool") == cluster.spread("server")


def test_replicas_beyond_the_managers_get_a_warning(cluster) -> None:
    spec = spec_of(SOCKET)
    spec.task.placement.max_replicas_per_node = 1
    assert not deploy(cluster, spec)
    cluster.slow = True
    cluster.scale("tool", 2)
    assert "can take only 1 of the replicas" in note_on(cluster)


def test_drain_warns_and_the_task_returns_only_on_request(cluster) -> None:
    deploy(cluster, spec_of(SOCKET))
    cluster.slow = True
    cluster.set_availability("c", DRAIN)
    assert "c is drained" in drain_warnings(cluster.store, cluster.store.node("c"))[0]
    cluster.deliver()
    cluster.pass_time(30)
    cluster.set_availability("c", ACTIVE)
    cluster.pass_time(10)
    assert "c" not in cluster.spread("tool")
    assert "service update --force" in note_on(cluster)


def test_rebalancing_moves_no_socket_off_the_managers(cluster) -> None:
    spec = spec_of(SOCKET, replicas=3)
    spec.annotations.labels[REBALANCE.label] = "true"
    deploy(cluster, spec)
    cluster.pass_time(150)
    assert cluster.spread("tool") == {"c": 3}


@pytest.mark.parametrize(
    ("state", "stays"), [(api.TASK_STATE_FAILED, True), (api.TASK_STATE_REJECTED, False)]
)
def test_task_leaves_only_a_manager_that_rejects_it(cluster, state, stays: bool) -> None:
    deploy(cluster, spec_of(SOCKET))
    for _ in range(5):
        cluster.report(cluster.live("tool")[0], state)
        cluster.pass_time(30)
    assert (cluster.spread("tool") == {"c": 1}) == stays


def test_container_starts_again_on_the_node_with_its_files(cluster) -> None:
    spec = spec_of(SOCKET)
    spec.annotations.labels[RUN_LABEL] = "true"
    cluster.set_availability("c", api.NODE_AVAILABILITY_PAUSE)
    deploy(cluster, spec)
    cluster.set_availability("c", ACTIVE)
    home = cluster.spread("tool")
    cluster.report(cluster.live("tool")[0], api.TASK_STATE_FAILED)
    cluster.pass_time(10)
    assert cluster.spread("tool") == home
