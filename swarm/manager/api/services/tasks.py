"""Control API methods for tasks, their logs and their resource usage."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.manager.agents import Usages
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.api.calls.short_specs import shorten_spec
from swarm.manager.api.calls.views import task_view
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.logs import Backlog, LogBroker
from swarm.model.limits import (
    LISTED_LABELS_BYTES_MAX,
    LISTED_SPECS_BYTES_MAX,
    LISTED_TASK_BYTES_MIN,
)
from swarm.model.messages import copy_with
from swarm.model.services.restart import has_run
from swarm.model.services.tasks import has_process, is_terminal

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class _Selection:
    """The ids of the requested services and tasks. Unlike names, ids are never reused."""

    store: View
    service_ids: Collection[str]
    task_ids: Collection[str]

    def tasks(self) -> list[api.Task]:
        """Return the tasks that can have logs or usage. Unscheduled and rejected tasks can't."""
        found = {task_id: self.store.task(task_id) for task_id in self.task_ids}
        for service_id in self.service_ids:
            found |= {task.id: task for task in self.store.tasks_of_service(service_id)}
        return [
            task
            for task in found.values()
            if task is not None and task.node_id and task.status.state != api.TASK_STATE_REJECTED
        ]

    def has_ended(self, options: api.LogOptions) -> bool:
        """Return True if the selected services and tasks have finished producing logs."""
        tasks = map(self.store.task, self.task_ids)
        return all(task is None or is_terminal(task) for task in tasks) and all(
            self._service_has_ended(service_id, options) for service_id in self.service_ids
        )

    def _service_has_ended(self, service_id: str, options: api.LogOptions) -> bool:
        service = self.store.service(service_id)
        spec = self.store.spec(service_id, service.revision) if service is not None else None
        if service is None or spec is None:
            return True
        is_stopped = spec.HasField("replicated") and not spec.replicated.replicas
        if options.until_removed or (is_stopped and not options.until_stopped):
            return False
        return has_run(service, spec, self.store.tasks_of_service(service_id))


@dataclass
class TaskMethods(ControlRequests):
    logs: LogBroker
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

    async def ServiceLogs(
        self, request: api.ServiceLogsRequest, context: CallContext
    ) -> AsyncIterator[api.ServiceLogsResponse]:
        """Stream the tasks' log lines. Unavailable logs produce a warning, not an error."""
        await self.read(context)
        source = self._select_tasks(request.references)
        options = request.options
        tasks = source.tasks()
        is_unsorted = request.backlog_first and len(tasks) > 1 and options.tail != 0
        backlog = None
        if is_unsorted or not options.follow:
            backlog = Backlog(tasks, options.follow)
            batches = self.logs.read_logs(tasks, copy_with(options, follow=False))
            async with aclosing(batches):
                async for batch in batches:
                    backlog.record_batch(batch)
                    if batch.lines or batch.error:
                        yield _log_response(batch, is_unsorted=is_unsorted)
        reached = self._nodes_up(tasks) if backlog is None else backlog.answered_node_ids
        if (warnings := self._missing_logs(tasks, reached)) or is_unsorted:
            yield api.ServiceLogsResponse(warnings=warnings)
        if options.follow:
            has_ended = partial(source.has_ended, options)
            batches = self.logs.follow_logs(source.tasks, options, has_ended, backlog)
            async with aclosing(batches):
                async for batch in batches:
                    yield _log_response(batch)

    async def Stats(
        self, request: api.StatsRequest, context: CallContext
    ) -> AsyncIterator[api.StatsResponse]:
        await self.read(context)
        references = request.references
        self._select_tasks(references)

        def running() -> list[api.Task] | None:
            """Return the running tasks that were requested, or None to measure all tasks."""
            found = filter(has_process, self._select_tasks(references).tasks())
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

    def _select_tasks(self, references: Iterable[str]) -> _Selection:
        """Resolve service and task references. Raise InvalidRequest for an unknown one."""
        rows = resolve.services_or_tasks(self.store, references)
        service_ids = [row.id for row in rows if isinstance(row, api.Service)]
        task_ids = [row.id for row in rows if isinstance(row, api.Task)]
        return _Selection(self.store, service_ids, task_ids)

    def _nodes_up(self, tasks: Iterable[api.Task]) -> set[str]:
        return {task.node_id for task in tasks if self.manager.core.is_up(task.node_id)}

    def _missing_logs(self, tasks: Iterable[api.Task], answered: Collection[str]) -> list[str]:
        """Return a warning for each node that ran one of the tasks but didn't respond."""
        ran = {task.node_id for task in tasks if task.status.state > api.TASK_STATE_ASSIGNED}
        nodes = [self.store.node(node_id) for node_id in sorted(ran.difference(answered))]
        warnings = (
            f"The logs of tasks on node {node.description.hostname} are missing, because the node "
            "can't be reached."
            if node is not None
            else "The logs of some tasks are missing, because their node was removed."
            for node in nodes
        )
        return list(dict.fromkeys(warnings))


def _log_response(batch: api.LogBatch, *, is_unsorted: bool = False) -> api.ServiceLogsResponse:
    warnings = [batch.error] if batch.error else []
    return api.ServiceLogsResponse(lines=batch.lines, warnings=warnings, is_unsorted=is_unsorted)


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
