"""Transfers take turns on volumes, nodes, managers and repositories."""

import pytest

from swarm import api
from swarm.manager.core.transfers.concurrency_limits import waits_for
from swarm.model.transfers import barrier_report_id, has_ended
from tests.support.cores.data_cluster import db
from tests.support.cores.transfers import Blog, begin, has_action, row_of, skip_hours, with_services

PAUSE, RESUME, UPLOAD = api.BACKUP_STAGE_PAUSE, api.BACKUP_STAGE_RESUME, api.BACKUP_STAGE_UPLOAD


@pytest.fixture
def crowded() -> Blog:
    """Return a cluster with g_data, g_x and g_y on node a, and g_files on b."""
    specs = [db(f"{name}:/d", name=name) for name in ("g_x", "g_y")]
    for spec in specs:
        spec.task.placement.constraints.append("node.hostname==a")
    return with_services(*specs)


def add_manager(blog: Blog, node: str) -> None:
    blog.propose(lambda draft: draft.create(api.Member(id="2", raft_id=2, node_id=node)))


def nodes_at(blog: Blog, action: str) -> list[str]:
    return sorted(node for node, step in blog.list_steps() if step.HasField(action))


def reason_of(blog: Blog, key: str) -> str:
    return waits_for(blog.store, row_of(blog, key))


def is_upload(_node: str, step: api.VolumeStep) -> bool:
    return step.back_up.barrier.stage == UPLOAD


def test_node_makes_two_backups_at_a_time(crowded) -> None:
    first, _, third, _ = (begin(crowded, "backup", f"g_{n}") for n in ("data", "x", "y", "files"))
    crowded.work(skip=has_action("back_up"))
    assert nodes_at(crowded, "back_up") == ["a", "a", "b"]
    assert reason_of(crowded, third).startswith("the backup of")
    crowded.work(skip=lambda _, step: step.transfer_id not in (first, third))
    assert has_ended(row_of(crowded, third))


def test_manager_opens_two_repositories_for_backups(crowded) -> None:
    keys = [begin(crowded, "backup", name) for name in ("g_data", "g_x", "g_files")]
    assert [reason_of(crowded, key) for key in keys] == ["", "", "a manager that is free"]
    begin(crowded, "restore", "g_y", [api.VolumeBackup(id="b", volumes=["g_y"])])
    assert nodes_at(crowded, "prepare_repository") == ["c"] * 3, "a restore doesn't wait for them"
    add_manager(crowded, "a")
    assert nodes_at(crowded, "prepare_repository") == ["a", "c", "c", "c"]


def test_work_as_a_manager_takes_none_of_a_nodes_turns(crowded) -> None:
    crowded.say_goodbye("c")
    add_manager(crowded, "b")
    for name in ("g_data", "g_x", "g_files"):
        begin(crowded, "backup", name)
    crowded.work(skip=has_action("back_up"))
    assert nodes_at(crowded, "back_up") == ["a", "a", "b"]


@pytest.mark.parametrize("is_demoted", [True, False])
def test_another_manager_takes_over_the_repository(is_demoted: bool) -> None:
    blog = with_services()
    key = begin(blog, "backup", "g_data")
    if is_demoted:
        blog.propose(lambda draft: draft.delete(api.TABLE_MEMBER, "1"))
    else:
        blog.say_goodbye("c")
    add_manager(blog, "b")
    assert nodes_at(blog, "prepare_repository") == ["b"]
    blog.work()
    assert row_of(blog, key).backup.id


def test_backup_starts_when_a_managers_agent_returns() -> None:
    blog = with_services()
    blog.change_node("c", lambda row: setattr(row, "role", api.NODE_ROLE_MANAGER))
    blog.say_goodbye("c")
    assert reason_of(blog, begin(blog, "backup", "g_data")) == "a manager that is free"
    blog.revive("c")
    assert nodes_at(blog, "prepare_repository") == ["c"]


def test_node_uploads_and_downloads_two_parts_at_a_time(crowded) -> None:
    crowded.begin_backup()
    assert nodes_at(crowded, "prepare_repository") == ["c", "c"]
    crowded.work(skip=is_upload)
    assert sorted(one[0] for one in crowded.list_steps() if is_upload(*one)) == ["a", "a", "b"]
    crowded.work()
    keys = crowded.begin_restore()
    crowded.work(skip=has_action("download"))
    assert nodes_at(crowded, "download") == ["a", "a", "b"]
    crowded.work()
    assert {(row_of(crowded, key).phase, row_of(crowded, key).error) for key in keys} == {
        (api.TRANSFER_PHASE_DONE, "")
    }


def test_replicas_take_turns_in_their_repository() -> None:
    blog = with_services()
    blog.deploy(db("g_own:/d", name="g_pair", replicas=2), prune=True)
    blog.begin_backup()
    assert nodes_at(blog, "prepare_repository") == ["c"]
    blog.work(skip=lambda _, step: step.back_up.barrier.stage == RESUME)
    assert [step.back_up.barrier.stage for _, step in blog.list_steps()] == [RESUME, RESUME]
    blog.slow = True  # The leader sees both reports in one pass.
    for node, step in blog.list_steps():
        awaited = api.BackupBarrier(stage=UPLOAD)
        blog.answer(node, api.StepResult(step_id=barrier_report_id(step.id), awaited=awaited))
    blog.drop()
    assert sorted(step.back_up.barrier.stage for _, step in blog.list_steps()) == [RESUME, UPLOAD]


