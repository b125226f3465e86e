"""Answer requests for logs from the archive. Errors are raised as an ExceptionGroup."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial

from swarm import api
from swarm.worker.core.machine.log_retention import TaskLog
from swarm.worker.logs.archive import LogArchive
from swarm.worker.logs.batches import query_of, send_lines
from swarm.worker.runtime.driver import LogQuery, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.log_files.reader import LogReader, read_log

# A file's time is coarse, so its last line may be a little newer.
_FILE_TIME_ERROR_NS = 10**9
_SMALL_LOG_BYTES, _LOGS_PER_TURN = 64 << 10, 200

Send = Callable[[api.LogBatch], Awaitable[None]]


async def send_task_log(
    archive: LogArchive, node_id: str, task_id: str, query: LogQuery, send: Send
) -> None:
    """Send one task's lines. With `follow`, continue until the task has ended."""
    try:
        async with archive.use_log(task_id, follow=query.follow) as (folder, has_ended):
            reader = LogReader(folder, query)
            if query.tail != 0 and (until_ns := archive.expired_until_ns(task_id)) > query.since_ns:
                reader.missing_until_ns = until_ns
            await _send_from(reader, has_ended, node_id, task_id, send)
    except (RuntimeFailed, RuntimeRefused, OSError) as error:
        raise ExceptionGroup("the log can't be read", [error]) from None


async def _send_from(
    reader: LogReader, has_ended: Callable[[], bool], node_id: str, task_id: str, send: Send
) -> None:
    said_ns = 0

    async def send_with_gap(batch: api.LogBatch) -> None:
        nonlocal said_ns
        if reader.missing_until_ns != said_ns:
            said_ns = batch.missing_until_ns = reader.missing_until_ns
        if batch.lines or batch.missing_until_ns:
            await send(batch)

    async with aclosing(read_log(reader, has_ended)) as lines:
        await send_lines(lines, node_id, task_id, send_with_gap)
    await send_with_gap(api.LogBatch())


async def send_older_logs(
    archive: LogArchive,
    request: api.OlderLogsRequest,
    send: Callable[[api.OlderLogBatch], Awaitable[None]],
) -> None:
    """Send the lines of the tasks that the managers no longer know, one task after the other."""

    async def send_batch(log: TaskLog, batch: api.LogBatch) -> None:
        await send(
            api.OlderLogBatch(
                service_id=log.service_id, task_id=log.task_id, slot=log.slot, batch=batch
            )
        )

    query, known_ids = query_of(request.options)._replace(follow=False), {*request.known_task_ids}
    logs_by_service: dict[str, list[TaskLog]] = {key: [] for key in request.service_ids}
    for log in await archive.list_logs(logs_by_service):
        is_in_period = log.written_at_ns + _FILE_TIME_ERROR_NS >= query.since_ns
        if log.task_id not in known_ids and log.segments and is_in_period:
            logs_by_service[log.service_id].append(log)
    for service_id, logs in logs_by_service.items():
        if query.grep or query.until_ns:
            logs[:] = await _drop_unmatched(archive, logs, query)
        chosen, is_enough = [(log, query) for log in logs], False
        if query.tail is not None:
            tail = max(0, query.tail - request.found_by_service.get(service_id, 0))
            chosen, is_enough = await _divide_tail(archive, logs, query, tail)
        for log, own_query in chosen:
            # The log may have expired while earlier ones were sent.
            if archive.folder_of(log.task_id).exists():
                await send_task_log(archive, "", log.task_id, own_query, partial(send_batch, log))
        until_ns = archive.deleted_until_ns(service_id)
        if until_ns > query.since_ns and not is_enough:
            batch = api.LogBatch(missing_until_ns=until_ns)
            await send(api.OlderLogBatch(service_id=service_id, batch=batch))


async def _drop_unmatched(
    archive: LogArchive, logs: Sequence[TaskLog], query: LogQuery
) -> list[TaskLog]:
    """Look through the small logs of a frequent job in groups, which is ten times faster."""

    def may_match(log: TaskLog) -> bool:
        reader = LogReader(archive.folder_of(log.task_id), query._replace(tail=None))
        is_settled = log.size_bytes < _SMALL_LOG_BYTES and not archive.is_present(log.task_id)
        return not is_settled or reader.finds_anything()

    kept: list[TaskLog] = []
    for start in range(0, len(logs), _LOGS_PER_TURN):
        kept += await asyncio.to_thread(
            list, filter(may_match, logs[start : start + _LOGS_PER_TURN])
        )
    return kept


async def _divide_tail(
    archive: LogArchive, logs: Sequence[TaskLog], query: LogQuery, tail: int
) -> tuple[list[tuple[TaskLog, LogQuery]], bool]:
    """Return queries for the last lines of the newest logs, and True if these make up the tail."""
    chosen: list[tuple[TaskLog, LogQuery]] = []
    for log in reversed(logs):
        if not tail:
            break
        reader = LogReader(archive.folder_of(log.task_id), query._replace(tail=tail))
        count = await asyncio.to_thread(reader.count_tail)
        if count or reader.missing_until_ns:
            chosen.append((log, reader.query))
        tail -= min(tail, count)
    return chosen[::-1], not tail
