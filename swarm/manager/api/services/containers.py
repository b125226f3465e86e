"""Control API methods for containers. Those for files and processes call the node's agent."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm import api
from swarm.api.v1.container_pb2_grpc import ContainerNodeStub
from swarm.host.background import prepend
from swarm.manager.agents import Agents
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import on_leader
from swarm.manager.api.services.images import ImageMethods
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import data_references
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.services import containers
from swarm.manager.image_nodes import Upload
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import FROM_NODE

if TYPE_CHECKING:
    from swarm.api.v1.container_pb2_grpc import ContainerNodeAsyncStub


@dataclass
class ContainerMethods(ImageMethods):
    agents: Agents

    @on_leader
    async def StartContainer(
        self, request: api.StartContainerRequest, caller: api.Caller
    ) -> api.StartContainerResponse:
        done = await self.commit_request(containers.start, request, caller)
        # If the request has changed nothing, the service's version is the older one.
        service = self.store.service(request.service_id)
        version = min(done.store_version, service.meta.version if service else done.store_version)
        return api.StartContainerResponse(service_version=version)

    @on_leader
    async def StopContainer(
        self, request: api.StopContainerRequest, caller: api.Caller
    ) -> api.StopContainerResponse:
        await self.commit_request(containers.stop, request, caller)
        return api.StopContainerResponse()

    @on_leader
    async def KillContainer(
        self, request: api.KillContainerRequest, caller: api.Caller
    ) -> api.KillContainerResponse:
        if self.is_done(request.request_id) or containers.ends_run(self.store, request):
            await self.commit_request(containers.kill, request, caller)
            return api.KillContainerResponse()
        async with self._agent_of(request.task_id) as agent:
            return await agent.KillContainer(request)

    async def ReadFiles(
        self, request: api.ReadFilesRequest, context: CallContext
    ) -> AsyncIterator[api.ReadFilesResponse]:
        async with await self._find_files(request, context) as agent:
            async for piece in agent.ReadFiles(request):
                yield piece

    async def WriteFiles(
        self, request_iterator: AsyncIterator[api.WriteFilesRequest], context: CallContext
    ) -> api.WriteFilesResponse:
        first = await anext(request_iterator, api.WriteFilesRequest())
        async with await self._find_files(first, context) as agent:
            upload = Upload(prepend(first, request_iterator))
            call = agent.WriteFiles(upload)
            with upload.watch_call(call):
                answer = await call
        if first.HasField("volume"):
            await self.read(context)
            data_references.check_unmoved(self.store, first.volume)
        return answer

    async def _find_files(
        self, request: api.ReadFilesRequest | api.WriteFilesRequest, context: CallContext
    ) -> AbstractAsyncContextManager[ContainerNodeAsyncStub]:
        """Return the agent that has a request's files, and fill in its volume's place."""
        if not request.HasField("volume"):
            return self._agent_of(request.task_id, context)
        await self.read(context)
        request.volume.CopyFrom(data_references.locate_files(self.store, request.volume))
        request.ClearField("task_id")  # Only the right to use the volume was checked.
        return self._agent_on(request.volume.node_id, f"Volume {request.volume.name}")

    async def ReadRoot(
        self, request: api.ReadRootRequest, context: CallContext
    ) -> AsyncIterator[api.ReadRootResponse]:
        async with self._agent_of(request.task_id, context) as agent:
            async for piece in agent.ReadRoot(request):
                yield piece

    async def CommitContainer(
        self, request: api.CommitContainerRequest, context: CallContext
    ) -> api.CommitContainerResponse:
        names = [images.normal_name(request.name)] if request.name else []
        async with self._agent_of(request.task_id, context) as agent:
            node_id = objects.require(self.store, api.Task, request.task_id).node_id
            answer = await agent.CommitContainer(request)
        # A worker must not choose names, because it could then replace any image of the cluster.
        answer.image.names[:] = names
        answer.image.ClearField("registry_digests")
        clamp_message(answer.image, FROM_NODE)
        images.check_committed(self.store, answer.image)
        await self._register_images([answer.image], node_id, context)
        return answer

    async def ListProcesses(
        self, request: api.ListProcessesRequest, context: CallContext
    ) -> api.ListProcessesResponse:
        async with self._agent_of(request.task_id, context) as agent:
            return await agent.ListProcesses(request)

    @asynccontextmanager
    async def _agent_of(
        self, task_id: str, context: CallContext | None = None
    ) -> AsyncGenerator[ContainerNodeAsyncStub]:
        """Yield a gRPC stub for the task's node. Raise InvalidRequest if it is unreachable.

        The leader needs no `context`, because its store is current.
        """
        if context is not None:
            await self.read(context)
        node_id = objects.require(self.store, api.Task, task_id).node_id
        async with self._agent_on(node_id, f"Task {task_id}") as agent:
            yield agent

    @asynccontextmanager
    async def _agent_on(self, node_id: str, subject: str) -> AsyncGenerator[ContainerNodeAsyncStub]:
        async with self.agents.reach(node_id, subject) as channel:
            yield ContainerNodeStub(channel)
