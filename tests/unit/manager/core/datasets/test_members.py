"""A volume joins a dataset when a task is assigned. The task's reports then say what it holds."""

import pytest

from swarm import api
from swarm.manager.core.datasets import members, rows
from swarm.manager.core.datasets.mounts import locate_data
from swarm.manager.core.store import Draft
from swarm.model.limits import DATASET_VOLUMES_MAX, VOLUME_USERS_MAX
from swarm.model.messages import copy_with
from tests.support.cores.dataset_rows import (
    container,
    dataset,
    generation,
    mounted,
    replica,
    service,
    stack,
    task,
    user,
    view_of,
    volume,
)

READY, RUNNING = api.TASK_STATE_READY, api.TASK_STATE_RUNNING
IMPORTED = {"name": "data"}


def assign(draft: Draft, node_id: str = "a", **fields) -> api.Task:
    """Give a task on node a its volumes on `node_id`, and return the task."""
    assigned = task(**fields)
    location = locate_data(draft, assigned)
    members.Assignment(draft, location, assigned, node_id, 0, lambda _: False).add_volumes()
    return assigned


def record(row: api.Dataset, reporting: api.Task, *others: api.Task) -> api.Dataset | None:
    """Return the dataset after the report of a task of g_db."""
    draft = view_of(service("data:/d"), row, reporting, *others)
    members.record_status(draft, reporting)
    return draft.get(api.Dataset, row.id)


def test_first_task_records_its_volumes_for_its_stack() -> None:
    spec = service("data:/d", "bound:/b", "/u")
    plain, bound, _ = spec.task.container.mounts
    plain.volume_labels["tier"] = "gold"
    bound.volume_options.update(type="none", o="bind", device="/mnt")
    assigned = assign(draft := view_of(spec))
    (row,) = draft.rows(api.Dataset)
    assert (row.owner, row.node_id, row.generation.origin) == (stack(), "a", "")
    assert [(one.name, one.device, one.labels, one.is_unnamed) for one in row.volumes] == [
        ("bound", "/mnt", {}, False),
        ("data", "", {"tier": "gold"}, False),
        ("g_db.u", "", {}, True),
    ]
    assert [one.target for one in assigned.volumes] == ["", "", "/u"]
    assert {one.generation_id for one in assigned.volumes} == {row.generation.id} != {""}


def test_replicas_own_dataset_belongs_to_its_stack_too() -> None:
    assign(draft := view_of(service("data:/d", replicas=2)), slot=2)
    assert [row.owner for row in draft.rows(api.Dataset)] == [replica(2)]


def test_later_task_changes_only_its_own_entry() -> None:
    spec = service("data:/new")
    spec.task.container.mounts[0].volume_labels["tier"] = "lead"
    facts = {"device": "/mnt", "labels": {"tier": "gold"}, "is_unnamed": True}
    draft = view_of(spec, dataset(volume("data", user("g_web"), user(), **facts)))
    assign(draft, volumes=[mounted()])
    changed = dataset(volume("data", user("g_web"), user(target="/new"), **facts))
    assert draft.get(api.Dataset, "d") == changed


def test_task_lists_a_volume_once_if_it_gets_more() -> None:
    assigned = assign(view_of(service("data:/d", "/u"), dataset()), volumes=[mounted()])
    assert [one.name for one in assigned.volumes] == ["data", "g_db.u"]


@pytest.mark.parametrize(("node_id", "origin"), [("a", "started empty"), ("", "")])
def test_abandoned_dataset_starts_empty_once_it_has_a_node(node_id: str, origin: str) -> None:
    draft = view_of(service("data:/d"), dataset(node_id="", generation=generation("g2", "g1")))
    assign(draft, node_id)
    row = draft.get(api.Dataset, "d")
    assert (row.node_id, row.generation.origin) == (node_id, origin)


@pytest.mark.parametrize(("node_id", "only_task_id"), [("a", "task"), ("b", ""), ("", "")])
def test_evicted_task_cant_take_back_its_new_volume(node_id: str, only_task_id: str) -> None:
    assign(draft := view_of(service("data:/d")), node_id)
    (row,) = draft.rows(api.Dataset)
    assert (row.volumes[0].users[0].only_task_id, bool(row.generation.id)) == (only_task_id, True)


FULL = [volume(str(number)) for number in range(DATASET_VOLUMES_MAX - 1)]


@pytest.mark.parametrize(
    ("mount", "slot", "row", "joins"),
    [
        ("data:/d:ro", 2, dataset(), True),
        ("data:/d:ro", 2, dataset(owner={"name": "g_db"}), True),
        ("data:/d:ro", 2, dataset(volume("data", user("h_db")), owner=stack("h")), False),
        ("data:/d:ro", 2, dataset(*FULL, volume("data")), False),
        ("data:/d", 0, dataset(), False),
        ("/x", 1, dataset(), False),
        ("/x", 2, dataset(volume("data", user(slot=2)), owner=replica(2)), True),
    ],
)
def test_replicas_own_volume_joins_data_that_ties_it(mount, slot, row, joins: bool) -> None:
    draft = view_of(service(mount, "/u", replicas=2 if slot else None), row)
    assert (assign(draft, slot=slot).volumes[-1].dataset_id == "d") == joins


