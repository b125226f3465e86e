"""Build the input of a runtime driver, and read a task's output or page."""

import asyncio
import contextlib
from typing import Any

from swarm import api
from swarm.worker.runtime.driver import LogQuery, Runtime, TaskRun


def make_run(task_id: str, name: str, image: str, **fields: Any) -> TaskRun:
    """Return a TaskRun from keyword arguments for both TaskRun and its ContainerSpec."""
    own = {key: fields.pop(key) for key in TaskRun.__dataclass_fields__ if key in fields}
    return TaskRun(task_id, name, api.ContainerSpec(image=image, **fields), **own)


async def first_line(runtime: Runtime, task_id: str) -> bytes:
    async with contextlib.aclosing(runtime.logs(task_id, LogQuery(follow=True))) as lines:
        async for line in lines:
            return line.data
    raise AssertionError("the task wrote nothing")


async def fetch(host: str, port: int) -> bytes:
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(b"GET / HTTP/1.0\r\n\r\n")
    page = await reader.read()
    writer.close()
    await writer.wait_closed()
    return page
