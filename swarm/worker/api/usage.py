"""The gRPC service that reports the resource usage of this node's tasks to managers."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from itertools import starmap
from typing import Any

import grpc.aio

from swarm import api
from swarm.api.v1.usage_pb2_grpc import TaskNodeServicer
from swarm.security.roles import Peer
from swarm.worker.runtime.port import ContainerState, Runtime, Stats, Traffic

Context = grpc.aio.ServicerContext[Any, Any]
# Authorizes a gRPC call, given its context, service name and method name.
Guard = Callable[[Context, str, str], AbstractAsyncContextManager[Peer]]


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
            measured = await self._runtime.stats(task_ids)
            return api.MeasureResponse(tasks=starmap(self._to_usage, measured.items()))

    def _to_usage(self, task_id: str, stats: Stats) -> api.TaskUsage:
        traffic = stats.traffic or Traffic()
        return api.TaskUsage(
            task_id=task_id,
            measured_at_ns=time.monotonic_ns(),
            cpu_total_ns=stats.cpu_total_ns,
            memory_bytes=stats.memory_bytes,
            memory_limit_bytes=stats.memory_limit_bytes or self._memory_bytes,
            pids=stats.pids,
            network_received_bytes=traffic.received_bytes,
            network_sent_bytes=traffic.sent_bytes,
            disk_read_bytes=stats.disk_read_bytes,
            disk_written_bytes=stats.disk_written_bytes,
        )