def test_stacks_backup_waits_as_a_whole_for_a_busy_volume() -> None:
    blog = with_services()
    begin(blog, "backup", "g_data")
    assert [reason_of(blog, key) for key in blog.begin_backup()] == ["the backup of g_data"] * 2


def test_move_waits_for_a_backup_and_for_the_previous_move() -> None:
    blog = with_services()
    begin(blog, "backup", "g_data")
    assert reason_of(blog, begin(blog, "move", "g_data")) == "the backup of g_data"
    blog.work(skip=has_action("retire"))
    assert reason_of(blog, begin(blog, "move", "g_data")) == "the move of g_data"
    blog.work()
    assert blog.task().node_id == "a"


def test_move_waits_for_a_job_but_a_backup_doesnt() -> None:
    job = db("g_data:/d", name="g_job")
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    blog = with_services(job)
    assert has_ended(row_of(blog, blog.back_up()))
    key = begin(blog, "move", "g_data")
    blog.work()
    assert (reason_of(blog, key), blog.task().node_id) == ("the job g_job to end", "a")
    blog.report(blog.task("g_job"), api.TASK_STATE_COMPLETE)
    blog.obey()
    blog.work()
    assert blog.task().node_id == "b"


@pytest.mark.parametrize(
    ("stage", "timeout_s", "next_stages"),
    [(api.BACKUP_STAGE_FIRST_PASS, 7200, [PAUSE, RESUME]), (PAUSE, 60, [RESUME, RESUME])],
)
def test_barrier_opens_without_a_part_that_is_late(stage, timeout_s: int, next_stages) -> None:
    blog = with_services()
    keys = blog.begin_backup()
    is_on_b = has_action("back_up", "b")
    blog.work(skip=lambda node, step: is_on_b(node, step) and step.back_up.barrier.stage == stage)
    skip_hours(blog, (timeout_s - 1) / 3600)
    assert [row_of(blog, key).barrier.stage for key in keys] == [stage, stage]
    blog.pass_time(1)
    assert [row_of(blog, key).barrier.stage for key in keys] == next_stages
    report_id = barrier_report_id(next(step.id for node, step in blog.list_steps() if node == "b"))
    blog.answer("b", api.StepResult(step_id=report_id, awaited=api.BackupBarrier(stage=PAUSE)))
    blog.work(skip=is_on_b)
    assert has_ended(row_of(blog, keys[0])), "the late part holds up nothing any more"


def test_replicas_backup_starts_when_the_repository_is_free() -> None:
    blog = with_services(db("g_own:/d", name="g_pair", replicas=2))
    keys = [begin(blog, "backup", "g_own", node=node) for node in "ab"]
    assert reason_of(blog, keys[1]) == "the backup of g_own"
    blog.work()
    assert len(blog.listed["g_pair"]) == 2


def test_stack_that_has_waited_long_still_pauses_together() -> None:
    blog = with_services()
    begin(blog, "backup", "g_data")
    key, _ = blog.begin_backup()
    skip_hours(blog, 3)
    blog.work()
    assert blog.record().backup.whole_set_id == key


def test_finished_part_frees_its_repository() -> None:
    blog = with_services()
    blog.begin_backup()
    blog.work(skip=lambda node, step: node == "b" and is_upload(node, step))
    assert not reason_of(blog, begin(blog, "backup", "g_data"))


def test_set_doesnt_wait_for_the_conflict_of_a_failed_part() -> None:
    blog = with_services()
    found = [api.VolumeBackup(id="b", volumes=["old"])]
    begin(blog, "restore", "old", found, origin="offsite/g_db", to_node="b")
    _, files = blog.begin_backup()
    assert reason_of(blog, files) == "the restore of old"
    blog.say_goodbye("a")
    assert not reason_of(blog, files)


def test_parts_that_wait_to_download_hold_up_nobody(crowded) -> None:
    spec = db("g_z:/d", name="g_z")
    spec.task.placement.constraints.append("node.hostname==a")
    crowded.deploy(spec)
    crowded.back_up()
    crowded.begin_restore()
    crowded.work(skip=has_action("download"))
    found = [api.VolumeBackup(id="b", volumes=["old"])]
    key = begin(crowded, "restore", "old", found, origin="offsite/old", to_node="b")
    assert not reason_of(crowded, key)


def test_part_downloads_while_the_others_are_prepared(crowded, monkeypatch) -> None:
    crowded.deploy(
        db("g_data:/d"), crowded.store.current_spec(crowded.task("g_x").service_id), prune=True
    )
    crowded.back_up()
    crowded.begin_restore()
    monkeypatch.setattr("swarm.manager.core.transfers.concurrency_limits.PER_NODE_MAX", 1)
    key = crowded.list_steps()[0][1].transfer_id
    crowded.work(skip=lambda _, step: step.transfer_id != key or step.HasField("download"))
    assert nodes_at(crowded, "download") == ["a"]


def test_transfer_continues_after_a_pass_that_was_full(crowded, monkeypatch) -> None:
    for name in ("g_data", "g_x"):
        begin(crowded, "backup", name)
    monkeypatch.setattr("swarm.manager.core.transfers.work_queue._DECISIONS_PER_PASS", 1)
    node, step = crowded.list_steps()[-1]
    crowded.change_node(node, lambda row: row.description.step_results.add(step_id=step.id))
    assert nodes_at(crowded, "back_up") == ["a"]
