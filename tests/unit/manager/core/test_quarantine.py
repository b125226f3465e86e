"""An object that raises exceptions is quarantined without affecting other objects."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.allocator.revision import same_revision
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.nodes.rebalance import Rebalancer
from swarm.manager.core.orchestrator.updates import update_status
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.quarantine import REASON_CHARS_MAX, Failure
from swarm.manager.core.scheduler.constraint import AttributeIndex
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.model.services import restart

GOOD = ("web", "api", "db")


@pytest.fixture
def cluster(cluster):
    cluster.expects_failures = True
    return cluster


@pytest.fixture
def plant(monkeypatch):
    """Make a function raise an exception when it processes the service named "bad"."""

    def plant_in(owner, name, concerns):
        original = getattr(owner, name)

        # Like a method's `self`, `first` must be a variable that the traceback shows.
        def poisoned(first, *args, **kwargs):
            if concerns(first, *args):
                raise ValueError("Value out of range")
            return original(first, *args, **kwargs)

        monkeypatch.setattr(owner, name, poisoned)

    return plant_in


@pytest.fixture
def in_restart_policy(plant):
    plant(restart, "should_restart", lambda task, _: task.service_id == "bad")


def in_scheduler(plant):
    plant(Scheduler, "_choose_nodes", lambda _, __, key, *___: key.service_id == "bad")


def in_scheduler_after_placement(plant):
    plant(
        Scheduler, "_assign", lambda _, __, task, *___: (task.service_id, task.slot) == ("bad", 2)
    )


def in_ranking(plant):
    plant(NodeInfo, "rank_for", lambda _, key, __: key[0] == "bad")


def in_updater(plant):
    plant(update_status, "start_update", lambda _, service, __: service.id == "bad")


def in_half_of_a_slot(plant):
    plant(slots, "stop_task", lambda _, task: task.service_id == "bad")


PLACES = (in_scheduler, in_scheduler_after_placement, in_ranking, in_updater, in_half_of_a_slot)


@pytest.mark.parametrize("place", PLACES)
def test_quarantined_service_does_not_block_other_updates(cluster, plant, place):
    for name in ("bad", *GOOD):
        cluster.create_service(name, cluster.spec(replicas=3))
    cluster.obey()
    place(plant)
    for name in ("bad", *GOOD):
        cluster.update_service(name, cluster.spec(replicas=4, image="nginx:2"))
    cluster.pass_time(60)
    for name in GOOD:
        assert [task.revision for task in cluster.running(name)] == [2] * 4
    assert cluster.store.service("bad").quarantine.reason.endswith(
        "(ValueError: Value out of range)"
    )
    assert len(cluster.running("bad")) >= 2, "what ran is left alone"
    assert_counts_are_right(cluster)

    cluster.remove_service("bad")
    cluster.obey()
    assert cluster.tasks("bad") == []
    assert_counts_are_right(cluster)


def assert_counts_are_right(cluster):
    """Assert that the scheduler's reservations match those rebuilt from the store."""
    ours = cluster.reconciler._scheduler.nodes
    cluster.store.check()
    for node in cluster.store.nodes():
        fresh = NodeSet()
        fresh.put_node(node, cluster.store.tasks_of_node(node.id), cluster.store)
        ours_info, fresh_info = ours.get(node.id), fresh.get(node.id)
        assert ours_info is not None
        assert fresh_info is not None
        assert dict(ours_info.claims) == dict(fresh_info.claims)
        assert ours_info.tasks_of == fresh_info.tasks_of


def test_quarantine_is_reported_once_and_lifted_by_change(cluster, in_restart_policy, monkeypatch):
    cluster.create_service("bad", cluster.spec(replicas=1))
    cluster.obey()
    assert not cluster.store.service("bad").HasField("quarantine")
    revision = cluster.store.store_version
    cluster.report(cluster.running("bad")[0], api.TASK_STATE_FAILED)
    assert cluster.store.service("bad").HasField("quarantine")
    assert [failure.row[1] for failure in cluster.failures] == ["bad"]
    cluster.pass_time(600)
    assert cluster.store.store_version == revision + 2, (
        "the failure and the mark are all that is written"
    )

    cluster.update_service("bad", cluster.spec(replicas=1, image="nginx:2"))
    cluster.pass_time(10)
    assert cluster.store.service("bad").HasField("quarantine"), "the change was no cure"
    assert len(cluster.failures) == 2
    assert [f.is_new for f in cluster.failures] == [True, False], "one traceback is enough"

    monkeypatch.undo()
    cluster.update_service("bad", cluster.spec(replicas=1, image="nginx:3"))
    cluster.pass_time(30)
    assert not cluster.store.service("bad").HasField("quarantine")
    assert [task.revision for task in cluster.running("bad")] == [3]


