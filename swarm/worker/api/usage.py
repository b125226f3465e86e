"""The gRPC services that report the resource usage of this node and its tasks to managers."""

import os
import time
from itertools import starmap

from swarm import api
from swarm.api.v1.usage_pb2_grpc import (
    TaskNodeServicer,
    UsageNodeServicer,
    add_TaskNodeServicer_to_server,
    add_UsageNodeServicer_to_server,
)
from swarm.worker.api.guard import Context
from swarm.worker.runtime.driver import ContainerState, Runtime, Stats, Traffic
from swarm.worker.usage import UsageRecorder


class TaskNode(TaskNodeServicer):
    add_to_server = add_TaskNodeServicer_to_server

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")

    async def Measure(self, request: api.MeasureRequest, context: Context) -> api.MeasureResponse:  # type: ignore[override]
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


class UsageNode(UsageNodeServicer):
    add_to_server = add_UsageNodeServicer_to_server

    def __init__(self, recorder: UsageRecorder) -> None:
        self._recorder = recorder

    async def Report(self, request: api.NodeUsageRequest, context: Context) -> api.NodeUsage:  # type: ignore[override]
        return self._recorder.report()
