"""Tests for the reconciler's input handling and determinism."""

import os
import subprocess
import sys

from swarm import api
from swarm.manager.core.consensus.raft import Role, Status
from swarm.manager.core.consensus.raft.progress import Progress, ProgressState
from swarm.manager.core.dispatcher import node_rows
from swarm.manager.core.leader.reconciler import Reconciler
from swarm.manager.core.store import RandomIds, Store
from tests.support.paths import ROOT


def test_without_a_cluster_there_is_nothing_to_do():
    reconciler = Reconciler(RandomIds(lambda bits: 1), lambda: None)
    store = Store()
    reconciler.start(store, 0.0)
    for _ in range(2):
        output = reconciler.handle((), store, 0.0, 0)
    assert (output.proposals, output.next_wakeup) == ([], None)


def test_reported_description_is_stored_once(cluster):
    description = api.NodeDescription(hostname="new", resources=api.Resources(nano_cpus=8))
    heard = api.NodeHeartbeat(node_id="a", description=description, address="10.0.0.7")
    cluster.reconciler.record_heartbeat(heard, cluster.now)
    assert cluster.run() == 1
    node = cluster.store.node("a")
    assert (node.description, node.status.address) == (description, "10.0.0.7")
    cluster.reconciler.record_heartbeat(heard, cluster.now)
    assert cluster.run() == 0


def test_leader_sees_changes_while_it_loads_the_store(new_cluster):
    cluster = new_cluster(counted=1)
    for name in "abc":
        cluster.add_node(name, cpus=1)
    spec = cluster.spec(2, resources={"reservations": {"nano_cpus": 10**9}})
    cluster.create_service("old", spec)
    cluster.fail_over()
    cluster.create_service("new", spec)
    assert sorted(task.node_id for task in cluster.tasks("new")) == ["", "c"]


def test_many_node_changes_are_written_in_several_passes(cluster, monkeypatch):
    monkeypatch.setattr(node_rows, "_NODES_PER_PASS", 2)
    for name in "abc":
        cluster.reconciler.record_heartbeat(
            api.NodeHeartbeat(node_id=name, goodbye=True), cluster.now
        )
    assert cluster.run() == 2
    assert len(cluster.store.nodes_not_ready()) == 3


def test_heartbeats_are_never_stored(cluster):
    revision = cluster.store.store_version
    cluster.pass_time(30)
    assert cluster.store.store_version == revision


def test_late_relay_marks_no_node_down(cluster):
    cluster.now += 6
    cluster.reconciler.extend_deadlines(6.0)
    assert cluster.run() == 0
    cluster.reconciler.record_heartbeat(
        api.NodeHeartbeat(node_id="a", age_ns=1_000_000_000), cluster.now
    )
    cluster.now += 4.5
    cluster.run()
    assert cluster.store.node("a").status.state != api.NODE_STATE_DOWN


def test_nothing_is_proposed_while_a_proposal_is_in_flight(cluster):
    cluster.slow = True
    cluster.create_service("x", cluster.spec(1))
    output = cluster.handle()
    assert (output.proposals, output.next_wakeup) == ([], None)
    cluster.create_service("y", cluster.spec(1))
    assert cluster.tasks("y") == []
    cluster.deliver()
    assert len(cluster.tasks("x")) == len(cluster.tasks("y")) == 1


