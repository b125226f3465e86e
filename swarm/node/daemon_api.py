"""The gRPC services on swarmd's unix socket: node commands and the control API."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Generator
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from typing import Any

import grpc.aio

from swarm import api
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer
from swarm.host.background import stream_until
from swarm.images.former import list_former
from swarm.images.layout import Layout
from swarm.manager.api.calls.authorization import CONTROL_METHODS, STREAMED_METHODS
from swarm.manager.api.calls.callers import identify_call
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.core.cluster.recovery import NothingToRecover
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.manager.storage.backup import BackupError
from swarm.model.calls.local_calls import ACCEPTS_LOCAL, LOCAL_METHODS
from swarm.model.calls.rejections import (
    FOREIGN_MACHINE,
    NOT_IN_A_SWARM,
    ON_A_WORKER,
    ErrorKind,
    rejection_of,
)
from swarm.node import restoring
from swarm.node.agent_control import call_agent, stream_from_agent
from swarm.node.errors import DISK_ERRORS, AddressError, NodeError
from swarm.node.identity import LOCKED
from swarm.node.manager_server import ManagerServer
from swarm.node.membership import Membership
from swarm.node.node import Node
from swarm.version import VERSION

log = logging.getLogger(__name__)


class DaemonApi(DaemonServicer):
    def __init__(self, node: Node) -> None:
        self._node = node
        self._membership = Membership(node)

    @property
    def _manager(self) -> Manager:
        assert self._node.manager_server is not None
        return self._node.manager_server.manager

    async def Init(self, request: api.InitRequest, context: Context) -> api.InitResponse:  # type: ignore[override]
        with _as_request_errors():
            await self._membership.init(request)
        cluster = await self._read_cluster()
        if not request.force_new_cluster:
            await self._register_former_images(context)
        return api.InitResponse(
            node_id=self._node.identity.state.node_id,
            worker_token=cluster.secrets.worker_token,
            manager_token=cluster.secrets.manager_token,
            join_address=self._join_address(),
            unlock_key=cluster.secrets.unlock_key,
        )

    async def _read_cluster(self) -> api.Cluster:
        """Wait until the first manager has become leader, then return the cluster object."""
        await self._manager.read(10.0)
        cluster = self._manager.store.cluster()
        assert cluster is not None
        return cluster

    async def _register_former_images(self, context: Context) -> None:
        """Give the cluster the images that this node had before it left its previous one."""
        server, layout = self._node.manager_server, Layout(self._node.identity.folder.images)
        try:
            if server is not None and (found := await asyncio.to_thread(list_former, layout)):
                call = identify_call(server.manager.store, context, "LoadImage")
                await server.unguarded.register_former(found, call)
        except (Unavailable, InvalidRequest, grpc.aio.AioRpcError, OSError) as error:
            log.warning("Only this node can use the images of its former cluster: %s", error)

    def _join_address(self) -> str:
        member = self._manager.store.member(self._node.identity.state.raft_id)
        return member.join_address if member is not None else ""

    async def Restore(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.RestoreRequest], context: Context
    ) -> api.RestoreResponse:
        node, folder = self._node, self._node.identity.folder
        settings = (await anext(aiter(request_iterator))).settings
        earlier_id = self._find_earlier_restore(settings)
        chunks = (request.data async for request in request_iterator)
        with _as_request_errors():
            if earlier_id and await restoring.is_same_backup(settings, chunks, earlier_id):
                answer = api.RestoreResponse(was_restored=True)
            else:
                node.identity.refuse_if_exists()
                async with restoring.open_source(settings, chunks, folder) as source:
                    await self._membership.restore(settings, source)
                version = source.backup.header.store_version
                answer = api.RestoreResponse(store_version=version, backup=source.stored)
        await node.wait_for_agent()
        cluster, store = await self._read_cluster(), self._manager.store
        await self._register_former_images(context)
        held = set(Layout(folder.images).pinned_digests())
        answer.node_id, answer.cluster_id = node.identity.state.node_id, cluster.id
        answer.join_address = self._join_address()
        answer.services, answer.nodes = len(store.services()), len(store.nodes())
        answer.images = sum(row.id in held for row in store.images())
        missing = (row for row in store.images() if row.id not in held)
        answer.missing_images.extend([*row.names, row.id][0] for row in missing)
        return answer

    def _find_earlier_restore(self, settings: api.RestoreSettings) -> str:
        """Return the id of the backup that was restored here in the same way, or ""."""
        cluster = self._manager.store.cluster() if self._node.manager_server else None
        is_same_way = cluster is not None and cluster.is_test_restore == settings.is_test_restore
        return cluster.restored_from if cluster is not None and is_same_way else ""

    async def Join(self, request: api.JoinRequest, context: Context) -> api.JoinResponse:  # type: ignore[override]
        with _as_request_errors():
            await self._membership.join(request)
        await self._register_former_images(context)
        is_manager = self._node.identity.is_manager
        return api.JoinResponse(
            node_id=self._node.identity.state.node_id,
            role=api.NODE_ROLE_MANAGER if is_manager else api.NODE_ROLE_WORKER,
        )

    async def Unlock(self, request: api.UnlockRequest, context: Context) -> api.UnlockResponse:  # type: ignore[override]
        with _as_request_errors():
            await self._node.unlock(request.unlock_key)
        return api.UnlockResponse()

    async def Resume(self, request: api.ResumeRequest, context: Context) -> api.ResumeResponse:  # type: ignore[override]
        with _as_request_errors():
            await self._node.resume(request.advertise_address)
        return api.ResumeResponse()

    async def Leave(self, request: api.LeaveRequest, context: Context) -> api.LeaveResponse:  # type: ignore[override]
        with _as_request_errors():
            aside = await self._membership.leave(force=request.force)
        return api.LeaveResponse(cloned_data_dir=str(aside or ""))

    async def Info(self, request: api.InfoRequest, context: Context) -> api.InfoResponse:  # type: ignore[override]
        node, identity = self._node, self._node.identity
        agent = node.agent
        info = api.InfoResponse(
            state=api.LOCAL_NODE_STATE_INACTIVE,
            hostname=identity.config.hostname,
            state_dir=str(identity.config.state_dir),
            version=VERSION,
            runtime=agent.runtime or ("" if agent.runtime_reason else identity.config.runtime),
            runtime_reason=agent.runtime_reason,
            error=identity.problem,
            pid=os.getpid(),
            insecure_registries=identity.config.insecure_registry,
        )
        if not identity.exists:
            return info
        info.node_id, info.cluster_id = identity.state.node_id, identity.state.cluster_id
        # A locked manager should report its state even if its address can't be resolved.
        with suppress(AddressError):
            info.node_address = identity.known_addresses.advertise_host
        info.manager_addresses.extend(identity.state.managers)
        info.state = api.LOCAL_NODE_STATE_ACTIVE
        if identity.machine.is_foreign:
            info.state, info.is_foreign_machine = api.LOCAL_NODE_STATE_ERROR, True
        elif identity.is_manager:
            info.role = api.NODE_ROLE_MANAGER
            if identity.is_locked:
                info.state = api.LOCAL_NODE_STATE_LOCKED
            elif node.manager_server is None:
                lost = node.needs_help
                info.state = api.LOCAL_NODE_STATE_ERROR if lost else api.LOCAL_NODE_STATE_PENDING
            else:
                info.raft_id = identity.state.raft_id
                info.leader_raft_id = node.manager_server.manager.core.leader
        elif identity.problem:
            info.state = api.LOCAL_NODE_STATE_ERROR
        return info


class ControlOnSocket:
    """Serves the control API on a manager, and returns a helpful error on any other node.

    On a worker, the agent answers callers that ask for the node's own containers
    (docs/design/containers.md).
    """

    def __init__(self, node: Node) -> None:
        self._node = node

    def __getattr__(self, name: str) -> Any:
        if name not in CONTROL_METHODS:
            raise AttributeError(name)
        return self._stream_handler(name) if name in STREAMED_METHODS else self._unary_handler(name)

    def _unary_handler(self, name: str) -> Any:
        async def call(request: Any, context: Context) -> Any:
            if self._is_for_agent(name, context):
                return await call_agent(self._node.identity.folder.worker, name, request)
            return await getattr(self._require_server().control, name)(request, context)

        return call

    def _stream_handler(self, name: str) -> Any:
        async def call(request: Any, context: Context) -> AsyncIterator[Any]:
            if self._is_for_agent(name, context):
                answers = stream_from_agent(self._node.identity.folder.worker, name, request)
            else:
                server = self._require_server()
                answers = getattr(server.control, name)(request, context)
                answers = stream_until(partial(_fail_when_ended, server), answers)
            async with aclosing(answers):
                async for answer in answers:
                    yield answer

        return call

    def _is_for_agent(self, name: str, context: Context) -> bool:
        return (
            self._node.manager_server is None
            and self._node.identity.is_worker
            and name in LOCAL_METHODS
            and ACCEPTS_LOCAL in dict(context.invocation_metadata() or ())
        )

    def _require_server(self) -> ManagerServer:
        server, identity = self._node.manager_server, self._node.identity
        if server is not None:
            return server
        if identity.machine.is_foreign:
            raise FailedPrecondition(FOREIGN_MACHINE)
        if identity.is_locked:
            raise FailedPrecondition(LOCKED, kind=ErrorKind.LOCKED)
        if identity.exists:
            raise FailedPrecondition(ON_A_WORKER, kind=ErrorKind.ON_A_WORKER)
        raise FailedPrecondition(NOT_IN_A_SWARM, kind=ErrorKind.NOT_IN_A_SWARM)


async def _fail_when_ended(server: ManagerServer) -> None:
    """Raise Unavailable when the manager stops. The socket stays open, so clients would hang."""
    await server.has_ended.wait()
    raise Unavailable("this manager is stopping")


@contextmanager
def _as_request_errors() -> Generator[None]:
    """Convert expected node errors to a gRPC status with the same message."""
    try:
        yield
    except (BackupError, NothingToRecover, NodeError, *DISK_ERRORS) as error:
        raise FailedPrecondition(str(error), kind=rejection_of(error).kind) from error
