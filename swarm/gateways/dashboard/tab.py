"""Serve the calls of one browser tab, which all share one WebSocket.

    the page sends                          the server replies
    {"id":7, "call":"Plan", "request":{}}   {"id":7, "item":{}} for each result, and then
                                            {"id":7, "end":true} or {"id":7, "error":"why"}
    {"id":7, "input":{}}                    (the input goes to a terminal)
    {"id":7, "handled":3}                   (the page has handled three more results)
    {"id":7, "cancel":true}                 (the call ends without a reply)

The call "Watch" streams the rows of feed.py. All other calls are listed in methods.py. An
error has `"isRefused":true` if the managers don't allow the call, so that the page won't repeat it.
"""

from __future__ import annotations

import asyncio
import json
import logging
import queue
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, asynccontextmanager, suppress

from aiohttp import WSMsgType, web
from google.protobuf.json_format import ParseError

from swarm.client import RefusedError, SwarmError
from swarm.gateways.dashboard.changes import Change
from swarm.gateways.dashboard.feed import Feed
from swarm.gateways.dashboard.methods import METHODS, Call
from swarm.gateways.dashboard.threads import iterate_in_thread
from swarm.host.background import cancel_and_wait
from swarm.model.calls.acting import Visitor
from swarm.model.calls.rate_limit import TokenBucket
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.limits import Rate

log = logging.getLogger(__name__)

# A call pauses while the page has this many bytes left to handle, so a log can't fill the memory.
WINDOW_BYTES = 256 << 10
# Each call has its own thread. A page needs about five calls at a time.
CALLS_PER_TAB_MAX = 16
# A terminal whose program doesn't read its input is closed after this many unread messages.
_INPUTS_MAX = 1_000
_MALFORMED = (KeyError, TypeError, ValueError, OverflowError, RecursionError, ParseError)
# A person's tabs share these limits. A tab keeps at most two calls open for long.
SHARED_CALLS_MAX = 250
# The burst lets a page make all its first calls at once.
_SHARED_STARTS = Rate(per_s=20, burst=20)
# A tab that sends nothing is closed this soon after its session has ended.
_CONFIRM_S = 0.5


class CallLimit:
    """Limits the calls of one person or of all guests, so that they can't overload a manager."""

    def __init__(self) -> None:
        self._running = asyncio.Semaphore(SHARED_CALLS_MAX)
        self._starting = asyncio.Lock()
        self._starts = TokenBucket(_SHARED_STARTS)

    @asynccontextmanager
    async def admit_call(self) -> AsyncGenerator[None]:
        """Wait until another call may start, and count it as running inside the block."""
        async with self._running:
            async with self._starting:
                await asyncio.sleep(self._starts.wait_s(time.monotonic()))
                self._starts.borrow(1)
            yield


class Tab:
    """All calls have the rights of `visitor`, or those of the dashboard if that is None."""

    def __init__(
        self, socket: web.WebSocketResponse, feed: Feed, visitor: Visitor | None, limit: CallLimit
    ) -> None:
        self._limit = limit
        self._socket = socket
        self._feed = feed
        self._visitor = visitor
        self._change_by_plan: dict[str, Change] = {}
        self._call_by_id: dict[int, _OpenCall] = {}

    async def serve(self, is_admitted: Callable[[], bool]) -> None:
        """Handle messages until the socket closes or the session ends. Then end all calls."""
        reading = asyncio.create_task(self._read_messages(is_admitted))
        try:
            while is_admitted():
                if (await asyncio.wait([reading], timeout=_CONFIRM_S))[0]:
                    return reading.result()
        finally:
            await cancel_and_wait(reading, *(call.task for call in self._call_by_id.values()))

    async def _read_messages(self, is_admitted: Callable[[], bool]) -> None:
        with suppress(ConnectionError, *_MALFORMED):
            async for message in self._socket:
                if message.type is not WSMsgType.TEXT or not is_admitted():
                    break
                await self._handle_message(message.json())

    async def _handle_message(self, message: Json) -> None:
        call_id = int(message["id"])
        call = self._call_by_id.get(call_id)
        if call is None:
            if "call" in message:
                await self._start_call(call_id, message["call"], message.get("request", {}))
        elif "handled" in message:
            call.release_results(int(message["handled"]))
        elif "input" in message and call.inputs.qsize() < _INPUTS_MAX:
            call.inputs.put(message["input"])
        elif "input" in message:
            call.inputs.put(None)
        else:
            call.task.cancel()

    async def _start_call(self, call_id: int, name: str, request: Json) -> None:
        if rejection := self._find_rejection(name):
            await self._socket.send_json({"id": call_id, "error": rejection})
            return
        call = self._call_by_id[call_id] = _OpenCall()
        results = self._feed.subscribe() if name == "Watch" else self._run(name, request, call)
        call.task = asyncio.create_task(self._send_results(call_id, call, results))
        call.task.add_done_callback(lambda _: self._call_by_id.pop(call_id))

    def _find_rejection(self, name: str) -> str:
        """Return why the tab may not call the method now, or "" if it may."""
        if name != "Watch" and name not in METHODS:
            return "The dashboard has no such method."
        if len(self._call_by_id) >= CALLS_PER_TAB_MAX:
            return "This tab has too many calls running. Reload the page."
        return ""

    async def _run(self, name: str, request: Json, call: _OpenCall) -> AsyncGenerator[str]:
        with self._feed.connect(self._visitor) as client:
            plans, shared = self._change_by_plan, self._feed.shared
            results = METHODS[name](Call(client, plans, shared, request, call.inputs))
            try:
                async for result in iterate_in_thread(map(json.dumps, results)):
                    yield result
            finally:
                call.inputs.put(None)

    async def _send_results(
        self, call_id: int, call: _OpenCall, results: AsyncGenerator[str]
    ) -> None:
        ending: Json = {"end": True}
        try:
            async with self._limit.admit_call(), aclosing(results):
                async for result in results:
                    # The result is JSON already, and the same text may go to many tabs.
                    call.hold_result(len(result))
                    await self._socket.send_str(f'{{"id":{call_id},"item":{result}}}')
                    await call.has_room.wait()
        except ConnectionError:
            return
        except SwarmError as error:
            ending = {"error": error.reason, "isRefused": isinstance(error, RefusedError)}
        except ApiError as error:
            ending = {"error": str(error)}
        except _MALFORMED:
            ending = {"error": "The request is malformed."}
        except Exception:
            log.exception("A call of the page failed")
            ending = {"error": "Internal error. See the output of `swarmctl ui`."}
        with suppress(ConnectionError):
            await self._socket.send_json({"id": call_id, **ending})


class _OpenCall:
    """A running call, and the sizes of its results that the page hasn't handled yet."""

    task: asyncio.Task[None]

    def __init__(self) -> None:
        self.inputs: queue.SimpleQueue[Json | None] = queue.SimpleQueue()
        self.has_room = asyncio.Event()
        self.has_room.set()
        self._sizes: deque[int] = deque()
        self._total = 0

    def hold_result(self, size: int) -> None:
        self._sizes.append(size)
        self._total += size
        if self._total >= WINDOW_BYTES:
            self.has_room.clear()

    def release_results(self, count: int) -> None:
        for _ in range(min(count, len(self._sizes))):
            self._total -= self._sizes.popleft()
        if self._total < WINDOW_BYTES:
            self.has_room.set()
