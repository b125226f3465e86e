"""The audit log says what a request has started, and how that work has ended."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import transfers
from swarm.manager.core.controlapi.services import service as services
from swarm.manager.core.controlapi.stacks import stack, stack_rollback
from swarm.manager.core.requests import requests
from swarm.manager.core.store import Store
from swarm.manager.core.store import audit as audit_log
from swarm.model.cluster.features import AUDIT_ENDING_LEVEL
from swarm.model.cluster.users import name_result
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import DataCluster, shop
from tests.support.cores.programs_cluster import ProgramsCluster, service
from tests.support.cores.small_cluster import SmallCluster
from tests.support.users import ROOT


def ask(cluster: SmallCluster, method: str, transaction: api.Transaction, wait_s=60) -> None:
    caller = copy_with(ROOT, method=method)
    attempts = requests.commit("", lambda: cluster.store, lambda: transaction, caller, 0)
    cluster.request(next(attempts))
    cluster.pass_time(wait_s)


def last_records(cluster: SmallCluster, count: int) -> list[str]:
    records = (stored.to_message() for stored in cluster.store.audit.all_records()[-count:])
    return [f"{one.action} | {name_result(one)} | {one.details}" for one in records]


def set_node(cluster: SmallCluster, name: str, availability, wait_s=60, **drain) -> None:
    node = copy_with(cluster.store.node(name))
    node.spec.availability = availability
    node.spec.ClearField("drain")
    if drain:
        node.spec.drain.CopyFrom(api.DrainInTurn(**drain))
    ask(cluster, "UpdateNode", objects.replace(node, ""), wait_s)


def restore(cluster: DataCluster) -> None:
    cluster.transfer("backup")
    planned = cluster.plan("restore")
    ask(cluster, "CreateTransfer", transfers.store_transfers(cluster.store, planned, ""))


def deploy(cluster: SmallCluster, image: str, name="g_web", **update) -> None:
    specs = [service(name, image, update=update)]
    request = api.DeployStackRequest(name="g", services=specs)
    transaction, _ = stack.deploy(cluster.store, request, cluster.ids, cluster.now_ns, "")
    ask(cluster, "DeployStack", transaction)


def with_two_releases() -> ProgramsCluster:
    cluster = ProgramsCluster()
    for image in ("runs:1", "runs:2"):
        deploy(cluster, image)
    return cluster


@pytest.mark.parametrize("error", ["", "The repository is damaged."])
def test_restore_is_started_and_then_gets_its_result(error: str) -> None:
    cluster = shop()
    cluster.result_by_action["download"] = {"error": error}
    restore(cluster)
    start, ending = last_records(cluster, 2)
    assert start == "backup restore | started | restore of stack g"
    result = "failed" if error else "succeeded"
    assert ending.startswith(f"backup restore | {result} | restore of stack g (g_data, g_files)")
    assert error in ending
    first, second = (one.to_message() for one in cluster.store.audit.all_records()[-2:])
    assert (second.start_number, second.caller, second.stacks) == (
        first.number,
        first.caller,
        ["g"],
    )
    assert not cluster.store.audit.number_by_awaited


def test_cancelled_restore_is_no_failure() -> None:
    cluster = shop()
    cluster.held.add("download")
    restore(cluster)
    [row] = (one for one in cluster.store.rows(api.Transfer) if not one.ended_at_ns)
    ask(cluster, "CancelTransfer", transfers.cancel(cluster.store, row.id, ""))
    assert last_records(cluster, 2) == [
        "volume cancel | ok | restore of stack g: cancelled",
        "backup restore | cancelled | restore of stack g (g_data, g_files)",
    ]


@pytest.mark.parametrize("name", ["a", "b"])
def test_drain_succeeds_when_the_node_is_empty(name: str) -> None:
    cluster = shop()
    set_node(cluster, name, api.NODE_AVAILABILITY_DRAIN, max_unavailable=1, move_volumes=True)
    how = "its tasks move in turn, its volumes move too"
    assert last_records(cluster, 2) == [
        f"node drain | started | node {name}: availability active -> drain, {how}",
        f"node drain | succeeded | drain of node {name}: it has no tasks left",
    ]


def test_drain_stays_open_while_its_move_fails() -> None:
    cluster = shop()
    cluster.down()
    cluster.result_by_action["send"] = {"error": "The disk is full."}
    set_node(cluster, "a", api.NODE_AVAILABILITY_DRAIN, max_unavailable=1, move_volumes=True)
    assert last_records(cluster, 1)[0].startswith("node drain | started")
    cluster.result_by_action.clear()
    cluster.skip_hours(1)
    cluster.pass_time(60)
    assert last_records(cluster, 1)[0].startswith("node drain | succeeded")


def test_stuck_drain_stays_open_until_it_is_cancelled() -> None:
    cluster = shop()
    set_node(cluster, "a", api.NODE_AVAILABILITY_DRAIN, max_unavailable=1)
    assert last_records(cluster, 1)[0].startswith("node drain | started")
    set_node(cluster, "a", api.NODE_AVAILABILITY_ACTIVE)
    assert last_records(cluster, 2) == [
        "node drain | cancelled | drain of node a: another change has replaced it",
        "node update | ok | node a: availability drain -> active",
    ]


@pytest.mark.parametrize(
    ("behaviour", "ending"),
    [("runs", "succeeded | rollback of g_web"), ("crashes", "failed | rollback of g_web: it has")],
)
def test_rollback_of_a_service_is_named_and_gets_its_result(behaviour: str, ending: str) -> None:
    cluster = with_two_releases()
    cluster.stand_ins["runs:1"] = behaviour
    key = cluster.store.service_by_name("g_web").id
    ask(cluster, "UpdateService", services.rollback(cluster.store, key, 0, cluster.now_ns, ""))
    first, second = last_records(cluster, 2)
    assert first == "service rollback | started | g_web: image runs:2 -> runs:1"
    assert second.startswith(f"service rollback | {ending}")


@pytest.mark.parametrize(
    ("behaviour", "ending"),
    [
        ("runs", "succeeded | rollback of stack g to release 1"),
        ("crashes", "failed | g_web: the update has paused"),
    ],
)
def test_rollback_of_a_stack_gets_its_result(behaviour: str, ending: str) -> None:
    cluster = with_two_releases()
    cluster.stand_ins["runs:1"] = behaviour
    request = api.RollbackStackRequest(name="g", to=1)
    built, _ = stack_rollback.rollback(cluster.store, request, cluster.ids, cluster.now_ns, "")
    ask(cluster, "RollbackStack", built, wait_s=120)
    first, second = last_records(cluster, 2)
    assert first.startswith("stack rollback | started | release 3; g_web: image runs:2 -> runs:1")
    assert second == f"stack rollback | {ending}"


@pytest.mark.parametrize(
    ("action", "words"), [("PAUSE", "has paused"), ("ROLLBACK", "is rolled back")]
)
def test_failed_update_gets_a_record_immediately(action: str, words: str) -> None:
    cluster = with_two_releases()
    results = [line.split(" | ")[1] for line in last_records(cluster, 9)]
    assert results == ["started", "succeeded"] * 2
    assert not cluster.store.audit.number_by_awaited
    deploy(cluster, "crashes", failure_action=f"UPDATE_FAILURE_ACTION_{action}")
    assert last_records(cluster, 1) == [f"stack deploy | failed | g_web: the update {words}"]


def test_release_that_fails_without_an_update_is_never_ok() -> None:
    cluster = ProgramsCluster()
    deploy(cluster, "crashes")
    assert last_records(cluster, 9) == [
        "stack deploy | started | release 1; g_web: created with image crashes"
    ]
    deploy(cluster, "runs:1")
    assert last_records(cluster, 9)[1] == "stack deploy | failed | release 1 of stack g"


def test_manager_from_a_snapshot_awaits_the_same_work(monkeypatch: pytest.MonkeyPatch) -> None:
    def reload() -> Store:
        return Store.restore(cluster.store.snapshot(0, 0, api.ConfState()).pieces())

    cluster = shop()
    set_node(cluster, "b", api.NODE_AVAILABILITY_DRAIN)
    set_node(cluster, "a", api.NODE_AVAILABILITY_DRAIN, max_unavailable=1)
    assert reload().audit.number_by_awaited.keys() == {"drain:a"}
    assert reload().audit.number_by_awaited == cluster.store.audit.number_by_awaited
    monkeypatch.setattr(audit_log, "AUDIT_RECORDS_MAX", 1)
    for _ in cluster.store.audit.all_records():
        ask(cluster, "UpdateCluster", api.Transaction(), wait_s=0)
    assert reload().audit.number_by_awaited == cluster.store.audit.number_by_awaited == {}


def test_no_result_is_awaited_next_to_an_older_manager() -> None:
    cluster = shop()
    older = copy_with(cluster.store.cluster(), feature_level=AUDIT_ENDING_LEVEL - 1)
    cluster.apply([objects.replace(older, "")])
    set_node(cluster, "b", api.NODE_AVAILABILITY_DRAIN, wait_s=0)
    assert last_records(cluster, 1)[0].startswith("node drain | ok |")


def test_replaced_rollback_is_not_cancelled() -> None:
    cluster = with_two_releases()
    request = api.RollbackStackRequest(name="g", to=1)
    built, _ = stack_rollback.rollback(cluster.store, request, cluster.ids, cluster.now_ns, "")
    ask(cluster, "RollbackStack", built, wait_s=0)
    deploy(cluster, "runs:3")
    assert last_records(cluster, 3) == [
        "stack rollback | replaced | rollback of stack g to release 1",
        "stack deploy | started | release 4; g_web: image runs:1 -> runs:3",
        "stack deploy | succeeded | release 4 of stack g",
    ]


@pytest.mark.parametrize("level", [AUDIT_ENDING_LEVEL - 1, AUDIT_ENDING_LEVEL])
def test_release_next_to_a_paused_update_fails(level: int) -> None:
    cluster = with_two_releases()
    deploy(cluster, "crashes")
    cluster.apply([objects.replace(copy_with(cluster.store.cluster(), feature_level=level), "")])
    deploy(cluster, "runs:1", name="g_other")
    result = "started" if level == AUDIT_ENDING_LEVEL else "ok"
    expected = [f"stack deploy | {result} | release 4; g_other: created with image runs:1"]
    if level == AUDIT_ENDING_LEVEL:
        expected += ["stack deploy | failed | release 4: the update of g_web is still paused"]
    assert last_records(cluster, len(expected)) == expected
    assert not cluster.store.audit.number_by_awaited


def test_removal_of_a_stack_names_no_internal_field() -> None:
    cluster = shop()
    [dataset] = cluster.store.rows(api.Dataset)
    changed = copy_with(dataset)
    changed.last_images.add(service_name="g_db")
    ask(cluster, "RemoveStack", objects.replace(changed, ""), wait_s=0)
    assert last_records(cluster, 1) == ["stack rm | ok | nothing changed"]


def test_ending_is_the_same_on_each_version_of_python():
    # Python 3.11 doesn't know the last character, and 3.15 prints it.
    assert audit_log._drop_new_characters("данные \U0001fae9") == "данные ?"
