"""The gRPC service for calls between managers, other than Raft messages."""

from collections.abc import AsyncIterator
from contextlib import suppress

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersServicer
from swarm.manager.api.calls.authorization import peer_of
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.api.cluster.backup import save_state
from swarm.manager.attach import AttachBroker
from swarm.manager.core.events import Relayed
from swarm.manager.errors import Unavailable
from swarm.manager.health import raft_status
from swarm.manager.logs import LogBroker
from swarm.manager.manager import Manager

# How long a manager tries to catch up with the leader before responding from its local state.
_CATCH_UP_S = 0.5


class ManagersApi(ManagersServicer):
    def __init__(self, manager: Manager, logs: LogBroker, attached: AttachBroker) -> None:
        self._manager = manager
        self._logs = logs
        self._attached = attached

    async def GetRaftStatus(
        self, request: api.RaftStatusRequest, context: Context
    ) -> api.RaftStatus:  # type: ignore[override]
        return raft_status(self._manager)

    async def JoinRaft(
        self, request: api.JoinRaftRequest, context: Context
    ) -> api.JoinRaftResponse:  # type: ignore[override]
        """Add the calling node to the Raft group. Followers reply with UNAVAILABLE."""
        if not self._manager.core.is_leader_ready:
            raise Unavailable(self._manager.no_leader_message())
        node_id = peer_of(context).node_id
        raft_id = await self._manager.join_raft(node_id, request.address, request.join_address)
        return api.JoinRaftResponse(raft_id=raft_id, members=self._manager.store.members())

    async def Relay(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.RelayBatch], context: Context
    ) -> api.RelaySummary:
        async for batch in request_iterator:
            self._manager.submit(Relayed(batch))
        return api.RelaySummary()

    async def Logs(
        self, request: api.LogSubscription, context: Context
    ) -> AsyncIterator[api.LogBatch]:  # type: ignore[override]
        """Stream logs from the agents that are connected to this manager.

        Catch up with the leader first, because the tasks may have been scheduled very recently.
        """
        with suppress(Unavailable):
            await self._manager.read(_CATCH_UP_S)
        batches = self._logs.read_local(request.task_ids, request.options, names_nodes=True)
        async for batch in batches:
            yield batch

    async def Attach(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.AttachInput], context: Context
    ) -> AsyncIterator[api.AttachOutput]:
        async for output in self._attached.serve_manager(request_iterator):
            yield output

    async def SaveState(  # type: ignore[override]
        self, request: api.SaveStateRequest, context: Context
    ) -> AsyncIterator[api.SaveStateResponse]:
        async for response in save_state(self._manager, request.password):
            yield response
