"""The steps that the leader gives to the agents for a backup, a restore or a move."""

import pytest

from swarm import api
from swarm.manager.core.transfers.steps import steps_of_node
from swarm.model.messages import copy_with
from swarm.model.services import settings
from swarm.model.stacks.stacks import anonymous_volume_labels
from tests.support.cores.data_cluster import db
from tests.support.cores.transfers import (
    Blog,
    add_target,
    begin,
    has_action,
    skip_hours,
    with_services,
)


def step_at(blog: Blog, action: str):
    """Let steps succeed until they have this action, and return the first one's parameters."""
    blog.work(skip=has_action(action))
    return getattr(blog.list_steps()[0][1], action)


def list_actions(blog: Blog) -> list[list[str]]:
    found = (steps_of_node(blog.store, node).steps for node in "abc")
    return [[step.WhichOneof("action") for step in steps] for steps in found]


def back_up(
    blog: Blog, origin: str = "", **result
) -> tuple[api.PrepareRepositoryStep, api.BackUpStep]:
    begin(blog, "backup", "g_data", origin=origin)
    steps = step_at(blog, "prepare_repository"), step_at(blog, "back_up")
    blog.work(**result)
    return steps


def test_each_node_gets_only_its_own_steps() -> None:
    blog = with_services()
    add_target(blog, "node:b", "near")
    blog.change_node("b", lambda row: setattr(row.description.images, "address", "b:7"))
    key = begin(blog, "backup", "g_data", origin="near")
    assert list_actions(blog) == [[], [], ["prepare_repository"]]
    peer = step_at(blog, "back_up").repository.node
    assert (peer.node_id, peer.address) == ("b", "b:7")
    assert list_actions(blog) == [["back_up"], ["serve_repository"], []]
    assert steps_of_node(blog.store, "a").transfer_ids == [key]
    begin(blog, "move", "g_data")
    blog.work()
    assert not steps_of_node(blog.store, "a").transfer_ids, "the working files can go"


def test_backup_follows_the_labels_of_its_service() -> None:
    blog = with_services(db("g_data:/d"), db("g_data:/x", name="g_admin"))
    spec = db("g_data:/d")
    spec.task.container.image = "db:2"
    labels = {settings.SNAPSHOT_BEFORE.label: "dump", settings.BACKUP_KEEP.label: "last=2"}
    spec.annotations.labels.update(labels)
    blog.deploy(spec)
    _, step = back_up(blog)
    assert (step.before, step.task_id, step.keep) == ("dump", blog.task().id, {"last": 2})
    assert step.repository.s3_location == "s3:host/bucket"
    blog.report(blog.task(), api.TASK_STATE_FAILED)
    assert not back_up(blog)[1].task_id, "the next task hasn't started"


def test_backup_outside_the_plan_expires_nothing() -> None:
    blog = with_services()
    add_target(blog, "s3:host/other", "other")
    assert not back_up(blog, "other")[1].keep
    blog.down()
    _, step = back_up(blog)
    assert (step.keep, step.repository.name) == ({}, "g_db")


def test_repository_must_still_have_the_previous_backup() -> None:
    blog = with_services()
    back_up(blog)
    previous = blog.record().backup.last
    prepare, step = back_up(blog)
    assert (prepare.use, prepare.last_backup_id) == (api.REPOSITORY_USE_BACKUP, previous.id)
    assert step.series == previous.series

    blog.propose(lambda draft: draft.replace(copy_with(draft.cluster(), incarnation=7)))
    prepare, step = back_up(blog)
    assert not prepare.last_backup_id, "the cluster may have expired it before it was restored"
    assert step.series != previous.series
    add_target(blog, "s3:host/other", "other")
    assert not back_up(blog, "other")[0].last_backup_id


def test_repository_is_checked_weekly_and_after_damage() -> None:
    blog = with_services()
    assert back_up(blog, checked=True)[1].check
    skip_hours(blog, 7 * 24)
    assert not back_up(blog)[1].check
    blog.pass_time(1)
    _, step = back_up(blog, checked=True, damage="A pack is missing.")
    assert (step.check, step.check_all) == (True, False)
    _, step = back_up(blog)
    assert (step.check, step.check_all) == (True, True)
    assert "A pack is missing." in blog.coverage().problem
    back_up(blog, checked=True)
    assert not blog.coverage().problem


def test_only_a_stack_with_several_parts_has_barriers() -> None:
    blog = with_services()
    blog.deploy(db("g_data:/d"), prune=True)
    (key,) = blog.begin_backup()
    blog.work(skip=has_action("back_up"))
    skip_hours(blog, 3)  # The leader would have opened a barrier by now.
    step = step_at(blog, "back_up")
    assert step.part == api.BackupPart(set_id=key, number=1, count=1, release=2)
    assert not step.HasField("barrier")
    blog.work()
    _, step = back_up(blog)
    assert (step.HasField("part"), step.whole_set_id) == (False, key)
    status = blog.record().backup
    assert (status.last.HasField("part"), status.warning) == (False, "")


@pytest.mark.parametrize("is_test_restore", [True, False])
def test_restore_from_another_cluster_adds_a_key(is_test_restore: bool) -> None:
    blog = with_services()
    blog.propose(
        lambda draft: draft.replace(copy_with(draft.cluster(), is_test_restore=is_test_restore))
    )
    begin(blog, "restore", "g_data", [api.VolumeBackup(id="b", volumes=["g_data"])])
    use = api.REPOSITORY_USE_READ if is_test_restore else api.REPOSITORY_USE_RESTORE
    assert step_at(blog, "prepare_repository").use == use


@pytest.mark.parametrize(("option", "is_sent"), [("bind", True), ("password=secret", False)])
def test_restored_volume_gets_its_labels_and_its_folder(option: str, is_sent: bool) -> None:
    spec = db("x-{{.Node.ID}}:/d", name="g_x")
    mount = spec.task.container.mounts[0]
    mount.volume_labels["tier"] = "gold"
    mount.volume_options.update(o=option, device="/srv/x")
    blog = with_services(spec)
    begin(blog, "restore", "x-a", [api.VolumeBackup(id="b", volumes=["x-a"])])
    (sent,) = step_at(blog, "install").labels
    assert (sent.labels["tier"], sent.options) == ("gold", mount.volume_options if is_sent else {})


def test_moved_anonymous_volume_stays_with_its_replica() -> None:
    blog = with_services(db(name="g_x"))
    task = blog.task("g_x")
    (name,) = task.status.data
    begin(blog, "move", name)
    assert step_at(blog, "install").labels[0].labels == anonymous_volume_labels(task.service_id, 1)
    blog.work()
    assert [(one.name, one.must_exist) for one in blog.task("g_x").volumes] == [(name, True)]
    blog.down()
    assert blog.record(name).HasField("expiry")
