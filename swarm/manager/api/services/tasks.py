"""Control API methods for tasks and their resource usage."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from typing import TypeVar

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.manager.agents import Usages
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.api.calls.short_specs import shorten_spec
from swarm.manager.api.calls.views import task_view
from swarm.manager.api.services.selection import select_tasks
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import View
from swarm.model.limits import (
    LISTED_LABELS_BYTES_MAX,
    LISTED_SPECS_BYTES_MAX,
    LISTED_TASK_BYTES_MIN,
)
from swarm.model.services.tasks import has_process

_T = TypeVar("_T")


@dataclass
class TaskMethods(ControlRequests):
    usages: Usages

    async def GetTask(
        self, request: api.GetTaskRequest, context: CallContext
    ) -> api.GetTaskResponse:
        await self.read(context)
        found = resolve.task(self.store, request.reference)
        return api.GetTaskResponse(task=task_view(found, self.store))

    async def ListTasks(
        self, request: api.ListTasksRequest, context: CallContext
    ) -> api.ListTasksResponse:
        await self.read(context)
        store = self.store
        answer = api.ListTasksResponse()
        tasks = list(self._filter_tasks(request))
        short_specs: dict[tuple[str, int], api.ServiceSpec] = {}
        if request.short_specs:
            short_specs = await _shorten_specs(tasks, store)
        else:
            _check_list_size(tasks, store)
        async for task in cooperative_iter(tasks):
            short_spec = short_specs.get((task.service_id, task.revision))
            answer.tasks.append(task_view(task, store, short_spec))
        return answer

    async def Stats(
        self, request: api.StatsRequest, context: CallContext
    ) -> AsyncIterator[api.StatsResponse]:
        await self.read(context)
        references = request.references
        select_tasks(self.store, references)

        def running() -> list[api.Task] | None:
            """Return the running tasks that were requested, or None to measure all tasks."""
            found = filter(has_process, select_tasks(self.store, references).tasks())
            return list(found) if references else None

        async with aclosing(self.usages.follow(running)) as usages:
            async for tasks in _until_gone(usages):
                yield api.StatsResponse(tasks=tasks)

    def _filter_tasks(self, request: api.ListTasksRequest) -> Iterable[api.Task]:
        store = self.store
        services, nodes = dict.fromkeys(request.service_ids), dict.fromkeys(request.node_ids)
        if services:
            found = (task for service_id in services for task in store.tasks_of_service(service_id))
            return (task for task in found if not nodes or task.node_id in nodes)
        if nodes:
            return (task for node_id in nodes for task in store.tasks_of_node(node_id))
        return store.tasks()


async def _shorten_specs(
    tasks: Collection[api.Task], view: View
) -> dict[tuple[str, int], api.ServiceSpec]:
    """Return the spec to show for each service id and revision. More copies get less room each."""
    copies = Counter((task.service_id, task.revision) for task in tasks)
    specs: dict[tuple[str, int], api.ServiceSpec] = {}
    async for revision, count in cooperative_iter(copies.items()):
        if (spec := view.spec(*revision)) is not None:
            room = max(LISTED_TASK_BYTES_MIN, LISTED_LABELS_BYTES_MAX // count)
            specs[revision] = shorten_spec(spec, min(room, LISTED_SPECS_BYTES_MAX // len(tasks)))
            if specs[revision] is not spec:
                await asyncio.sleep(0)  # Thousands of labels take milliseconds.
    return specs


def _check_list_size(tasks: Iterable[api.Task], view: View) -> None:
    """Raise InvalidRequest if the tasks' copies of their specs would take too much memory."""
    copies = Counter((task.service_id, task.revision) for task in tasks)
    size = sum(
        count * spec.ByteSize()
        for revision, count in copies.items()
        if (spec := view.spec(*revision)) is not None
    )
    if size > LISTED_SPECS_BYTES_MAX:
        raise InvalidRequest(
            f"The list of tasks is too large ({size >> 20} MiB). List the tasks of one service or "
            "one node."
        )


async def _until_gone(answers: AsyncIterator[_T]) -> AsyncIterator[_T]:
    """Pass the responses through, and end the stream normally if the service is removed."""
    try:
        async for answer in answers:
            yield answer
    except InvalidRequest:
        return
