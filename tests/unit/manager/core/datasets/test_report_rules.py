"""The rules by which the leader compares a reported generation with the one that it knows."""

import pytest

from swarm import api
from swarm.manager.core.datasets import reports
from swarm.model.limits import FORKS_MAX
from swarm.model.time.durations import NS_PER_SECOND
from tests.support.cores.dataset_rows import (
    DOWN,
    INCARNATION,
    dataset,
    generation,
    node,
    stack,
    user,
    view_of,
    volume,
)

BEFORE = INCARNATION - 50
FORK = {"id": "g2", "node_id": "b"}


def at(*arguments: str, **fields) -> api.Dataset:
    """Return the dataset with this generation."""
    return dataset(generation=generation(*arguments, **fields))


def ingest(reporting: api.Node, *rows) -> list[api.Dataset]:
    draft = view_of(reporting, *rows)
    reports.ingest_report(draft, reporting)
    return list(draft.rows(api.Dataset))


@pytest.mark.parametrize(
    ("incarnation", "read", "data", "is_first"),
    [
        (0, None, {}, True),
        (0, None, None, False),
        (0, 0, {}, False),
        (5, 0, {"incarnation": 5}, True),
        (5, 0, {}, False),
    ],
)
def test_report_is_read_once_in_each_incarnation(incarnation, read, data, is_first) -> None:
    view = view_of(api.Cluster(id="cluster", incarnation=incarnation))
    reporting = api.Node(reported_incarnation=read, description={"data": data})
    assert reports.has_first_report(view, reporting) == is_first


@pytest.mark.parametrize(
    ("name", "owner", "is_rival"), [("data", "h", True), ("/srv", "g", True), ("/srv", "h", False)]
)
def test_only_folders_may_be_in_two_stacks_datasets(name: str, owner: str, is_rival: bool) -> None:
    reported = dataset(volume(name), id="e", owner=stack(owner))
    assert bool(reports.find_counterpart(view_of(dataset(volume(name))), reported, "b")) == is_rival


def test_ignored_generations_dont_hide_later_ones() -> None:
    unknown = dataset(volume("x"), id="e", generation=generation("g7", is_from_test=True))
    empty = api.Dataset(id="f", owner=stack(), generation=generation("g8"))
    reporting = node("b", unknown, empty, at("g2", "g1", is_from_test=True), at("g3", "g1"))
    assert [row.generation.id for row in ingest(reporting, dataset())] == ["g3"]


@pytest.mark.parametrize("key", ["g1", "g2"])
def test_newer_row_brings_its_owner_and_its_volumes(key: str) -> None:
    newer = dataset(
        volume("new"), owner=stack("h"), generation=generation(key, "g1"), meta={"version": 9}
    )
    (row,) = ingest(node("a", newer), dataset())
    assert (row.owner, row.volumes) == (newer.owner, newer.volumes)


@pytest.mark.parametrize(("down_at_ns", "node_id"), [(5, "b"), (6, "a")])
def test_clone_gets_no_data_if_the_original_dies_later(down_at_ns: int, node_id: str) -> None:
    original = node("a", status=DOWN | {"changed_at_ns": down_at_ns})
    (row,) = ingest(node("b", dataset(), meta={"created_at_ns": 5}), original, dataset())
    assert row.node_id == node_id


@pytest.mark.parametrize(
    ("known", "theirs", "count"),
    [
        ([], at("g2"), 1),
        ([], at("g2", is_retired=True), 0),
        ([FORK], at("g2"), 1),
        ([{"id": f"f{number}"} for number in range(FORKS_MAX)], at("g2"), FORKS_MAX),
    ],
)
def test_living_fork_is_recorded_once_up_to_a_limit(known, theirs, count: int) -> None:
    (row,) = ingest(node("b", theirs), dataset(forks=known))
    assert len(row.forks) == count


@pytest.mark.parametrize(
    ("incarnation", "is_fork"),
    [(BEFORE, False), (BEFORE + 1, True), (BEFORE + 9, False), (INCARNATION, False)],
)
def test_recovery_before_our_last_backup_was_a_copys(incarnation: int, is_fork: bool) -> None:
    ours = at(incarnation=BEFORE)
    ours.backup.last.taken_at_ns = (BEFORE + 9) * NS_PER_SECOND + NS_PER_SECOND // 2
    (row,) = ingest(node("b", at("g2", ancestors=[f"g1.{BEFORE}"], incarnation=incarnation)), ours)
    assert (bool(row.forks), row.node_id) == (is_fork, "a" if is_fork else "b")


@pytest.mark.parametrize(
    ("parents", "others", "is_settled"),
    [
        (["g2", "g1"], [node("b", at("g0"), at("g2"))], True),
        (["g0", "g1"], [node("b", at("g0"), at("g2"))], False),
        (["g2", "g1"], [], False),
    ],
)
def test_descendant_ends_only_forks_that_it_descends_from(parents, others, is_settled) -> None:
    forked = dataset(forks=[FORK, {"id": "g9", "node_id": "removed"}])
    (row,) = ingest(node("a", at("g3", *parents)), forked, *others)
    assert [one.id for one in row.forks] == (["g9"] if is_settled else ["g2", "g9"])


@pytest.mark.parametrize(
    ("member", "home", "forks", "is_confirmed"),
    [
        (volume(), node("a", at()), [], True),
        (volume(), node("a", at()), [FORK], False),
        (volume(), node("a", at(), reported_incarnation=BEFORE), [], False),
        (volume(), node("a", at("g0")), [], False),
        (volume(created=False), node("a"), [], True),
        (volume("/srv", user(), device="/srv"), node("a"), [], True),
    ],
)
def test_generation_is_confirmed_if_its_node_has_its_files(member, home, forks, is_confirmed):
    row = dataset(member, generation=generation(incarnation=BEFORE), forks=forks)
    reports.confirm_dataset(draft := view_of(home, row), row)
    assert (draft.get(api.Dataset, "d").generation.incarnation == INCARNATION) == is_confirmed


def copied(*forks: dict, **fields) -> api.Dataset:
    defaults = {"copied_ids": ["g0"], "has_run": True}
    return dataset(generation=generation("g1", "g0", **defaults | fields), forks=forks)


@pytest.mark.parametrize(
    ("rows", "is_obsolete"),
    [
        ([copied()], True),
        ([copied(FORK)], False),
        ([copied(incarnation=BEFORE)], False),
        # Tasks have used the original in another incarnation, after it was copied.
        ([copied(ancestors=[f"g0.{BEFORE}"])], False),
        ([copied(), api.Transfer(id="backup", dataset_id="d")], True),
        ([copied(), api.Transfer(id="return", dataset_id="d", next_id="g2")], False),
    ],
)
def test_original_is_deleted_only_if_its_copy_is_certain(rows, is_obsolete: bool) -> None:
    view = view_of(node("b", at("g0")), *rows)
    assert list(reports.list_obsolete(view, "b")) == ["g0"] * is_obsolete
    assert not list(reports.list_obsolete(view, "removed"))
