"""`network connect` gives a service's tasks an address, and replaces none of them."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from tests.support.cores.small_cluster import SmallCluster


@pytest.fixture
def cluster() -> SmallCluster:
    cluster = SmallCluster()
    cluster.add_node("a")
    cluster.change_node("a", lambda node: setattr(node.description.data_path, "address", "1.1.1.1"))
    spec = api.NetworkSpec(annotations={"name": "back"}, subnet="10.9.0.0/29")
    cluster.request(networks.create(cluster.store, spec, cluster.ids, ""))
    cluster.create_service("web", cluster.spec(2))
    cluster.obey()
    return cluster


def connect(cluster: SmallCluster, *, disconnect: bool = False, **fields: object) -> None:
    network = {"network_id": "back", **fields}
    request = api.ConnectNetworkRequest(service_id="web", network=network, disconnect=disconnect)
    cluster.request(networks.connect(cluster.store, request, ""))
    cluster.obey()


def count_connections(cluster: SmallCluster) -> dict[str, int]:
    return {task.id: len(task.connections) for task in cluster.running("web")}


def test_running_tasks_join_and_leave_a_network(cluster):
    before = count_connections(cluster)
    for _ in range(2):
        connect(cluster)
        assert count_connections(cluster) == dict.fromkeys(before, 1)
    assert len({task.connections[0].address.address for task in cluster.running("web")}) == 2
    connect(cluster, disconnect=True)
    assert count_connections(cluster) == before


def test_connection_outlasts_an_update_and_a_leader(cluster):
    connect(cluster)
    before = count_connections(cluster)
    cluster.fail_over()
    cluster.update_service("web", cluster.spec(2, image="newer"))
    cluster.obey()
    cluster.pass_time(60)
    cluster.obey()
    after = count_connections(cluster)
    assert (list(after.values()), after.keys() & before.keys()) == ([1, 1], set())


def test_tasks_join_once_their_node_has_networks_and_then_stay(cluster):
    def count_with(text: str) -> list[int]:
        cluster.change_node("a", lambda node: setattr(node.description.data_path, "address", text))
        return list(count_connections(cluster).values())

    count_with("")
    connect(cluster)
    assert [count_with(text) for text in ("", "1.1.1.1", "")] == [[0, 0], [1, 1], [1, 1]]


def test_tasks_beyond_the_subnet_get_no_address(cluster):
    connect(cluster)
    cluster.scale("web", 6)
    cluster.obey()
    assert sorted(count_connections(cluster).values()) == [0, 1, 1, 1, 1, 1]


def test_connected_network_goes_only_with_its_stack(cluster):
    connect(cluster)
    row = cluster.store.get_by_name(api.Network, "back")
    with pytest.raises(InvalidRequest, match="in use"):
        networks.remove(cluster.store, row.id, "")
    cluster.request(objects.delete_row(row, ""))
    cluster.obey()
    assert list(count_connections(cluster).values()) == [0, 0]


@pytest.mark.parametrize(
    "fields", [{"fixed_address": "10.9.0.2"}, {"network_id": "host"}, {"aliases": ["a b"]}]
)
def test_connection_is_checked_like_a_specs_network(cluster, fields):
    """The answer depends on the stored spec, so it must be of the kind that gets logged."""
    with pytest.raises(FailedPrecondition):
        connect(cluster, **fields)
