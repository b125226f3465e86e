"""The control API's method for the logs of services and tasks."""

import time
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

from swarm import api
from swarm.manager.agents import Agents
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.api.services.selection import Everything, Selection, select_tasks
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.logs import Backlog, LogBroker
from swarm.manager.older_logs import MissedTasks, OlderLogs
from swarm.model.cluster.features import KEPT_LOGS_LEVEL, advise_upgrade, level_of_cluster
from swarm.model.limits import TIME_NS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.defaults import LOG_DAYS
from swarm.model.text import blank_unprintable, name_all
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.times import fixed_nano


@dataclass
class LogMethods(ControlRequests):
    logs: LogBroker
    agents: Agents

    async def ServiceLogs(
        self, request: api.ServiceLogsRequest, context: CallContext
    ) -> AsyncIterator[api.ServiceLogsResponse]:
        """Stream the tasks' log lines. Unavailable logs produce a warning, not an error."""
        await self.read(context)
        source, options = select_tasks(self.store, request.references), request.options
        source = Everything(self.store) if request.all_services else source
        _check_search(self.store, options.grep)
        tasks = source.tasks()
        backlog = Backlog(tasks, options.follow)
        backlog.positions.resume_from(request.resume_ns_by_task)
        # The lines of one task are in order, so following it needs no separate read of its past.
        is_simple = len(tasks) <= 1 and options.tail < 0 and not options.grep
        is_resumed = bool(request.resume_ns_by_task)
        is_one_read = options.follow and (is_simple or is_resumed or options.tail == 0)
        began_ns = max(request.resume_ns_by_task.values(), default=time.time_ns())
        past = self._read_past(request, source, backlog, is_one_read=is_one_read)
        async with aclosing(past):
            async for answer in past:
                yield answer
        if options.follow:
            has_ended = partial(source.has_ended, options)
            resumed = None if is_one_read and not is_resumed else backlog
            missed = MissedTasks(partial(self._open_older, source), began_ns)
            batches = self.logs.follow_logs(
                source.tasks, options, has_ended, resumed, missed, self._can_follow
            )
            async with aclosing(batches):
                async for batch in batches:
                    answer = _respond(batch, options)
                    answer.notices.extend(_describe_gap(batch.missing_until_ns))
                    yield answer

    async def _read_past(
        self,
        request: api.ServiceLogsRequest,
        source: Selection,
        backlog: Backlog,
        *,
        is_one_read: bool,
    ) -> AsyncGenerator[api.ServiceLogsResponse]:
        """Yield the past lines, and then a response that says which ones are missing."""
        tasks, options = backlog.tasks, copy_with(request.options, follow=False)
        service_ids = () if request.without_older else source.list_services()
        older = OlderLogs(self.agents, self.store, service_ids, tasks, options)
        service_by_task, found = {task.id: task.service_id for task in tasks}, Counter[str]()
        readers = [] if is_one_read else [self.logs.read_logs(tasks, options)]
        # Older lines come last, because they fill up a tail, and because ended tasks may leave the
        # store meanwhile. For a single task they come first, so that we know in time if it needs
        # sorting.
        is_older_last = options.tail > 0 or len(tasks) > 1
        readers.insert(len(readers) if is_older_last else 0, older.read(found))
        is_mixed = len(tasks) > 1 or (options.tail > 0 and older.may_exist)
        for batches in readers:
            async with aclosing(batches):
                async for batch in batches:
                    backlog.record_batch(batch)
                    if options.tail > 0:
                        found.update(service_by_task.get(line.task_id, "") for line in batch.lines)
                    is_mixed |= bool(batch.lines and batch.lines[0].service_id)
                    if batch.lines or batch.error:
                        is_unsorted = request.backlog_first and is_mixed
                        yield _respond(batch, options, is_unsorted=is_unsorted)
        reached = self._nodes_up(tasks) if is_one_read else backlog.answered_node_ids
        unreached = {t.node_id for t in tasks if t.status.state > api.TASK_STATE_ASSIGNED} - reached
        last = api.ServiceLogsResponse(
            warnings=_describe_unreached(self.store, unreached),
            notices=_describe_silent(self.store, older.silent_ids - unreached),
            is_complete=request.backlog_first,
        )
        last.notices.extend(_describe_gap(backlog.missing_until_ns))
        if last.ByteSize():
            yield last

    def _can_follow(self, node_id: str) -> bool:
        # An older manager doesn't say which nodes it has reached.
        has_level = level_of_cluster(self.store.cluster()) >= KEPT_LOGS_LEVEL
        return has_level and self.manager.core.is_up(node_id)

    def _open_older(self, source: Selection, options: api.LogOptions) -> OlderLogs:
        return OlderLogs(self.agents, self.store, source.list_services(), source.tasks(), options)

    def _nodes_up(self, tasks: Iterable[api.Task]) -> set[str]:
        return {task.node_id for task in tasks if self.manager.core.is_up(task.node_id)}


def _check_search(view: View, text: str) -> None:
    if "\n" in text:
        raise InvalidRequest("The text to search for has a line break. Search for one line.")
    if text and level_of_cluster(view.cluster()) < KEPT_LOGS_LEVEL:
        raise FailedPrecondition(
            "Logs can be searched once all nodes are upgraded. "
            + advise_upgrade(view.nodes(), view.cluster())
        )


def _respond(
    batch: api.LogBatch, options: api.LogOptions, *, is_unsorted: bool = False
) -> api.ServiceLogsResponse:
    warnings = [batch.error] if batch.error else []
    return api.ServiceLogsResponse(
        lines=batch.lines,
        warnings=warnings,
        is_unsorted=is_unsorted,
        is_searched=bool(options.grep),
    )


def _describe_unreached(view: View, node_ids: Collection[str]) -> list[str]:
    """Return a warning for each node that ran one of the tasks but didn't respond."""
    warnings = (
        f"The logs of tasks on node {node.description.hostname} are missing, because the node "
        "can't be reached."
        if node is not None
        else "The logs of some tasks are missing, because their node was removed."
        for node in map(view.node, sorted(node_ids))
    )
    return list(dict.fromkeys(warnings))


def _describe_silent(view: View, node_ids: Collection[str]) -> list[str]:
    if not node_ids:
        return []
    nodes = blank_unprintable(name_all("node", sorted(map(view.node_name, node_ids))))
    return [f"Older lines may be missing, because {nodes} can't be reached."]


def _describe_gap(until_ns: int) -> list[str]:
    if not 0 < until_ns < TIME_NS_MAX - NS_PER_SECOND:
        return []
    moment = fixed_nano(until_ns + NS_PER_SECOND).partition(".")[0]
    notice = (
        f"Some lines before {moment}Z are missing. A node keeps logs for {LOG_DAYS} days, and "
        "deletes them earlier if they exceed their size limit."
    )
    return [notice]
