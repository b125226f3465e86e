"""What the leader does while some nodes have an older version."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_cluster
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import snapshot
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import DataCluster

OLD_LEVEL = FEATURE_LEVEL - 1
OLD_ENGINE = api.EngineDescription(engine_version="1.0.0", feature_level=OLD_LEVEL)


@pytest.fixture(autouse=True)
def _read_old_level(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "FEATURE_LEVEL_MIN", OLD_LEVEL)


def make_old(cluster):
    old = copy_with(cluster.store.cluster(), feature_level=OLD_LEVEL)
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
