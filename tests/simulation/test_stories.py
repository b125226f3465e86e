"""Only a command about data deletes data, and a service sees its data or the command refuses."""

from itertools import count

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.manager.core.controlapi import visible_data
from swarm.manager.core.transfers import backups, outcomes
from swarm.manager.core.volumes import anonymous
from tests.support.stories.backups import BackupLostError
from tests.support.stories.cluster import DAY_S, StoryCluster
from tests.support.stories.commands import RULED_METHODS, Story, new_spec
from tests.support.stories.growth import (
    check_bounded,
    check_job_is_bounded,
    count_leftovers,
    finish_task,
)
from tests.support.stories.memory import DataDeletedError, DataHiddenError

METHODS_BY_REASON = {
    "It only reads.": """
        Audit CheckRegistryAccess DiagnoseNetworks DiskUsage Drill Events Explain Plan ReadFiles
        ReadRoot ResolveImages SaveImage ServiceHistory ServiceLogs StackHistory Stats
    """,
    "It only reads. A story takes the same snapshot after each command.": "Backup",
    "It only carries other requests.": "Calls",
    "It acts inside a container, as the model does when it writes a row.": "Attach WriteFiles",
    "It changes images. The rule service_update adds and removes a VOLUME.": """
        BuildImage CommitContainer LoadImage PruneImages PullImage PushImage RegisterImages
        RemoveImage TagImage UpdateRegistry CreateRegistryCertificate
    """,
    "Its objects have no volumes, and reach a service only through its spec.": """
        CreateSecret UpdateSecret RemoveSecret CreateConfig UpdateConfig RemoveConfig
        CreateNetwork RemoveNetwork
    """,
    "It changes who has access, or who is told.": """
        CreateUser UpdateUser RemoveUser CreateToken RemoveToken JoinTokens UnlockKey RotateRoot
        AppendAudit CreateChannel RemoveChannel TestChannel
    """,
    "It is RemoveNode and RotateRoot, and needs real certificates.": "RemoveStolenNode",
}


def test_stories_neither_delete_nor_hide_data() -> None:
    run_state_machine_as_test(Story, settings=settings(max_examples=25, stateful_step_count=20))


def test_story_notices_a_missing_refusal(monkeypatch) -> None:
    monkeypatch.setattr(visible_data, "check_transaction", lambda *_: None)
    story = Story()
    story.begin(workers=0, file={"app_db": ("single", "")})
    with pytest.raises(DataHiddenError):
        story.stack_deploy(file={"app_db": ("single", "a")}, prune=False)


def test_story_notices_an_early_expiry(monkeypatch) -> None:
    monkeypatch.setattr(anonymous, "KEEP_NS", anonymous.KEEP_NS // 2)
    story = Story()
    story.begin(workers=0, file={"app_db": ("single", "")})
    story.stack_rm()
    with pytest.raises(DataDeletedError):
        story.wait_days(days=6)


def test_story_notices_a_copy_that_continues_the_series(monkeypatch) -> None:
    def tell() -> None:
        story = Story()
        story.begin(workers=0, file={"app_db": ("single", "a")})
        story.volume_backup(volume="a@n1")
        story.restore_a_copy(commands_ago=0, is_test_restore=False)
        story.volume_backup(volume="a@n1")
        story.copy_backs_up()

    tell()
    monkeypatch.setattr(outcomes, "_record_restore", lambda *_: None)
    monkeypatch.setattr(backups, "is_current", lambda *_: True)
    with pytest.raises(BackupLostError):
        tell()


def test_each_changing_request_has_a_rule_or_a_reason() -> None:
    methods = DESCRIPTOR.services_by_name["Control"].methods_by_name
    changing = [name for name in methods if not name.startswith(("Get", "List", "Watch"))]
    excused = " ".join(METHODS_BY_REASON.values()).split()
    assert sorted(changing) == sorted([*RULED_METHODS, *excused]), (
        "Add a rule to tests/support/stories/commands.py, or a reason to METHODS_BY_REASON."
    )


def test_job_leaves_nothing_growing_in_an_hour() -> None:
    check_job_is_bounded(minutes=60)


def test_run_with_rm_leaves_nothing() -> None:
    world = StoryCluster(workers=0)
    before = count_leftovers(world)
    for number in range(3):
        world.client.services.create(new_spec(f"box{number}", "run --rm"))
        finish_task(world)
    world.wait(40)
    assert count_leftovers(world) == before


def test_daily_run_and_rm_stop_growing_after_a_week() -> None:
    world, names = StoryCluster(workers=0), (f"box{number}" for number in count())

    def run_and_remove() -> None:
        world.skip_time(DAY_S)
        created = world.client.services.create(new_spec(next(names), "run"))
        finish_task(world)
        world.client.services.remove(created.service.service.id)
        world.wait_for_rest()

    check_bounded(world, run_and_remove, warm_up=9, rounds=20)


def test_agent_forgets_the_specs_of_removed_services() -> None:
    world = StoryCluster(workers=0)
    for number in range(20):
        world.client.services.create(new_spec(f"db{number}"))
        world.wait(0.5)
        world.client.services.remove(f"db{number}")
        world.wait(0.5)
    assert sum(kind == "revision" for kind, _ in world.manager_machine.agent.rows) < 15
