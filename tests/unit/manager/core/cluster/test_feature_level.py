"""What the leader does while some nodes have an older version."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_cluster
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.errors import InvalidRequest
from swarm.model.cluster.features import FEATURE_LEVEL, PEER_LEVEL_MIN, is_too_old
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import DataCluster

OLD_LEVEL = FEATURE_LEVEL - 1
OLD_ENGINE = api.EngineDescription(engine_version="1.0.0", feature_level=OLD_LEVEL)


def make_old(cluster, level: int = OLD_LEVEL):
    old = copy_with(cluster.store.cluster(), feature_level=level)
    cluster.propose(lambda draft: draft.replace(old))
    return cluster


def upgrade(cluster: DataCluster, *names: str) -> None:
    new = api.EngineDescription(feature_level=FEATURE_LEVEL)
    for name in names:
        cluster.change_node(name, lambda row: row.description.engine.MergeFrom(new))


def list_texts(cluster: DataCluster) -> list[str]:
    return [problem.text for problem in problems_of_cluster(cluster.store, cluster.now_ns)]


def test_dead_old_node_holds_level_until_it_is_removed() -> None:
    cluster = make_old(DataCluster())
    cluster.say_goodbye("b")
    upgrade(cluster, "a", "m")
    cluster.fail_over()
    cluster.run()
    (text,) = list_texts(cluster)
    assert "Upgrade node b with `swarmctl cluster upgrade`. If node b won't return" in text
    cluster.request(node.remove(cluster.store, "b", False, "ann"))
    assert cluster.store.cluster().feature_level == FEATURE_LEVEL
    assert not list_texts(cluster)


def test_old_node_that_the_leader_has_missed_holds_level() -> None:
    cluster = make_old(DataCluster())
    old = api.Node(id="c", description={"engine": OLD_ENGINE})
    cluster.apply([objects.create(old, "")])
    upgrade(cluster, *"abm")
    assert cluster.store.cluster().feature_level == OLD_LEVEL


def test_old_node_joins_only_until_all_others_are_upgraded() -> None:
    cluster = make_old(DataCluster())
    old = api.NodeDescription(engine=OLD_ENGINE)
    request = ("c", api.NODE_ROLE_WORKER, old, api.NODE_AVAILABILITY_ACTIVE, "", 0)
    assert node.join(cluster.store, *request).changes
    upgrade(cluster, *"abm")
    with pytest.raises(InvalidRequest, match="older than the cluster"):
        node.join(cluster.store, *request)


def test_node_two_releases_behind_never_joins_or_connects() -> None:
    cluster = make_old(DataCluster(), PEER_LEVEL_MIN - 1)
    old = api.NodeDescription(engine=copy_with(OLD_ENGINE, feature_level=PEER_LEVEL_MIN - 1))
    assert is_too_old(old, cluster.store.cluster())
    with pytest.raises(InvalidRequest, match="Install the version that the managers run"):
        node.join(
            cluster.store, "c", api.NODE_ROLE_WORKER, old, api.NODE_AVAILABILITY_ACTIVE, "", 0
        )
    upgrade(cluster, *"abm")
    assert cluster.store.cluster().feature_level == FEATURE_LEVEL
