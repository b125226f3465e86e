"""A node that is activated again gets its share of a service back."""

from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until


@on_oci
def test_activated_node_gets_a_task_back(cluster: Cluster) -> None:
    cluster.do("swarm", "update", "--rebalance-after=1s")
    cluster.do("node", "update", "--availability=pause", "worker-1")
    words = ("--name=web", "--replicas=2", "--label=swarm.rebalance=true", "swarm/demo")
    cluster.do("service", "create", *words)
    before = cluster.running("web")
    assert set(before.values()) == {"manager-1"}
    cluster.do("node", "update", "--availability=active", "worker-1")
    until(lambda: sorted(cluster.running("web").values()) == ["manager-1", "worker-1"])
    assert len(before.keys() & cluster.running("web").keys()) == 1
