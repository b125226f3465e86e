"""The Dispatcher gRPC service, to which agents connect."""

import asyncio
import time
from collections.abc import AsyncIterator

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherServicer
from swarm.manager.api.calls.authorization import peer_of
from swarm.manager.api.calls.call_limit import CallLimit
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.api.calls.requests import READ_TIMEOUT_S
from swarm.manager.attach import AttachBroker
from swarm.manager.core.controlapi.images.unused_images import release
from swarm.manager.core.dispatcher.image_peers import find_pull_peers, may_copy_pulled
from swarm.manager.core.effects import SessionSend
from swarm.manager.core.errors import ErrorCode, InvalidRequest, not_found
from swarm.manager.core.events import LargeMessageSent, SessionMessage
from swarm.manager.core.store import image_names
from swarm.manager.errors import Unavailable
from swarm.manager.image_nodes import ImageNodes
from swarm.manager.logs import LogBroker
from swarm.manager.manager import AgentSession, Manager
from swarm.model.calls.rate_limit import RateLimit, TokenBucket
from swarm.model.images.reference import image_key
from swarm.model.limits import (
    AGENT_MESSAGE_UNIT_BYTES,
    AGENT_MESSAGES,
    IMAGE_RELEASE_KEYS_MAX,
    IMAGE_RELEASES_PER_NODE,
    LOGGED_SERVICES_MAX,
    OPEN_SESSIONS_PER_NODE_MAX,
    SESSIONS_PER_NODE,
)


class DispatcherApi(DispatcherServicer):
    def __init__(
        self, manager: Manager, logs: LogBroker, attached: AttachBroker, image_nodes: ImageNodes
    ) -> None:
        self._manager = manager
        self._logs = logs
        self._attached = attached
        self._image_nodes = image_nodes
        self._sessions = RateLimit(SESSIONS_PER_NODE)
        self._releases = RateLimit(IMAGE_RELEASES_PER_NODE)
        self._open_sessions = CallLimit(OPEN_SESSIONS_PER_NODE_MAX)

    async def Session(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.AgentMessage], context: Context
    ) -> AsyncIterator[api.ManagerMessage | bytes]:
        node_id = peer_of(context).node_id
        if not self._sessions.allows(node_id, time.monotonic()):
            raise Unavailable("This agent connects too often. It tries again in a moment.")
        async with self._open_sessions.admit_call(node_id):
            session = self._manager.open_session(node_id)
            reading = asyncio.create_task(self._read_messages(session, request_iterator))
            try:
                while (message := await session.outgoing.get()) is not None:
                    if not isinstance(message, SessionSend):
                        yield message
                        continue
                    yield message.to_bytes()
                    if message.is_large:
                        self._manager.submit(LargeMessageSent(session.session_id))
                reason = session.close_reason or "the agent ended the session"
                raise Unavailable(reason, kind=session.close_kind)
            finally:
                reading.cancel()
                self._logs.session_closed(session)
                self._attached.session_closed(session)
                self._manager.close_session(session)

    async def FindImage(
        self, request: api.FindImageRequest, context: Context
    ) -> api.FindImageResponse:
        """Return an image and the peers to fetch it from.

        The read is linearizable, because a lagging follower may not know the image yet.
        """
        await self._manager.read(READ_TIMEOUT_S)
        node_id = peer_of(context).node_id
        if request.pulled_reference:
            return self._find_pulled(node_id, request.pulled_reference)
        store, wanted = self._manager.store, request.digest or request.reference
        image = store.image(wanted) if request.digest else image_names.find_by_name(store, wanted)
        if image is None:
            raise not_found("image", wanted)
        peers = self._image_nodes.choose_peers(image, node_id)
        return api.FindImageResponse(
            image=image, peers=peers, ticket=self._image_nodes.ticket_for(node_id)
        )

    def _find_pulled(self, node_id: str, reference: str) -> api.FindImageResponse:
        store = self._manager.store
        if not may_copy_pulled(store, node_id, reference):
            raise InvalidRequest("no task of this node has that image", ErrorCode.NOT_FOUND)
        return api.FindImageResponse(
            peers=find_pull_peers(store, node_id, reference),
            ticket=self._image_nodes.ticket_for(node_id, image_key(reference)),
        )

    async def ReleaseImages(
        self, request: api.ReleaseImagesRequest, context: Context
    ) -> api.ReleaseImagesResponse:
        node_id = peer_of(context).node_id
        if not self._manager.core.is_leader_ready:
            raise Unavailable("This manager is not the leader.")
        if not self._releases.allows(node_id, time.monotonic()):
            raise Unavailable("This agent asks for unneeded images too often.")
        await self._manager.read(READ_TIMEOUT_S)
        keys = request.keys[:IMAGE_RELEASE_KEYS_MAX]
        transaction, answer = release(self._manager.store, node_id, keys, time.time_ns())
        if transaction.changes:
            result = await self._manager.propose(transaction)
            if result.code != api.RESULT_OK:
                raise Unavailable("An image has changed meanwhile.")
        return answer

    async def FindRemovedServices(
        self, request: api.FindRemovedServicesRequest, context: Context
    ) -> api.FindRemovedServicesResponse:
        """Use a linearizable read, because a lagging follower may not know a service yet."""
        await self._manager.read(READ_TIMEOUT_S)
        store, asked = self._manager.store, request.service_ids[:LOGGED_SERVICES_MAX]
        return api.FindRemovedServicesResponse(
            removed_ids=[key for key in asked if store.service(key) is None]
        )

    async def Attach(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.AttachOutput], context: Context
    ) -> AsyncIterator[api.AttachInput]:
        async for message in self._attached.serve_agent(peer_of(context).node_id, request_iterator):
            yield message

    async def _read_messages(
        self, session: AgentSession, messages: AsyncIterator[api.AgentMessage]
    ) -> None:
        """Read an agent's messages at a limited rate, so that gRPC applies backpressure."""
        bucket = TokenBucket(AGENT_MESSAGES)
        try:
            async for message in messages:
                if message.HasField("logs"):
                    self._logs.ingest_batch(session, message.logs)
                    continue
                cost = 1 + message.ByteSize() / AGENT_MESSAGE_UNIT_BYTES
                await asyncio.sleep(bucket.wait_s(time.monotonic(), cost))
                bucket.try_acquire(time.monotonic(), cost)
                self._manager.submit(SessionMessage(session.session_id, message))
        except InvalidRequest as invalid:
            session.close_reason = str(invalid)
        finally:
            session.outgoing.put_nowait(None)
