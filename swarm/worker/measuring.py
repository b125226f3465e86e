"""The gRPC service that reports the resource usage of this node's tasks to managers."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import grpc.aio

from swarm import api
from swarm.api.v1.usage_pb2_grpc import TaskNodeServicer
from swarm.worker.runtime.port import ContainerState, Runtime, RuntimeFailed, RuntimeRefused

Context = grpc.aio.ServicerContext[Any, Any]
# Authorizes a gRPC call, given its context, service name and method name.
Guard = Callable[[Context, str, str], AbstractAsyncContextManager[None]]


class TaskNode(TaskNodeServicer):
    def __init__(self, runtime: Runtime, guard: Guard) -> None:
        self._runtime = runtime
        self._guard = guard
        self._memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")

    async def Measure(self, request: api.MeasureRequest, context: Context) -> api.MeasureResponse:  # type: ignore[override]
        async with self._guard(context, "TaskNode", "Measure"):
            task_ids = list(request.task_ids) or [
                found.task_id
                for found in await self._runtime.list()
                if found.state is ContainerState.RUNNING
            ]
            usages = await asyncio.gather(*map(self._measure_task, task_ids))
            return api.MeasureResponse(tasks=[usage for usage in usages if usage is not None])

    async def _measure_task(self, task_id: str) -> api.TaskUsage | None:
        """Return a task's resource usage, or None if it is no longer running."""
        try:
            stats = await self._runtime.stats(task_id)
        except (RuntimeFailed, RuntimeRefused):
            return None
        return api.TaskUsage(
            task_id=task_id,
            measured_at_ns=time.monotonic_ns(),
            cpu_total_ns=stats.cpu_total_ns,
            memory_bytes=stats.memory_bytes,
            memory_limit_bytes=stats.memory_limit_bytes or self._memory_bytes,
            pids=stats.pids,
        )
