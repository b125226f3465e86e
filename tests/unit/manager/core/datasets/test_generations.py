"""A task uses only the generation that is in force, and only while no transfer needs it."""

import pytest

from swarm import api
from swarm.manager.core.datasets import generations
from tests.support.cores.dataset_rows import (
    DOWN,
    INCARNATION,
    dataset,
    generation,
    mounted,
    node,
    replica,
    task,
    user,
    view_of,
    volume,
)

PAUSED = {"availability": api.NODE_AVAILABILITY_PAUSE}
DRAINED = {"availability": api.NODE_AVAILABILITY_DRAIN}
MOVING = DRAINED | {"drain": {"move_volumes": True}}


def transfer(kind: int = api.TRANSFER_KIND_MOVE, **fields) -> api.Transfer:
    return api.Transfer(id="t", kind=kind, dataset_id="d", **fields)


def stopped(**fields) -> api.Transfer:
    """Return a transfer that has stopped the tasks, and has ended."""
    defaults = {"node_id": "a", "to_node_id": "b", "phase": api.TRANSFER_PHASE_DONE}
    return transfer(stops_tasks=True, **defaults | fields)


def test_ids_depend_on_the_clusters_secret() -> None:
    clusters = (api.Cluster(id="cluster", secrets={"root_key_pem": key}) for key in (b"x", b"y"))
    assert len({generations.derive_id(view_of(one), "seed") for one in clusters}) == 2


def test_generation_descends_from_each_parents_line() -> None:
    parents = [api.Generation(), generation("g2", "g1"), generation("g3", "g1")]
    begun = generations.begin_generation(view_of(), "g4", parents, "", 0)
    assert begun == generation("g4", "g1", "g2", "g3")


def test_abandoned_dataset_keeps_its_volumes_but_no_device() -> None:
    lost = dataset(volume("/srv", user(), device="/srv"), volume("data", user()))
    empty = dataset(volume("data", user(), created=False), generation=generation("g2", "g1"))
    empty.node_id = ""
    empty.meta.SetInParent()
    assert generations.without_data(view_of(), lost, "g2", 0) == empty


@pytest.mark.parametrize(
    ("row", "rows", "doubt"),
    [
        (dataset(generation=generation(is_retired=True)), [], "the newest volume data is no"),
        (dataset(generation=generation(incarnation=1)), [], "the newest volume data is no"),
        (dataset(generation=generation(incarnation=1), node_id="removed"), [], ""),
        (
            dataset(generation=generation(incarnation=1)),
            [node("a", status=DOWN, reported_incarnation=INCARNATION - 1)],
            "",
        ),
    ],
)
def test_data_is_called_missing_only_if_its_node_reported(row, rows, doubt: str) -> None:
    text = generations.describe_doubt(view_of(row, *rows), row)
    assert text.partition(" longer on a")[0] == doubt


@pytest.mark.parametrize(
    ("rows", "reason"),
    [
        ([dataset()], ""),
        ([], "its volume data was removed"),
        ([dataset(volume("other"))], "its volume data was removed"),
        ([dataset(generation=generation("g2"))], "its volume data was replaced"),
    ],
)
def test_task_is_outdated_if_any_of_its_volumes_is(rows, reason: str) -> None:
    reader = task(volumes=[api.TaskVolume(name="absent"), mounted()])
    assert generations.why_outdated(view_of(*rows), reader) == reason


@pytest.mark.parametrize("kind", [api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE])
def test_backup_doesnt_keep_tasks_off_unplaced_data(kind: int) -> None:
    row = dataset(node_id="")
    lock = generations.find_lock(view_of(row, transfer(kind)), row)
    assert (lock is None) == (kind == api.TRANSFER_KIND_BACKUP)


@pytest.mark.parametrize(
    ("spec", "row", "last", "may_return"),
    [
        (MOVING, dataset(), transfer(), True),
        (MOVING, dataset(node_id="b"), transfer(), False),
        (MOVING, dataset(owner=replica(0)), transfer(), False),
        (PAUSED, dataset(), stopped(error="failed"), True),
        (PAUSED, dataset(), stopped(to_node_id="a"), True),
        (PAUSED, dataset(), stopped(), False),
        (PAUSED, dataset(), stopped(error="failed", node_id="b"), False),
        (DRAINED, dataset(), stopped(error="failed"), False),
    ],
)
def test_closed_node_takes_back_only_tasks_that_it_kept(spec, row, last, may_return) -> None:
    closed = node("a", spec=spec)
    assert generations.may_return(view_of(row, last, closed), [row], closed) == may_return
