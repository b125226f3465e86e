"""Pending tasks get an explanation and are scheduled as soon as a node has room."""

import pytest

from swarm import api
from swarm.manager.core.scheduler import filters, scheduler

CPU = 1_000_000_000


def needing(cpus: float) -> api.ResourceRequirements:
    return api.ResourceRequirements(reservations=api.Resources(nano_cpus=int(cpus * CPU)))


def rejection_counts(cluster, service):
    _, counts = cluster.reconciler._scheduler._newest_blocked(service)
    return {reason.name.lower(): count for reason, count in counts.items()}


def waiting(cluster, service: str) -> int:
    return sum(t.status.state == api.TASK_STATE_PENDING for t in cluster.live(service))


def test_tasks_that_fit_are_placed_and_reason_stored_once(cluster):
    cluster.create_service("big", cluster.spec(8, resources=needing(2)))
    assert cluster.spread("big") == {"": 2, "a": 2, "b": 2, "c": 2}
    assert cluster.pending("big") == "no suitable node (insufficient resources on 3 nodes)"
    assert cluster.store.service("big").pending.revision == 1
    version = cluster.store.service("big").meta.version
    cluster.scale("big", 9)
    cluster.obey()
    cluster.say_goodbye("c")
    assert waiting(cluster, "big") == 5
    assert cluster.run() == 0
    assert cluster.store.service("big").meta.version > version
    assert rejection_counts(cluster, "big") == {"not_available": 1, "resources": 2}


def test_joining_node_gets_pending_tasks_immediately(cluster):
    cluster.create_service("big", cluster.spec(8, resources=needing(2)))
    cluster.add_node("d")
    assert cluster.spread("big") == {"a": 2, "b": 2, "c": 2, "d": 2}
    assert cluster.pending("big") == ""
    assert cluster.run() == 0


def test_a_task_that_ends_frees_room_for_another_service(cluster):
    """moby#32999: pending tasks were not retried when resources became free."""
    cluster.create_service("first", cluster.spec(6, resources=needing(2)))
    cluster.create_service("second", cluster.spec(1, resources=needing(2)))
    cluster.obey()
    assert waiting(cluster, "second") == 1
    cluster.scale("first", 5)
    assert waiting(cluster, "second") == 1, "the task still stops"
    cluster.obey()
    assert len(cluster.running("second")) == 1
    assert cluster.pending("second") == ""


def test_new_node_label_unblocks_pending_tasks(cluster):
    placement = api.Placement(constraints=["node.labels.gpu==yes"])
    cluster.create_service("ml", cluster.spec(2, placement=placement))
    assert cluster.pending("ml") == (
        "no suitable node (scheduling constraints not satisfied on 3 nodes)"
    )
    cluster.change_node("b", lambda node: node.spec.annotations.labels.update(gpu="yes"))
    assert cluster.spread("ml") == {"b": 2}


def test_a_host_port_is_waited_for_node_by_node(cluster):
    spec = cluster.spec(4)
    spec.endpoint.ports.add(target_port=80, published_port=8080, publish_mode=1)
    cluster.create_service("web", spec)
    cluster.obey()
    assert cluster.spread("web") == {"": 1, "a": 1, "b": 1, "c": 1}
    assert cluster.pending("web") == "no suitable node (host-mode port already in use on 3 nodes)"
    victim = next(task for task in cluster.running("web") if task.node_id == "b")
    cluster.report(victim, api.TASK_STATE_FAILED)
    assert cluster.spread("web") == {"": 1, "a": 1, "b": 1, "c": 1}
    cluster.pass_time(6)
    assert len(cluster.running("web")) == 3


def publishing(cluster, image: str, *, cpus: float = 0, start_first: bool = True):
    """Return a spec with three replicas that each publish the same host port."""
    spec = cluster.spec(3, image, resources=needing(cpus))
    spec.endpoint.ports.add(target_port=80, published_port=8080, publish_mode=1)
    spec.update.CopyFrom(api.UpdateConfig(parallelism=1, order=1 if start_first else 0))
    return spec


