"""The part of the control API that an agent serves for its own containers.

The answers look like those of a cluster with one node. They come from the agent's tasks and its
runtime, so they need no manager. Only swarmd calls these methods. See docs/design/containers.md.
"""

# pyright: reportIncompatibleMethodOverride=false

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NoReturn, cast

import grpc.aio

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.host.sockets.unix_path import short_path
from swarm.model.calls.local_calls import CONTROL_SOCKET
from swarm.model.calls.rejections import ErrorKind, Rejection
from swarm.model.networks.networks import predefined_networks
from swarm.model.services.containers import is_container, latest_run
from swarm.model.services.tasks import container_name_of, is_desired_running
from swarm.model.text import ellipsis
from swarm.worker.agent import error_text
from swarm.worker.api.containers import list_processes
from swarm.worker.api.guard import Context, abort
from swarm.worker.api.usage import TaskNode
from swarm.worker.attach import Call, execute
from swarm.worker.core.tasks.task import Phase, TaskStateMachine
from swarm.worker.logs.archive import LogArchive
from swarm.worker.logs.batches import query_of
from swarm.worker.logs.queries import send_task_log
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused

_STATS_INTERVAL_S = 1.0  # Docker measures this often.
_REFERENCE_WIDTH_MAX = 256  # gRPC drops an error whose encoded text exceeds 8 KiB.


class LocalControl(ControlServicer):
    """Answers the methods in `LOCAL_METHODS` and no others. `describe_node` returns this node."""

    def __init__(
        self,
        tasks: Mapping[str, TaskStateMachine],
        list_networks: Callable[[], list[api.Network]],
        runtime: Runtime,
        logs: LogArchive,
        list_volumes: Callable[[], Awaitable[list[api.Volume]]],
        describe_node: Callable[[], api.Node],
    ) -> None:
        self._machine_by_id = tasks
        self._list_networks = list_networks
        self._runtime = runtime
        self._logs = logs
        self._list_volumes = list_volumes
        self._describe_node = describe_node

    async def serve(self, folder: Path) -> None:
        """Serve on a socket in the agent's state folder until cancelled."""
        server = grpc.aio.server()
        add_ControlServicer_to_server(self, server)
        with short_path(folder / CONTROL_SOCKET) as path:
            server.add_insecure_port(f"unix:{path}")
            path.chmod(0o600)
            try:
                await server.start()
                await asyncio.Event().wait()
            finally:
                await server.stop(0)

    async def ListTasks(
        self, request: api.ListTasksRequest, context: Context
    ) -> api.ListTasksResponse:
        wanted = request.service_ids
        views = (
            view for view in self._task_views() if not wanted or view.task.service_id in wanted
        )
        return api.ListTasksResponse(tasks=views)

    async def GetTask(self, request: api.GetTaskRequest, context: Context) -> api.GetTaskResponse:
        for view in self._task_views():
            if request.reference in (view.task.id, container_name_of(view.task)):
                return api.GetTaskResponse(task=view)
        return await _abort_not_found(context, "task", request.reference)

    async def ListServices(
        self, request: api.ListServicesRequest, context: Context
    ) -> api.ListServicesResponse:
        wanted, views = set(request.references), self._standalone_containers()
        return api.ListServicesResponse(
            services=(v for v in views if not wanted or wanted & {v.service.id, v.service.name})
        )

    async def GetService(
        self, request: api.GetServiceRequest, context: Context
    ) -> api.GetServiceResponse:
        for view in self._standalone_containers():
            if request.reference in (view.service.id, view.service.name):
                return api.GetServiceResponse(service=view)
        return await _abort_not_found(context, "service", request.reference)

    async def ListNodes(
        self, request: api.ListNodesRequest, context: Context
    ) -> api.ListNodesResponse:
        return api.ListNodesResponse(nodes=[api.NodeView(node=self._describe_node())])

    async def GetNode(self, request: api.GetNodeRequest, context: Context) -> api.GetNodeResponse:
        node = self._describe_node()
        if request.reference != node.id:
            await _abort_not_found(context, "node", request.reference)
        return api.GetNodeResponse(node=api.NodeView(node=node))

    async def ListImages(
        self, request: api.ListImagesRequest, context: Context
    ) -> api.ListImagesResponse:
        """Return no images, because only managers have the cluster's records of them."""
        return api.ListImagesResponse()

    async def GetImage(self, request: api.GetImageRequest, context: Context) -> NoReturn:
        await _abort_not_found(context, "image", request.reference)

    async def ListNetworks(
        self, request: api.ListNetworksRequest, context: Context
    ) -> api.ListNetworksResponse:
        return api.ListNetworksResponse(networks=self._networks())

    async def GetNetwork(
        self, request: api.GetNetworkRequest, context: Context
    ) -> api.GetNetworkResponse:
        """Return the network with this name, or the only one whose id begins with it."""
        wanted, networks = request.reference, self._networks()
        found = [network for network in networks if network.spec.annotations.name == wanted]
        found = found or [
            network for network in networks if wanted and network.id.startswith(wanted)
        ]
        if len(found) != 1:
            await _abort_not_found(context, "network", wanted)
        return api.GetNetworkResponse(network=found[0])

    async def ListVolumes(
        self, request: api.ListVolumesRequest, context: Context
    ) -> api.ListVolumesResponse:
        async with _report_runtime_errors(context):
            answer = api.ListVolumesResponse(volumes=await self._list_volumes())
        for volume in answer.volumes:
            volume.dangling = not volume.in_use
        return answer

    async def ServiceLogs(self, request: api.ServiceLogsRequest, context: Context) -> None:
        """Send the logs of the referenced tasks, one task after the other."""
        is_searched = bool(request.options.grep)

        async def send(batch: api.LogBatch) -> None:
            await context.write(api.ServiceLogsResponse(lines=batch.lines, is_searched=is_searched))

        machines = await self._find_machines(request.references, context)
        for task in [machine.task for machine in machines if machine.has_output]:
            try:
                query = query_of(request.options)
                await send_task_log(self._logs, task.node_id, task.id, query, send)
            except* (RuntimeFailed, RuntimeRefused, OSError) as group:
                warning = f"task {task.id}: {group.exceptions[0]}"
                await context.write(api.ServiceLogsResponse(warnings=[warning]))

    async def Stats(
        self, request: api.StatsRequest, context: Context
    ) -> AsyncIterator[api.StatsResponse]:
        node = TaskNode(self._runtime)
        while machines := await self._find_machines(request.references, context):
            answer = api.StatsResponse()
            if running := [machine.id for machine in machines if machine.running]:
                async with _report_runtime_errors(context):
                    measured = await node.Measure(api.MeasureRequest(task_ids=running), context)
                answer.tasks.extend(measured.tasks)
            yield answer
            await asyncio.sleep(_STATS_INTERVAL_S)

    async def ListProcesses(
        self, request: api.ListProcessesRequest, context: Context
    ) -> api.ListProcessesResponse:
        await self._require_task(request.task_id, context)
        async with _report_runtime_errors(context):
            return await list_processes(self._runtime, request)

    async def Attach(self, request_iterator: object, context: Context) -> None:
        """Run a command in a task. The main process's stdio is left to managers."""
        first = await context.read()
        start = first.start if isinstance(first, api.AttachInput) else api.AttachStart()
        if not start.exec.command:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "no command given")
        await self._require_task(start.reference, context)
        request = api.AttachRequest(task_id=start.reference, exec=start.exec)
        await execute(self._runtime, request, cast("Call", _IncomingCall(context)), error_text)

    def _networks(self) -> list[api.Network]:
        return [*predefined_networks(), *self._list_networks()]

    def _task_views(self) -> list[api.TaskView]:
        machines = self._machine_by_id.values()
        return [api.TaskView(task=m.task, spec=m.spec) for m in machines if m.spec is not None]

    def _standalone_containers(self) -> list[api.ServiceView]:
        runs_by_service: dict[str, list[api.TaskView]] = {}
        for view in self._task_views():
            if is_container(view.spec):
                runs_by_service.setdefault(view.task.service_id, []).append(view)
        return [_infer_service(runs) for runs in runs_by_service.values()]

    async def _find_machines(
        self, references: Iterable[str], context: Context
    ) -> list[TaskStateMachine]:
        """Return the tasks that have one of these task or service ids, oldest first."""
        ids = set(references)
        found = [m for m in self._machine_by_id.values() if ids & {m.id, m.task.service_id}]
        if any(machine.phase is Phase.UNKNOWN for machine in found):
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the agent is starting")
        return sorted(found, key=lambda machine: machine.task.meta.created_at_ns)

    async def _require_task(self, task_id: str, context: Context) -> None:
        if task_id not in self._machine_by_id:
            await _abort_not_found(context, "task", task_id)


