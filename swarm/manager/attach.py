"""Connects `attach`, `exec` and `port-forward` to the task's agent, through any manager.

The agent opens a separate stream to the manager that holds its session, so each attachment has its
own backpressure. Nothing is stored. If a manager on the path fails, the attachment ends and the
task keeps running.
"""

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import TypeVar

import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.host.background import cancel_and_wait
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.errors import Unavailable
from swarm.manager.manager import AgentSession, Manager
from swarm.model.limits import SPARE_ATTACH_STREAMS_PER_NODE_MAX

# A sender blocks when this many frames are queued.
_WAITING_MAX = 8
# How long to keep looking for a task's agent, which may be reconnecting to another manager.
_FOUND_WITHIN_S = 10.0
_ASK_AGAIN_S = 0.2
_ANSWER_S = 2.0
# The agent of a running task answers immediately, unless it hangs.
_AGENT_ANSWER_S = 60.0
_NO_ANSWER = api.AttachExit(message="The task's node doesn't answer. See `swarmctl node ls`.")

_T = TypeVar("_T")
OutputStream = AsyncGenerator[api.AttachOutput, None]
InputQueue = asyncio.Queue[api.AttachInput | None]


@dataclass(slots=True)
class _Attachment:
    """The input and output queues between a client and an agent. None marks a queue's end."""

    session: AgentSession
    typed: InputQueue
    shown: "asyncio.Queue[api.AttachOutput | None]" = field(
        default_factory=lambda: asyncio.Queue(_WAITING_MAX)
    )
    answered: bool = False


