"""The limit on replicas per node holds even if proposals conflict."""

from collections import Counter

from swarm import api


def spec(cluster, image="nginx", replicas=3, most=1):
    made = cluster.spec(replicas, image, placement=api.Placement(max_replicas_per_node=most))
    made.update.CopyFrom(api.UpdateConfig(parallelism=0))
    return made


def test_replicas_above_node_limit_wait_with_a_reason(cluster):
    cluster.create_service("web", spec(cluster, replicas=5))
    assert cluster.spread("web") == {"": 2, "a": 1, "b": 1, "c": 1}
    assert "max replicas per node limit exceed" in cluster.pending("web")
    cluster.add_node("d")
    assert cluster.spread("web") == {"": 1, "a": 1, "b": 1, "c": 1, "d": 1}
    cluster.update_service("web", spec(cluster, replicas=5, most=2))
    cluster.obey()
    assert "" not in cluster.spread("web")
    assert max(cluster.spread("web").values()) == 2


def test_node_limit_holds_if_stopping_old_task_conflicts(cluster):
    """If a status report conflicts with stopping an old task, no new task takes its place."""
    cluster.create_service("web", spec(cluster))
    old = cluster.tasks("web")
    assert [task.node_id for task in old] == ["a", "b", "c"]
    # Load node a, so that new tasks prefer different nodes than their predecessors.
    only_a = api.Placement(constraints=["node.id==a"])
    cluster.create_service("other", cluster.spec(2, placement=only_a))
    cluster.slow = True
    cluster.update_service("web", spec(cluster, "nginx:2"))
    cluster.report(old[0], api.TASK_STATE_RUNNING)
    for transactions in cluster.in_flight:
        cluster.apply(transactions, cluster.term)
        assert max(Counter(task.node_id for task in cluster.live("web")).values()) == 1