def test_a_promotion_and_a_demotion_go_through_the_reconciler(cluster):
    conf_state = api.ConfState(voters=[1, 2, 3])
    peer = Progress(9, 10, ProgressState.REPLICATE, recent_active=True)
    progress = dict.fromkeys((1, 2, 3), peer)
    status = Status(1, Role.LEADER, 2, 1, 1, 0, 9, 9, 9, conf_state, progress)
    cluster._raft_status = lambda: status
    cluster.fail_over()
    for number, name in enumerate("abc", 1):
        cluster.change_node(name, lambda node: setattr(node.spec, "role", api.NODE_ROLE_MANAGER))
        assert cluster.store.node(name).role == api.NODE_ROLE_MANAGER
        member = api.Member(id=str(number), raft_id=number, node_id=name, address=f"{name}:2378")
        context = api.MemberChange(member=member).SerializeToString()
        cluster.index += 1
        change = api.ConfChange(single=api.ConfChangeSingle(node_id=number), context=context)
        state = api.ConfState(voters=range(1, number + 1))
        applied = cluster.store.apply_member_change(cluster.index, change, state)
        cluster.commit(cluster.handle(applied.changes))
    decided = []
    handle = cluster.reconciler.handle

    def spy(*args):
        output = handle(*args)
        decided.append(output.membership)
        return output

    cluster.reconciler.handle = spy
    cluster.change_node("b", lambda node: setattr(node.spec, "role", api.NODE_ROLE_WORKER))
    (proposed,) = [decision for decision in decided if decision is not None]
    assert proposed.conf_change.single.type == api.CONF_CHANGE_REMOVE_NODE
    assert cluster.store.node("b").role == api.NODE_ROLE_MANAGER, "the role goes last"
    cluster.index += 1
    applied = cluster.store.apply_member_change(
        cluster.index, proposed.conf_change, api.ConfState(voters=[1, 3])
    )
    cluster.commit(cluster.handle(applied.changes))
    assert cluster.store.node("b").role == api.NODE_ROLE_WORKER


SCRIPT = """
from tests.support.cores.small_cluster import SmallCluster
cluster = SmallCluster()
for name in "abcd":
    cluster.add_node(name)
cluster.create_service("web", cluster.spec(9))
cluster.create_service("agent", cluster.spec(None))
cluster.obey()
cluster.say_goodbye("b")
cluster.update_service("web", cluster.spec(7, image="nginx:2"))
cluster.pass_time(20)
for task in cluster.store.tasks():
    print(task.SerializeToString(deterministic=True).hex())
"""


def test_decisions_do_not_depend_on_hash_seed():
    told = [
        subprocess.run(
            [sys.executable, "-c", SCRIPT],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2", "3")
    ]
    assert told[0]
    assert told[0] == told[1] == told[2]


def test_pass_without_changes_asks_for_the_next_one(new_cluster):
    cluster = new_cluster(slots=1, changes=1)
    cluster.add_node("a")
    cluster.create_service("web", cluster.spec(5))
    cluster.create_service("picky", cluster.spec(placement={"constraints": ["node.labels.x!=1"]}))
    cluster.obey()
    cluster.change_node("a", lambda node: node.spec.annotations.labels.update(x="1"))
    assert not cluster.running("picky")


def test_waiting_tasks_are_placed_in_passes_despite_a_drop(new_cluster):
    cluster = new_cluster(changes=2)
    cluster.add_node("a")
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    for name in ("web", "api"):
        cluster.create_service(name, cluster.spec(6))
    cluster.scale("web", 5)
    cluster.slow = True
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.drop()
    assert (cluster.spread("web"), cluster.spread("api")) == ({"a": 5}, {"a": 6})
    assert cluster.largest_proposal <= 4, "two tasks and two reasons"


def test_reservations_are_unknown_until_they_are_counted(new_cluster):
    cluster = new_cluster(counted=1)
    cluster.add_node("a")
    reserved = api.Resources(nano_cpus=5, memory_bytes=7)
    cluster.create_service("web", cluster.spec(resources={"reservations": reserved}))
    cluster.fail_over()
    assert cluster.reconciler.reserved_resources("a") is None
    cluster.run()
    assert cluster.reconciler.reserved_resources("a") == reserved
    assert cluster.reconciler.reserved_resources("unknown") is None


def test_new_leader_empties_a_node_that_shuts_down(cluster):
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    cluster.slow = True
    cluster.announce_shutdown("a")
    cluster.fail_over()
    cluster.run()
    assert set(cluster.spread("web")) == {"b", "c"}


def test_dropped_pruning_is_repeated(cluster):
    cluster.create_service("web", cluster.spec(0))
    cluster.slow = True
    cluster.remove_service("web")
    cluster.drop()
    assert not cluster.store.revisions_of_service("web")
