"""Tests that references resolve by id first, then by name, then by id prefix."""

from collections.abc import Callable

import pytest

from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import Draft, Store


@pytest.fixture
def view() -> Draft:
    draft = Draft(Store())
    for key, hostname in (("abc1", "one"), ("abd2", "twin"), ("xyz3", "twin"), ("twin0", "b")):
        draft.create(api.Node(id=key, description=api.NodeDescription(hostname=hostname)))
    draft.create(api.Service(id="s1", name="web.app"))
    draft.create(api.Service(id="s2", name="s1x"))
    for key, slot, node, desired in (
        ("t1", 1, "", 640),
        ("t2", 1, "", 512),
        ("t3", 2, "", 512),
        ("t4", 2, "", 512),
        ("t5", 0, "abc1", 512),
    ):
        draft.create(
            api.Task(
                id=key,
                service_id="s1",
                service_name="web.app",
                slot=slot,
                node_id=node,
                desired_state=desired,
            )
        )
    return draft


@pytest.mark.parametrize(
    ("find", "reference", "key"),
    [
        (resolve.node, "abc1", "abc1"),
        (resolve.node, "one", "abc1"),
        (resolve.node, "abd", "abd2"),
        (resolve.node, "x", "xyz3"),
        (resolve.service, "web.app", "s1"),
        (resolve.service, "s1x", "s2"),
        (resolve.service, "s1", "s1"),
        (resolve.task, "t3", "t3"),
        (resolve.task, "web.app.1", "t2"),
        (resolve.task, "web.app.1.t1", "t1"),
        (resolve.task, "web.app.abc1", "t5"),
    ],
)
def test_found(view: Draft, find: Callable[..., object], reference: str, key: str) -> None:
    assert find(view, reference).id == key  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("find", "reference", "message", "code"),
    [
        (resolve.node, "zz", "node zz not found", ErrorCode.NOT_FOUND),
        (resolve.service, "web", "service web not found", ErrorCode.NOT_FOUND),
        (resolve.task, "other.1.t1", "task other.1.t1 not found", ErrorCode.NOT_FOUND),
        (resolve.task, "web.app.9", "task web.app.9 not found", ErrorCode.NOT_FOUND),
        (
            resolve.node,
            "twin",
            "node twin is ambiguous (2 matches found based on name). Use the id.",
            ErrorCode.INVALID,
        ),
        (
            resolve.node,
            "ab",
            "node ab is ambiguous (2 matches found based on ID prefix). Use the id.",
            ErrorCode.INVALID,
        ),
        (
            resolve.task,
            "web.app.2",
            "task web.app.2 is ambiguous (2 matches found based on name). Use the id.",
            ErrorCode.INVALID,
        ),
        (
            resolve.service,
            "",
            "No service given. Give its id, its name, or the beginning of its id.",
            ErrorCode.INVALID,
        ),
    ],
)
def test_not_found(
    view: Draft, find: Callable[..., object], reference: str, message: str, code: ErrorCode
) -> None:
    with pytest.raises(InvalidRequest) as refused:
        find(view, reference)
    assert (refused.value.message, refused.value.code) == (message, code)


def test_name_cannot_shadow_the_id_of_another_service(view: Draft) -> None:
    view.create(api.Service(id="s3", name="s1"))
    assert resolve.service(view, "s1").id == "s1"


def test_several_references_find_each_object_once(view: Draft) -> None:
    view.create(api.Service(id="s3", name="web.app.1"))
    view.create(api.Task(id="t6", service_id="s1", slot=3, desired_state=api.TASK_STATE_SHUTDOWN))
    found = resolve.services_or_tasks(view, ["web.app.1", "web.app.2", "t3", "web.app.3", "s2"])
    assert [row.id for row in found] == ["s3", "t3", "t4", "t6", "s2"]


def test_slot_with_too_many_digits_for_python_is_not_found(view: Draft) -> None:
    assert not resolve.tasks_named(view, "web.app." + "9" * 5000)
