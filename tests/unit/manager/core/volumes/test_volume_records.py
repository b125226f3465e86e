"""The records of where the data is survive late reports, lost proposals and lying nodes."""

import hashlib

import pytest

from swarm import api
from swarm.manager.core.controlapi import volumes
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of
from swarm.model.limits import IMAGE_VOLUMES_MAX, VOLUME_TARGET_MAX
from swarm.model.messages import copy_with
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import anonymous_name
from tests.support.cores.data_cluster import db
from tests.support.cores.placement import (
    ABANDON,
    ANONYMOUS,
    CHOOSE,
    DRAIN,
    choose,
    have,
    labelled,
    mounting,
    node_of,
    on,
    remove,
    start,
    stop_and_start,
    with_volume,
)
from tests.support.cores.volume_records import change_record

FOLDER = "/srv/db"


def list_places(cluster) -> list[str]:
    rows = cluster.store.rows(api.VolumeRecord)
    return sorted(row.node_id + " abandoned" * row.abandoned for row in rows)


def assign(cluster, spec: api.ServiceSpec, name: str = "db") -> api.Task:
    cluster.create_service(name, spec)
    return cluster.live(name)[0]


def report(cluster, task: api.Task, state: int = api.TASK_STATE_RUNNING, **fields) -> None:
    """Report exactly this status. The other tasks stay as they are."""
    status = api.TaskStatus(state=state, timestamp_ns=cluster.now_ns, **fields)
    change = api.Change(task_status=api.TaskStatusChange(task_id=task.id, status=status))
    cluster.commit(cluster.handle(cluster.apply([api.Transaction(changes=[change])]).changes))


def lose_proposal(cluster, is_leader_lost: bool) -> None:
    (cluster.fail_over if is_leader_lost else cluster.drop)()
    cluster.run()


@pytest.mark.parametrize("is_leader_lost", [True, False])
@pytest.mark.parametrize("case", ["running", "failed", "stopping"])
def test_data_is_recorded_after_a_lost_proposal(cluster, case: str, is_leader_lost: bool) -> None:
    task = assign(cluster, cluster.spec())
    if case == "stopping":
        cluster.scale("db", 0)
    cluster.slow = True
    state = api.TASK_STATE_FAILED if case == "failed" else api.TASK_STATE_RUNNING
    report(cluster, task, state, data=[ANONYMOUS])
    lose_proposal(cluster, is_leader_lost)
    assert list_places(cluster) == ["a"]


def test_folder_is_recorded_only_once_its_task_starts(cluster) -> None:
    task = assign(cluster, with_volume(cluster, FOLDER))
    report(cluster, task, api.TASK_STATE_READY, data=[FOLDER])
    assert list_places(cluster) == []
    report(cluster, task, api.TASK_STATE_STARTING, data=[FOLDER])
    assert list_places(cluster) == ["a"]


def test_new_leader_doesnt_bring_back_a_removed_volume(cluster) -> None:
    report(cluster, assign(cluster, cluster.spec()), api.TASK_STATE_FAILED, data=[ANONYMOUS])
    removal = api.VolumeRemoval(name=ANONYMOUS, node_id="a")
    cluster.set_availability("a", DRAIN)
    report(cluster, cluster.tasks("db")[1], api.TASK_STATE_SHUTDOWN, never_started=True)
    cluster.apply([volumes.forget(cluster.store, [removal], "")])
    cluster.fail_over()
    cluster.run()
    assert list_places(cluster) == []


def test_folder_is_recorded_when_it_is_no_longer_shared(cluster) -> None:
    cluster.unnamed_data["db"] = [FOLDER]
    start(cluster, "db", labelled(with_volume(cluster, FOLDER), SHARED_VOLUMES.label, FOLDER))
    cluster.update_service("db", with_volume(cluster, FOLDER))
    assert list_places(cluster) == ["a"]


@pytest.mark.parametrize("replicas", [0, None])
def test_folder_of_global_or_stopped_service_has_no_record(cluster, replicas) -> None:
    task = assign(cluster, with_volume(cluster, FOLDER, None if replicas is None else 2))
    cluster.update_service("db", with_volume(cluster, FOLDER, replicas))
    report(cluster, task, data=[FOLDER])
    assert list_places(cluster) == []


@pytest.mark.parametrize("case", ["replaced", "recreated", "waiting", "stopped", "removed"])
def test_late_data_counts_unless_the_replica_runs_elsewhere(cluster, case: str) -> None:
    task = assign(cluster, cluster.spec(placement=on("a") if case == "waiting" else None))
    cluster.set_availability("a", DRAIN)
    if case == "stopped":
        cluster.scale("db", 0)
    if case in ("recreated", "removed"):
        cluster.remove_service("db")
    if case == "recreated":
        cluster.create_service("new", cluster.spec(), name="db")
    report(cluster, task, data=[ANONYMOUS])
    assert list_places(cluster) == ["a abandoned" if case in ("replaced", "recreated") else "a"]


