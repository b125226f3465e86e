"""Tests for how the Stats call selects tasks and polls their nodes."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm import api
from swarm.manager.agents import Agents, Usages
from swarm.manager.api.services.tasks import TaskMethods
from swarm.manager.core.store import Draft, Store


class Channel:
    """A fake channel to a node that runs one task."""

    def __init__(self, address: str, node_id: str) -> None:
        pass

    def unary_unary(self, *_: object, **__: object) -> Callable[..., Any]:
        async def call(*_: object, **__: object) -> api.MeasureResponse:
            await asyncio.sleep(0)
            return api.MeasureResponse(tasks=[api.TaskUsage()])

        return call

    async def close(self) -> None:
        pass


async def test_stats_open_channels_to_many_nodes_in_batches() -> None:
    """Opening channels to all nodes at the same time would block Raft."""
    opened = 0

    def open_channel(address: str, node_id: str) -> Any:
        nonlocal opened
        opened += 1
        return Channel(address, node_id)

    nodes = [api.Node(id=f"n{number}") for number in range(2000)]
    for node in nodes:
        node.status.state = api.NODE_STATE_READY
        node.description.images.address = f"{node.id}:1"
    manager = cast("Any", SimpleNamespace(store=SimpleNamespace(nodes=lambda: nodes)))
    answers = Usages(Agents(manager, open_channel)).follow(lambda: None)
    asking = asyncio.ensure_future(anext(answers))
    most = 0
    while not asking.done():
        before = opened
        await asyncio.sleep(0)
        most = max(most, opened - before)
    assert {usage.node_id for usage in asking.result()} == {node.id for node in nodes}
    assert most <= 100
    await answers.aclose()


class Running:
    async def follow(self, tasks_now: Callable[[], Sequence[api.Task]]) -> AsyncIterator[Any]:
        while True:
            yield [api.TaskUsage(task_id=task.id) for task in tasks_now()]


async def test_stats_follow_a_replica_to_its_next_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With --update-order start-first, two tasks are briefly named web.1."""
    store = Draft(Store())

    def run(task_id: str) -> None:
        status = api.TaskStatus(state=api.TASK_STATE_RUNNING)
        task = api.Task(id=task_id, service_id="s1", service_name="web", slot=1, status=status)
        task.node_id = "n1"
        task.desired_state = api.TASK_STATE_RUNNING
        store.create(task)

    async def no_read(_: object) -> None:
        pass

    store.create(api.Service(id="s1", name="web"))
    run("t1")
    nothing = cast("Any", None)
    manager = cast("Any", SimpleNamespace(store=store))
    methods = TaskMethods(manager, nothing, cast("Any", Running()))
    monkeypatch.setattr(methods, "read", no_read)
    answers = methods.Stats(api.StatsRequest(references=["web.1", "t1", "web.1"]), nothing)
    assert [usage.task_id for usage in (await anext(answers)).tasks] == ["t1"]
    run("t2")
    assert {usage.task_id for usage in (await anext(answers)).tasks} == {"t1", "t2"}