class AttachBroker:
    def __init__(self, manager: Manager, open_channel: Callable[[str], grpc.aio.Channel]) -> None:
        self._manager = manager
        self._open_channel = open_channel
        self._attachments: dict[str, _Attachment] = {}
        # Counts each node's streams whose first message hasn't arrived yet.
        self._opening_by_node = Counter[str]()

    async def serve_agent(
        self, node_id: str, shown: AsyncIterator[api.AttachOutput]
    ) -> AsyncIterator[api.AttachInput]:
        """Forward the agent's output to the client. Yield the client's input until it detaches.

        Raise Unavailable if the node opens many more streams than this manager has asked for.
        """
        first = await self._read_first_output(node_id, shown)
        attachment = self._attachments.get(first.attached.attach_id) if first is not None else None
        if first is None or attachment is None or attachment.session.node_id != node_id:
            return
        if attachment.answered:
            return
        attachment.answered = True
        await attachment.shown.put(first)
        showing = asyncio.create_task(_fill_queue(shown, attachment.shown))
        try:
            while (message := await attachment.typed.get()) is not None:
                yield message
        finally:
            showing.cancel()
            _close_queue(attachment.shown)

    async def _read_first_output(
        self, node_id: str, shown: AsyncIterator[api.AttachOutput]
    ) -> api.AttachOutput | None:
        asked = sum(one.session.node_id == node_id for one in self._attachments.values())
        if self._opening_by_node[node_id] >= asked + SPARE_ATTACH_STREAMS_PER_NODE_MAX:
            raise Unavailable("This node has opened streams that the manager didn't ask for.")
        self._opening_by_node[node_id] += 1
        try:
            return await anext(shown, None)
        finally:
            self._opening_by_node -= Counter([node_id])

    def session_closed(self, session: AgentSession) -> None:
        """Close a disconnected agent's pending attach requests, so that they can be retried."""
        for attachment in self._attachments.values():
            if attachment.session is session and not attachment.answered:
                attachment.shown.put_nowait(None)

    async def attach_local(self, start: api.AttachStart, typed: InputQueue) -> OutputStream:
        """Attach to a task whose agent is connected to this manager, and yield its output.

        The first frame is empty. `start.reference` must be a task id. Raise InvalidRequest if the
        agent isn't connected here.
        """
        session = self._session_of(start.reference)
        if session is None:
            raise InvalidRequest(
                f"Task {start.reference} can't be reached through this manager.",
                ErrorCode.NOT_FOUND,
            )
        attach_id = secrets.token_hex(8)
        attachment = self._attachments[attach_id] = _Attachment(session, typed)
        request = api.AttachRequest(id=attach_id, task_id=start.reference, port=start.port)
        request.stream_token = start.stream_token
        if start.HasField("exec"):
            request.exec.CopyFrom(start.exec)
        session.outgoing.put_nowait(api.ManagerMessage(attach=request))
        try:
            yield api.AttachOutput()
            output = await self._wait_for_agent(attachment, start.reference)
            while output is not None:
                yield output
                output = await attachment.shown.get() if attachment.answered else None
        finally:
            del self._attachments[attach_id]
            session.outgoing.put_nowait(api.ManagerMessage(detach=attach_id))
            if attachment.answered:
                _close_queue(typed)

    async def _wait_for_agent(
        self, attachment: _Attachment, task_id: str
    ) -> api.AttachOutput | None:
        """Return the agent's first output. A task that hasn't started may take any time."""
        while True:
            task = self._manager.store.task(task_id) or api.Task()
            is_running = task.status.state == api.TASK_STATE_RUNNING
            try:
                async with asyncio.timeout(_AGENT_ANSWER_S):
                    return await attachment.shown.get()
            except TimeoutError:
                if is_running and not attachment.answered:
                    return api.AttachOutput(exit=_NO_ANSWER)

    async def serve_manager(
        self, inputs: AsyncIterator[api.AttachInput]
    ) -> AsyncIterator[api.AttachOutput]:
        """Attach to a task on behalf of another manager. The first message identifies the task."""
        first = await anext(inputs, None)
        if first is None:
            return
        typed: InputQueue = asyncio.Queue(_WAITING_MAX)
        typing = asyncio.create_task(_fill_queue(inputs, typed))
        try:
            async with aclosing(self.attach_local(first.start, typed)) as outputs:
                async for output in outputs:
                    yield output
                    if output.HasField("exit"):
                        # Let the caller end the call. If it wrote input to an ended call, gRPC
                        # would discard the output that it hasn't read yet.
                        await typing
        finally:
            typing.cancel()

    async def attach_task(
        self, start: api.AttachStart, inputs: AsyncIterator[api.AttachInput]
    ) -> OutputStream:
        """Attach to a task through the manager that its agent is connected to.

        This waits for the task to start. Raise Unavailable if that manager fails or can't be found
        in time.
        """
        typed: InputQueue = asyncio.Queue(_WAITING_MAX)
        typing = asyncio.create_task(_fill_queue(inputs, typed))
        lost_at = time.monotonic()
        try:
            while time.monotonic() < lost_at + _FOUND_WITHIN_S:
                outputs = await self._find_session(start, typed)
                if outputs is None:
                    await asyncio.sleep(_ASK_AGAIN_S)
                    continue
                answered = False
                async with aclosing(outputs):
                    try:
                        async for output in outputs:
                            answered = True
                            yield output
                    except grpc.aio.AioRpcError:
                        # Retrying through another manager is safe only if no output has arrived
                        # yet.
                        if answered:
                            raise Unavailable(
                                "The connection between the managers and the node was lost."
                            ) from None
                if answered:
                    return
                lost_at = time.monotonic()
        finally:
            typing.cancel()
        raise Unavailable(f"The node of task {start.reference} can't be reached.")

    def _session_of(self, task_id: str) -> AgentSession | None:
        task = self._manager.store.task(task_id)
        return self._manager.session_of(task.node_id) if task is not None else None

    async def _find_session(self, start: api.AttachStart, typed: InputQueue) -> OutputStream | None:
        """Return the output stream of the first manager that can reach the task, or None."""
        if self._session_of(start.reference) is not None:
            sources = [self.attach_local(start, typed)]
        else:
            own = self._manager.core.raft_id
            members = self._manager.store.current_members()
            sources = [
                self._attach_remote(m.address, start, typed) for m in members if m.raft_id != own
            ]
        asked = {asyncio.create_task(_probe_source(source)): source for source in sources}
        found = None
        try:
            for asking in asyncio.as_completed(asked, timeout=_ANSWER_S):
                if (found := await asking) is not None:
                    return found
        except TimeoutError:
            pass
        finally:
            for asking, source in asked.items():
                if source is not found:
                    await cancel_and_wait(asking)
                    await source.aclose()
        return None

    async def _attach_remote(
        self, address: str, start: api.AttachStart, typed: InputQueue
    ) -> OutputStream:
        async with self._open_channel(address) as channel:
            call = ManagersStub(channel).Attach()
            await call.write(api.AttachInput(start=start))
            typing: asyncio.Task[None] | None = None
            try:
                while isinstance(output := await call.read(), api.AttachOutput):
                    if typing is None and output.HasField("attached"):
                        typing = asyncio.create_task(_forward_input(typed, call))
                    yield output
                    if output.HasField("exit"):
                        return
            finally:
                if typing is not None:
                    typing.cancel()
                call.cancel()


async def _probe_source(source: OutputStream) -> OutputStream | None:
    try:
        return source if await anext(source, None) is not None else None
    except (InvalidRequest, grpc.aio.AioRpcError):
        return None


async def _forward_input(
    typed: InputQueue, call: grpc.aio.StreamStreamCall[api.AttachInput, api.AttachOutput]
) -> None:
    try:
        while (message := await typed.get()) is not None:
            await call.write(message)
        await call.done_writing()
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
        return  # the coroutine that reads the gRPC responses will report the error


async def _fill_queue(source: AsyncIterator[_T], sink: "asyncio.Queue[_T | None]") -> None:
    """Copy the source into the queue, and add None when the source ends or fails."""
    try:
        async for item in source:
            await sink.put(item)
    except Exception:
        pass
    await sink.put(None)


def _close_queue(frames: "asyncio.Queue[_T | None]") -> None:
    while not frames.empty():
        frames.get_nowait()
    frames.put_nowait(None)
