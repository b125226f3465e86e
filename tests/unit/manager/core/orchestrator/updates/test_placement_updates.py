"""Where an update puts its tasks. A change of only the placement keeps those that still fit."""

import pytest

from swarm import api
from swarm.manager.core.leader.reconciler import ReconcilerOutput


def spec(cluster, replicas=3, image="nginx", parallelism=1, **placement):
    made = cluster.spec(replicas, image, placement=api.Placement(**placement))
    made.update.CopyFrom(api.UpdateConfig(parallelism=parallelism))
    return made


def ids_on(cluster):
    return {task.node_id: task.id for task in cluster.live("web")}


def start(cluster, **wish):
    for name in "abc":
        zone = "south" if name == "c" else "north"
        cluster.change_node(name, lambda n, zone=zone: n.spec.annotations.labels.update(zone=zone))
    cluster.create_service("web", spec(cluster, **wish))
    cluster.obey()
    return ids_on(cluster)


def revisions(cluster):
    return sorted(task.revision for task in cluster.live("web"))


@pytest.mark.parametrize("replicas", [3, None])
def test_a_constraint_that_holds_everywhere_replaces_nothing(cluster, replicas):
    before = start(cluster, replicas=replicas)
    cluster.update_service("web", spec(cluster, replicas, constraints=["node.labels.zone!=east"]))
    assert ids_on(cluster) == before
    assert revisions(cluster) == [2, 2, 2]
    assert all(task.status.state == api.TASK_STATE_RUNNING for task in cluster.tasks("web"))
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_NONE, "nothing to wait for"
    assert cluster.run() == 0


def test_only_tasks_whose_node_no_longer_matches_are_replaced(cluster):
    before = start(cluster)
    cluster.update_service("web", spec(cluster, constraints=["node.labels.zone==north"]))
    cluster.obey()
    assert {task.node_id for task in cluster.running("web")} == {"a", "b"}
    assert len(cluster.running("web")) == 3
    kept = {task.id for task in cluster.running("web")} & set(before.values())
    assert kept == {before["a"], before["b"]}


def test_mismatched_tasks_are_replaced_within_parallelism(cluster):
    start(cluster)
    cluster.update_service("web", spec(cluster, constraints=["node.labels.zone==east"]))
    assert revisions(cluster) == [1, 1, 2], "parallelism is 1"
    cluster.obey()
    assert revisions(cluster) == [1, 1, 2], "the first has nowhere to go"
    assert len(cluster.running("web")) == 3


def test_kept_task_follows_the_new_constraints(cluster):
    before = start(cluster)
    cluster.update_service("web", spec(cluster, constraints=["node.labels.zone!=east"]))
    cluster.change_node("a", lambda node: node.spec.annotations.labels.update(zone="east"))
    cluster.obey()
    assert before["a"] not in ids_on(cluster).values()
    assert "a" not in cluster.spread("web")


def test_kept_task_ignores_the_old_constraints(cluster):
    before = start(cluster, constraints=["node.labels.zone!=east"])
    cluster.update_service("web", spec(cluster))
    cluster.change_node("a", lambda node: node.spec.annotations.labels.update(zone="east"))
    cluster.obey()
    assert ids_on(cluster) == before


def test_new_image_with_new_constraint_replaces_all_tasks(cluster):
    before = start(cluster)
    wish = spec(cluster, image="nginx:2", constraints=["node.labels.zone!=east"])
    cluster.update_service("web", wish)
    cluster.obey()
    assert not set(ids_on(cluster).values()) & set(before.values())


def test_preferences_replace_nothing(cluster):
    before = start(cluster)
    preference = api.PlacementPreference(spread_descriptor="node.labels.zone")
    cluster.update_service("web", spec(cluster, preferences=[preference]))
    cluster.obey()
    assert ids_on(cluster) == before


def test_lower_limit_per_node_replaces_surplus_tasks(cluster):
    start(cluster, replicas=4)
    assert sorted(cluster.spread("web").values()) == [1, 1, 2]
    before = {task.id for task in cluster.live("web")}
    cluster.add_node("d")
    cluster.update_service("web", spec(cluster, replicas=4, max_replicas_per_node=1))
    cluster.obey()
    assert cluster.spread("web") == {"a": 1, "b": 1, "c": 1, "d": 1}
    assert len({task.id for task in cluster.running("web")} & before) == 3


def test_placement_rollback_replaces_nothing(cluster):
    before = start(cluster)
    cluster.update_service("web", spec(cluster, constraints=["node.labels.zone!=east"]))
    cluster.roll_back("web")
    cluster.obey()
    assert ids_on(cluster) == before
    assert revisions(cluster) == [1, 1, 1]
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_ROLLBACK_COMPLETED


