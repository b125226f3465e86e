"""A move takes a whole dataset to another node, or changes nothing."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.data import transfers
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.datasets.generations import may_return
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.scheduler.destinations import Destinations, dataset_of
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes
from swarm.manager.core.store import Draft
from swarm.manager.core.transfers import steps
from swarm.manager.core.transfers.concurrency_limits import waits_for
from swarm.model.messages import copy_with
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.stacks.stacks import RUN_LABEL
from swarm.model.transfers import has_ended
from tests.support.cores.data_cluster import (
    DataCluster,
    add_target,
    as_job,
    cluster_with_rows,
    db,
    on_own_nodes,
    shop,
    shop_specs,
)
from tests.support.cores.placement import ACTIVE, labelled, on

pytestmark = pytest.mark.story


def list_moves(cluster: DataCluster) -> list[api.Transfer]:
    return sorted(cluster.store.rows(api.Transfer), key=lambda row: row.meta.created_at_ns)


def test_move_takes_all_volumes_and_counts_no_failure() -> None:
    cluster = shop()
    move = cluster.transfer("move", "g_files")
    assert [step.WhichOneof("action") for _, step in cluster.done] == [
        "fetch_images",
        "send",
        "send",
    ]
    assert [step.send.is_last for _, step in cluster.done[1:]] == [False, True]
    assert (move.error, cluster.rows(), cluster.rows("g_web")) == ("", ["row"], ["photo"])
    assert (cluster.task().node_id, cluster.task().failures) == ("b", 0)
    assert cluster.dataset().generation.origin == "moved from a"


def test_last_pass_waits_until_the_tasks_have_stopped() -> None:
    cluster = shop()
    cluster.held.add("send")
    move = cluster.transfer("move")
    assert cluster.is_running()
    ((_, step), _) = steps.steps_of(cluster.store, move)
    cluster.change_node("a", lambda node: node.description.step_results.add(step_id=step.id))
    assert cluster.row_of(move).phase == api.TRANSFER_PHASE_STOPPING
    assert "to stop" in waits_for(cluster.store, cluster.row_of(move))
    cluster.pass_time(12)
    assert cluster.row_of(move).phase == api.TRANSFER_PHASE_LAST_PASS
    assert "is being moved" in cluster.why_pending()


def test_only_the_steps_own_node_can_end_it() -> None:
    cluster = shop()
    cluster.held.add("send")
    move = cluster.transfer("move")
    ((_, step), _) = steps.steps_of(cluster.store, move)
    cluster.change_node("b", lambda node: node.description.step_results.add(step_id=step.id))
    assert cluster.row_of(move).phase == api.TRANSFER_PHASE_COPYING


def test_each_node_learns_only_its_own_generation() -> None:
    cluster = shop()
    cluster.held.add("send")
    move = cluster.transfer("move")
    old, new = (steps.assignments_of_node(cluster.store, node) for node in "ab")
    assert (move.next_id in str(old), move.generation_id in str(new)) == (False, False)
    assert (old.steps[0].generation_id, new.steps[0].next_id) == (move.generation_id, move.next_id)
    assert (old.working_ids, new.working_ids) == ([move.id], [move.id, move.next_id])


def test_volume_that_joins_during_the_copy_moves_too() -> None:
    cluster = shop()
    cluster.held.add("send")
    cluster.transfer("move")
    cluster.deploy(*shop_specs(), db(name="g_redis"))
    cluster.rows("g_redis").append("key")
    cluster.release_steps()
    assert (cluster.task("g_redis").node_id, cluster.rows("g_redis")) == ("b", ["key"])


def test_old_generation_stays_until_its_copy_has_run() -> None:
    cluster = shop()
    cluster.down()
    cluster.transfer("move")
    cluster.add_node("c")
    cluster.transfer("move", to_node="c")
    cluster.skip_hours(1000)
    assert [one.hostname for one in cluster.list_generations()] == ["a", "b"]
    cluster.deploy(*shop_specs())
    assert cluster.list_generations() == []


def test_old_generation_stays_while_a_task_has_trouble() -> None:
    cluster = shop()
    cluster.down()
    cluster.transfer("move")
    cluster.silent.add("b")
    for spec in shop_specs():
        cluster.create_service(spec.annotations.name, spec)
    first, second = (cluster.live(name)[0] for name in ("g_db", "g_web"))
    cluster.report(first, api.TASK_STATE_RUNNING)
    assert not cluster.dataset().generation.has_run
    cluster.report(second, api.TASK_STATE_RUNNING)
    assert len(steps.assignments_of_node(cluster.store, "a").obsolete_ids) == 1
    cluster.say_goodbye("b")
    assert not steps.assignments_of_node(cluster.store, "a").obsolete_ids


@pytest.mark.parametrize("availability", [ACTIVE, api.NODE_AVAILABILITY_PAUSE])
@pytest.mark.parametrize(
    ("fault", "error"),
    [
        ("step", "On a: no room"),
        ("cancel", "A user has cancelled it."),
        ("down", "Node b, which gets the data, is down."),
        ("removed", "The node that gets the data was removed."),
    ],
)
def test_tasks_return_to_their_data_after_a_fault(fault: str, error: str, availability) -> None:
    cluster = shop()
    cluster.set_availability("a", availability)
    cluster.held.add("send")
    move, before = cluster.transfer("move"), cluster.dataset().generation
    ((_, step), _) = steps.steps_of(cluster.store, move)
    cluster.change_node("a", lambda node: node.description.step_results.add(step_id=step.id))
    cluster.pass_time(12)
    cluster.result_by_action["send"] = {"error": "no room"}
    actions = {"cancel": lambda _: cluster.cancel(move), "down": cluster.lose}
    (actions | {"removed": cluster.remove_node}).get(fault, str)("b")
    cluster.release_steps()
    assert (cluster.row_of(move).error, cluster.dataset().generation) == (error, before)
    assert (cluster.task().node_id, cluster.rows()) == ("a", ["row"])
    is_listed = f"The move of stack g failed. {error}" in " ".join(cluster.list_problems())
    assert is_listed == (fault != "cancel")


def test_failure_is_forgotten_after_a_success_or_an_hour() -> None:
    cluster = shop()
    cluster.result_by_action["send"] = {"error": "no room"}
    cluster.transfer("move")
    cluster.result_by_action.clear()
    move = cluster.transfer("move")
    assert cluster.list_problems() == []
    with pytest.raises(InvalidRequest, match="has ended already"):
        cluster.cancel(move)
    cluster.fail_over()
    cluster.skip_hours(0.9)
    assert len(list_moves(cluster)) == 2
    cluster.skip_hours(0.2)
    assert list_moves(cluster) == []


def test_success_ends_a_failure_under_a_wrong_clock() -> None:
    cluster = shop()
    cluster.skip_hours(2)
    cluster.result_by_action["send"] = {"error": "no room"}
    cluster.transfer("move")
    cluster.skip_hours(-2)
    cluster.result_by_action.clear()
    cluster.transfer("move")
    assert cluster.list_problems() == []


def test_slow_transfer_becomes_a_problem() -> None:
    cluster = shop()
    cluster.held.add("send")
    cluster.transfer("move")
    assert cluster.list_problems() == []
    cluster.skip_hours(7)
    assert cluster.list_problems() == ["The move of stack g began 7 hours ago, and hasn't ended."]


def with_options() -> api.ServiceSpec:
    spec = db("data:/d")
    spec.task.container.mounts[0].volume_options.update(type="none", o="bind", device="/disk")
    return spec


def pinned() -> api.ServiceSpec:
    spec = db("data:/d")
    spec.task.placement.CopyFrom(on("a"))
    return spec


@pytest.mark.parametrize(
    ("spec", "fields", "error"),
    [
        (db("data:/d"), {"to_node": "a"}, "is on that node already"),
        (db("data:/d"), {"to_node": "m"}, "The data can't go there. m is paused."),
        (db("data:/d"), {"node": "b"}, "isn't on b"),
        (db("other:/d"), {}, "No stack, service or volume data has"),
        (pinned(), {}, "No other node can take the data. b can't run g_db: it doesn't meet"),
        (with_options(), {}, "has driver options"),
        (db("data:/d", "/srv:/x"), {}, "also writes to the folder /srv"),
        (db("data:/d", replicas=None), {"node": "a"}, "global service g_db has its own data"),
        (on_own_nodes(db("data:/d", replicas=2)), {}, "on a, b. Choose one with --node"),
        (on_own_nodes(db("data:/d", replicas=2)), {"node": "a"}, "b has its own volume data"),
    ],
)
def test_data_that_cant_move_is_refused(spec, fields, error: str) -> None:
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    cluster.deploy_unchecked(spec)
    with pytest.raises(InvalidRequest, match=error):
        cluster.plan("move", "data", **fields)


def test_folder_that_isnt_needed_stays_behind() -> None:
    cluster = cluster_with_rows("data:/d", "/srv:/x")
    cluster.deploy(labelled(db("data:/d", "/srv:/x"), SHARED_VOLUMES.label, "/srv"))
    cluster.transfer("move")
    assert (cluster.list_places(), cluster.rows()) == ([("b", "data")], ["row"])


def test_destination_needs_room_for_all_services() -> None:
    cluster, specs = DataCluster(), shop_specs()
    for spec in specs:
        spec.task.resources.reservations.nano_cpus = 2 * 10**9
    cluster.deploy(*specs)
    cluster.change_node(
        "b", lambda node: setattr(node.description.resources, "nano_cpus", 3 * 10**9)
    )
    with pytest.raises(InvalidRequest, match="b can't run g_web: it has no room for 2 CPUs"):
        cluster.plan("move")


def test_destination_avoids_the_node_of_the_backups() -> None:
    cluster = shop(target=False)
    cluster.add_node("c")
    add_target(cluster, "node:b")
    assert cluster.plan("move")[0].to_node_id == "c"


def test_datasets_that_one_service_mounts_move_together() -> None:
    cluster = DataCluster()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    for name, mounts in (("one", "x:/d"), ("two", "y:/d"), ("both", "x:/d y:/y")):
        spec = db(*mounts.split(), name=name)
        spec.task.container.args.append(name)
        cluster.submit(service.create(cluster.store, spec, cluster.ids, ""))
    cluster.set_availability("b", ACTIVE)
    cluster.add_node("c")
    cluster.transfer("move", "x")
    assert (cluster.list_places(), cluster.is_running("both")) == ([("b", "x"), ("b", "y")], True)
    cluster.drain("b")
    assert len({node for node, _ in cluster.list_places()}) == 1


def test_dataset_has_one_transfer_at_a_time() -> None:
    cluster = shop()
    cluster.held.add("back_up")
    cluster.transfer("backup")
    move = cluster.transfer("move")
    assert waits_for(cluster.store, move) == "the backup of stack g"
    for refused in (lambda: cluster.plan("move"), lambda: cluster.remove_volume("g_data")):
        with pytest.raises(InvalidRequest, match="end it with `swarmctl volume cancel g`"):
            refused()
    later = cluster.transfer("backup")
    cluster.release_steps()
    assert [cluster.row_of(row).error for row in (move, later)] == ["", ""]


def test_node_works_for_two_moves_at_a_time() -> None:
    cluster = DataCluster()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    for name in "xyz":
        cluster.deploy(db(name=f"{name}_db"), name=name)
    cluster.set_availability("b", ACTIVE)
    cluster.held.add("send")
    phases = [cluster.transfer("move", name).phase for name in "xyz"]
    assert phases == [api.TRANSFER_PHASE_COPYING] * 2 + [api.TRANSFER_PHASE_WAITING]
    cluster.release_steps()
    assert {node for node, _ in cluster.list_places()} == {"b"}


def test_move_waits_for_a_job_but_a_backup_doesnt() -> None:
    cluster = shop()
    cluster.deploy(*shop_specs(), as_job(db("g_data:/d", name="g_job")))
    assert cluster.transfer("backup").phase == api.TRANSFER_PHASE_DONE
    move = cluster.transfer("move")
    assert waits_for(cluster.store, move) == "the job g_job to end"
    cluster.report(cluster.task("g_job"), api.TASK_STATE_COMPLETE)
    cluster.pass_time(12)
    assert cluster.task().node_id == "b"


def test_drain_moves_one_dataset_at_a_time() -> None:
    cluster = shop()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.unnamed_data["i_db"] = ["/srv"]
    cluster.deploy(db(name="h_db"), db(name="h_agent", replicas=None), name="h")
    cluster.deploy(db("/srv:/d", name="i_db"), name="i")
    cluster.set_availability("b", ACTIVE)
    cluster.held.add("send")
    cluster.drain("a")
    assert (len(list_moves(cluster)), cluster.is_running(), cluster.is_running("h_db")) == (
        1,
        True,
        True,
    )
    cluster.fail_over()
    cluster.release_steps()
    assert [names for node, names in cluster.list_places() if node == "a"] == ["/srv", "h_agent.d"]
    assert [row.error for row in list_moves(cluster)] == ["", ""]


def test_task_restarts_while_a_drain_has_yet_to_move_it() -> None:
    cluster = shop()
    cluster.held.add("send")
    cluster.drain("a")
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    cluster.pass_time(12)
    assert cluster.task().node_id == "a"


def test_drain_retries_until_it_ends() -> None:
    cluster = shop()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.drain("a")
    cluster.pass_time(40)
    assert len(list_moves(cluster)) == len(cluster.list_problems()) == 1
    cluster.set_availability("b", ACTIVE)
    cluster.held.add("send")
    cluster.pass_time(20)
    cluster.change_node("a", lambda node: node.spec.Clear())
    assert list_moves(cluster)[1].error == "The drain of a has ended."
    assert cluster.list_problems() == []


def test_drain_that_keeps_stopping_tasks_slows_down() -> None:
    cluster = shop()
    cluster.held.add("send")
    cluster.drain("a")
    for _ in range(4):
        ((_, step), _) = steps.steps_of(cluster.store, move := list_moves(cluster)[-1])
        cluster.change_node(
            "a", lambda node, step=step: node.description.step_results.add(step_id=step.id)
        )
        cluster.cancel(cluster.row_of(move))
        cluster.skip_hours(1 / 60)
    assert len(list_moves(cluster)) == 4
    cluster.skip_hours(14 / 60)
    assert len(list_moves(cluster)) == 5


def test_destination_is_found_beyond_the_first_sample() -> None:
    cluster = shop(target=False)
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    for number in range(NodeSet().sample_size):
        row = api.Node(id=f"down{number}")
        cluster.propose(lambda draft, row=row: draft.create(row))
    cluster.add_node("z")
    assert cluster.plan("move")[0].to_node_id == "z"


def test_move_that_a_user_cancels_ends_at_once() -> None:
    cluster = DataCluster()
    cluster.deploy(db("g_data:/d"))
    cluster.held.add("fetch_images")
    move = cluster.transfer("move")
    cluster.request(transfers.cancel(cluster.store, move.id, "ann"))
    assert cluster.row_of(move).error == "A user has cancelled it."


def test_empty_data_and_the_same_node_need_no_move() -> None:
    cluster = shop()
    with pytest.raises(InvalidRequest, match="on that node already"):
        cluster.plan("move", to_node="a")
    cluster.down()
    cluster.lose("a")
    cluster.request(node.remove(cluster.store, "a", False, "ann", abandon_volumes=True))
    with pytest.raises(InvalidRequest, match="empty, and has no node"):
        cluster.plan("move")


def test_drain_waits_for_the_reports_after_a_recovery() -> None:
    cluster = shop()
    cluster.add_node("c")
    cluster.silent = {"c"}
    cluster.recover(cluster.save_state(), wait_s=1)
    cluster.drain("a")
    cluster.pass_time(120)
    assert [(row.to_node_id, row.error) for row in list_moves(cluster)] == [("b", "")]


@pytest.mark.parametrize("has_stopped", [False, True])
def test_only_a_move_that_stopped_tasks_lets_them_return(has_stopped: bool) -> None:
    """A drain that leaves stateful tasks running starts no new ones."""
    cluster = shop()
    drained = api.Node(id="a", spec={"availability": api.NODE_AVAILABILITY_DRAIN, "drain": {}})
    dataset, view = cluster.dataset(), Draft(cluster.store)
    failed = api.Transfer(id="t", dataset_id=dataset.id, node_id="a", error="no room")
    view.create(copy_with(failed, stops_tasks=has_stopped))
    assert may_return(view, [dataset], drained) == has_stopped
    drained.spec.drain.stop_stateful = True
    assert not may_return(view, [dataset], drained)


def test_stack_moves_without_its_replicas_own_data() -> None:
    cluster = shop()
    cluster.deploy(*shop_specs(), db(name="g_cache", replicas=2))
    (row,) = cluster.plan("move")
    assert (row.dataset_id, row.warning) == (cluster.dataset().id, "")


def test_container_is_told_that_only_its_volumes_move() -> None:
    cluster = DataCluster()
    spec = labelled(db("data:/d", name="box"), RUN_LABEL)
    cluster.submit(service.create(cluster.store, spec, cluster.ids, "ann"))
    assert "box takes along only its volumes" in cluster.plan("move", "data")[0].warning


def test_each_kind_of_transfer_has_its_own_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfers, "TRANSFERS_MAX", 1)
    cluster = shop()
    cluster.transfer("backup")
    cluster.transfer("move")
    with pytest.raises(InvalidRequest, match="There were 1 move requests lately"):
        cluster.plan("move")


def test_move_names_its_volumes_and_leaves_a_folder_behind() -> None:
    cluster = cluster_with_rows("data:/d", "/srv:/s")
    cluster.down()
    move = cluster.transfer("move")
    assert [one.name for one in move.volumes] == ["data"]
    assert [one.name for one in cluster.last_step("send").volumes] == ["data"]
    assert cluster.list_places() == [("b", "data")]


def test_two_replicas_copies_dont_go_to_one_node() -> None:
    cluster = DataCluster()
    cluster.deploy_unchecked(on_own_nodes(db("data:/d", replicas=2)))
    cluster.down()
    cluster.add_node("c")
    cluster.held.add("send")
    cluster.transfer("move", node="a", to_node="c")
    with pytest.raises(InvalidRequest, match="c has its own volume data"):
        cluster.plan("move", node="b", to_node="c")


def test_moved_datasets_of_one_service_meet_on_a_busy_node() -> None:
    cluster = DataCluster()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    for name, mounts in (("one", "x:/d"), ("two", "y:/d"), ("both", "x:/d y:/y")):
        cluster.create_service(name, db(*mounts.split(), name=name))
        cluster.obey()
    cluster.set_availability("b", ACTIVE)
    cluster.add_node("c")
    cluster.held.add("send")
    first, second = cluster.plan("move", "x", to_node="c")
    cluster.submit(objects.create_all([first], "ann"))
    nodes = count_nodes(cluster.store, cluster.store.nodes())
    destinations = Destinations(cluster.store, nodes, dataset_of(cluster.store, second))
    assert destinations.choose_node() == "c"


def test_replica_moves_without_its_siblings_data() -> None:
    cluster = DataCluster()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.deploy(db("s{{.Task.Slot}}:/d", replicas=2))
    cluster.set_availability("b", ACTIVE)
    cluster.transfer("move", "s2")
    assert cluster.list_places() == [("a", "s1"), ("b", "s2")]


@pytest.mark.parametrize(("socket", "node"), [("", "b"), ("/var/run/docker.sock:/s", "m")])
def test_data_of_a_service_with_the_socket_prefers_a_manager(socket: str, node: str) -> None:
    cluster = cluster_with_rows("data:/d", *socket.split())
    cluster.set_availability("m", ACTIVE)
    cluster.change_node("m", lambda row: setattr(row, "role", api.NODE_ROLE_MANAGER))
    assert cluster.plan("move")[0].to_node_id == node


def test_backups_leave_room_for_a_move_on_their_node() -> None:
    cluster = shop()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    for name in "hi":
        cluster.deploy(db(name=f"{name}_db"), name=name)
    cluster.set_availability("b", ACTIVE)
    cluster.held.add("back_up")
    for name in "hi":
        cluster.transfer("backup", name)
    assert has_ended(cluster.transfer("move"))
    cluster.drain("a")
    assert list_moves(cluster)[-1].by_drain


def test_move_from_a_down_node_names_the_remedy() -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.lose("a")
    with pytest.raises(InvalidRequest, match="last backup, run `swarmctl backup restore g`"):
        cluster.plan("move")


def test_drain_moves_nothing_off_a_node_that_is_down() -> None:
    cluster = shop()
    cluster.lose("a")
    cluster.drain("a")
    assert list_moves(cluster) == []


def test_drain_doesnt_wait_after_a_users_move_has_failed() -> None:
    cluster = shop()
    cluster.result_by_action["send"] = {"error": "no room"}
    cluster.transfer("move")
    cluster.result_by_action.clear()
    cluster.drain("a")
    assert cluster.task().node_id == "b"


def test_data_of_a_quarantined_service_stays() -> None:
    cluster = shop()
    row = copy_with(cluster.store.service_by_name("g_db"))
    row.quarantine.reason = "in quarantine"
    cluster.propose(lambda draft: draft.replace(row))
    with pytest.raises(InvalidRequest, match="Service g_db is in quarantine"):
        cluster.plan("move")
