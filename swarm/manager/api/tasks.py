"""Control API methods for tasks, their logs and their resource usage."""

from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import TypeVar

from swarm import api
from swarm.manager.agents import Usages
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests, cooperative_iter
from swarm.manager.api.views import task_view
from swarm.manager.core.store import View
from swarm.manager.core.validate import InvalidRequest, resolve
from swarm.manager.logs import LogBroker
from swarm.model.restart import has_run
from swarm.model.tasks import is_terminal

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class _LogSource:
    """The ids of the services and tasks to read logs from. Unlike names, ids are never reused."""

    store: View
    service_ids: list[str] = field(default_factory=list[str])
    task_ids: list[str] = field(default_factory=list[str])

    def tasks(self) -> list[api.Task]:
        """Return the tasks that can have logs, which excludes unscheduled and rejected tasks."""
        found = [self.store.task(task_id) for task_id in self.task_ids]
        for service_id in self.service_ids:
            found += self.store.tasks_of_service(service_id)
        return [
            task
            for task in found
            if task is not None and task.node_id and task.status.state != api.TASK_STATE_REJECTED
        ]

    def has_ended(self, until_stopped: bool) -> bool:
        """Return True if the selected services and tasks have finished producing logs."""
        tasks = map(self.store.task, self.task_ids)
        return all(task is None or is_terminal(task) for task in tasks) and all(
            self._service_has_ended(service_id, until_stopped) for service_id in self.service_ids
        )

    def _service_has_ended(self, service_id: str, until_stopped: bool) -> bool:
        service = self.store.service(service_id)
        spec = self.store.spec(service_id, service.revision) if service is not None else None
        if service is None or spec is None:
            return True
        is_stopped = spec.HasField("replicated") and not spec.replicated.replicas
        return (until_stopped or not is_stopped) and has_run(
            service, spec, self.store.tasks_of_service(service_id)
        )


@dataclass
class TaskMethods(ControlRequests):
    logs: LogBroker
    usages: Usages

    async def GetTask(self, request: api.GetTaskRequest, context: Context) -> api.GetTaskResponse:
        await self.read(context)
        found = resolve.task(self.store, request.reference)
        return api.GetTaskResponse(task=task_view(found, self.store))

    async def ListTasks(
        self, request: api.ListTasksRequest, context: Context
    ) -> api.ListTasksResponse:
        await self.read(context)
        store = self.store
        answer = api.ListTasksResponse()
        async for task in cooperative_iter(self._filter_tasks(request)):
            answer.tasks.append(task_view(task, store))
        return answer

    async def ServiceLogs(
        self, request: api.ServiceLogsRequest, context: Context
    ) -> AsyncIterator[api.ServiceLogsResponse]:
        """Stream the tasks' log lines. Unavailable logs produce a warning, not an error."""
        await self.read(context)
        source = self._log_source(request.references)
        options = request.options
        tasks = source.tasks()
        batches = (
            self.logs.follow_logs(
                source.tasks, options, lambda: source.has_ended(options.until_stopped)
            )
            if options.follow
            else self.logs.read_logs(tasks, options)
        )
        if options.follow and (warnings := self._missing_logs(tasks, self._nodes_up(tasks))):
            yield api.ServiceLogsResponse(warnings=warnings)
        answered: set[str] = set()
        async with aclosing(batches):
            async for batch in batches:
                if batch.done and batch.node_id:
                    answered.add(batch.node_id)
                warnings = [batch.error] if batch.error else []
                if batch.lines or warnings:
                    yield api.ServiceLogsResponse(lines=batch.lines, warnings=warnings)
        if not options.follow and (warnings := self._missing_logs(tasks, answered)):
            yield api.ServiceLogsResponse(warnings=warnings)

    async def Stats(
        self, request: api.StatsRequest, context: Context
    ) -> AsyncIterator[api.StatsResponse]:
        await self.read(context)
        references = request.references
        self._resolve_tasks(references)

        def running() -> list[api.Task] | None:
            """Return the running tasks that were requested, or None to measure all tasks."""
            found = {task.id: task for task in self._resolve_tasks(references) if _is_running(task)}
            return list(found.values()) if references else None

        async with aclosing(self.usages.follow(running)) as usages:
            async for tasks in _until_gone(usages):
                yield api.StatsResponse(tasks=tasks)

    def _filter_tasks(self, request: api.ListTasksRequest) -> Iterable[api.Task]:
        store = self.store
        services, nodes = set(request.service_ids), set(request.node_ids)
        if services:
            found = (task for sid in request.service_ids for task in store.tasks_of_service(sid))
            return (task for task in found if not nodes or task.node_id in nodes)
        if nodes:
            return (task for nid in request.node_ids for task in store.tasks_of_node(nid))
        return store.tasks()

    def _log_source(self, references: Iterable[str]) -> "_LogSource":
        """Resolve service and task references. Raise InvalidRequest for an unknown one."""
        store = self.store
        source = _LogSource(store)
        for reference in references:
            try:
                source.service_ids.append(resolve.service(store, reference).id)
            except InvalidRequest:
                source.task_ids.extend(task.id for task in self._resolve_tasks([reference]))
        return source

    def _resolve_tasks(self, references: Iterable[str]) -> list[api.Task]:
        """Return the referenced tasks, expanding each service to all of its tasks."""
        store = self.store
        tasks: list[api.Task] = []
        for reference in references:
            try:
                tasks.extend(store.tasks_of_service(resolve.service(store, reference).id))
            except InvalidRequest as no_service:
                try:
                    # A name can match two tasks while one is replacing the other.
                    named = resolve.tasks_named(store, reference)
                    tasks.extend(named or [resolve.task(store, reference)])
                except InvalidRequest:
                    raise no_service from None
        return tasks

    def _nodes_up(self, tasks: Iterable[api.Task]) -> set[str]:
        return {task.node_id for task in tasks if self.manager.core.is_up(task.node_id)}

    def _missing_logs(self, tasks: Iterable[api.Task], answered: Collection[str]) -> list[str]:
        """Return a warning for each node that ran one of the tasks but didn't respond."""
        ran = {task.node_id for task in tasks if task.status.state > api.TASK_STATE_ASSIGNED}
        nodes = [(node_id, self.store.node(node_id)) for node_id in sorted(ran)]
        return [
            "The logs of tasks on node "
            f"{(node.description.hostname if node is not None else node_id)} are missing, "
            "because the node can't be reached."
            for node_id, node in nodes
            if node_id not in answered
        ]


def _is_running(task: api.Task) -> bool:
    return api.TASK_STATE_STARTING <= task.status.state <= api.TASK_STATE_RUNNING


async def _until_gone(answers: AsyncIterator[_T]) -> AsyncIterator[_T]:
    """Pass the responses through, and end the stream normally if the service is removed."""
    try:
        async for answer in answers:
            yield answer
    except InvalidRequest:
        return
