"""Users learn immediately that no node can run their service."""

import random

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.services import node_support, service
from swarm.manager.core.controlapi.warnings.services import _list_own_warnings
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import RandomIds, Store

IDS = RandomIds(random.Random(1).getrandbits)
DEMO = {"image": "swarm/demo"}
DEFAULT = {"network_id": "shop_default", "implicit": True}


def build_store(*runtimes: str, fallback="SKIP_DEFAULT", lacks="no nft", address="") -> Store:
    store = Store(check_mutation=True)
    for number, runtime in enumerate(runtimes, start=1):
        path = {"lacks": lacks, "fallback": f"NETWORK_FALLBACK_{fallback}"}
        description = {"hostname": f"n{number}", "engine": {"runtime": runtime}, "data_path": path}
        node = api.Node(id=f"n{number}", description=description, status={"address": address})
        store.apply(number, 1, api.LogPayload(transactions=[objects.create(node, "")]))
    return store


def build_spec(container=DEMO, **task) -> api.ServiceSpec:
    return api.ServiceSpec(annotations={"name": "web"}, task={"container": container, **task})


@pytest.mark.parametrize(
    ("container", "need"),
    [
        ({"image": "nginx"}, "images other than swarm/demo"),
        ({"image": "alpine", "args": ["ls"]}, "images other than swarm/demo"),
        (DEMO | {"command": ["ls"]}, "commands"),
        (DEMO | {"args": ["ls"]}, "commands"),
        (DEMO | {"health_check": {"test": ["CMD", "ls"]}}, "health checks"),
        (DEMO | {"mounts": [{"type": "MOUNT_TYPE_VOLUME", "target": "/d"}]}, "tasks with volumes"),
    ],
)
def test_demo_cluster_refuses_what_needs_a_container(container, need):
    spec = build_spec(container)
    with pytest.raises(InvalidRequest, match=f"can't run {need}.*sudo"):
        service.create(build_store("demo", "demo"), spec, IDS, "")
    for runtimes in (("demo", "oci"), ("process",), ()):
        service.create(build_store(*runtimes), spec, IDS, "")


def test_demo_cluster_accepts_only_the_default_network():
    store = build_store("demo")
    node_support.check_runtime(store, build_spec(networks=[DEFAULT]))
    with pytest.raises(InvalidRequest, match="can't run tasks with networks"):
        node_support.check_runtime(store, build_spec(networks=[{"network_id": "back"}]))


def test_task_without_any_node_gets_a_warning():
    store = build_store("docker", "docker", fallback="DEFAULT_BRIDGE")
    assert node_support.warn_of_waiting(store, build_spec()) == []
    (warning,) = node_support.warn_of_waiting(store, build_spec(networks=[DEFAULT]))
    assert warning.endswith("n1 can't join network shop_default: no nft.")


def test_port_that_no_router_carries_gets_a_warning():
    spec = build_spec()
    assert node_support.warn_of_unrouted_ports(build_store("oci", "oci"), spec) == []
    spec.endpoint.ports.add(target_port=80)
    (warning,) = _list_own_warnings(build_store("oci", "oci"), spec)
    assert "ports of n1 lead only to its own tasks" in warning
    assert warning.endswith("because no nft.")
    for store in (
        build_store("oci"),
        build_store("oci", "oci", lacks=""),
        build_store("demo", "demo", address="127.0.0.1"),
    ):
        assert node_support.warn_of_unrouted_ports(store, spec) == []


def test_node_that_has_not_reported_causes_no_warning():
    spec = build_spec(networks=[{"network_id": "back"}])
    assert node_support.warn_of_waiting(build_store("", lacks=""), spec) == []


@pytest.mark.parametrize(
    ("fallback", "services", "warnings"),
    [("SKIP_DEFAULT", 2, 1), ("SKIP_DEFAULT", 1, 0), ("ENGINE_NETWORKS", 2, 0)],
)
def test_stack_without_its_network_gets_a_warning(fallback, services, warnings):
    store = build_store("docker", fallback=fallback)
    specs = [build_spec(networks=[DEFAULT])] * services
    assert len(node_support.warn_of_missing_names(store, specs)) == warnings
    assert not node_support.warn_of_missing_names(build_store("docker", lacks=""), specs)
    named = [build_spec(networks=[{"network_id": "back"}])] * services
    assert not node_support.warn_of_missing_names(store, named)


def test_stranded_service_can_be_scaled_but_not_changed():
    store, old = build_store("runc"), build_spec({"image": "nginx"})
    old = service.normalize_spec(store, old)
    store = build_store("demo")
    assert service.normalize_spec(store, old, old) == old
    with pytest.raises(InvalidRequest):
        service.normalize_spec(store, build_spec({"image": "nginx:2"}), old)
