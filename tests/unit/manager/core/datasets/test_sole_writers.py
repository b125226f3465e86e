"""The only writer of files on a file server never runs twice."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.store import Store
from swarm.model.messages import copy_with
from tests.support.cores.small_cluster import SmallCluster

NFS = {"type": api.MOUNT_TYPE_VOLUME, "source": "files", "volume_options": {"type": "nfs"}}
EXPORT = {"volume_options": {"type": "nfs", "o": "addr=nas", "device": ":/db"}}
FOLDER = {"type": api.MOUNT_TYPE_BIND, "source": "/mnt/nas/db"}


def start(mount=NFS, replicas=1, labels=None) -> tuple[SmallCluster, api.Task]:
    cluster, spec = SmallCluster(), SmallCluster.spec(replicas)
    cluster.add_node("a")
    spec.task.container.mounts.add(target="/d", **mount)
    spec.annotations.labels.update(labels or {})
    cluster.create_service("db", spec)
    cluster.obey()
    cluster.add_node("b")
    return cluster, cluster.running("db")[0]


def runs_on_b(cluster, seconds=10) -> bool:
    """Let the workers obey for that long. With 0, only the leader acts."""
    cluster.run()
    if seconds:
        cluster.pass_time(seconds)
    due = (t for t in cluster.tasks("db") if t.desired_state == api.TASK_STATE_RUNNING)
    return any(task.node_id == "b" for task in due)


@pytest.mark.parametrize(
    ("options", "moves"),
    [
        ({}, False),
        ({"mount": FOLDER, "labels": {"swarm.volumes.shared": "/mnt/nas/db"}}, False),
        ({"mount": NFS | {"volume_options": {}, "volume_driver": "rexray"}}, False),
        ({"mount": NFS | {"source": "db{{.Task.Slot}}"}, "replicas": 2}, False),
        ({"mount": NFS | {"source": "db{{.Task.ID}}"}}, True),
        ({"mount": NFS | {"read_only": True}}, True),
        ({"mount": NFS | {"volume_options": {"type": "tmpfs"}}}, True),
        ({"mount": FOLDER | {"source": "/var/run/docker.sock"}}, True),
        ({"mount": FOLDER | {"source": "/etc/localtime"}}, True),
        ({"replicas": 2}, True),
        ({"labels": {"swarm.volumes.multi-writer": "true"}}, True),
    ],
)
def test_only_a_sole_writer_waits_for_its_node(options, moves):
    cluster, _ = start(**options)
    cluster.say_goodbye("a")
    assert runs_on_b(cluster) == moves


def start_job(completions=1, concurrent=1) -> SmallCluster:
    cluster, spec = SmallCluster(), SmallCluster.spec()
    cluster.add_node("a")
    spec.replicated_job.total_completions = completions
    spec.replicated_job.max_concurrent = concurrent
    spec.task.container.mounts.add(target="/d", **NFS)
    cluster.create_service("db", spec)
    cluster.obey()
    cluster.add_node("b")
    return cluster


def drain_gently(node: api.Node) -> None:
    node.spec.availability, node.spec.drain.max_unavailable = api.NODE_AVAILABILITY_DRAIN, 1


def create_again(cluster, mount=NFS, name="db") -> None:
    """Remove the service, and create it again on b with the id "new"."""
    spec = SmallCluster.spec(placement={"constraints": ["node.hostname==b"]})
    spec.task.container.mounts.add(target="/d", **mount)
    cluster.remove_service("db")
    cluster.create_service("new", spec, name=name)


@pytest.mark.parametrize(("concurrent", "moves"), [(1, False), (2, True)])
def test_job_waits_for_its_node_if_it_is_the_only_writer(concurrent, moves):
    cluster = start_job(2, concurrent)
    cluster.say_goodbye("a")
    assert runs_on_b(cluster) == moves
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    assert runs_on_b(cluster)


def test_job_that_completed_during_the_cut_is_not_repeated():
    cluster = start_job()
    (old,) = cluster.tasks("db")
    cluster.say_goodbye("a")
    cluster.pass_time(10)
    cluster.revive("a")
    cluster.report(old, api.TASK_STATE_COMPLETE)
    assert not runs_on_b(cluster)


def test_next_run_of_a_job_waits_for_any_replica_of_the_last():
    cluster = start_job(2)
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.report(cluster.running("db")[0], api.TASK_STATE_COMPLETE)
    cluster.obey()
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    cluster.say_goodbye("a")
    cluster.update_service("db", cluster.store.current_spec("db"))
    assert not runs_on_b(cluster)
    cluster.revive("a")
    cluster.pass_time(10)
    assert [task.slot for task in cluster.running("db")] == [1]


def test_rolling_drain_lets_a_job_complete():
    cluster = start_job()
    cluster.change_node("a", drain_gently)
    cluster.pass_time(10)
    assert [task.node_id for task in cluster.running("db")] == ["a"]


def test_drain_from_before_the_cut_is_not_the_users_word():
    cluster, _ = start()
    cluster.silent.add("a")
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    assert not runs_on_b(cluster, 60)
    (problem,) = problems_of_service(cluster.store, cluster.store.service("db"), cluster.now_ns)
    update = "swarmctl node update --availability"
    assert f"`{update} pause a` and then `{update} drain a`" in problem.text
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)  # A label's update looks the same.
    assert not runs_on_b(cluster)
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    assert runs_on_b(cluster)


def test_users_word_counts_only_for_one_outage():
    cluster, _ = start()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.say_goodbye("a")
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    cluster.pass_time(1)
    cluster.revive("a")
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.pass_time(1)
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    cluster.say_goodbye("a")
    assert not runs_on_b(cluster)


@pytest.mark.parametrize("end", ["return", "drain", "removal"])
@pytest.mark.parametrize("name", ["db", "renamed"])
def test_service_created_again_waits_for_the_removed_writer(name, end):
    cluster, _ = start()
    cluster.silent.add("a")
    create_again(cluster, name=name)
    cluster.pass_time(10)
    cluster.clock_set_s += 25 * 3600
    cluster.fail_over()
    cluster.pass_time(10)
    assert not cluster.running("new")
    (problem,) = problems_of_service(cluster.store, cluster.store.service("new"), cluster.now_ns)
    assert "switch a off" in problem.text
    if end == "return":
        cluster.revive("a")
        assert cluster.tasks("new")[-1].desired_state == api.TASK_STATE_READY
    elif end == "drain":
        cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    else:
        cluster.remove_node("a")
    cluster.obey()
    assert cluster.running("new")


@pytest.mark.parametrize(
    ("old", "new", "waits"),
    [
        (FOLDER, FOLDER | {"source": "/mnt/nas/db/"}, True),
        (NFS | EXPORT, NFS | EXPORT | {"source": "other"}, True),
        (NFS, NFS | {"source": "other"}, False),
        (NFS, NFS | {"read_only": True}, False),
        (NFS | {"read_only": True}, NFS, False),
    ],
)
def test_new_service_waits_only_for_the_same_files(old, new, waits):
    cluster, _ = start(old)
    cluster.say_goodbye("a")
    create_again(cluster, new)
    cluster.pass_time(10)
    assert bool(cluster.running("new")) != waits


@pytest.mark.parametrize(("name", "waits"), [("db", True), ("renamed", False)])
def test_files_that_are_named_after_the_service_go_with_its_name(name, waits):
    mount = NFS | {"source": "{{.Service.Name}}"}
    cluster, _ = start(mount)
    cluster.say_goodbye("a")
    create_again(cluster, mount, name)
    cluster.pass_time(10)
    assert bool(cluster.running("new")) != waits


@pytest.mark.parametrize(("source", "waits"), [("files", False), ("other", True)])
def test_removed_writer_holds_up_only_a_replica_that_is_new_to_its_files(source, waits):
    cluster, _ = start()
    spec = SmallCluster.spec(placement={"constraints": ["node.hostname==b"]})
    mount = spec.task.container.mounts.add(target="/d", **NFS | {"source": source})
    cluster.create_service("new", spec)
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.remove_service("db")
    mount.source, spec.task.force_update = "files", 1
    cluster.update_service("new", spec)
    cluster.pass_time(10)
    assert any(task.revision == 2 for task in cluster.running("new")) != waits


def test_label_that_the_problem_names_ends_the_wait():
    cluster, _ = start()
    cluster.say_goodbye("a")
    assert not runs_on_b(cluster)
    spec = copy_with(cluster.store.current_spec("db"))
    spec.annotations.labels["swarm.volumes.multi-writer"] = "true"
    cluster.update_service("db", spec)
    assert runs_on_b(cluster)


@pytest.mark.parametrize("is_scaled", [False, True])
def test_old_writer_is_not_forgotten_after_a_day(is_scaled):
    cluster, _ = start()
    cluster.keep_tasks(1)
    cluster.say_goodbye("a")
    if is_scaled:
        cluster.scale("db", 0)
    cluster.clock_set_s += 25 * 3600
    cluster.pass_time(10)
    cluster.scale("db", 1)
    assert not runs_on_b(cluster)
    cluster.revive("a")
    assert all(task.desired_state != api.TASK_STATE_RUNNING for task in cluster.tasks("db"))
    cluster.pass_time(10)
    assert len(cluster.running("db")) == 1


def test_writer_starts_once_the_old_task_has_stopped():
    cluster, old = start()
    cluster.say_goodbye("a")
    cluster.revive("a")
    assert not runs_on_b(cluster, 0)
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    assert runs_on_b(cluster)


@pytest.mark.parametrize("is_removed", [False, True])
def test_neither_an_update_nor_a_day_replaces_the_users_word(is_removed):
    cluster, _ = start()
    cluster.say_goodbye("a")
    spec = api.ServiceSpec.FromString(cluster.store.current_spec("db").SerializeToString())
    spec.task.force_update = 1
    cluster.update_service("db", spec)
    cluster.clock_set_s += 25 * 3600
    assert not runs_on_b(cluster)
    if is_removed:
        cluster.remove_node("a")
    else:
        cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    assert runs_on_b(cluster)


@pytest.mark.parametrize("has_returned", [False, True])
def test_replaced_writer_holds_up_no_later_restart(has_returned):
    cluster, _ = start()
    cluster.say_goodbye("a")
    if has_returned:
        cluster.clock_set_s += 25 * 3600
        cluster.pass_time(10)
        cluster.revive("a")
        assert runs_on_b(cluster)
        cluster.say_goodbye("a")
    else:
        cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
        assert runs_on_b(cluster)
        cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.report(cluster.tasks("db")[-1], api.TASK_STATE_FAILED)
    assert runs_on_b(cluster, 60)


def test_rolling_drain_stops_the_writer_first():
    cluster, old = start()
    cluster.change_node("a", drain_gently)
    assert not runs_on_b(cluster, 0)
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    assert runs_on_b(cluster)


def test_drill_explain_and_problem_name_the_command():
    cluster, _ = start()
    cluster.propose(lambda draft: draft.create(api.Member(id="1", raft_id=1, node_id="b")))
    copy = Store.from_image(cluster.store.snapshot(0, 0, api.ConfState()))
    (loss,) = Drill(copy, api.DrillRequest(lose=["a"]), cluster.ids, cluster.now_ns).try_all()
    (finding,) = (one for one in loss.findings if one.service_name == "db")
    assert (finding.result, finding.needs_confirmation) == (api.DRILL_RESULT_GAP, True)
    cluster.say_goodbye("a")
    cluster.pass_time(1)
    store, now_ns = cluster.store, cluster.now_ns
    (problem,) = problems_of_service(store, store.service("db"), now_ns)
    explained = explain(store, api.ExplainRequest(service="db"), now_ns)
    for text in (finding.problem, problem.text, explained.placed[-1].reason):
        assert "switch a off and run `swarmctl node update --availability drain a`" in text
    assert not problem.is_warning
