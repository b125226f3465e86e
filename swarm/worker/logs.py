"""Read a task's log and send it to a manager in batches."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from swarm import api
from swarm.worker.runtime import port
from swarm.worker.runtime.line_joiner import LineJoiner

BATCH_LINES = 500
BATCH_BYTES = 256 * 1024
LINES_WAITING = 1000
BYTES_WAITING = 4 * 1024 * 1024
# Wait this long for the rest of a partial line, so that other tasks' output doesn't appear in the
# middle of the line.
UNFINISHED_S = 2.0


class _LineQueue(asyncio.Queue[port.LogLine | None]):
    """A queue of log lines, bounded by count and by bytes. None marks the end of the log."""

    def __init__(self) -> None:
        super().__init__(LINES_WAITING)
        self._bytes = 0

    def full(self) -> bool:
        return self._bytes >= BYTES_WAITING or super().full()

    def _put(self, item: port.LogLine | None) -> None:
        super()._put(item)
        self._bytes += len(item.data) if item is not None else 0

    def _get(self) -> port.LogLine | None:
        item = super()._get()
        self._bytes -= len(item.data) if item is not None else 0
        return item


async def send_logs(
    runtime: port.Runtime,
    node_id: str,
    task_id: str,
    subscription_id: str,
    options: api.LogOptions,
    send: Callable[[api.LogBatch], Awaitable[None]],
) -> None:
    """Send a task's log in batches, reading only as fast as `send` accepts them.

    With `options.follow`, continue until the task exits. Errors from the runtime or from `send` are
    raised as an ExceptionGroup.
    """
    lines, joiner = _LineQueue(), LineJoiner()
    async with asyncio.TaskGroup() as group:
        group.create_task(_read_lines(runtime, task_id, options, lines))
        while batch := await _next_batch(lines, joiner):
            held_ns = joiner.held_since_ns
            await send(
                api.LogBatch(
                    subscription_id=subscription_id,
                    lines=[_line_message(line, node_id, task_id, held_ns) for line in batch],
                )
            )


async def _read_lines(
    runtime: port.Runtime, task_id: str, options: api.LogOptions, lines: _LineQueue
) -> None:
    streams = [name for name in ("stdout", "stderr") if getattr(options, name)]
    query = port.LogQuery(
        follow=options.follow,
        tail=options.tail if options.tail >= 0 else None,
        since_ns=options.since_ns,
        until_ns=options.until_ns,
        streams=streams or ("stdout", "stderr"),
    )
    async for line in runtime.logs(task_id, query):
        await lines.put(line)
    await lines.put(None)


async def _next_batch(lines: _LineQueue, joiner: LineJoiner) -> list[port.LogLine]:
    """Return the queued lines, waiting for at least one. Return [] at the end of the log."""
    batch: list[port.LogLine] = []
    size = 0
    while len(batch) < BATCH_LINES and size < BATCH_BYTES and not (batch and lines.empty()):
        try:
            async with asyncio.timeout(UNFINISHED_S if joiner.has_partial else None):
                piece = await lines.get()
        except TimeoutError:
            batch += joiner.flush_overdue()
            continue
        if piece is None:
            batch += joiner.flush()
            if batch:
                lines.put_nowait(None)
            break
        complete = joiner.add(piece)
        batch += complete
        size += sum(len(line.data) for line in complete)
    return batch


def _line_message(line: port.LogLine, node_id: str, task_id: str, held_ns: int) -> api.LogLine:
    return api.LogLine(
        task_id=task_id,
        node_id=node_id,
        timestamp_ns=line.timestamp_ns,
        stream=api.LOG_STREAM_STDERR if line.stream == "stderr" else api.LOG_STREAM_STDOUT,
        data=line.data.removesuffix(b"\n"),
        partial=not line.data.endswith(b"\n"),
        held_since_ns=held_ns,
    )
