"""The kinds of obstacles to a failover, and which of them the next copy removes."""

import pytest

from swarm import api
from swarm.manager.core.scheduler.nodes import count_nodes
from swarm.manager.core.transfers.failovers import (
    AGAINST_FAILOVER,
    Obstacle,
    Reason,
    find_obstacle,
    is_being_copied,
    list_service_obstacles,
)
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import db
from tests.support.cores.standby_cluster import StandbyCluster, labelled, with_standby


def first_obstacle(cluster: StandbyCluster, **changes: str) -> Obstacle | None:
    dataset = copy_with(cluster.dataset(), **changes)
    return find_obstacle(cluster.store, count_nodes(cluster.store), dataset, AGAINST_FAILOVER)


def awaits_copy(cluster: StandbyCluster, **changes: str) -> bool:
    dataset = copy_with(cluster.dataset(), **changes)
    return is_being_copied(cluster.store, count_nodes(cluster.store), dataset)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"lease_id": ""}, Reason.LEASE_UNCOPIED),
        ({"lease_id": "newer"}, Reason.LEASE_UNCOPIED),
        ({"standby_node_id": "m"}, Reason.NO_COPY),
        ({"standby_node_id": ""}, Reason.NO_STANDBY),
    ],
)
def test_failover_needs_a_copy_with_the_present_lease(changes, reason: Reason) -> None:
    cluster = with_standby()
    assert first_obstacle(cluster) is None
    assert first_obstacle(cluster, **changes).reason is reason


def test_used_data_without_a_standby_blames_the_nodes() -> None:
    obstacle = first_obstacle(with_standby(), standby_node_id="")
    assert obstacle.text == "No node can be the standby now."


def test_node_without_a_pool_is_the_only_cause_named() -> None:
    cluster = with_standby()
    for name in "abm":
        cluster.set_pool(name, is_supported=False)
    obstacle = first_obstacle(cluster)
    assert obstacle.reason is Reason.TIED_TO_NODE
    assert obstacle.text.startswith("a can't keep copies of volumes. To do without")


@pytest.mark.parametrize(("mode", "is_awaited"), [("auto", True), ("manual", False)])
def test_only_automatic_failover_awaits_a_leased_copy(mode: str, is_awaited: bool) -> None:
    assert awaits_copy(with_standby(labelled(mode)), lease_id="newer") is is_awaited


@pytest.mark.parametrize(("mode", "is_awaited"), [("auto", False), ("manual", True)])
def test_first_copy_is_no_help_without_a_possible_lease(mode: str, is_awaited: bool) -> None:
    spec = labelled(mode)
    spec.task.networks.add(network_id="host")
    cluster = StandbyCluster()
    cluster.is_copying = False
    cluster.deploy(spec)
    assert awaits_copy(cluster) is is_awaited


def test_only_a_service_with_own_data_links_two_datasets() -> None:
    cluster = with_standby()
    cluster.deploy(db("h_own:/d", name="h_db"), name="h")

    def list_reasons(spec: api.ServiceSpec) -> list[Reason]:
        return [obstacle.reason for obstacle in list_service_obstacles(cluster.store, "h", spec)]

    assert list_reasons(db("g_data:/e", "h_own:/d")) == [Reason.WILL_BE_LINKED]
    assert list_reasons(db("g_data:/e")) == []