@pytest.mark.parametrize(
    ("mount", "owner", "users", "is_claimed"),
    [
        ("data:/d", IMPORTED, [], True),
        ("data:/d:ro", IMPORTED, [], True),
        ("data:/d", IMPORTED, [user("box", is_container=True)], True),
        ("data:/d", stack("h"), [user("h_removed")], True),
        ("data:/d:ro", stack("h"), [user("h_removed")], False),
        ("data:/d", stack("h"), [user("h_db")], False),
        ("data:/d", {"name": "h", "service": "h_removed", "slot": 1}, [], False),
        ("data:/d", stack(), [], False),
    ],
)
def test_stack_claims_only_data_that_nobody_else_keeps(mount, owner, users, is_claimed) -> None:
    old = dataset(volume("data", *users), owner=owner, backup={"series": "s"})
    assign(draft := view_of(service(mount), service(name="h_db"), container(), old))
    row = draft.get(api.Dataset, "d")
    assert (row.owner, row.backup.series) == ((stack(), "") if is_claimed else (old.owner, "s"))


@pytest.mark.parametrize(
    ("special", "forgotten"),
    [
        ({}, ["reader"]),
        ({3: user("old"), 4: user("older")}, ["old"]),
        ({3: user("old"), 4: user("run", is_container=True)}, ["run"]),
        ({4: user("box", is_container=True)}, ["reader"]),
    ],
)
def test_full_list_of_users_forgets_the_least_important(special, forgotten: list[str]) -> None:
    special = special | {9: user("reader", writes=False)}
    users = [special.get(slot, user("web", slot=slot)) for slot in range(VOLUME_USERS_MAX)]
    specs = service("data:/d"), service(name="web"), service(name="reader"), container()
    assign(draft := view_of(*specs, dataset(volume("data", *users))))
    kept = draft.get(api.Dataset, "d").volumes[0].users
    assert [one.service for one in users if one not in kept] == forgotten


def test_task_isnt_assigned_if_its_dataset_changes_meanwhile(cluster) -> None:
    cluster.propose(lambda draft: draft.create(dataset(generation=generation(incarnation=0))))
    cluster.slow = True
    cluster.create_service("g_db", service("data:/d"))
    cluster.propose(
        lambda draft: draft.replace(copy_with(draft.get(api.Dataset, "d"), node_id="b"))
    )
    assigned = []
    cluster.followers.append(lambda _: assigned.extend(cluster.store.tasks_of_node("a")))
    cluster.deliver()
    cluster.pass_time(5)
    assert (assigned, cluster.spread("g_db")) == ([], {"b": 1})


@pytest.mark.parametrize(
    ("state", "used", "data", "is_created"),
    [
        (api.TASK_STATE_PREPARING, mounted(), [], False),
        (READY, mounted(), [], True),
        (api.TASK_STATE_REMOVE, mounted(), [], False),
        (READY, mounted(generation_id="older"), [], False),
        (READY, mounted("removed"), [], False),
        (READY, mounted(target="/d"), ["data"], True),
        # The image no longer declares this unnamed volume.
        (READY, mounted(target="/d"), [], False),
        (api.TASK_STATE_COMPLETE, mounted(), ["data"], True),
        # An agent with a full disk can't promise that the task has never started.
        (api.TASK_STATE_SHUTDOWN, mounted(), [], False),
    ],
)
def test_volume_exists_once_a_task_has_mounted_it(state, used, data, is_created: bool) -> None:
    row = dataset(volume("data", user(), created=False))
    reporting = task(state=state, volumes=[used], status={"data": data})
    assert record(row, reporting).volumes[0].created == is_created


def test_ended_task_has_used_its_file_server_although_another_volume_is_gone() -> None:
    row = dataset(volume("data", user(), created=False, device=":/export"))
    ended = task(state=api.TASK_STATE_COMPLETE, volumes=[mounted("removed"), mounted()])
    assert record(row, ended).volumes[0].created


def test_report_doesnt_change_an_unconfirmed_generation() -> None:
    row = dataset(volume("data", user(), created=False), generation=generation(incarnation=1))
    assert record(row, task(volumes=[mounted()])) == row


FIRST = user(only_task_id="task")


@pytest.mark.parametrize(
    ("before", "data", "after"),
    [
        (volume("data", FIRST, created=False), [], None),
        (volume("data", FIRST), [], volume("data")),
        (
            volume("data", FIRST, user("web"), created=False),
            [],
            volume("data", user("web"), created=False),
        ),
        (volume("data", FIRST, created=False), ["data"], volume("data", FIRST)),
    ],
)
def test_rejected_task_takes_back_only_an_untouched_volume(before, data, after) -> None:
    status = {"never_started": True, "data": data}
    rejected = task(state=api.TASK_STATE_REJECTED, volumes=[mounted()], status=status)
    assert record(dataset(before), rejected) == (dataset(after) if after else None)


@pytest.mark.parametrize(
    ("copied_ids", "key", "state", "has_run"),
    [
        (["g0"], "g1", RUNNING, True),
        (["g0"], "g1", READY, False),
        (["g0"], "g0", RUNNING, False),
        ([], "g1", RUNNING, False),
    ],
)
def test_copy_has_run_once_a_task_works_on_it(copied_ids, key, state, has_run: bool) -> None:
    row = dataset(generation=generation(copied_ids=copied_ids))
    reporting = task(state=state, volumes=[mounted(generation_id=key)])
    assert record(row, reporting).generation.has_run == has_run


@pytest.mark.parametrize(
    ("reporting", "successors", "has_left"),
    [
        (task(), [], True),
        (task(), [task(id="next", node_id="")], True),
        (task(), [task(id="next")], False),
        (task(state=api.TASK_STATE_STARTING), [], False),
        (task(desired_state=api.TASK_STATE_SHUTDOWN), [], False),
    ],
)
def test_replica_leaves_a_volume_by_running_without_it(reporting, successors, has_left) -> None:
    row = record(dataset(volume("data", user(is_copied=True))), reporting, *successors)
    assert rows.find_volume(row, "data").users == [user(has_left=has_left, is_copied=not has_left)]
