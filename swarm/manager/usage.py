"""Polls the nodes once a second for their tasks' resource usage while a client is watching."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence

import grpc.aio

from swarm import api
from swarm.api.v1.usage_pb2_grpc import TaskNodeStub
from swarm.manager.agents import Agents

_PERIOD_S = 1.0
# A node that takes longer to answer is left out of the current sample.
_ANSWER_S = 2.0
# Concurrent calls are limited so that they don't starve Raft on the event loop.
_ASKED_AT_ONCE = 100


class Usages:
    def __init__(self, agents: Agents) -> None:
        self._agents = agents

    async def follow(
        self, tasks_now: Callable[[], Sequence[api.Task] | None]
    ) -> AsyncGenerator[list[api.TaskUsage], None]:
        """Yield usage samples forever. If `tasks_now` returns None, sample all running tasks."""
        channels: dict[tuple[str, str], grpc.aio.Channel] = {}
        clock = asyncio.get_running_loop().time
        turns = asyncio.Semaphore(_ASKED_AT_ONCE)

        async def ask(place: tuple[str, str], task_ids: list[str]) -> list[api.TaskUsage]:
            async with turns:
                if place not in channels:
                    channels[place] = self._agents.open_channel(*place)
                return await _ask(channels[place], place[1], task_ids)

        try:
            while True:
                began = clock()
                wanted = self._by_node(tasks_now())
                for place in channels.keys() - wanted.keys():
                    await channels.pop(place).close()
                answers = await asyncio.gather(*(ask(*one) for one in wanted.items()))
                yield [usage for answer in answers for usage in answer]
                await asyncio.sleep(began + _PERIOD_S - clock())
        finally:
            for channel in channels.values():
                await channel.close()

    def _by_node(self, tasks: Iterable[api.Task] | None) -> Mapping[tuple[str, str], list[str]]:
        """Group task ids by the address and id of their node. An empty list means all tasks."""
        places = {node_id: (at, node_id) for node_id, at in self._agents.addresses().items()}
        if tasks is None:
            return {place: [] for place in places.values()}
        wanted: dict[tuple[str, str], list[str]] = {}
        for task in tasks:
            if task.node_id in places:
                wanted.setdefault(places[task.node_id], []).append(task.id)
        return wanted


async def _ask(channel: grpc.aio.Channel, node_id: str, task_ids: list[str]) -> list[api.TaskUsage]:
    try:
        request = api.MeasureRequest(task_ids=task_ids)
        answer = await TaskNodeStub(channel).Measure(request, timeout=_ANSWER_S)
    except grpc.aio.AioRpcError:
        return []
    for usage in answer.tasks:
        usage.node_id = node_id
    return list(answer.tasks)