def _infer_service(runs: list[api.TaskView]) -> api.ServiceView:
    """Reconstruct a standalone container's service from its tasks, since agents get no services."""
    latest = latest_run(runs) or runs[0]
    task, spec = latest.task, latest.spec
    # Starting or stopping a container changes its task's desired state, but not the task's spec.
    spec.unstarted &= task.desired_state == api.TASK_STATE_READY and not task.start_after_ns
    spec.replicated.replicas = int(is_desired_running(task))
    service = api.Service(
        id=task.service_id,
        name=task.service_name,
        meta=api.Meta(created_at_ns=min(run.task.meta.created_at_ns for run in runs)),
        ports=[port for port in spec.endpoint.ports if port.published_port],
    )
    return api.ServiceView(service=service, spec=spec)


class _IncomingCall:
    """Gives an incoming gRPC call the methods of an outgoing one, which `execute` expects."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.read = context.read
        self.add_done_callback = context.add_done_callback

    async def write(self, output: api.AttachOutput) -> None:
        try:
            await self._context.write(output)
        except grpc.aio.BaseError as error:
            raise asyncio.InvalidStateError("the call has ended") from error

    async def done_writing(self) -> None:
        """Do nothing, because a server's stream ends when its handler returns."""


@asynccontextmanager
async def _report_runtime_errors(context: Context) -> AsyncGenerator[None]:
    try:
        yield
    except (RuntimeFailed, RuntimeRefused) as error:
        await abort(context, grpc.StatusCode.FAILED_PRECONDITION, error)


async def _abort_not_found(context: Context, noun: str, reference: str) -> NoReturn:
    what = f"{noun} {ellipsis(reference, _REFERENCE_WIDTH_MAX)}"
    error = Rejection(f"{what} not found", kind=ErrorKind.NO_SUCH_OBJECT, subject=what)
    await abort(context, grpc.StatusCode.NOT_FOUND, error)