def test_released_service_leaves_node_drained_meanwhile(cluster, in_restart_policy, monkeypatch):
    cluster.create_service("bad", cluster.spec(replicas=2))
    cluster.obey()
    failed, other = cluster.running("bad")
    cluster.report(failed, api.TASK_STATE_FAILED)

    def drain(node):
        node.spec.availability = api.NODE_AVAILABILITY_DRAIN

    cluster.change_node(other.node_id, drain)
    assert other.id in [task.id for task in cluster.running("bad")]
    monkeypatch.undo()
    cluster.update_service("bad", cluster.spec(replicas=3))
    cluster.pass_time(30)
    assert len(cluster.running("bad")) == 3
    assert other.node_id not in [task.node_id for task in cluster.running("bad")]


def test_new_leader_tries_a_service_in_quarantine_once(cluster, plant, monkeypatch):
    in_scheduler(plant)
    cluster.create_service("bad", cluster.spec(replicas=2))
    cluster.obey()
    revision = cluster.store.store_version
    cluster.fail_over()
    cluster.pass_time(5)
    assert cluster.store.store_version == revision, "it fails as before, and nothing new is stored"
    monkeypatch.undo()  # Simulate an upgrade that fixes the bug.
    cluster.fail_over()
    cluster.pass_time(5)
    assert len(cluster.running("bad")) == 2
    assert not cluster.store.service("bad").HasField("quarantine")


def test_removed_service_is_cleared_despite_exception(cluster, plant):
    cluster.create_service("bad", cluster.spec(replicas=3))
    cluster.obey()
    plant(slots, "remove_tasks", lambda _, tasks: any(task.service_id == "bad" for task in tasks))
    cluster.remove_service("bad")
    cluster.obey()
    assert cluster.tasks("bad") == []


def test_many_failing_services_do_not_block_other_updates(cluster, plant):
    plant(Scheduler, "_choose_nodes", lambda _, __, key, *___: key.service_id.startswith("bad"))
    for number in range(60):
        cluster.create_service(f"bad{number}", cluster.spec(replicas=1))
    cluster.create_service("web", cluster.spec(replicas=2))
    cluster.fail_over()
    cluster.obey()
    assert len(cluster.running("web")) == 2
    assert all(cluster.store.service(f"bad{n}").HasField("quarantine") for n in range(60))


def test_node_in_quarantine_gets_no_tasks_and_is_watched(cluster, plant):
    plant(NodeSet, "put_node", lambda _, node, *__: node.id == "x")
    cluster.add_node("x")
    assert cluster.store.node("x").quarantine.reason.endswith("(ValueError: Value out of range)")
    cluster.create_service("web", cluster.spec(replicas=8))
    cluster.obey()
    assert set(cluster.spread("web")) == {"a", "b", "c"}
    assert cluster.store.node("x").status.state == api.NODE_STATE_READY
    cluster.say_goodbye("x")
    assert cluster.store.node("x").status.state == api.NODE_STATE_DOWN
    cluster.remove_node("x")
    assert cluster.run() == 0


def test_volume_on_node_in_quarantine_keeps_its_tasks_waiting(cluster, plant):
    dataset = api.Dataset(id="d", node_id="c", volumes=[{"name": "data", "created": True}])
    dataset.generation.id, dataset.generation.incarnation = "g", cluster.store.incarnation
    cluster.propose(lambda draft: draft.create(dataset))
    plant(AttributeIndex, "put_node", lambda _, node: node.id == "c")
    cluster.change_node("c", lambda row: row.spec.annotations.labels.update(disk="ssd"))
    assert cluster.store.node("c").HasField("quarantine")
    spec = cluster.spec(replicas=1)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    cluster.create_service("db", spec)
    cluster.obey()
    assert cluster.running("db") == []
    assert "volume data is on c, which is in quarantine." in cluster.pending("db")


def test_reason_is_short_and_can_be_stored(cluster, monkeypatch):
    def choose(*_):
        raise RuntimeError("\udc80 " + "x" * 10_000_000)

    monkeypatch.setattr(Scheduler, "_choose_nodes", choose)
    cluster.create_service("bad", cluster.spec())
    assert len(cluster.store.service("bad").quarantine.reason) < 2 * REASON_CHARS_MAX


def test_task_of_an_unknown_service_causes_no_failure(cluster):
    cluster.propose(
        lambda draft: draft.create(api.Task(id="t", service_id="gone", node_id="nowhere"))
    )
    cluster.obey()
    assert cluster.tasks("gone") == cluster.failures == []


