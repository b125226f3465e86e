"""The disks know best, after a recovery and when a machine joins again."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.datasets.generations import begin_generation, head_of
from swarm.manager.core.errors import InvalidRequest
from swarm.model.limits import ANCESTORS_MAX
from swarm.model.messages import copy_with
from swarm.model.volumes import list_created
from tests.support.cores.data_cluster import DataCluster, cluster_with_rows, db, shop, shop_specs

pytestmark = pytest.mark.story

FORKED, CURRENT = api.GENERATION_STATE_FORKED, api.GENERATION_STATE_CURRENT


def fail_over_to_b(cluster: DataCluster) -> None:
    """Restore the stack on b while a is cut off, so that a never learns of it."""
    cluster.transfer("backup")
    cluster.lose("a")
    cluster.transfer("restore", replace_silent=True)
    cluster.rows().append("on b")


@pytest.fixture
def forked() -> DataCluster:
    cluster = shop()
    state = cluster.save_state()
    fail_over_to_b(cluster)
    cluster.silent = {"b"}
    cluster.recover(state)
    cluster.rows().append("on a")
    cluster.bring_back("b")
    return cluster


def test_running_tasks_survive_a_recovery() -> None:
    cluster = shop()
    task, generation = cluster.task(), cluster.dataset().generation
    cluster.recover(cluster.save_state())
    confirmed = cluster.dataset().generation
    assert (cluster.task().id, confirmed.id) == (task.id, generation.id)
    assert (confirmed.incarnation, confirmed.ancestors) == (
        cluster.store.incarnation,
        [head_of(generation)],
    )
    assert cluster.list_generations() == []


@pytest.mark.parametrize("change", ["move", "restore"])
def test_descendant_wins_over_the_managers_memory(change: str) -> None:
    cluster = shop()
    state = cluster.save_state()
    if change == "move":
        cluster.transfer("move")
        cluster.rows().append("on b")
    else:
        fail_over_to_b(cluster)
    cluster.silent.clear()
    cluster.recover(state)
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row", "on b"])
    assert cluster.list_problems() == []


def test_nothing_starts_or_is_replaced_until_all_have_reported() -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.silent.add("b")
    cluster.recover(cluster.save_state(), wait_s=1)
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    cluster.create_service("new", db("new:/d", name="new"))
    for name in ("g_db", "new"):
        assert "b hasn't reported its data since the recovery" in cluster.why_pending(name)
    with pytest.raises(InvalidRequest, match="Node b hasn't reported"):
        cluster.plan("restore")
    cluster.pass_time(60)
    assert (cluster.is_running(), cluster.is_running("new")) == (True, True)


def test_node_that_had_yet_to_report_is_awaited_too() -> None:
    cluster = shop()
    cluster.change_node("b", lambda node: node.ClearField("reported_incarnation"))
    cluster.silent.add("b")
    cluster.recover(cluster.save_state(), wait_s=1)
    assert cluster.dataset().generation.incarnation == 0


@pytest.mark.parametrize("change", ["move", "restore"])
def test_service_waits_if_the_old_node_knows_better(change: str) -> None:
    cluster = shop()
    state = cluster.save_state()
    if change == "move":
        cluster.transfer("move")
    else:
        fail_over_to_b(cluster)
        cluster.bring_back("a")
    cluster.rows().append("late")
    cluster.silent = {"b"}
    cluster.recover(state)
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    cluster.pass_time(12)
    assert "the newest data of stack g is no longer on a" in cluster.why_pending()
    with pytest.raises(InvalidRequest, match="The newest data of stack g"):
        cluster.plan("backup")
    cluster.bring_back("b")
    assert cluster.rows()[-1] == "late"


def test_user_can_return_to_a_retired_generation() -> None:
    cluster = shop()
    state = cluster.save_state()
    fail_over_to_b(cluster)
    cluster.bring_back("a")
    cluster.silent = {"b"}
    cluster.recover(state)
    cluster.transfer("return", cluster.dataset().generation.id)
    assert (cluster.task().node_id, cluster.rows()) == ("a", ["row"])


def test_late_descendant_is_a_fork_that_stops_the_service(forked: DataCluster) -> None:
    assert not forked.is_running()
    assert "has different writes on a and on b" in forked.why_pending()
    assert any(
        text.startswith("The data of stack g has different") for text in forked.list_problems()
    )
    listed = volumes.with_datasets(forked.store, {"a": api.NodeVolumesResponse()}, forked.now_ns)
    assert {volume.status for volume in listed} == {"has forked"}
    with pytest.raises(InvalidRequest, match="different writes"):
        forked.plan("move")


@pytest.mark.parametrize(("state", "row"), [(FORKED, "on b"), (CURRENT, "on a")])
def test_users_choice_ends_a_fork_for_good(forked: DataCluster, state: int, row: str) -> None:
    before = forked.save_state()
    (chosen,) = forked.list_generations(state)
    forked.transfer("return", chosen.id)
    assert forked.rows() == ["row", row]
    assert {"on a", "on b"} <= {
        line for one in forked.disks.values() for line in one.get("g_data", ())
    }
    forked.recover(forked.save_state())
    assert forked.rows() == ["row", row]
    forked.recover(before)
    assert forked.rows() == ["row", row]


def test_removing_the_other_generation_ends_a_fork(forked: DataCluster) -> None:
    (other,) = forked.list_generations(FORKED)
    removal = api.VolumeRemoval(generation_id=other.id, node_id=other.node_id)
    forked.submit(volumes.forget(forked.store, [removal], "ann"))
    assert forked.rows() == ["row", "on a"]


def test_unknown_dataset_returns_to_its_owner() -> None:
    cluster = DataCluster()
    state = cluster.save_state()
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.deploy(db())
    cluster.rows().append("row")
    cluster.recover(state)
    cluster.deploy(db())
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row"])


def test_late_unknown_dataset_forks_with_its_empty_twin() -> None:
    cluster = DataCluster()
    state = cluster.save_state()
    cluster.deploy(db())
    cluster.rows().append("row")
    cluster.silent.add("a")
    cluster.recover(state)
    cluster.deploy(db())
    cluster.bring_back("a")
    cluster.transfer("return", cluster.list_generations(FORKED)[0].id)
    assert (cluster.list_places(), cluster.rows()) == ([("a", "g_db.d")], ["row"])


def test_return_doesnt_expect_a_volume_that_no_task_has_created(forked: DataCluster) -> None:
    (chosen,) = forked.list_generations(FORKED)
    forked.manifests["b", chosen.id].volumes.add(name="g_unused")
    forked.pass_time(1)
    assert [one.created for one in forked.transfer("return", chosen.id).volumes] == [1, 1, 0]
    assert list_created(forked.dataset()) == ["g_data", "g_files"]


def test_return_expects_each_volume_that_a_retired_generation_has() -> None:
    cluster = shop()
    for kind in ("backup", "restore"):
        cluster.transfer(kind)
    (older,) = cluster.list_generations()
    cluster.manifests["a", older.id].volumes[0].created = False
    cluster.pass_time(1)
    assert [one.created for one in cluster.transfer("return", older.id).volumes] == [True, True]


def test_newer_row_of_one_generation_wins() -> None:
    cluster = shop()
    state = cluster.save_state()
    cluster.deploy(*shop_specs(), db(name="g_redis"))
    cluster.recover(state)
    assert cluster.list_places() == [("a", "g_data g_files g_redis.d")]
    cluster.lose("a")
    cluster.allow_leaving("g_data")
    cluster.silent.clear()
    cluster.recover(cluster.save_state())
    assert cluster.dataset().volumes[0].users[0].may_leave_after


def test_abandoned_data_doesnt_return_as_a_dataset() -> None:
    cluster = DataCluster()
    state = cluster.save_state()
    cluster.deploy(db())
    cluster.down()
    cluster.transfer("reset", "", volumes=["g_db.d"])
    cluster.recover(state)
    assert (cluster.list_places(), len(cluster.list_generations())) == ([], 1)


def test_emptied_dataset_is_placed_after_a_recovery() -> None:
    cluster = shop()
    cluster.down()
    cluster.transfer("reset", "", volumes=["g_data", "g_files"])
    cluster.recover(cluster.save_state())
    cluster.deploy(*shop_specs())
    assert cluster.rows() == []


@pytest.mark.parametrize("fate", ["down", "removed", "up"])
def test_machine_gets_its_data_back_but_a_clone_doesnt(fate: str) -> None:
    cluster = shop()
    if fate != "up":
        cluster.lose("a")
    if fate == "removed":
        cluster.remove_node("a")
    cluster.rejoin("a", "c")
    assert (cluster.task().node_id, cluster.rows()) == ("a" if fate == "up" else "c", ["row"])


def test_other_clusters_data_stops_no_service() -> None:
    cluster, other = shop(), DataCluster()
    other.ids.new()
    other.deploy(*shop_specs())
    for table, theirs in ((cluster.manifests, other.manifests), (cluster.disks, other.disks)):
        table |= {("x", key): one for (_, key), one in theirs.items()}
    cluster.rejoin("x", "c")
    assert (cluster.rows(), len(cluster.list_generations())) == (["row"], 1)


def forge_descendant(cluster: DataCluster, name: str) -> api.Dataset:
    forged = copy_with(cluster.dataset(), node_id="elsewhere")
    forged.generation.CopyFrom(begin_generation(cluster.store, "evil", [forged.generation], "", 0))
    cluster.manifests[name, "evil"], cluster.disks[name, "evil"] = forged, {}
    return forged


def test_only_a_nodes_first_report_counts() -> None:
    cluster = shop()
    forge_descendant(cluster, "b")
    cluster.pass_time(12)
    assert (cluster.task().node_id, cluster.dataset().forks) == ("a", [])


@pytest.mark.parametrize(
    "spoil",
    [
        lambda row: setattr(row, "id", "../x"),
        lambda row: setattr(row.generation, "id", "A"),
        lambda row: setattr(row.generation, "origin", "\x1b[2J"),
        lambda row: setattr(row.owner, "name", "_cluster"),
        lambda row: setattr(row.owner, "service", "a b"),
        lambda row: row.volumes.add(name="../etc"),
        lambda row: row.volumes.add(name="/new\nline"),
        lambda row: row.volumes.add(name="g_data"),
        lambda row: row.ClearField("volumes"),
    ],
)
def test_report_with_an_invalid_name_is_ignored(spoil) -> None:
    cluster = shop()
    spoil(forge_descendant(cluster, "x"))
    cluster.rejoin("x", "c")
    assert (cluster.list_places(), cluster.list_generations()) == ([("a", "g_data g_files")], [])


def test_generation_keeps_only_its_latest_ancestors() -> None:
    store, generation = DataCluster().store, api.Generation(id="g0")
    for number in range(1, ANCESTORS_MAX + 2):
        generation = begin_generation(store, f"g{number}", [generation], "", 0)
    assert generation.ancestors == [f"g{number}.0" for number in range(1, ANCESTORS_MAX + 1)]


def test_recovered_cluster_forgets_its_transfers() -> None:
    cluster = shop()
    cluster.held.add("send")
    cluster.transfer("move")
    cluster.recover(cluster.save_state())
    assert (list(cluster.store.rows(api.Transfer)), cluster.rows()) == ([], ["row"])


def restore_on_spare(cluster: DataCluster, *, is_test: bool) -> None:
    """Give the disk "x" what a copy of the cluster has restored. The original then writes on."""
    cluster.transfer("backup")
    copy = DataCluster()
    copy.repositories, copy.files_by_backup = cluster.repositories, cluster.files_by_backup
    copy.ids, copy.now, copy.index, copy.term = (
        cluster.ids,
        cluster.now,
        cluster.index,
        cluster.term,
    )
    copy.silent = {"a"}
    copy.recover(cluster.save_state())
    copy.propose(lambda draft: draft.replace(copy_with(draft.cluster(), is_test_restore=is_test)))
    copy.transfer("restore", replace_silent=True)
    for table, theirs in ((cluster.manifests, copy.manifests), (cluster.disks, copy.disks)):
        table |= {("x", key): one for (at, key), one in theirs.items() if at == "b"}
    cluster.rows().append("later")
    cluster.skip_hours(1)


@pytest.mark.parametrize("is_recovered", [False, True])
def test_data_of_a_test_restore_replaces_nothing(is_recovered: bool) -> None:
    cluster = shop()
    restore_on_spare(cluster, is_test=True)
    cluster.rejoin("x", "c")
    if is_recovered:
        cluster.recover(cluster.save_state())
    assert (cluster.rows(), len(cluster.list_generations())) == (["row", "later"], 1)


def test_descendant_from_a_copy_of_the_cluster_is_a_fork() -> None:
    cluster = shop()
    restore_on_spare(cluster, is_test=False)
    cluster.rejoin("x", "c")
    assert "has different writes on a and on c" in cluster.why_pending()


def test_spare_machines_old_restore_doesnt_beat_a_backup() -> None:
    cluster = shop()
    restore_on_spare(cluster, is_test=False)
    cluster.transfer("backup")
    state = cluster.save_state()
    for table in (cluster.manifests, cluster.disks):
        table |= {("m", key): one for (at, key), one in table.items() if at == "x"}
    cluster.silent = {"a"}
    cluster.recover(state)
    assert cluster.plan("restore", only_lost=True, replace_silent=True) == []
    assert "has different writes on a and on m" in cluster.warnings[0]
    cluster.transfer("restore", replace_silent=True)
    assert cluster.rows() == ["row", "later"]


def test_restore_after_an_earlier_recovery_beats_a_backup() -> None:
    cluster = shop()
    cluster.transfer("backup")
    state = cluster.save_state()
    cluster.silent = {"a"}
    cluster.recover(state)
    cluster.transfer("restore", replace_silent=True)
    cluster.rows().append("later")
    cluster.recover(state)
    assert cluster.rows() == ["row", "later"]


def test_removed_machine_keeps_a_global_services_data() -> None:
    cluster = cluster_with_rows("g_data:/d", replicas=None)
    cluster.lose("a")
    cluster.submit(node.remove(cluster.store, "a", False, "ann"))
    cluster.rejoin("a", "c")
    (task,) = cluster.store.tasks_of_node("c")
    assert cluster.disks["c", task.volumes[0].generation_id] == {"g_data": ["row"]}


def test_retired_generation_keeps_the_list_of_all_volumes() -> None:
    """Its node reports only the volumes that no successor has taken over."""
    cluster = shop()
    cluster.transfer("backup")
    state = cluster.save_state()
    for _ in range(2):
        cluster.transfer("restore", volumes=["g_data"])
    cluster.transfer("move")
    cluster.silent = {"b"}
    cluster.recover(state)
    assert cluster.dataset().generation.is_retired
    assert cluster.list_places() == [("a", "g_data g_files")]


def test_global_task_waits_for_a_rejoined_machines_report() -> None:
    cluster = cluster_with_rows("g_data:/d", replicas=None)
    cluster.lose("a")
    cluster.add_node("c")
    assert "c hasn't reported its data yet" in cluster.why_pending()
    assert "c" not in [node_id for node_id, _ in cluster.list_places()]
    cluster.pass_time(12)
    assert "c" in [node_id for node_id, _ in cluster.list_places()]
