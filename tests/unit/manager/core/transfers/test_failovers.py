"""When data fails over or moves to its standby, and what users are told."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_data
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.data.volumes import check_free
from swarm.manager.core.controlapi.warnings.nodes import warn_of_lost_writes
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import Store
from swarm.manager.core.transfers.steps import assignments_of_node
from swarm.manager.core.transfers.work_queue import RECONNECT_S
from swarm.model.cluster.problems import describe_problem
from swarm.model.time.cron import format_time
from swarm.model.time.durations import NS_PER_SECOND
from tests.support.cores.data_cluster import HOUR_S, add_target, as_job, db, shop_specs
from tests.support.cores.routed_cluster import Agent
from tests.support.cores.small_cluster import CPU
from tests.support.cores.standby_cluster import StandbyCluster, labelled, with_standby

pytestmark = pytest.mark.story

FAILOVER = api.TRANSFER_KIND_FAILOVER


def drill(cluster: StandbyCluster) -> api.DrillFinding:
    copy = Store.from_image(cluster.save_state())
    started = Drill(copy, api.DrillRequest(lose=["a"]), cluster.ids, cluster.now_ns)
    ages_ns = {cluster.dataset().id: 7 * NS_PER_SECOND}
    (finding,) = started.try_loss(started.losses[0], copy_ages_ns=ages_ns).findings
    return finding


def begin_failover() -> StandbyCluster:
    cluster = with_standby()
    cluster.held.add("take_over")
    cluster.lose("a")
    return cluster


def test_standby_takes_over_and_the_loss_needs_attention() -> None:
    cluster = with_standby()
    old = cluster.dataset()
    finding = drill(cluster)
    assert finding.result == api.DRILL_RESULT_SURVIVES
    assert finding.problem.endswith("to b after 5 minutes. That would lose the last 7 s of writes.")
    cluster.is_copying = False
    cluster.rows().append("late")
    cluster.lose("a")
    assert (cluster.task().node_id, cluster.rows(), cluster.pair()) == ("b", ["row"], ("b", "a"))
    step = cluster.last_step("take_over").take_over
    assert (step.awaits_lease, step.label.lease_id) == (True, old.lease_id)
    cluster.is_copying = True
    cluster.bring_back("a")
    (message,) = cluster.list_problems()
    assert message.startswith("Stack g has failed over from a to b, with the volume g_data as of ")
    assert message.endswith(f"`swarmctl volume generation rm {old.generation.id[:12]}`.")
    assert f"`swarmctl volume create --from {old.generation.id[:12]}/g_data " in message
    assert cluster.list_transfers()[0].warning == message
    assert cluster.disks["a", old.generation.id] == {"g_data": ["row", "late"]}
    del cluster.manifests["a", old.generation.id]
    cluster.pass_time(1)
    assert not cluster.list_problems()


def test_scratch_folder_costs_no_standby() -> None:
    cluster = with_standby(db("g_data:/d", "/tmp/work:/w"), db("/run/x:/x", name="g_job"))
    cluster.lose("a")
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row"])
    assert cluster.is_running("g_job")


def test_explain_names_the_failover_and_no_second_task() -> None:
    cluster = with_standby()
    cluster.lose("a")
    request = api.ExplainRequest(service=cluster.task().service_id)
    answer = explain(cluster.store, request, cluster.now_ns)
    assert any("has failed over from a to b" in problem.text for problem in answer.problems)
    assert not any("twice" in placed.reason for placed in answer.placed)


def test_removal_of_the_old_node_warns_of_lost_writes() -> None:
    cluster = with_standby()
    assert not list(warn_of_lost_writes(cluster.store, "a"))
    cluster.lose("a")
    (warning,) = warn_of_lost_writes(cluster.store, "a")
    assert warning.startswith("The last writes of g before its failover, from ")
    assert "are only on the disk of a." in warning
    assert not list(warn_of_lost_writes(cluster.store, "b"))


def test_lost_writes_can_be_copied_into_a_new_volume() -> None:
    cluster = with_standby()
    old_id, cluster.is_copying = cluster.dataset().generation.id, False
    with pytest.raises(InvalidRequest, match="is the current one"):
        cluster.plan("import", f"{old_id}/g_data", as_name="lost")
    cluster.rows().append("late")
    cluster.lose("a")
    with pytest.raises(InvalidRequest, match="If its node is down, bring that back"):
        cluster.plan("import", f"{old_id}/g_data", as_name="lost")
    cluster.bring_back("a")
    with pytest.raises(InvalidRequest, match="has only g_data"):
        cluster.plan("import", f"{old_id}/other", as_name="lost")
    task_id, cluster.held = cluster.task().id, {"import_files"}
    cluster.transfer("import", f"{old_id[:8]}/g_data", as_name="lost")
    with pytest.raises(InvalidRequest, match="hasn't ended"):
        check_free(cluster.store, [api.VolumePlace(node_id="a", generation_id=old_id)])
    cluster.release_steps()
    assert cluster.disks["a", cluster.dataset("lost").generation.id] == {"lost": ["row", "late"]}
    assert cluster.task().id == task_id


def test_nobody_grants_a_lease_during_a_failover() -> None:
    cluster = with_standby()
    assert (cluster.list_grants(), cluster.list_grants("b")) == (
        [cluster.dataset().generation.id],
        [],
    )
    cluster = begin_failover()
    assert not cluster.list_grants()
    assert assignments_of_node(cluster.store, "b").pairs[0].is_failing_over


def find_wait_s(cluster: StandbyCluster) -> float:
    (step,) = assignments_of_node(cluster.store, "b").steps
    return step.take_over.wait_ns / NS_PER_SECOND


def test_longest_label_or_else_the_setting_is_the_wait() -> None:
    cluster = begin_failover()
    agent = Agent(cluster, "b")
    assert find_wait_s(cluster) == 300
    cluster.set_default("40s")
    agent.receive()
    (step,) = agent.sends[-1].full_message().assignments.data.steps
    assert step.take_over.wait_ns == 40 * NS_PER_SECOND
    cluster.deploy(labelled("10m"), labelled("2m", db("g_files:/d", name="g_web")))
    assert find_wait_s(cluster) == 600


@pytest.mark.parametrize("late_s", [0, 100])
def test_all_views_say_when_the_standby_takes_over(late_s: int) -> None:
    cluster = begin_failover()
    (row,) = cluster.list_transfers()
    since_ns = row.meta.created_at_ns + late_s * NS_PER_SECOND
    cluster.waits = [api.FailoverWait(transfer_id=row.id, since_ns=since_ns)]
    cluster.pass_time(2)
    at = format_time(since_ns + 300 * NS_PER_SECOND, "UTC")
    sentence = f"is failing over to b, which takes over at {at} unless a returns."
    assert f"The data of stack g (volume g_data) {sentence}" in cluster.problem()
    assert cluster.problem() in cluster.list_problems()
    assert sentence in cluster.why_pending()


def test_move_shortens_the_wait() -> None:
    cluster = begin_failover()
    with pytest.raises(InvalidRequest, match="add --force"):
        cluster.plan("move")
    row = cluster.transfer("move", replace_silent=True)
    assert (cluster.list_transfers(), find_wait_s(cluster)) == ([row], 33)
    assert "sooner" not in cluster.problem()
    with pytest.raises(InvalidRequest, match="hasn't ended"):
        cluster.plan("move", replace_silent=True)
    cluster.fail_over()  # A new leader delays only its own failovers.
    cluster.held.clear()
    cluster.pass_time(3)
    assert cluster.pair()[0] == "b"


def test_new_leader_lets_the_old_node_report_first() -> None:
    cluster = begin_failover()
    cluster.fail_over()
    cluster.held.clear()
    cluster.pass_time(RECONNECT_S - 2)
    assert cluster.pair() == ("a", "b")
    cluster.pass_time(3)
    assert cluster.pair()[0] == "b"


@pytest.mark.parametrize(
    ("mode", "result"),
    [("auto", api.DRILL_RESULT_STAYS_DOWN), ("off", api.DRILL_RESULT_NEEDS_RESTORE)],
)
def test_backup_doesnt_make_up_for_a_missing_standby(mode: str, result: int) -> None:
    cluster = StandbyCluster()
    cluster.deploy(labelled("off"))
    cluster.deploy(labelled(mode))
    add_target(cluster, schedule="manual")
    cluster.transfer("backup")
    assert drill(cluster).result == result


def test_returning_node_cancels_the_failover() -> None:
    cluster = with_standby()
    task_id, cluster.held = cluster.task().id, {"take_over"}
    cluster.lose("a")
    cluster.bring_back("a")
    assert cluster.list_transfers()[0].error == "Node a has returned, so nothing is lost."
    assert (cluster.task().id, cluster.list_problems()) == (task_id, [])
    assert cluster.list_grants()
    cluster.held.clear()
    cluster.lose("a")
    assert cluster.task().node_id == "b"


def test_cancel_holds_only_for_the_present_outage() -> None:
    cluster = begin_failover()
    cluster.cancel(cluster.list_transfers()[0])
    cluster.release_steps()
    cluster.clock_set_s += 2 * HOUR_S
    cluster.pass_time(12)
    assert "A user has cancelled the failover." in cluster.problem()
    assert (len(cluster.list_transfers()), cluster.pair()) == (1, ("a", "b"))
    cluster.bring_back("a")
    cluster.lose("a")
    assert cluster.task().node_id == "b"


def test_switch_to_manual_ends_a_failover() -> None:
    cluster = begin_failover()
    cluster.set_default("manual")
    cluster.release_steps()
    assert cluster.pair() == ("a", "b")


def test_down_doesnt_shorten_the_wait_of_a_label() -> None:
    cluster = with_standby(labelled("12h"))
    cluster.held.add("take_over")
    cluster.lose("a")
    cluster.down()
    assert not assignments_of_node(cluster.store, "b").steps
    cluster.deploy(labelled("12h"))
    assert find_wait_s(cluster) == 12 * HOUR_S


def test_damaged_copy_ends_a_failover_until_accepted() -> None:
    cluster = begin_failover()
    cluster.copies["b", cluster.dataset().id].is_damaged = True
    cluster.pass_time(20)
    (failover,) = cluster.list_transfers()
    assert "damaged. To continue with it anyway, run `swarmctl volume move" in failover.error
    assert "has no current standby. The copy on b is damaged" in cluster.problem()
    cluster.release_steps()
    assert cluster.transfer("move", replace_silent=True).accepts_damage
    assert cluster.last_step("take_over").take_over.accepts_damage
    assert cluster.pair()[0] == "b"


def test_damaged_file_is_a_problem_that_a_move_ends() -> None:
    cluster = with_standby()
    cluster.damaged_files[cluster.dataset().generation.id] = "g_data/file"
    cluster.pass_time(1)
    (message,) = cluster.list_problems()
    assert "a can't read the file g_data/file" in message
    assert "`swarmctl volume move g" in message
    cluster.copy_errors["a"] = {cluster.dataset().id: "Input/output error"}
    cluster.pass_time(1)
    assert any("`swarmctl backup cp`" in text for text in cluster.list_problems())
    cluster.copy_errors.clear()
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    cluster.pass_time(12)
    assert cluster.last_step("fetch_images").scrubbed_dataset_id == cluster.dataset().id
    assert not any("damaged" in text for text in cluster.list_problems())


def test_failed_failover_is_retried_after_a_pause() -> None:
    cluster = with_standby()
    cluster.result_by_action["take_over"] = {"error": "The pool is full."}
    cluster.say_goodbye("a")
    cluster.pass_time(9)
    assert len(cluster.list_transfers()) == 1
    assert "The failover of stack g failed. On b: The pool is full." in cluster.list_problems()
    cluster.result_by_action.clear()
    cluster.pass_time(7)
    assert cluster.task().node_id == "b"


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda copy: copy.ClearField("volumes"), "The copy on b lacks volume g_data."),
        (lambda copy: setattr(copy.label, "lease_id", "old"), "a isn't ready for a failover yet."),
        (lambda copy: setattr(copy.label, "generation_id", "old"), "b has no complete copy yet."),
    ],
)
def test_unfit_copy_prevents_the_failover(change, reason: str) -> None:
    cluster = with_standby()
    cluster.is_copying = False
    change(*cluster.copies.values())
    cluster.pass_time(1)
    finding = drill(cluster)
    assert reason in finding.problem + finding.remedy
    assert cluster.list_problems() == [f"The volume g_data can't fail over. {reason}"]
    cluster.lose("a")
    assert (cluster.list_transfers(), cluster.is_running()) == ([], False)


def test_failover_waits_until_the_standby_has_room() -> None:
    big = db("g_data:/d")
    big.task.resources.reservations.nano_cpus = 3 * CPU
    cluster = with_standby(big)
    other = cluster.spec()
    other.task.resources.reservations.nano_cpus = 3 * CPU
    cluster.create_service("other", other)
    cluster.lose("a")
    assert "b can't run g_db" in cluster.problem()
    cluster.remove_service("other")
    cluster.pass_time(10)
    assert cluster.task().node_id == "b"


def test_service_with_two_datasets_prevents_the_failover() -> None:
    cluster = with_standby()
    reader = db("g_data:/e", "h_own:/d", name="h_db")
    reader.task.container.mounts[0].read_only = True
    assert "h_db also mounts the data of g" in cluster.deploy(reader, name="h")
    assert "so it can't follow" in cluster.problem()


def with_default() -> StandbyCluster:
    cluster = with_standby()
    cluster.set_default("")
    cluster.pass_time(6)
    assert not cluster.dataset().lease_id
    return cluster


def test_default_waits_for_a_day_and_loses_nothing() -> None:
    cluster = with_default()
    cluster.is_copying = False
    cluster.rows().append("late")
    cluster.lose("a")
    cluster.skip_hours(25)
    assert (cluster.list_transfers(), cluster.pair()) == ([], ("a", "b"))
    cluster.bring_back("a")
    assert (cluster.task().node_id, cluster.rows()) == ("a", ["row", "late"])
    assert not cluster.list_problems()


@pytest.mark.parametrize("has_lease", [False, True])
def test_lease_from_an_earlier_setting_starts_no_failover(has_lease: bool) -> None:
    cluster = begin_failover() if has_lease else with_standby()
    cluster.silent.add("a")
    cluster.set_default("")
    cluster.held.clear()
    cluster.lose("a")
    cluster.pass_time(HOUR_S)
    assert cluster.pair() == ("a", "b")


def test_default_needs_a_whole_copy_to_pass_the_drill() -> None:
    cluster = with_default()
    cluster.is_copying = False
    cluster.deploy(db("g_data:/d", "g_more:/e"))
    assert "The copy on b lacks volume g_more" in cluster.problem()
    assert (drill(cluster).result, drill(cluster).is_temporary) == (
        api.DRILL_RESULT_STAYS_DOWN,
        True,
    )


def test_waiting_data_names_a_copy_that_is_behind() -> None:
    cluster = with_default()
    cluster.copy_errors["a"] = {cluster.dataset().id: "The link is slow."}
    cluster.pass_time(1)
    cluster.lose("a")
    assert cluster.problem().endswith("asks you. The copy on b is behind. The link is slow.")


def test_waiting_data_offers_no_copy_of_a_dead_standby() -> None:
    cluster = with_default()
    cluster.lose("b")
    cluster.lose("a")
    assert "volume move" not in cluster.problem() + cluster.why_pending()


def test_default_failover_needs_consent_and_still_waits() -> None:
    cluster = with_default()
    finding = drill(cluster)
    assert (finding.result, finding.needs_confirmation) == (api.DRILL_RESULT_SURVIVES, True)
    assert "to b once you confirm with `swarmctl volume move g`" in finding.problem
    assert not cluster.list_problems()
    cluster.add_node("c")
    cluster.lose("a")
    for text in (cluster.why_pending(), cluster.problem()):
        assert "copy on b instead, switch a off and run `swarmctl volume move g`" in text
    with pytest.raises(InvalidRequest, match="add --force"):
        cluster.plan("move")
    with pytest.raises(InvalidRequest, match="Only the standby b has a copy"):
        cluster.plan("move", to_node="c", replace_silent=True)
    assert cluster.transfer("move", replace_silent=True).kind == FAILOVER
    step = cluster.last_step("take_over").take_over
    assert (step.awaits_lease, step.label.lease_id, cluster.rows()) == (True, "", ["row"])


def test_restore_names_the_copy_that_it_gives_up() -> None:
    cluster = with_standby(labelled("manual"))
    add_target(cluster, schedule="manual")
    cluster.transfer("backup")
    cluster.lose("a")
    assert cluster.plan("restore", replace_silent=True)[0].to_pool
    assert cluster.warnings[0].startswith("This gives up the copy on b")


def test_last_survivor_takes_its_copy_only_when_asked() -> None:
    cluster = with_standby()
    image = cluster.save_state()
    cluster.silent.add("a")
    cluster.recover(image, wait_s=70)
    assert (cluster.list_transfers(), cluster.list_grants()) == ([], [])
    cluster.transfer("move", replace_silent=True)
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row"])


@pytest.mark.parametrize(("age_s", "runs"), [(60, 1), (0, 2)])
def test_only_migration_after_the_copy_runs_again(age_s: int, runs: int) -> None:
    web = db("g_data:/d")
    web.depends_on.add(service_name="g_migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    job = as_job(StandbyCluster.spec())
    job.annotations.name = "g_migrate"
    cluster = StandbyCluster()
    cluster.deploy(job, web)
    key, began_ns = cluster.store.service_by_name("g_migrate").id, cluster.now_ns
    cluster.report(cluster.tasks(key)[0], api.TASK_STATE_COMPLETE)
    cluster.pass_time(age_s + 15)
    cluster.result_by_action["take_over"] = {"copied_at_ns": began_ns + age_s * 10**9}
    cluster.lose(cluster.pair()[0])
    assert cluster.store.service(key).revision == runs


def test_move_makes_its_destination_the_standby() -> None:
    cluster = with_standby()
    cluster.add_node("c")
    cluster.is_copying = False
    cluster.rows().append("late")
    assert not cluster.transfer("move", to_node="c").error
    actions = [step.WhichOneof("action") for _, step in cluster.done]
    assert actions == ["fetch_images", "copy", "copy", "take_over"]
    assert cluster.last_step("copy").copy.created_volumes == ["g_data"]
    assert not cluster.last_step("take_over").take_over.awaits_lease
    assert (cluster.pair(), cluster.rows()) == (("c", "a"), ["row", "late"])
    assert not cluster.list_generations() + list(cluster.dataset().failovers)


def test_move_survives_its_source_after_the_last_copy() -> None:
    cluster = with_standby()
    cluster.held.add("take_over")
    move = cluster.transfer("move")
    cluster.lose("a")
    cluster.release_steps()
    assert (cluster.row_of(move).error, cluster.rows()) == ("", ["row"])


def test_move_takes_data_out_of_the_pool_and_back() -> None:
    cluster = with_standby()
    with pytest.raises(InvalidRequest, match="on that node already"):
        cluster.plan("move", to_node="a")
    for mode, standby in (("off", ""), ("auto", "b")):
        cluster.set_default(mode)
        assert "Give it a standby with" in cluster.problem() or mode == "off"
        cluster.transfer("move", to_node="a")
        assert cluster.dataset().generation.is_in_pool == bool(standby)
        assert (cluster.pair(), cluster.rows()) == (("a", standby), ["row"])


@pytest.mark.parametrize("is_shutdown", [False, True])
@pytest.mark.parametrize(("mode", "node_id"), [("auto", "b"), ("", "b"), ("off", "a")])
def test_drain_and_shutdown_move_the_data(is_shutdown: bool, mode: str, node_id: str) -> None:
    cluster = with_standby()
    cluster.store_failover(mode)
    if is_shutdown:
        cluster.announce_shutdown("a")
    else:
        cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    cluster.pass_time(12)
    assert (cluster.pair()[0], list(cluster.dataset().failovers)) == (node_id, [])


def test_shutdown_moves_data_soon_after_a_failed_drain() -> None:
    cluster = with_standby()
    cluster.result_by_action["copy"] = {"error": "no space left on device"}
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    cluster.pass_time(12)
    cluster.result_by_action.clear()
    assert cluster.pair()[0] == "a"
    cluster.announce_shutdown("a")
    cluster.pass_time(1)
    assert cluster.pair()[0] == "b"


def test_shutdown_moves_all_datasets_at_once() -> None:
    cluster = with_standby()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    for name in "hi":
        cluster.deploy(db(f"{name}_data:/d", name=f"{name}_db"), name=name)
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    cluster.pass_time(6)
    cluster.held.add("copy")
    cluster.announce_shutdown("a")
    cluster.pass_time(1)
    assert [row.phase for row in cluster.list_transfers()] == [api.TRANSFER_PHASE_COPYING] * 3
    assert all(pair.is_moving for pair in assignments_of_node(cluster.store, "a").pairs)


def test_drain_that_stops_the_tasks_leaves_the_data() -> None:
    def drain(row: api.Node) -> None:
        row.spec.availability = api.NODE_AVAILABILITY_DRAIN
        row.spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, stop_stateful=True))

    cluster = with_standby()
    cluster.change_node("a", drain)
    cluster.pass_time(12)
    assert (cluster.pair(), cluster.is_running()) == (("a", "b"), False)


@pytest.mark.parametrize(
    ("drain", "moves"),
    [
        (None, True),
        ({"max_unavailable": 1}, True),
        ({"max_unavailable": 1, "move_volumes": True}, True),
        ({"max_unavailable": 1, "stop_stateful": True}, False),
    ],
)
def test_plan_of_a_drain_shows_the_move(drain: dict | None, moves: bool) -> None:
    cluster = with_standby()
    spec = api.NodeSpec(availability=api.NODE_AVAILABILITY_DRAIN, drain=drain)
    update = {"node_id": "a", "version": cluster.store.node("a").meta.version, "spec": spec}
    copy, changes = Store.from_image(cluster.save_state()), [api.PlannedChange(update_node=update)]
    answer = plan(copy, changes, cluster.ids, cluster.now_ns)
    assert [task.hostname for task in answer.started] == (["b"] if moves else [])
    assert (answer.tasks_stopped, bool(answer.waiting)) == (1, not moves)
    assert ("The volume g_data moves to b." in "".join(answer.notes)) == moves


def test_shutdown_doesnt_split_the_datasets_of_a_service() -> None:
    cluster = with_standby()
    reader = db("g_data:/e", "h_own:/d", name="h_db")
    reader.task.container.mounts[0].read_only = True
    cluster.deploy(reader, name="h")
    cluster.announce_shutdown("a")
    cluster.pass_time(12)
    assert not cluster.list_transfers()


def test_former_standby_has_the_last_copy() -> None:
    cluster = with_standby()
    cluster.add_node("c")
    cluster.is_copying, cluster.held = False, {"copy"}
    cluster.transfer("move", to_node="c")
    cluster.lose("a")
    assert cluster.pair() == ("a", "c")
    cluster.pass_time(30)
    assert "The tasks on a may still answer" in cluster.problem()
    cluster.transfer("move", replace_silent=True)
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row"])


def test_copy_stays_while_the_node_cant_read_its_pool() -> None:
    cluster = with_standby()
    cluster.set_pool("a", lacks="the kernel has no btrfs")
    cluster.pass_time(12)
    cluster.lose("a")
    cluster.pass_time(30)
    cluster.transfer("move", replace_silent=True)
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row"])


def test_constraint_keeps_copies_away_also_after_down() -> None:
    cluster, pinned = with_standby(), db("g_data:/d")
    pinned.task.placement.constraints.append("node.hostname!=b")
    cluster.deploy(pinned)
    cluster.pass_time(12)
    assert (cluster.pair(), cluster.copies) == (("a", ""), {})
    cluster.down()
    cluster.pass_time(12)
    assert (cluster.pair(), cluster.problem()) == (("a", ""), "")


@pytest.mark.parametrize("is_known", [False, True])
def test_standby_saves_data_that_is_newer_than_the_state(is_known: bool) -> None:
    cluster = with_standby() if is_known else StandbyCluster()
    cluster.pass_time(1)
    image = cluster.save_state()
    if is_known:
        cluster.transfer("move", to_node="b")
    else:
        cluster.deploy(db("g_data:/d"))
    cluster.rows().append("new")
    cluster.pass_time(12)
    dead, standby = cluster.pair()
    cluster.silent.add(dead)
    cluster.recover(image, wait_s=70)
    assert cluster.pair() == (dead, standby)
    with pytest.raises(FailedPrecondition, match="first run `swarmctl volume move g`"):
        node.remove(cluster.store, dead, False, "ada")
    cluster.transfer("move", replace_silent=True)
    cluster.deploy(db("g_data:/d"))
    assert (cluster.task().node_id, cluster.rows()[-1]) == (standby, "new")


def test_standby_saves_a_volume_that_the_state_lacks() -> None:
    cluster = with_standby()
    image = cluster.save_state()
    cluster.deploy(*shop_specs())
    cluster.rows("g_web").append("photo")
    cluster.pass_time(12)
    cluster.silent.add("a")
    cluster.recover(image, wait_s=70)
    cluster.transfer("move", replace_silent=True)
    assert cluster.list_places() == [("b", "g_data g_files")]
    cluster.deploy(*shop_specs())
    assert cluster.rows("g_web") == ["photo"]


def test_recovery_finds_the_successor_of_a_lost_standby() -> None:
    cluster = with_standby()
    cluster.add_node("c")
    image = cluster.save_state()
    cluster.lose("b")
    cluster.pass_time(1000)
    cluster.silent.add("a")
    cluster.recover(image, wait_s=70)
    cluster.transfer("move", replace_silent=True)
    assert (cluster.task().node_id, cluster.rows()) == ("c", ["row"])


def test_old_row_of_a_standby_hides_no_volume_of_the_node() -> None:
    cluster = StandbyCluster()
    image = cluster.save_state()
    cluster.deploy(db("g_data:/d"))
    cluster.lose("b")
    cluster.deploy(*shop_specs())
    cluster.silent.add("a")
    cluster.recover(image, wait_s=70)
    # The recovered cluster's versions overtake those of the lost one.
    for mode in ("manual", "auto") * 20:
        cluster.set_default(mode)
    cluster.bring_back("b")
    cluster.bring_back("a")
    assert cluster.list_places() == [("a", "g_data g_files")]


def test_copy_of_a_deleted_volume_doesnt_fork_its_successor() -> None:
    cluster = with_standby()
    cluster.lose("b")
    cluster.down()
    cluster.remove_volume("g_data")
    cluster.deploy(db("g_data:/d"))
    cluster.silent.add("a")
    cluster.recover(cluster.save_state(), wait_s=70)
    cluster.bring_back("b")
    cluster.bring_back("a")
    assert (list(cluster.dataset().forks), cluster.is_running()) == ([], True)


def test_only_copy_of_recreated_volumes_is_named_before_it_is_given_up() -> None:
    cluster = with_standby()
    image = cluster.save_state()
    cluster.down()
    cluster.remove_volume("g_data")
    cluster.deploy(db("g_data:/d"))
    cluster.pass_time(12)
    cluster.silent.add("a")
    cluster.recover(image, wait_s=70)
    with pytest.raises(FailedPrecondition, match=r"b has a copy of the new data\. Start a"):
        node.remove(cluster.store, "a", force=False, who="")


@pytest.mark.parametrize("is_known", [True, False])
def test_only_copy_of_volumes_recreated_elsewhere_is_kept(is_known: bool) -> None:
    cluster = with_standby()
    image = cluster.save_state()
    cluster.add_node("c")
    image = cluster.save_state() if is_known else image
    cluster.down()
    cluster.remove_volume("g_data")
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.deploy(db("g_data:/d"))
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    cluster.pass_time(1000)
    assert cluster.pair() == ("c", "b")
    key = ("b", cluster.dataset().id)
    cluster.silent.add("c")
    cluster.recover(image, wait_s=70)
    if is_known:
        cluster.submit(node.remove(cluster.store, "c", force=False, who=""))
    cluster.pass_time(10)
    assert key in cluster.copies
    cluster.transfer("reset", volumes=["g_data"])
    assert "b has a copy of the new data. Start c" in cluster.warnings[0]
    cluster.pass_time(10)
    assert key not in cluster.copies


def test_unknown_copy_stays_until_all_nodes_have_reported() -> None:
    cluster = StandbyCluster()
    cluster.pass_time(1)
    image = cluster.save_state()
    cluster.deploy(db("g_data:/d"))
    cluster.pass_time(1)
    cluster.silent.add("a")
    cluster.copied_rows.clear()
    cluster.recover(image, wait_s=70)
    assert [node_id for node_id, _ in cluster.copies] == ["b"]
    agent = Agent(cluster, "b")
    cluster.propose(lambda draft: draft.delete(api.TABLE_NODE, "a"))
    agent.receive()
    assert any(send.full_message().assignments.data.obsolete_copy_ids for send in agent.sends)


def test_failover_names_the_stack_and_all_its_volumes() -> None:
    names = [f"g_more{number}" for number in range(6)]
    cluster = with_standby(db("g_data:/d", *(f"{name}:/{name}" for name in names)))
    cluster.lose("a")
    (problem,) = (p for p in problems_of_data(cluster.store, "g", cluster.now_ns) if p.episode)
    start = f"Stack g has failed over from a to b, with the volumes g_data, {', '.join(names)} as"
    assert describe_problem(problem).startswith(start)
    assert describe_problem(problem, is_brief=True).startswith(start)