def test_update_in_progress_counts_against_parallelism(cluster):
    """The slot that the previous update is replacing still counts against parallelism."""
    start(cluster)
    cluster.update_service("web", spec(cluster, image="nginx:2"))
    begun = [t for t in cluster.live("web") if t.revision == 2]
    assert len(begun) == 1
    wish = spec(cluster, image="nginx:2", constraints=["node.labels.zone!=east"])
    cluster.update_service("web", wish)
    assert revisions(cluster) == [1, 1, 3]
    assert cluster.store.task(begun[0].id).revision == 3
    cluster.obey()
    assert revisions(cluster) == [3, 3, 3]


def test_running_task_is_preferred_to_starting_task(cluster):
    """Reverting a start-first move to another zone keeps the original task."""
    wish = spec(cluster, replicas=1, constraints=["node.labels.zone==north"])
    before = start(cluster, replicas=1, constraints=["node.labels.zone==south"])
    wish.update.order = api.UPDATE_ORDER_START_FIRST
    cluster.update_service("web", wish)
    assert sorted(ids_on(cluster)) != list(before)
    assert [task.status.state for task in cluster.live("web")] == [
        api.TASK_STATE_RUNNING,
        api.TASK_STATE_ASSIGNED,
    ]
    cluster.roll_back("web")
    cluster.obey()
    assert ids_on(cluster) == before


def test_a_paused_node_keeps_its_task(cluster):
    before = start(cluster)
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.update_service("web", spec(cluster, constraints=["node.labels.zone!=east"]))
    cluster.obey()
    assert ids_on(cluster) == before


def test_new_leader_applies_the_placement_update(cluster):
    before = start(cluster)
    cluster.reconciler.handle = lambda *_: ReconcilerOutput()
    cluster.update_service("web", spec(cluster, constraints=["node.labels.zone==north"]))
    cluster.fail_over()
    cluster.obey()
    kept = {task.id for task in cluster.running("web")} & set(before.values())
    assert kept == {before["a"], before["b"]}
    assert revisions(cluster) == [2, 2, 2]


def test_unused_placement_revisions_are_pruned(cluster):
    start(cluster)
    for number in range(25):
        cluster.update_service("web", spec(cluster, constraints=[f"node.labels.zone!=z{number}"]))
    assert cluster.run() == 0
    assert len(cluster.store.revisions_of_service("web")) == 20
    assert not cluster.store.services_to_prune()


def test_task_on_an_excluded_platform_is_replaced(cluster):
    start(cluster)
    cluster.change_node("c", lambda node: setattr(node.description.platform, "os", "linux"))
    cluster.update_service("web", spec(cluster, platforms=[api.Platform(os="linux")]))
    cluster.obey()
    assert cluster.spread("web") == {"c": 3}


def test_limit_per_node_does_not_count_other_services(cluster):
    before = start(cluster)
    cluster.create_service("other", cluster.spec(None))
    cluster.update_service("web", spec(cluster, max_replicas_per_node=1))
    assert ids_on(cluster) == before


def test_new_rules_try_a_task_again_that_has_just_given_up(cluster):
    never = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
    cluster.create_service("web", cluster.spec(restart=never))
    cluster.slow = True
    cluster.report(*cluster.tasks("web"), api.TASK_STATE_FAILED)
    cluster.update_service(
        "web", cluster.spec(restart=never, placement={"constraints": ["node.id!=c"]})
    )
    cluster.deliver()
    assert [task.revision for task in cluster.tasks("web")] == [1, 2]


@pytest.mark.parametrize("parallelism", [1, 2])
@pytest.mark.parametrize("order", [api.UPDATE_ORDER_START_FIRST, api.UPDATE_ORDER_STOP_FIRST])
def test_update_keeps_one_replica_on_each_node(cluster, order, parallelism):
    start(cluster)
    cluster.create_service("db", cluster.spec(2, "postgres"))
    for image in ("nginx:2", "nginx:3", "nginx:4"):
        changed = spec(cluster, image=image, parallelism=parallelism)
        changed.update.order = order
        cluster.update_service("web", changed)
        cluster.obey()
        assert sorted(task.node_id for task in cluster.running("web")) == ["a", "b", "c"]
    assert revisions(cluster) == [4, 4, 4]


def test_replaced_task_counts_for_the_spread_of_other_tasks(cluster):
    """Both tasks of a slot run for a while, so their node is the busiest."""
    start(cluster)
    changed = spec(cluster, image="nginx:2")
    changed.update.order = api.UPDATE_ORDER_START_FIRST
    cluster.update_service("web", changed)
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    cluster.create_service("db", cluster.spec(2, "postgres"))
    assert {task.node_id for task in cluster.live("db")} == set("abc") - {new.node_id}
