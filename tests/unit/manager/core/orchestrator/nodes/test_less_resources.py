"""A node whose resources shrink keeps the oldest tasks that still fit."""

import pytest

from swarm import api
from swarm.manager.core.leader.reconciler import ReconcilerOutput

GIB = 1 << 30
CPU = 1_000_000_000
GPUS = [api.GenericResource(kind="gpu", names=["g0", "g1"])]


def reserving(cluster, replicas=2, **resources) -> api.ServiceSpec:
    needs = api.ResourceRequirements(reservations=api.Resources(**resources))
    spec = cluster.spec(replicas, resources=needs)
    spec.update.CopyFrom(api.UpdateConfig(parallelism=0))
    return spec


def report(cluster, name, **resources):
    """Set the resources that a node reports."""
    cluster.change_node(
        name, lambda node: node.description.resources.CopyFrom(api.Resources(**resources))
    )


def only_on_a(cluster, spec):
    """Start all tasks of a service on node a, leaving the other nodes free."""
    for name in "bc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_PAUSE)
    cluster.create_service("web", spec)
    cluster.obey()
    for name in "bc":
        cluster.change_node(name, lambda node: node.spec.ClearField("availability"))
    assert cluster.spread("web") == {"a": len(cluster.tasks("web"))}
    return [task.id for task in cluster.tasks("web")]


@pytest.mark.parametrize(
    "less", [{"nano_cpus": 3 * CPU, "memory_bytes": GIB}, {"nano_cpus": CPU, "memory_bytes": GIB}]
)
def test_shrunken_node_keeps_only_tasks_that_fit(cluster, less):
    ids = only_on_a(cluster, reserving(cluster, 3, nano_cpus=CPU, memory_bytes=GIB))
    report(cluster, "a", **less)
    cluster.obey()
    assert len(cluster.running("web")) == 3
    kept = [task.id for task in cluster.running("web") if task.node_id == "a"]
    assert len(kept) == 1
    assert set(kept) < set(ids)
    gone = [task for task in cluster.tasks("web") if task.id in ids and task.id not in kept]
    assert {task.status.state for task in gone} == {api.TASK_STATE_SHUTDOWN}
    assert {task.evicted for task in gone} == {"assigned node no longer has room for it"}
    assert cluster.run() == 0


def test_oldest_tasks_are_kept(cluster):
    first = only_on_a(cluster, reserving(cluster, 1, nano_cpus=CPU))
    cluster.pass_time(1)
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.set_availability("c", api.NODE_AVAILABILITY_PAUSE)
    cluster.scale("web", 3)
    cluster.obey()
    report(cluster, "a", nano_cpus=CPU)
    assert [t.id for t in cluster.live("web") if t.node_id == "a"] == first
    assert "insufficient resources" in cluster.pending("web")


def test_task_without_reservation_is_kept(cluster):
    ids = only_on_a(cluster, cluster.spec(2))
    report(cluster, "a")
    assert [task.id for task in cluster.live("web")] == ids


def test_a_paused_node_is_not_touched(cluster):
    ids = only_on_a(cluster, reserving(cluster, nano_cpus=CPU))
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    report(cluster, "a", nano_cpus=CPU)
    assert [task.id for task in cluster.live("web")] == ids


def test_task_is_evicted_if_its_named_resource_is_gone(cluster):
    for name in "abc":
        cluster.change_node(name, lambda n: n.description.resources.generic.extend(GPUS))
    wish = reserving(cluster, generic=[api.GenericResource(kind="gpu", count=1)])
    ids = only_on_a(cluster, wish)
    held = {task.id: task.assigned_generic[0].names[0] for task in cluster.tasks("web")}
    generic = [api.GenericResource(kind="gpu", names=["g1", "g2"])]
    report(cluster, "a", nano_cpus=4 * CPU, generic=generic)
    cluster.obey()
    (kept,) = [task for task in cluster.running("web") if task.id in ids]
    assert held[kept.id] == "g1"
    assert len(cluster.running("web")) == 2


def test_evicted_task_is_replaced_despite_restart_none(cluster):
    wish = reserving(cluster, 1, nano_cpus=CPU)
    wish.task.restart.CopyFrom(api.RestartPolicy(condition=api.RESTART_CONDITION_NONE))
    only_on_a(cluster, wish)
    report(cluster, "a")
    cluster.obey()
    assert [task.node_id for task in cluster.running("web")] != ["a"]
    assert len(cluster.running("web")) == 1


def test_global_service_leaves_small_node_until_it_grows(cluster):
    cluster.create_service("web", reserving(cluster, None, nano_cpus=CPU))
    cluster.obey()
    report(cluster, "a", nano_cpus=CPU // 2)
    cluster.obey()
    assert cluster.spread("web") == {"b": 1, "c": 1}
    assert cluster.run() == 0
    report(cluster, "a", nano_cpus=CPU)
    cluster.obey()
    assert len(cluster.running("web")) == 3


def test_global_job_leaves_a_node_that_is_too_small(cluster):
    wish = reserving(cluster, None, nano_cpus=CPU)
    wish.global_job.CopyFrom(api.GlobalJob())
    cluster.create_service("job", wish)
    cluster.obey()
    report(cluster, "a")
    cluster.obey()
    assert cluster.spread("job") == {"b": 1, "c": 1}


def test_new_leader_evicts_from_a_shrunken_node(cluster):
    only_on_a(cluster, reserving(cluster, nano_cpus=CPU))
    cluster.reconciler.handle = lambda *_: ReconcilerOutput()
    report(cluster, "a", nano_cpus=CPU)
    cluster.fail_over()
    cluster.obey()
    assert len(cluster.running("web")) == 2
    assert cluster.spread("web")["a"] == 1


def test_node_shrinks_while_placement_is_in_flight(cluster):
    cluster.slow = True
    cluster.create_service("web", reserving(cluster, 3, nano_cpus=4 * CPU))
    report(cluster, "a", nano_cpus=CPU)
    cluster.deliver()
    cluster.obey()
    assert cluster.spread("web") == {"": 1, "b": 1, "c": 1}


def test_fewer_counted_resources_evict_the_surplus(cluster):
    one, two = ([api.GenericResource(kind="licence", count=count)] for count in (1, 2))
    report(cluster, "a", generic=two)
    only_on_a(cluster, reserving(cluster, generic=one))
    report(cluster, "a", generic=one)
    assert len(cluster.running("web")) == 1