def test_last_report_of_a_moved_task_adds_no_second_copy(cluster) -> None:
    task = assign(cluster, cluster.spec())
    cluster.set_availability("a", DRAIN)
    report(cluster, cluster.live("db")[0], data=[ANONYMOUS])
    report(cluster, task, api.TASK_STATE_SHUTDOWN, data=[ANONYMOUS])
    assert list_places(cluster) == ["b"]


def test_task_that_crashes_on_a_new_volume_stays_with_it(cluster) -> None:
    task = assign(cluster, cluster.spec())
    report(cluster, task, data=[ANONYMOUS])
    cluster.silent.add("b")
    choose(cluster, ABANDON, volume=ANONYMOUS)
    report(cluster, cluster.live("db")[0], api.TASK_STATE_FAILED, data=[ANONYMOUS])
    assert list_places(cluster) == ["a abandoned", "b"]


def test_rejected_restart_doesnt_untie_a_replica(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.report(cluster.running("db")[0], api.TASK_STATE_FAILED)
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.report(cluster.live("db")[0], api.TASK_STATE_REJECTED)
    cluster.pass_time(20)
    assert cluster.spread("db") == {"": 1}


@pytest.mark.parametrize("node", ["a", "b"])
def test_node_cannot_claim_another_services_volume(cluster, node: str) -> None:
    report(cluster, assign(cluster, cluster.spec()), data=[ANONYMOUS])
    before = list(cluster.store.rows(api.VolumeRecord))
    task = assign(cluster, cluster.spec(placement=on(node)), "evil")
    report(cluster, task, data=[ANONYMOUS], targets={ANONYMOUS: "/loot"})
    assert list(cluster.store.rows(api.VolumeRecord)) == before


def test_running_task_leaves_limited_records(cluster) -> None:
    names = [f"{number:064x}" for number in range(IMAGE_VOLUMES_MAX + 1)]
    report(cluster, assign(cluster, cluster.spec()), data=names)
    assert len(list_places(cluster)) == IMAGE_VOLUMES_MAX


@pytest.mark.parametrize(
    ("path", "is_stored"),
    [("/" * VOLUME_TARGET_MAX, True), ("/" * (VOLUME_TARGET_MAX + 1), False), ("/\x1b[2J", False)],
    ids=["longest", "too long", "escape code"],
)
def test_only_a_short_printable_path_is_stored(cluster, path: str, is_stored: bool) -> None:
    name = anonymous_name("db", "1", path)
    report(cluster, assign(cluster, cluster.spec()), data=[name], targets={name: path})
    assert records.get_record(cluster.store, name, "a").target == path * is_stored


def test_path_is_kept_if_a_later_report_lacks_it(cluster) -> None:
    task, name = assign(cluster, cluster.spec()), anonymous_name("db", "1", "/d")
    for targets in ({name: "/d"}, {}):
        report(cluster, task, data=[name], targets=targets)
        assert alias_of(cluster.store, name) == "db:/d"


def test_folder_has_the_path_at_which_it_is_written(cluster) -> None:
    cluster.unnamed_data["db"] = [FOLDER]
    start(cluster, "db", with_volume(cluster, FOLDER))
    spec = db(f"{FOLDER}/:/new", f"{FOLDER}:/view", "/mnt/nfs:/other", name="db")
    spec.task.container.mounts[1].read_only = True
    cluster.update_service("db", spec)
    cluster.obey()
    assert records.get_record(cluster.store, FOLDER, "a").writers[0].target == "/new"


def test_volume_stays_in_the_stack_of_its_creator(cluster) -> None:
    task = assign(cluster, labelled(cluster.spec(), STACK_LABEL, "shop"))
    report(cluster, task, data=[ANONYMOUS])
    start(cluster, "guest", labelled(with_volume(cluster, ANONYMOUS), STACK_LABEL, "tools"))
    cluster.remove_service("db")
    report(cluster, task, data=[ANONYMOUS], message="stopping")
    assert records.get_record(cluster.store, ANONYMOUS, "a").stack == "shop"


def test_volume_of_a_rejected_task_expires_with_its_service(cluster) -> None:
    task, data = assign(cluster, cluster.spec()), [ANONYMOUS, "4e" * 32]
    targets = {ANONYMOUS: "/d"}
    report(cluster, task, api.TASK_STATE_REJECTED, never_started=True, data=data, targets=targets)
    assert list_places(cluster) == []
    remove(cluster, "db")
    (record,) = cluster.store.rows(api.VolumeRecord)
    assert (record.name, record.HasField("expiry")) == (ANONYMOUS, True)


def test_abandoned_folder_counts_again_for_a_new_writer(cluster) -> None:
    cluster.unnamed_data = {"db": [FOLDER], "new": [FOLDER]}
    start(cluster, "db", with_volume(cluster, FOLDER))
    remove(cluster, "db")
    choose(cluster, ABANDON, volume=FOLDER)
    assert start(cluster, "new", with_volume(cluster, FOLDER)) == "a"
    (record,) = records.active_on_node(cluster.store, "a")
    assert [writer.service_name for writer in record.writers] == ["new"]


def test_global_task_doesnt_revive_an_abandoned_volume(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    choose(cluster, ABANDON)
    cluster.create_service("agent", with_volume(cluster, replicas=None))
    cluster.obey()
    assert list_places(cluster) == ["a abandoned", "b", "c"]
    assert not records.active_on_node(cluster.store, "a")
    cluster.update_service("agent", with_volume(cluster, replicas=None, image="newer"))
    cluster.pass_time(20)
    assert [task.node_id for task in cluster.live("agent") if task.volumes[0].must_exist] == ["b"]


@pytest.mark.parametrize(("replicas", "must_exist"), [(1, True), (None, False)])
def test_only_a_replicas_anonymous_volume_must_exist(cluster, replicas, must_exist) -> None:
    task = assign(cluster, cluster.spec(replicas, placement=on("a")))
    report(cluster, task, api.TASK_STATE_FAILED, data=[ANONYMOUS])
    assert cluster.live("db")[0].volumes[0].must_exist == must_exist


def test_volume_that_was_never_seen_may_still_be_created(cluster) -> None:
    assign(cluster, with_volume(cluster))
    assert not assign(cluster, with_volume(cluster), "second").volumes[0].must_exist


@pytest.mark.parametrize(
    ("name", "fields", "stack"),
    [
        ("shop_data", {"lineage": "copied"}, "shop"),
        ("shop_data", {"lineage": "copied", "stack": "bank"}, "bank"),
        ("shopping_data", {"lineage": "copied"}, ""),
        ("shop_data", {}, ""),
    ],
)
def test_stack_claims_only_a_free_copy_with_its_prefix(cluster, name, fields, stack) -> None:
    record = copy_with(records.new_record(name, cluster.store.node("a")), adopted=True, **fields)
    cluster.propose(lambda draft: draft.create(record))
    spec = with_volume(cluster, name)
    spec.task.container.mounts[0].volume_labels[STACK_LABEL] = "shop"
    start(cluster, "db", spec)
    assert records.get_record(cluster.store, name, "a").stack == stack


def start_on_known_machine(cluster) -> None:
    key = api.VolumeKey(digest=hashlib.sha256(b"key").digest())
    cluster.change_node("a", lambda row: row.description.volume_key.CopyFrom(key))
    assert start(cluster, "db", with_volume(cluster)) == "a"


def present_former_key(cluster) -> None:
    cluster.change_node("d", lambda row: setattr(row.description.volume_key, "former", b"key"))


@pytest.mark.parametrize("is_leader_lost", [True, False])
def test_removed_machine_inherits_despite_a_lost_proposal(cluster, is_leader_lost: bool) -> None:
    start_on_known_machine(cluster)
    cluster.remove_node("a")
    cluster.add_node("d")
    cluster.slow = True
    present_former_key(cluster)
    lose_proposal(cluster, is_leader_lost)
    assert (list_places(cluster), cluster.spread("db")) == (["d"], {"d": 1})


def test_clone_takes_no_volume_from_a_running_machine(cluster) -> None:
    start_on_known_machine(cluster)
    cluster.add_node("d")
    present_former_key(cluster)
    assert list_places(cluster) == ["a"]


def test_machine_inherits_although_a_global_task_came_first(cluster) -> None:
    start_on_known_machine(cluster)
    cluster.say_goodbye("a")
    cluster.add_node("d")
    start(cluster, "agent", mounting(cluster, "data:ro", replicas=None, placement=on("d")))
    present_former_key(cluster)
    assert list_places(cluster) == ["d"]
    assert cluster.live("db")[0].volumes[0].must_exist


def test_former_record_doesnt_replace_data_that_is_in_use(cluster) -> None:
    start_on_known_machine(cluster)
    for name in "abc":
        cluster.remove_node(name)
    cluster.add_node("d")
    choose(cluster, ABANDON)
    present_former_key(cluster)
    stop_and_start(cluster, "db")
    assert (list_places(cluster), node_of(cluster, "db")) == (["a abandoned", "d"], "d")


def test_no_stopped_task_holds_on_to_an_abandoned_volume(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.update_service("db", with_volume(cluster, image="newer"))
    cluster.pass_time(10)
    assert [task.node_id for task in cluster.tasks("db")] == ["a", "a"]
    choose(cluster, ABANDON)
    assert [task.node_id for task in cluster.tasks("db")] == ["b"]


def test_volume_that_a_user_named_first_gets_its_owner(cluster) -> None:
    task = assign(cluster, cluster.spec())
    cluster.silent.add("a")
    have(cluster, "a", ANONYMOUS)
    choose(cluster, CHOOSE, "a", volume=ANONYMOUS)
    report(cluster, task, data=[ANONYMOUS])
    assert records.get_record(cluster.store, ANONYMOUS, "a").service_id == "db"


def test_creator_of_a_volume_keeps_a_copy_that_a_user_chose(cluster) -> None:
    task, name = assign(cluster, cluster.spec()), anonymous_name("db", "1", "/d")
    cluster.silent.add("a")
    have(cluster, "b", name)
    choose(cluster, CHOOSE, "b", volume=name)
    report(cluster, task, data=[name], targets={name: "/d"})
    assert list_places(cluster) == ["a", "b"]
    assert records.get_record(cluster.store, name, "a").service_id == "db"


def test_last_report_doesnt_revive_an_abandoned_folder(cluster) -> None:
    cluster.unnamed_data["db"] = [FOLDER]
    start(cluster, "db", with_volume(cluster, FOLDER, placement=on("a")))
    choose(cluster, ABANDON, volume=FOLDER)
    assert (list_places(cluster), cluster.spread("db")) == (["a abandoned"], {"": 1})


def forget_record(cluster, name: str) -> None:
    cluster.propose(lambda draft: draft.delete(api.TABLE_VOLUME_RECORD, f"{name}@a"))


def test_deleted_task_brings_back_no_removed_volume(cluster) -> None:
    task = assign(cluster, cluster.spec())
    report(cluster, task, api.TASK_STATE_FAILED, data=[ANONYMOUS], targets={ANONYMOUS: "/d"})
    forget_record(cluster, ANONYMOUS)
    cluster.remove_service("db")
    assert not list_places(cluster)


def test_volume_that_a_spec_names_never_gets_an_owner(cluster) -> None:
    task = assign(cluster, with_volume(cluster, ANONYMOUS))
    forget_record(cluster, ANONYMOUS)
    report(cluster, task, data=[ANONYMOUS])
    assert not any(row.service_id for row in cluster.store.rows(api.VolumeRecord))


def test_ending_task_doesnt_undo_the_choice_to_start_empty(cluster) -> None:
    task = assign(cluster, cluster.spec())
    report(cluster, task, data=[ANONYMOUS])
    change_record(cluster, ANONYMOUS, created=False)
    report(cluster, task, api.TASK_STATE_FAILED, data=[ANONYMOUS])
    assert not records.get_record(cluster.store, ANONYMOUS, "a").created


@pytest.mark.parametrize(
    ("name", "state"), [("data", api.TASK_STATE_RUNNING), (FOLDER, api.TASK_STATE_FAILED)]
)
def test_report_without_news_doesnt_rewrite_the_record(cluster, name: str, state: int) -> None:
    for service in ("db", "tool"):
        cluster.unnamed_data[service] = [name]
        start(cluster, service, with_volume(cluster, name, placement=on("a")))
    before = records.get_record(cluster.store, name, "a")
    cluster.report(cluster.running("db")[0], state, health="healthy")
    assert records.get_record(cluster.store, name, "a") == before


def test_each_short_global_task_gets_its_volume_recorded(cluster) -> None:
    cluster.create_service("db", cluster.spec(None))
    for task in cluster.live("db"):
        report(cluster, task, api.TASK_STATE_FAILED, data=[ANONYMOUS])
        change_record(cluster, ANONYMOUS, task.node_id, adopted=True)
    assert list_places(cluster) == ["a", "b", "c"]


def test_late_report_is_superseded_after_a_rename(cluster) -> None:
    task = assign(cluster, cluster.spec())
    cluster.say_goodbye("a")
    cluster.pass_time(10)
    cluster.propose(lambda draft: draft.replace(copy_with(draft.service("db"), name="renamed")))
    report(cluster, task, data=[ANONYMOUS])
    assert list_places(cluster) == ["a abandoned"]