def test_huge_restart_delay_stops_no_other_service(cluster):
    policy = api.RestartPolicy(delay_ns=(1 << 63) - 1)
    cluster.create_service("forever", cluster.spec(replicas=1, restart=policy))
    cluster.create_service("web", cluster.spec(replicas=1))
    cluster.obey()
    for name in ("forever", "web"):
        cluster.report(cluster.running(name)[0], api.TASK_STATE_FAILED)
    cluster.pass_time(10)
    assert len(cluster.running("web")) == 1
    cluster.remove_service("forever")
    cluster.obey()
    assert cluster.tasks("forever") == []


def test_removal_in_quarantine_waits_only_for_living_agents(cluster, plant):
    cluster.create_service("bad", cluster.spec(4, placement={"max_replicas_per_node": 1}))
    plant(slots, "remove_tasks", lambda *_: True)
    cluster.remove_service("bad")
    cluster.remove_node("c")
    left = {task.node_id: task.desired_state for task in cluster.tasks("bad")}
    assert left == dict.fromkeys("ab", api.TASK_STATE_REMOVE)


@pytest.mark.parametrize(
    "change", [{"spec": {"annotations": {"name": "y"}}}, {"description": {"hostname": "y"}}]
)
def test_changed_node_leaves_quarantine(cluster, plant, monkeypatch, change):
    plant(NodeSet, "put_node", lambda _, node, *__: node.id == "x")
    cluster.add_node("x")
    monkeypatch.undo()
    cluster.change_node("x", lambda node: node.MergeFrom(api.Node(**change)))
    cluster.create_service("web", cluster.spec(4))
    assert not cluster.store.node("x").HasField("quarantine")
    assert "x" in cluster.spread("web")


def test_tasks_leave_a_drained_node_that_raises(cluster, plant):
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    plant(Rebalancer, "ingest_change", lambda _, change, *__: change.row.id == "a")
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    assert cluster.store.node("a").HasField("quarantine")
    assert set(cluster.spread("web")) == {"b", "c"}


def test_dropped_mark_returns_and_same_spec_lifts_it(cluster):
    cluster.create_service("web", cluster.spec())
    failure = Failure((api.TABLE_SERVICE, "web"), "", ValueError(), is_new=True)
    cluster.reconciler.quarantine_objects([failure, failure])
    cluster.slow = True
    cluster.report(*cluster.tasks("web"), api.TASK_STATE_SHUTDOWN)
    cluster.drop()
    marked = cluster.store.service("web")
    assert (marked.HasField("quarantine"), len(cluster.failures)) == (True, 1)
    cluster.propose(lambda draft: draft.replace(same_revision(draft, marked, cluster.spec())))
    cluster.pass_time(5)
    assert cluster.running("web")


def test_quarantine_leaves_other_waiting_tasks_queued(cluster, plant):
    for name in ("bad", "web"):
        cluster.create_service(name, cluster.spec(placement={"constraints": ["node.id==d"]}))
    in_scheduler(plant)
    cluster.add_node("d")
    assert (cluster.spread("bad"), cluster.spread("web")) == ({"": 1}, {"d": 1})


def test_node_that_breaks_a_service_is_quarantined_instead(cluster, plant):
    plant(NodeInfo, "add_claim", lambda info, *_: info.node.id == "b")
    cluster.create_service("web", cluster.spec(replicas=4))
    cluster.obey()
    assert [failure.row for failure in cluster.failures] == [(api.TABLE_NODE, "b")]
    assert cluster.spread("web") == {"a": 2, "c": 2}
    answer = explain(cluster.store, api.ExplainRequest(node="b"), cluster.now_ns)
    assert "Value out of range" in answer.quarantine
    assert (answer.node.node.id, answer.problems[0].id) == ("b", "quarantine:b")


def test_service_is_released_when_the_suspect_node_is_gone(cluster, plant):
    plant(NodeInfo, "rank_for", lambda info, *_: info.node.id == "b")
    cluster.create_service("web", cluster.spec(replicas=4))
    cluster.obey()
    assert [failure.row for failure in cluster.failures] == [(api.TABLE_SERVICE, "web")]
    cluster.remove_node("b")
    cluster.obey()
    assert cluster.spread("web") == {"a": 2, "c": 2}


def test_quarantined_service_is_explained_by_its_error(cluster, in_restart_policy):
    cluster.create_service("bad", cluster.spec(replicas=2))
    cluster.obey()
    cluster.report(cluster.running("bad")[0], api.TASK_STATE_FAILED)
    for request in (api.ExplainRequest(service="bad"), api.ExplainRequest(task="bad.2")):
        answer = explain(cluster.store, request, cluster.now_ns)
        assert ("Value out of range" in answer.quarantine, answer.running) == (True, 1)
    (problem,) = problems_of_service(cluster.store, cluster.store.service("bad"), cluster.now_ns)
    assert problem.id == "quarantine:bad"
