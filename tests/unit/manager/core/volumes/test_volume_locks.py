"""Where tasks may start before, during and after a transfer of their data."""

import pytest

from swarm import api
from tests.support.cores.placement import (
    DRAIN,
    crash,
    mounting,
    on,
    spread_of,
    start,
    stop_and_start,
    with_volume,
)
from tests.support.cores.transfers import answer, begin, drain_with_volumes, list_steps, work

PAUSED = api.NodeSpec(availability=api.NODE_AVAILABILITY_PAUSE)


def set_spec(cluster, node: str, spec: api.NodeSpec) -> None:
    cluster.change_node(node, lambda row: row.spec.CopyFrom(spec))


def fail_move(cluster, action: str) -> None:
    begin(cluster, "move", to_node="b")
    work(cluster, until=action)
    answer(cluster, *list_steps(cluster)[action], error="The disk is full.")
    work(cluster)


@pytest.mark.parametrize(("source", "node"), [("data", "a"), ("/srv/db", "")])
def test_task_restarts_while_a_drain_has_yet_to_move_it(cluster, source: str, node: str) -> None:
    cluster.unnamed_data["db"] = ["/srv/db"]
    start(cluster, "db", with_volume(cluster, source))
    drain_with_volumes(cluster, "a")
    stop_and_start(cluster, "db")
    assert cluster.spread("db") == {node: 1}
    assert "a" not in spread_of(cluster, "agent", with_volume(cluster, source, replicas=None))
    cluster.say_goodbye("a")
    cluster.create_service("second", with_volume(cluster, source))
    assert [task.node_id for task in cluster.tasks("second")] == [""]


def test_draining_node_takes_no_task_without_data_there(cluster) -> None:
    start(cluster, "reader", mounting(cluster, "data:ro", placement=on("a")))
    drain_with_volumes(cluster, "a")
    assert "a" not in spread_of(cluster, "db", mounting(cluster, "data", "wal"))
    assert not cluster.failures


@pytest.mark.parametrize(
    ("action", "spec", "node"),
    [
        ("install", PAUSED, "a"),
        ("fetch_images", PAUSED, ""),
        ("install", api.NodeSpec(availability=DRAIN), ""),
        (
            "install",
            api.NodeSpec(availability=DRAIN, drain={"max_unavailable": 1}),
            "a",
        ),
        (
            "install",
            api.NodeSpec(availability=DRAIN, drain={"stop_stateful": True}),
            "",
        ),
    ],
)
def test_failed_move_returns_only_tasks_that_would_run(cluster, action, spec, node) -> None:
    start(cluster, "db", with_volume(cluster))
    fail_move(cluster, action)
    set_spec(cluster, "a", spec)
    stop_and_start(cluster, "db")
    assert cluster.spread("db") == {node: 1}


def test_failed_move_doesnt_open_a_later_home_of_the_data(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    fail_move(cluster, "install")
    for node in "cbc":
        begin(cluster, "move", to_node=node)
        work(cluster)
    set_spec(cluster, "c", PAUSED)
    crash(cluster, "db")
    assert cluster.spread("db") == {"": 1}


def test_no_task_creates_a_volume_that_is_being_installed(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    begin(cluster, "copy", as_name="new")
    work(cluster, until="install")
    cluster.create_service("app", with_volume(cluster, "new", placement=on("a")))
    assert [task.node_id for task in cluster.tasks("app")] == [""]
    work(cluster)
    assert cluster.spread("app") == {"a": 1}
