"""What managers ask of each other beside Raft's own messages."""

from collections.abc import AsyncIterator
from contextlib import suppress

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersServicer
from swarm.manager.api.authorization import caller_of
from swarm.manager.api.interceptor import Context
from swarm.manager.attach import AttachBroker
from swarm.manager.logs import LogBroker
from swarm.manager.manager import Manager, Unavailable

# Without a leader this manager answers from what it knows.
_CATCH_UP_S = 0.5


class ManagersApi(ManagersServicer):
    def __init__(self, manager: Manager, logs: LogBroker, attached: AttachBroker) -> None:
        self._manager = manager
        self._logs = logs
        self._attached = attached

    async def JoinRaft(
        self, request: api.JoinRaftRequest, context: Context
    ) -> api.JoinRaftResponse:  # type: ignore[override]
        """Only the leader answers; the caller asks the managers it knows in turn."""
        if not self._manager.core.is_leader_ready:
            raise Unavailable(self._manager.no_leader_message())
        node_id = caller_of(context).node_id
        raft_id = await self._manager.join_raft(node_id, request.address, request.join_address)
        return api.JoinRaftResponse(raft_id=raft_id, members=self._manager.store.members())

    async def Relay(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.RelayBatch], context: Context
    ) -> api.RelaySummary:
        async for batch in request_iterator:
            self._manager.receive_relay(batch)
        return api.RelaySummary()

    async def Logs(
        self, request: api.LogSubscription, context: Context
    ) -> AsyncIterator[api.LogBatch]:  # type: ignore[override]
        """Of tasks that may be news to this manager: whoever asks has seen them placed."""
        with suppress(Unavailable):
            await self._manager.read(_CATCH_UP_S)
        async for batch in self._logs.read_local(request.task_ids, request.options):
            yield batch

    async def Attach(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.AttachInput], context: Context
    ) -> AsyncIterator[api.AttachOutput]:
        async for output in self._attached.serve_manager(request_iterator):
            yield output
