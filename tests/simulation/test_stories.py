"""Only a command about data deletes data, and a service sees its data or the command refuses."""

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.manager.core.controlapi.data import visible_data
from swarm.manager.core.datasets import reports
from swarm.manager.core.transfers import backups, outcomes, preconditions
from swarm.worker.core.data.generations import Generations
from tests.support.stories.backups import BackupLostError
from tests.support.stories.cluster import StoryCluster
from tests.support.stories.commands import RULED_METHODS, Story, new_spec
from tests.support.stories.growth import (
    check_job_is_bounded,
    count_leftovers,
    finish_task,
)
from tests.support.stories.memory import DataDeletedError, DataHiddenError

# After a recovery, a silent node is down within this time.
NODE_DOWN_S = 15
METHODS_BY_REASON = {
    "It only reads.": """
        Audit CheckRegistryAccess DiagnoseNetworks DiskUsage Drill Events Explain Plan ReadFiles
        ReadBackup ReadRoot ResolveImages SaveImage ServiceHistory ServiceLogs StackHistory
        CheckHealth FindPaths Stats
    """,
    "It only reads. A story takes the same snapshot after each command.": "Backup",
    "It only carries other requests.": "Calls",
    "It acts inside a container, as the model does when it writes a row.": "Attach WriteFiles",
    "It touches single files, and the model has none.": "CompareFiles",
    "It renames a folder on a node, and deletes nothing.": "RenewVolume",
    "It only feeds an import, as the rule docker_creates_volume does.": "SendArchive",
    "It changes images. The rule service_update adds and removes a VOLUME.": """
        BuildImage CommitContainer LoadImage PruneImages PullImage PushImage RegisterImages
        RemoveImage TagImage UpdateRegistry CreateRegistryCertificate
    """,
    "Its objects have no volumes, and reach a service only through its spec.": """
        CreateSecret UpdateSecret RemoveSecret CreateConfig UpdateConfig RemoveConfig
        CreateNetwork RemoveNetwork
    """,
    "It adds a link to running tasks, and touches no volume.": "ConnectNetwork",
    "It changes who has access, or who is told.": """
        CreateUser UpdateUser RemoveUser CreateToken RemoveToken JoinTokens UnlockKey RotateRoot
        AppendAudit CreateChannel RemoveChannel TestChannel RecordAdvice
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


def begin_on_worker() -> Story:
    """Return a story whose database has written to volume a on n2. n3 is another worker."""
    story = Story()
    story.begin(workers=2, file={"app_db": ("single", "a")})
    story.volume_move(volume=next(iter(story.volumes)), to="n2")
    story.come_to_rest()
    assert list_places(story) == ["n2"]
    return story


def list_places(story: Story) -> list[str]:
    """Return the nodes on which a container runs."""
    return [key for key in story.world.machines if story.world.disk_of(key).running_ids()]


def restore_while_n2_is_off() -> Story:
    """Restore the database on n3. The last state that is backed up has it on n2."""
    story = begin_on_worker()
    story.backup_create(volume="a@n2")
    story.switch_off(node="n2")
    before = story.cluster_backups[:-1]
    story.backup_restore(volume="a@n2", is_whole=True, to="n3", force=True)
    assert list_places(story) == ["n3"]
    story.cluster_backups = before
    return story


def test_recovery_takes_the_newer_generation(monkeypatch) -> None:
    def tell() -> list[str]:
        story = restore_while_n2_is_off()
        story.world.repair_nodes()
        story.cluster_restore(commands_ago=0, late=set())
        story.come_to_rest()
        return list_places(story)

    assert tell() == ["n3"]
    monkeypatch.setattr(reports, "descends_from", lambda *_: False)
    monkeypatch.setattr(reports, "_has_forked", lambda *_: False)
    with pytest.raises(DataHiddenError):
        tell()


def test_recovered_task_gets_the_volume_of_its_image() -> None:
    story = Story()
    story.begin(workers=0, file={"app_db": ("pair", "a")})  # This file is refused.
    story.set_pace(pause_s=0.1)
    story.service_create(kind="single", mount="", name="app_db")
    (task,) = story.world.store.tasks()
    assert task.node_id
    assert not task.volumes
    story.come_to_rest()
    story.cluster_restore(commands_ago=2, late=set())
    story.come_to_rest()
    assert [one.name for one in story.world.store.task(task.id).volumes] == ["app_db.data"]


def test_late_node_with_newer_data_stops_the_service(monkeypatch) -> None:
    def tell() -> Story:
        story = restore_while_n2_is_off()
        story.world.repair_nodes()
        story.cluster_restore(commands_ago=0, late={"n3"})
        story.world.wait(NODE_DOWN_S)
        story.look_around(10)
        assert list_places(story) == ["n2"], "no node that is up knows better"
        story.come_to_rest()
        return story

    story = tell()
    assert not list_places(story)
    (fork,) = (key for key in story.generations if key.endswith("n3"))
    story.generation_use(generation=fork, force=False)
    assert list_places(story) == ["n3"]
    monkeypatch.setattr(reports, "_has_forked", lambda *_: False)
    with pytest.raises(DataHiddenError):
        tell()


def test_retired_generation_waits_for_its_successor(monkeypatch) -> None:
    def tell() -> None:
        story = restore_while_n2_is_off()
        story.repair_nodes()
        story.cluster_restore(commands_ago=1, late={"n3"})
        story.world.wait(NODE_DOWN_S)
        story.look_around(10)
        assert not list_places(story)
        story.come_to_rest()
        assert list_places(story) == ["n3"]

    tell()
    monkeypatch.setattr(Generations, "_is_withdrawn", lambda *_: False)
    with pytest.raises(AssertionError, match="n2"):
        tell()


def test_silent_node_that_returns_in_time_keeps_its_data(monkeypatch) -> None:
    def tell() -> list[str]:
        story = begin_on_worker()
        story.backup_create(volume="a@n2")
        story.cut_off(node="n2")
        story.set_pace(pause_s=0.1)
        story.backup_restore(volume="a@n2", is_whole=True, to="n3", force=True)
        story.world.machines["n3"].agent.pause()
        story.world.machines["n2"].agent.crash()
        story.world.repair_nodes()
        story.world.wait(1)
        story.world.machines["n3"].agent.resume()
        story.come_to_rest()
        return list_places(story)

    assert tell() == ["n2"]
    monkeypatch.setattr(preconditions, "_check_replaced", lambda *_: ())
    assert tell() == ["n3"], "the story must reach the check"


def test_global_task_finds_its_data_after_a_rejoin() -> None:
    story = Story()
    story.begin(workers=1, file={"app_db": ("global", "a")})
    story.leave_and_join(node="n2")
    assert list_places(story) == ["n1", "n3"]


def test_global_task_keeps_its_copy_next_to_another() -> None:
    story = Story()
    story.begin(workers=1, file={"app_db": ("single", "a")})
    story.service_update(service="app_db", mount=None, image="plain")
    story.service_create(name="app_new", kind="global", mount="a")
    story.service_constrain(service="app_db", node="n2")
    story.volume_abandon(volume="a@n1", force=False)
    story.process_exits(service="app_new", code=1)
    story.world.wait(5)
    assert len(story.world.disk_of("n2").running_ids()) == 2


def test_prune_spares_the_volume_of_a_removed_replica() -> None:
    story = Story()
    story.begin(workers=0, file={"app_db": ("pair", "")})
    story.service_scale(service="app_db", replicas=1)
    story.come_to_rest()
    story.volume_prune(every=True)
    assert len(story.volumes) == 2


def test_story_notices_a_deleted_generation(monkeypatch) -> None:
    story = begin_on_worker()
    monkeypatch.setattr(Generations, "_is_unneeded", lambda _self, _key, stored, _: stored.manifest)
    with pytest.raises(DataDeletedError):
        story.volume_abandon(volume="a@n2", force=False)


def test_story_notices_a_copy_that_continues_the_series(monkeypatch) -> None:
    def tell() -> None:
        story = Story()
        story.begin(workers=0, file={"app_db": ("single", "a")})
        story.backup_create(volume="a@n1")
        story.restore_a_copy(commands_ago=0, is_test_restore=False)
        story.backup_create(volume="a@n1")
        story.copy_backs_up()

    tell()
    monkeypatch.setattr(outcomes, "_record_replacement", lambda *_: None)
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


def test_agent_forgets_the_specs_of_removed_services() -> None:
    world = StoryCluster(workers=0)
    for number in range(20):
        world.client.services.create(new_spec(f"db{number}"))
        world.wait(0.5)
        world.client.services.remove(f"db{number}")
        world.wait(0.5)
    assert sum(kind == "revision" for kind, _ in world.manager_machine.agent.rows) < 15
