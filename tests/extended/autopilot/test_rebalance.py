"""A node that returns gets its share of the tasks back, and no request fails meanwhile."""

from collections import Counter

from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.load import HEALTH, PORT, load
from tests.support.waiting import until

NODE = "worker-1"
AFTER_S = 15
PINNED = {
    "db": (*HEALTH, "--label=swarm.rebalance=true", "--mount=src=data,dst=/data"),
    "single": HEALTH,
    "unchecked": ("--replicas=4",),
}


def moved_ids(cluster: Cluster) -> list[str]:
    with cluster.connect() as client:
        return [view.task.id for view in client.tasks.list() if view.task.rebalances]


def test_returned_node_gets_its_share_without_failed_request(clusters: Clusters) -> None:
    cluster = clusters.up(3, 1, "oci", detects_failures=True)
    cluster.do("swarm", "update", f"--rebalance-after={AFTER_S}s")
    words = ("--name=web", "--replicas=6", f"-p={PORT}:8000", *HEALTH, "swarm/demo")
    cluster.do("service", "create", *words)
    cluster.do("local", "kill", NODE)
    until(lambda: cluster.rows("node", "ls", f"--filter=name={NODE}")[0]["Status"] == "Down")
    for name, flags in PINNED.items():
        cluster.do("service", "create", f"--name={name}", *flags, "swarm/demo")
    until(lambda: list(Counter(cluster.running("web").values()).values()) == [2, 2, 2])
    pinned = {name: cluster.running(name) for name in PINNED}

    cluster.do("local", "start", NODE)
    others = [name for name in cluster.nodes() if name != NODE]
    with load([cluster.address(name) for name in others]) as seen:
        (moved,) = until(lambda: moved_ids(cluster))
        until(lambda: seen.answered_by.get(moved, 0) > 100, saying="the moved task answers")
    assert seen.failures == []
    running = cluster.running("web")
    assert running[moved] == NODE
    assert sorted(Counter(running.values()).values()) == [1, 1, 2, 2]
    assert moved_ids(cluster) == [moved]
    assert {name: cluster.running(name) for name in PINNED} == pinned