def test_stop_first_unblocks_update_blocked_by_own_tasks(cluster):
    cluster.create_service("web", publishing(cluster, "nginx:1"))
    cluster.obey()
    cluster.update_service("web", publishing(cluster, "nginx:2"))
    cluster.pass_time(60)
    assert len(cluster.running("web")) == 3
    assert cluster.pending("web") == (
        "no suitable node (host-mode port already in use on 3 nodes): The running task "
        "needs its place until the new one runs. Update with --update-order stop-first."
    )
    cluster.update_service("web", publishing(cluster, "nginx:2", start_first=False))
    cluster.pass_time(60)
    current = cluster.store.service("web").task_revision
    assert [task.revision for task in cluster.running("web")] == [current] * 3
    assert cluster.pending("web") == ""


def test_stop_first_is_not_advised_if_no_node_fits(cluster):
    cluster.create_service("web", publishing(cluster, "nginx:1"))
    cluster.obey()
    cluster.update_service("web", publishing(cluster, "nginx:2", cpus=64))
    cluster.obey()
    assert cluster.pending("web") == "no suitable node (insufficient resources on 3 nodes)"


def test_replicas_per_node_are_limited(cluster):
    placement = api.Placement(max_replicas_per_node=1)
    cluster.create_service("web", cluster.spec(5, placement=placement))
    assert cluster.spread("web") == {"": 2, "a": 1, "b": 1, "c": 1}
    assert cluster.pending("web") == "no suitable node (max replicas per node limit exceed)"


def test_stored_reason_changes_only_with_its_kind(cluster):
    cluster.create_service("big", cluster.spec(1, resources=needing(64)))
    version = cluster.store.service("big").meta.version
    cluster.remove_node("c")
    assert rejection_counts(cluster, "big") == {"resources": 2}
    assert cluster.store.service("big").meta.version == version
    for name in "ab":
        cluster.set_availability(name, api.NODE_AVAILABILITY_DRAIN)
    assert cluster.pending("big") == "no suitable node (2 nodes not available for new tasks)"
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    assert "insufficient resources on 1 node" in cluster.pending("big")


def test_new_leader_knows_pending_tasks_and_reasons(cluster):
    cluster.create_service("big", cluster.spec(8, resources=needing(2)))
    cluster.obey()
    cluster.fail_over()
    assert cluster.run() == 0
    cluster.add_node("d")
    assert waiting(cluster, "big") == 0
    cluster.obey()
    assert cluster.pending("big") == ""


def test_next_leader_clears_stale_pending_reason(cluster):
    cluster.create_service("big", cluster.spec(1, resources=needing(64)))
    cluster.slow = True
    cluster.scale("big", 0)
    cluster.fail_over()
    cluster.run()
    assert cluster.tasks("big") == []
    assert cluster.pending("big") == ""


def test_pending_tasks_recheck_only_changed_nodes(cluster, monkeypatch):
    cluster.create_service("old", cluster.spec(replicas=3, resources=needing(4)))
    cluster.create_service("web", cluster.spec(replicas=3, resources=needing(4)))
    assert cluster.spread("web") == {"": 3}
    looked_at = []
    look = filters.first_rejection

    def counted(info, *of_what):
        looked_at.append(info.node.id)
        return look(info, *of_what)

    for module in (filters, scheduler):
        monkeypatch.setattr(module, "first_rejection", counted)
    cluster.scale("old", 2)
    cluster.obey()
    assert len(set(cluster.spread("web"))) == 2
    assert len(set(looked_at)) == 1


def test_tasks_stay_pending_without_any_node(new_cluster):
    cluster = new_cluster()
    cluster.create_service("web", cluster.spec(2))
    assert cluster.pending("web") == "no suitable node"
    cluster.add_node("a")
    assert cluster.spread("web") == {"a": 2}


def test_update_that_fits_replaces_pending_tasks(cluster):
    cluster.create_service("big", cluster.spec(2, resources=needing(64)))
    cluster.update_service("big", cluster.spec(2, resources=needing(1)))
    cluster.obey()
    assert len(cluster.running("big")) == 2
    assert cluster.pending("big") == ""


@pytest.mark.parametrize("limit", [3, 300])
def test_reservations_are_respected_over_slices_and_services(new_cluster, limit):
    cluster = new_cluster(changes=limit)
    for name in "abcd":
        cluster.add_node(name)
    for number in range(4):
        cluster.create_service(f"s{number}", cluster.spec(5, resources=needing(1)))
    cluster.obey()
    used = [task for n in range(4) for task in cluster.running(f"s{n}")]
    assert len(used) == 16
    assert {n: sum(t.node_id == n for t in used) for n in "abcd"} == dict.fromkeys("abcd", 4)
