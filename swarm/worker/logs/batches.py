"""Send a task's log lines to a manager in batches."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from swarm import api
from swarm.worker.output_buffer import OutputBuffer
from swarm.worker.runtime import driver
from swarm.worker.runtime.line_joiner import LineJoiner

# Wait this long for the rest of a partial line, so that other tasks' output doesn't appear in the
# middle of the line.
UNFINISHED_S = 2.0
_STREAM_BY_NAME = {"stdout": api.LOG_STREAM_STDOUT, "stderr": api.LOG_STREAM_STDERR}


async def send_lines(
    output: AsyncIterator[driver.LogLine],
    node_id: str,
    task_id: str,
    send: Callable[[api.LogBatch], Awaitable[None]],
) -> None:
    """Send a task's lines in batches, reading only as fast as `send` accepts them.

    Errors from `output` or from `send` are raised as an ExceptionGroup.
    """
    buffer, joiner = OutputBuffer(), LineJoiner()
    async with asyncio.TaskGroup() as group:
        group.create_task(buffer.read_from(output))
        while lines := await _next_lines(buffer, joiner):
            batch, held_ns = api.LogBatch(), joiner.held_since_ns
            for line in lines:
                batch.lines.add(
                    task_id=task_id,
                    node_id=node_id,
                    timestamp_ns=line.timestamp_ns,
                    stream=_STREAM_BY_NAME[line.stream],
                    data=line.data.removesuffix(b"\n"),
                    partial=not line.data.endswith(b"\n"),
                    held_since_ns=held_ns,
                )
            await send(batch)


def query_of(options: api.LogOptions) -> driver.LogQuery:
    streams = [name for name in ("stdout", "stderr") if getattr(options, name)]
    return driver.LogQuery(
        follow=options.follow,
        tail=options.tail if options.tail >= 0 else None,
        since_ns=options.since_ns,
        until_ns=options.until_ns,
        streams=streams or ("stdout", "stderr"),
        grep=options.grep,
        ignore_case=options.ignore_case,
    )


async def _next_lines(buffer: OutputBuffer, joiner: LineJoiner) -> list[driver.LogLine]:
    """Return the buffered lines, waiting for at least one. Return [] at the end of the log."""
    lines: list[driver.LogLine] = []
    while not lines:
        try:
            async with asyncio.timeout(UNFINISHED_S if joiner.has_partial else None):
                pieces = await buffer.next_batch()
        except TimeoutError:
            lines = joiner.flush_overdue()
            continue
        if not pieces:
            return joiner.flush()
        lines = [line for piece in pieces for line in joiner.add(piece)]
    return lines
