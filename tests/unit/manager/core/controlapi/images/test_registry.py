"""Tests for the addresses of the cluster's registry, and for the names of its images."""

from __future__ import annotations

from random import Random

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.images import images, registry
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import RandomIds, Store, image_names
from swarm.model.limits import REGISTRY_HOSTS_MAX
from tests.support.cores.store import commit

DIGEST = "sha256:" + "a" * 64


def update(store: Store, **changes: object) -> None:
    commit(store, registry.update(store, api.UpdateRegistryRequest(**changes), "ann"))


@pytest.fixture
def store() -> Store:
    made = Store(check_mutation=True)
    rows = (
        api.Cluster(id="c"),
        api.Node(id="n", description=api.NodeDescription(hostname="M1")),
        api.Member(id="1", raft_id=1, node_id="n", join_address="[fd00::1]:2377"),
        api.Member(id="2", raft_id=2, node_id="n", join_address="10.0.0.2:2377", removed=True),
    )
    commit(made, *(objects.create(row, "") for row in rows))
    return made


def test_every_address_of_the_registry_names_the_same_image(store: Store) -> None:
    update(store, add_hosts=["CI.example.com"])
    assert image_names.addresses(store) == ["ci.example.com:2381", "[fd00::1]:2381", "m1:2381"]
    assert image_names.addresses(store, node_ids=()) == []
    commit(store, images.register(store, [api.Image(id=DIGEST, names=["m1:2381/app:1"])], ""))
    assert [list(row.names) for row in store.images()] == [["app:1"]]
    for address in (*image_names.addresses(store), "localhost:2381"):
        assert images.resolve_locally(store, f"{address}/app:1", "n").digest == DIGEST
    assert images.resolve_locally(store, "m1:2381/app:2", "n").failure
    for foreign in ("m1:5000", "10.0.0.2:2381", "other.example.com:2381"):
        assert images.resolve_locally(store, f"{foreign}/app:1", "n") is None


@pytest.mark.parametrize(
    "changes",
    [
        {"add_hosts": ["a:5000"]},
        {"add_hosts": ["a'; reboot"]},
        {"add_hosts": ["fe80::1%$(id)"]},
        {"add_hosts": [f"h{number}" for number in range(REGISTRY_HOSTS_MAX + 1)]},
        {"remove_hosts": ["unknown"]},
    ],
)
def test_invalid_change_is_refused(store: Store, changes: dict[str, object]) -> None:
    with pytest.raises(InvalidRequest):
        update(store, **changes)


def test_removed_host_makes_room_for_another(store: Store) -> None:
    hosts = [f"h{number}" for number in range(REGISTRY_HOSTS_MAX)]
    update(store, add_hosts=hosts)
    update(store, remove_hosts=["H0"], add_hosts=["new"])
    assert store.cluster().registry.hosts == [*hosts[1:], "new"]


@pytest.mark.parametrize("port", [2381, 2382])
def test_service_cannot_publish_registry_or_agent_port(store: Store, port: int) -> None:
    spec = api.ServiceSpec(annotations=api.Annotations(name="web"))
    spec.task.container.image = "app"
    spec.endpoint.ports.add(published_port=port, target_port=80)
    with pytest.raises(InvalidRequest, match=str(port)):
        service.create(store, spec, RandomIds(Random(1).getrandbits), "")
