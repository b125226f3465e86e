"""A cluster that returns to an older backup starts no service on data that was given up since."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.cluster import recovery
from swarm.manager.core.controlapi import node as nodes
from swarm.manager.core.controlapi.volumes import with_records
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import Store
from swarm.manager.core.transfers import copies
from swarm.manager.core.volumes import marks, records
from swarm.manager.core.volumes.coverage import is_current
from swarm.model.limits import VOLUME_DISPUTES_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import RUN_LABEL
from tests.support.cores.placement import (
    ABANDON,
    ANONYMOUS,
    CHOOSE,
    UNDO,
    choose,
    crash,
    have,
    mounting,
    node_of,
    spread_of,
    start,
    with_volume,
)


def back_up(cluster):
    return cluster.store.snapshot(cluster.index, cluster.term, api.ConfState())


def read_disks(cluster) -> dict[str, api.VolumeMarks]:
    return {name: marks.marks_of_node(cluster.store, name) for name in "abc"}


def restore(cluster, backup) -> None:
    beginning = recovery.new_cluster(
        Store.from_image(backup),
        index=cluster.index,
        term=cluster.term,
        member=api.Member(id="1", raft_id=1, node_id="c"),
        node=api.Node(id="c"),
        now_ns=cluster.now_ns,
    )
    cluster.store, cluster.index = Store.from_image(beginning.image), beginning.index
    cluster.fail_over()


def connect(cluster, disks, names: str = "abc") -> None:
    for name in names:
        heartbeat = api.NodeHeartbeat(node_id=name, address=name, volume_marks=disks[name])
        cluster.reconciler.record_heartbeat(heartbeat, cluster.now)
        cluster.pass_time(1)


def problems(cluster) -> str:
    found = problems_of_service(cluster.store, cluster.store.service("db"), cluster.now_ns)
    return " ".join(problem.text for problem in found)


def abandon(cluster, volume: str) -> dict[str, api.VolumeMarks]:
    choose(cluster, ABANDON, volume=volume)
    cluster.pass_time(6)
    assert node_of(cluster, "db") == "b"
    return read_disks(cluster)


@pytest.fixture(params=["data", "/srv/data", ANONYMOUS], ids=["named", "folder", "anonymous"])
def volume(request, cluster) -> str:
    """Start the service db on node a, and return the name of its data."""
    name = request.param
    cluster.unnamed_data["db"] = [] if name == "data" else [name]
    spec = cluster.spec() if name == ANONYMOUS else with_volume(cluster, name)
    assert start(cluster, "db", spec) == "a"
    return name


@pytest.mark.parametrize("old_node_knows", [True, False])
@pytest.mark.parametrize("chosen", "ab")
def test_service_waits_until_the_user_chooses(cluster, volume, old_node_knows, chosen):
    backup, before = back_up(cluster), read_disks(cluster)
    disks = abandon(cluster, volume) | ({} if old_node_knows else {"a": before["a"]})
    restore(cluster, backup)
    connect(cluster, disks, "ac")
    crash(cluster, "db")
    connect(cluster, disks, "b")
    assert not cluster.running("db")
    assert "b reports a newer copy" in problems(cluster)
    have(cluster, "" if volume.startswith("/") else "ab", volume)
    choose(cluster, CHOOSE, chosen, volume=volume)
    cluster.pass_time(6)
    assert (node_of(cluster, "db"), problems(cluster)) == (chosen, "")


def test_old_node_remembers_while_the_new_one_is_down(cluster, volume):
    backup, disks = back_up(cluster), abandon(cluster, volume)
    for _ in range(2):  # The first restore must not erase the mark.
        restore(cluster, backup)
        cluster.say_goodbye("b")
        assert read_disks(cluster)["a"] is None
        connect(cluster, disks, "ac")
        crash(cluster, "db")
        assert "it was abandoned later" in cluster.pending("db")
        disks = read_disks(cluster)
    choose(cluster, UNDO, volume=volume)
    cluster.pass_time(6)
    assert node_of(cluster, "db") == "a"
    assert not read_disks(cluster)["a"].marks[0].abandoned


def test_service_does_not_return_to_the_original_of_a_copy(cluster, volume):
    backup, record = back_up(cluster), records.get_record(cluster.store, volume, "a")
    cluster.propose(lambda draft: draft.replace(copy_with(record, lineage=record.id)))
    disks = read_disks(cluster)
    restore(cluster, backup)
    connect(cluster, disks)
    crash(cluster, "db")
    assert "or copied into a volume" in cluster.pending("db")


def test_task_that_the_backup_has_assigned_does_not_start(cluster, volume):
    cluster.report(cluster.running("db")[0], api.TASK_STATE_FAILED)
    assert cluster.tasks("db")[-1].status.state == api.TASK_STATE_ASSIGNED
    backup, disks = back_up(cluster), abandon(cluster, volume)
    restore(cluster, backup)
    connect(cluster, disks)
    cluster.pass_time(10)
    assert not cluster.running("db")
    assert "volume choose" in cluster.pending("db")


def test_lying_node_neither_stops_nor_attracts_a_task(cluster, volume):
    disks, running = read_disks(cluster), cluster.running("db")
    disks["b"].marks.add(name=volume)
    disks["b"].position.store_version += 1
    restore(cluster, back_up(cluster))
    connect(cluster, disks)
    assert cluster.running("db") == running
    assert records.get_record(cluster.store, volume, "b") is None
    assert "may run on old data" in problems(cluster)
    choose(cluster, CHOOSE, "a", volume=volume)
    connect(cluster, disks)
    assert not problems(cluster)


def test_disputed_volume_is_marked_and_not_copied(cluster, volume):
    backup, disks = back_up(cluster), abandon(cluster, volume)
    restore(cluster, backup)
    connect(cluster, disks)
    (listed,) = with_records(cluster.store, {"a": [api.Volume(name=volume, node_id="a")]}, 0)
    assert listed.status == "may be outdated"
    copy = api.Transfer(volumes=[volume, "new"], node_id="a")
    assert "volume choose" in next(copies.list_unmet_preconditions(cluster.store, copy))


def test_marks_older_than_the_backup_are_ignored(cluster, volume):
    disks = read_disks(cluster)
    abandon(cluster, volume)
    restore(cluster, back_up(cluster))
    connect(cluster, disks)
    crash(cluster, "db")
    assert (node_of(cluster, "db"), problems(cluster)) == ("b", "")


def test_copy_of_a_later_replica_is_no_conflict(cluster):
    cluster.create_service("db", with_volume(cluster, replicas=2))
    cluster.obey()
    backup = back_up(cluster)
    cluster.scale("db", 3)
    cluster.obey()
    disks = read_disks(cluster)
    restore(cluster, backup)
    connect(cluster, disks)
    assert not problems(cluster)


def list_disputes(cluster) -> dict[str, list[str]]:
    rows = cluster.store.rows(api.VolumeRecord)
    return {row.node_id: list(row.disputed_by) for row in rows if row.disputed_by}


def return_to(cluster, backup) -> None:
    """Restore the backup, and connect the nodes with the marks that they have now."""
    disks = read_disks(cluster)
    restore(cluster, backup)
    connect(cluster, disks)


@pytest.mark.parametrize("is_taken_back", [True, False])
def test_abandoned_copy_is_a_conflict_only_if_it_was_chosen(cluster, is_taken_back):
    start(cluster, "db", with_volume(cluster))
    before, backup = abandon(cluster, "data"), back_up(cluster)
    choose(cluster, CHOOSE, "a" if is_taken_back else "b")
    disks = before | {"a": read_disks(cluster)["a"]}
    restore(cluster, backup)
    connect(cluster, disks)
    assert list_disputes(cluster) == ({"b": ["a"]} if is_taken_back else {})


def test_recovering_manager_disputes_an_adopted_volume(cluster):
    have(cluster, "ac")
    spread_of(cluster, "agent", with_volume(cluster, replicas=None))
    choose(cluster, CHOOSE, "a")
    assert not read_disks(cluster)["c"].marks
    backup = back_up(cluster)
    choose(cluster, CHOOSE, "c")
    start(cluster, "db", with_volume(cluster))
    return_to(cluster, backup)
    assert list_disputes(cluster) == {"a": ["a", "c"]}


def test_global_writer_doesnt_make_replicas_conflict(cluster):
    spread_of(cluster, "agent", with_volume(cluster, replicas=None))
    spread_of(cluster, "db", with_volume(cluster, replicas=2))
    backup = back_up(cluster)
    cluster.scale("db", 3)
    return_to(cluster, backup)
    assert not list_disputes(cluster)


def test_copy_that_the_backup_knows_is_not_disputed(cluster):
    start(cluster, "db", with_volume(cluster))
    record = records.get_record(cluster.store, "data", "a")
    cluster.propose(lambda draft: draft.replace(copy_with(record, lineage=record.id)))
    backup = back_up(cluster)
    crash(cluster, "db")
    return_to(cluster, backup)
    assert not list_disputes(cluster)


def test_dispute_outlasts_further_recoveries(cluster):
    start(cluster, "db", with_volume(cluster))
    first, disks = back_up(cluster), abandon(cluster, "data")
    restore(cluster, first)
    restore(cluster, back_up(cluster))  # No node has connected in between.
    connect(cluster, disks)
    for backup in (back_up(cluster), first):
        have(cluster, "c", "unrelated")
        return_to(cluster, backup)
        assert list_disputes(cluster) == {"a": ["a", "b"]}


def test_dispute_ends_when_the_node_is_removed_with_its_data(cluster):
    start(cluster, "db", with_volume(cluster))
    backup = back_up(cluster)
    abandon(cluster, "data")
    return_to(cluster, backup)
    cluster.scale("db", 0)
    cluster.request(nodes.remove(cluster.store, "a", True, "user", abandon_volumes=True))
    disks = read_disks(cluster)
    assert (disks["a"], disks["b"].marks) == (None, [])


def test_record_names_a_limited_number_of_conflicts(cluster):
    start(cluster, "db", with_volume(cluster))
    liars = "defghijklmnopqrstuvwxyz"[: VOLUME_DISPUTES_MAX + 1]
    for name in liars:
        cluster.add_node(name)
    disk = read_disks(cluster)["a"]
    disk.position.store_version += 1
    restore(cluster, back_up(cluster))
    connect(cluster, dict.fromkeys(liars, disk), liars)
    assert list_disputes(cluster) == {"a": list(liars[:-1])}


def test_node_with_too_many_volumes_marks_the_abandoned(cluster, monkeypatch):
    monkeypatch.setattr(marks, "VOLUME_MARKS_MAX", 2)
    start(cluster, "db", mounting(cluster, "v1", "v2", "v3"))
    choose(cluster, ABANDON, volume="v3")
    assert [mark.name for mark in read_disks(cluster)["a"].marks] == ["v3", "v1"]


def test_recovery_stops_only_unstarted_replicas_on_data(cluster):
    job, container = with_volume(cluster), with_volume(cluster)
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    container.annotations.labels[RUN_LABEL] = ""
    reader = mounting(cluster, "data:ro")
    specs = {"job": job, "run": container, "web": cluster.spec(), "reader": reader}
    for name, spec in (specs | {"starting": reader}).items():
        cluster.create_service(name, spec)
    cluster.report(cluster.live("starting")[0], api.TASK_STATE_STARTING)
    restore(cluster, back_up(cluster))
    assert [task.service_name for task in cluster.store.tasks() if task.evicted] == ["reader"]


def test_restored_cluster_continues_only_its_own_backups(cluster):
    restore(cluster, back_up(cluster))
    assert not is_current(cluster.store, api.BackupStatus())
    assert is_current(cluster.store, api.BackupStatus(incarnation=cluster.store.incarnation))


def test_connected_node_gets_each_change_of_its_marks(cluster):
    def receive() -> list[bool]:
        cluster.pass_time(1)
        sent = sessions.flush(cluster.store, cluster.now).messages[-1].full_message()
        return [mark.abandoned for mark in sent.assignments.volume_marks.marks]

    sessions = Sessions()
    cluster.followers.append(lambda rows: sessions.apply_changes(rows, cluster.store, cluster.now))
    sessions.open_session("s", "a", api.SessionHello(), cluster.now)
    assert receive() == []
    start(cluster, "db", with_volume(cluster))
    assert receive() == [False]
    choose(cluster, ABANDON)
    assert receive() == [True]
