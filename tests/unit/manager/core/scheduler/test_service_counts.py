"""Tests for the replica counts shown to users when nodes are down, paused or unsuitable."""

import pytest

from swarm import api
from swarm.client.operations.waiting.progress import progress_of
from swarm.client.operations.waiting.service_states import ServiceState
from swarm.manager.api.calls.views import service_view, task_view
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.scheduler.explain import why_no_node


def shown(cluster, name):
    """Return the counts that `service ls` shows, and assert that `explain` agrees."""
    view = service_view(cluster.store.service(name), cluster.store)
    explained = explain(cluster.store, api.ExplainRequest(service=name), cluster.now_ns)
    assert (explained.running, explained.wanted) == (view.running_tasks, view.desired_tasks)
    return f"{view.running_tasks}/{view.desired_tasks}"


def seen(cluster, name):
    """Return the progress that a command sees while it waits for the service."""
    view = service_view(cluster.store.service(name), cluster.store)
    view.no_node = why_no_node(list(cluster.store.nodes()), demand_of(view.spec))
    view.constraints_unmet = "no node meets" in view.no_node
    state = ServiceState(view, [task_view(task, cluster.store) for task in cluster.tasks(name)])
    return progress_of(state.criteria, state.tasks)


def test_tasks_on_a_node_that_is_down_do_not_count(cluster):
    cluster.create_service("agent", cluster.spec(None))
    placement = api.Placement(constraints=["node.hostname==a"])
    cluster.create_service("web", cluster.spec(2, placement=placement))
    cluster.obey()
    assert (shown(cluster, "agent"), shown(cluster, "web")) == ("3/3", "2/2")
    cluster.say_goodbye("a")
    cluster.obey()
    assert (shown(cluster, "agent"), shown(cluster, "web")) == ("2/2", "0/2")
    cluster.revive("a")
    cluster.obey()
    assert (shown(cluster, "agent"), shown(cluster, "web")) == ("3/3", "2/2")


def leave_and_join(cluster):
    cluster.say_goodbye("a")
    cluster.add_node("a again")


def remove(cluster):
    cluster.say_goodbye("a")
    cluster.remove_node("a")


@pytest.mark.parametrize(
    ("change", "count"),
    [
        (lambda c: c.set_availability("a", api.NODE_AVAILABILITY_PAUSE), "3/3"),
        (lambda c: c.set_availability("a", api.NODE_AVAILABILITY_DRAIN), "2/2"),
        (lambda c: c.say_goodbye("a"), "2/2"),
        (leave_and_join, "3/3"),
        (remove, "2/2"),
    ],
    ids=["pause", "drain", "down", "left and joined", "removed"],
)
@pytest.mark.parametrize("is_early", [True, False], ids=["before", "meanwhile"])
def test_update_of_a_global_service_converges_without_a_node(cluster, change, count, is_early):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    if is_early:
        change(cluster)
    cluster.update_service("agent", cluster.spec(None, image="two"))
    assert not seen(cluster, "agent").converged
    if not is_early:
        change(cluster)
    cluster.pass_time(60)
    assert seen(cluster, "agent").converged
    assert shown(cluster, "agent") == count


NO_SSD = "(scheduling constraints not satisfied on 3 nodes): no node meets node.labels.disk==ssd"
NOWHERE = {
    "label": (
        {"placement": api.Placement(constraints=["node.labels.disk==ssd", "node.role==worker"])},
        f"no suitable node {NO_SSD}",
    ),
    "platform": (
        {"placement": api.Placement(platforms=[api.Platform(os="linux", architecture="arm64")])},
        "no suitable node (unsupported platform on 3 nodes): the image is for linux/aarch64",
    ),
    "resources": (
        {
            "resources": api.ResourceRequirements(
                reservations=api.Resources(nano_cpus=64_000_000_000)
            )
        },
        "no suitable node (insufficient resources on 3 nodes): a task needs 64 CPUs",
    ),
}


@pytest.mark.parametrize("is_job", [False, True], ids=["service", "job"])
@pytest.mark.parametrize("reason", NOWHERE)
def test_global_service_without_node_gives_the_reason(cluster, reason, is_job):
    task, message = NOWHERE[reason]
    for image in ("one", "two"):
        spec = cluster.spec(None, image=image, **task)
        if is_job:
            spec.global_job.CopyFrom(api.GlobalJob())
        if image == "one":
            cluster.create_service("agent", spec)
        else:
            cluster.update_service("agent", spec)
        cluster.pass_time(10)
        found = seen(cluster, "agent")
        is_for_later = reason == "label" and not is_job
        assert (found.converged, found.view.message) == (is_for_later, message)
        assert (message in found.ended) != is_for_later
    assert shown(cluster, "agent") == "0/0"
    (group,) = explain(cluster.store, api.ExplainRequest(service="agent"), cluster.now_ns).waiting
    assert [refusal.hostname for refusal in group.refusals] == ["a", "b", "c"]


def test_global_task_is_created_when_a_label_appears(cluster):
    placement = api.Placement(constraints=["node.labels.disk==ssd"])
    cluster.create_service("agent", cluster.spec(None, placement=placement))
    assert seen(cluster, "agent").converged
    cluster.change_node("b", lambda node: node.spec.annotations.labels.update(disk="ssd"))
    found = seen(cluster, "agent")
    assert (found.converged, found.view.message) == (False, "")
    cluster.obey()
    assert seen(cluster, "agent").converged
    assert shown(cluster, "agent") == "1/1"


def test_updated_global_job_converges_on_eligible_nodes(cluster):
    spec = cluster.spec(None)
    spec.global_job.CopyFrom(api.GlobalJob())
    cluster.create_service("job", spec)
    for pause in (False, True):
        if pause:
            cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
            spec.task.force_update = 1
            cluster.update_service("job", spec)
        cluster.obey()
        assert not seen(cluster, "job").converged
        for task in cluster.running("job"):
            cluster.report(task, api.TASK_STATE_COMPLETE)
        cluster.obey()
        found = seen(cluster, "job")
        assert (found.converged, found.view.total) == (True, 2 if pause else 3)
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert not seen(cluster, "job").converged


def test_update_above_the_per_node_limit_converges(cluster):
    placement = api.Placement(max_replicas_per_node=1)
    cluster.create_service("web", cluster.spec(4, placement=placement))
    cluster.obey()
    assert not seen(cluster, "web").converged
    cluster.update_service("web", cluster.spec(4, image="two", placement=placement))
    cluster.pass_time(60)
    found = seen(cluster, "web")
    assert (found.converged, found.view.running, found.view.total) == (True, 3, 4)
    assert "max replicas per node limit exceed" in found.view.message
    assert shown(cluster, "web") == "3/4"
