"""The calling end of pipes to another node (docs/design/data.md).

A sandboxed program connects to a unix socket. A child process of the agent, which runs this module,
turns each connection into a call of `VolumePeer.Pipe`. The child gets the node's key on stdin, and
exits when stdin closes. It answers each further line with the result of the pipes so far.

That child needs 0.3 s to start. So the agent itself carries pipes with little data.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.pipe_pb2_grpc import VolumePeerStub
from swarm.host.background import Background, cancel_and_wait
from swarm.host.sockets.unix_path import short_path
from swarm.host.uninterrupted import uninterrupted
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import PIPE_CHUNK_BYTES_MAX
from swarm.model.messages import copy_with
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import node_channel
from swarm.worker.volumes import stalls
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.sandbox import printable, python_command

# The other node gets its step a moment after this one, or its agent may be restarting.
ACCEPT_TIMEOUT_S = 20.0
LIGHT_BYTES_MAX = 32 << 20  # The agent carries this much in the time that a child needs to start.
_RETRY_S = 0.1
_RETRY_CODES = (
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
)
SOCKETS = "/.swarm/pipes"

Call = grpc.aio.StreamStreamCall[api.PipeRequest, api.PipeResponse]
# Waits until the open pipes have ended, and returns one result for all since its previous call.
_CollectEnds = Callable[[], Awaitable[api.PipeEnd]]


class Pipes:
    """The pipes of one step. A sandbox needs the mounts `read_only` to use them."""

    def __init__(self, collect_ends: _CollectEnds, sockets: Path) -> None:
        self._collect_ends = collect_ends
        self._turn = asyncio.Lock()
        self._failures: list[api.PipeEnd] = []
        self.read_only = {SOCKETS: sockets}

    @staticmethod
    def command(name: str) -> list[str]:
        """Return the command that opens a pipe, and connects it to its stdin and stdout."""
        return python_command("swarm.worker.volumes.sandboxed.relay", f"{SOCKETS}/{name}")

    @property
    def failure_count(self) -> int:
        return len(self._failures)

    async def wait(self, known_failures: int | None = None) -> bool:
        """Wait until the other node has synced what it got. Return False if rsync skipped files.

        Raise StepFailed if a pipe has failed since the previous call. A call waits for all pipes.
        If programs run together, each must pass the `failure_count` from its start, because
        another call may collect its failure.
        """
        known_failures = self.failure_count if known_failures is None else known_failures
        async with self._turn:
            try:
                end = await asyncio.wait_for(self._collect_ends(), stalls.STALL_S)
            except TimeoutError:
                raise stalls.stalled("The other node") from None
        if end.error:
            self._failures.append(end)
        for failed in self._failures[known_failures:]:
            raise StepFailed(failed.error, kind=failed.error_kind or ErrorKind.OTHER)
        return not end.is_partial


@asynccontextmanager
async def open_pipes(
    bundle: NodeBundle,
    peer: api.VolumePeerAddress,
    sockets: Path,
    request_by_name: Mapping[str, api.PipeRequest],
    *,
    is_light: bool = False,
) -> AsyncGenerator[Pipes]:
    """Offer pipes to a peer as sockets in a folder. The block ends with `Pipes.wait`.

    A pipe's error replaces the block's StepFailed, because it says why the program has failed.
    If `is_light`, the pipes get no process of their own. Use that if they carry little data, or if
    the data passes through the agent anyway.
    """
    with ExitStack() as opened:
        request_by_listener = {
            opened.enter_context(_listen(sockets / name)): request
            for name, request in request_by_name.items()
        }
        carry = _carry_here if is_light else _carry_in_child
        async with carry(bundle, peer, request_by_listener, ACCEPT_TIMEOUT_S) as collect_ends:
            pipes = Pipes(collect_ends, sockets)
            try:
                yield pipes
            except stalls.Stalled:
                raise
            except StepFailed:
                await pipes.wait()
                raise
            await pipes.wait()


@asynccontextmanager
async def _carry_here(
    bundle: NodeBundle,
    peer: api.VolumePeerAddress,
    request_by_listener: Mapping[socket.socket, api.PipeRequest],
    accept_timeout_s: float,
) -> AsyncGenerator[_CollectEnds]:
    async with node_channel(peer.address, peer.node_id, bundle) as channel:
        caller, servers = _Caller(channel, peer, accept_timeout_s), list[asyncio.Server]()
        try:
            for listener, request in request_by_listener.items():
                accept = partial(caller.on_connection, request)
                server = asyncio.start_server(accept, sock=listener, limit=PIPE_CHUNK_BYTES_MAX)
                servers.append(await server)
            yield caller.collect_ends
        finally:
            for server in servers:
                server.close()
            await uninterrupted(caller.close())


@asynccontextmanager
async def _carry_in_child(
    bundle: NodeBundle,
    peer: api.VolumePeerAddress,
    request_by_listener: Mapping[socket.socket, api.PipeRequest],
    accept_timeout_s: float,
) -> AsyncGenerator[_CollectEnds]:
    # Programs can connect while the child is still starting, because the agent opens the sockets.
    request_by_fd = {
        listener.fileno(): request.SerializeToString().hex()
        for listener, request in request_by_listener.items()
    }
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-m", __name__, stdin=PIPE, stdout=PIPE, pass_fds=[*request_by_fd]
    )
    stdin, stdout = process.stdin, process.stdout
    assert stdin
    assert stdout
    unanswered = 0  # A call that has timed out leaves its answer to the next one.

    async def collect_ends() -> api.PipeEnd:
        nonlocal unanswered
        stdin.write(b"\n")
        unanswered += 1
        ends: list[api.PipeEnd] = []
        while unanswered:
            if not (line := await stdout.readline()):
                raise StepFailed("The pipe's process has died.")
            unanswered -= 1
            ends.append(api.PipeEnd.FromString(bytes.fromhex(line.decode())))
        return _merge_ends(ends)

    try:
        for listener in request_by_listener:
            listener.close()  # If the child dies, nobody may wait for a connection.
        settings = {
            "bundle": bundle.to_texts(),
            "peer": peer.SerializeToString().hex(),
            "accept_timeout_s": accept_timeout_s,
            "requests": request_by_fd,
        }
        stdin.write(json.dumps(settings).encode() + b"\n")
        yield collect_ends
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await uninterrupted(process.communicate())


def _merge_ends(ends: Sequence[api.PipeEnd]) -> api.PipeEnd:
    failed = next((end for end in ends if end.error), api.PipeEnd())
    return copy_with(failed, is_partial=any(end.is_partial for end in ends))


def _listen(path: Path) -> socket.socket:
    with short_path(path) as short:
        return socket.create_server(str(short), family=socket.AF_UNIX)


class _Caller:
    """Carries the connections of local programs to the peer."""

    def __init__(
        self, channel: grpc.aio.Channel, peer: api.VolumePeerAddress, accept_timeout_s: float
    ) -> None:
        self._channel = channel
        self._peer = peer
        self._accept_timeout_s = accept_timeout_s
        self._pipes = Background()
        self._ends: list[api.PipeEnd] = []

    def on_connection(
        self, request: api.PipeRequest, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._pipes.spawn(self._run_pipe(request, reader, writer))

    async def collect_ends(self) -> api.PipeEnd:
        await asyncio.shield(self._pipes.wait())
        ends, self._ends = self._ends, []
        return _merge_ends(ends)

    async def close(self) -> None:
        await self._pipes.cancel()

    async def _run_pipe(
        self, request: api.PipeRequest, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        end = api.PipeEnd(error=describe_end(self._peer, None))
        try:
            call = await open_call(self._channel, self._peer, request, self._accept_timeout_s)
            with suppress(grpc.aio.AioRpcError):
                if (sent := await _carry(call, reader, writer)) is not None:
                    end.is_partial, end.error_kind = sent.is_partial, sent.error_kind
                    end.error = describe_end(self._peer, sent)
        except StepFailed as error:
            end.error = str(error)
        finally:
            self._ends.append(end)
            writer.close()


async def open_call(
    channel: grpc.aio.Channel, peer: api.VolumePeerAddress, first: api.PipeRequest, timeout_s: float
) -> Call:
    """Return a call that the peer has accepted, or raise StepFailed."""
    code, details = grpc.StatusCode.UNAVAILABLE, ""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while code in _RETRY_CODES:
                call = VolumePeerStub(channel).Pipe()
                with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                    await call.write(first)
                    await call.initial_metadata()  # While `read` waits for it, gRPC loses a cancel.
                    if await call.read() is not grpc.aio.EOF:
                        return call
                code, details = await call.code(), await call.details()
                await asyncio.sleep(_RETRY_S)
    if code == grpc.StatusCode.UNAVAILABLE:
        raise StepFailed(
            f"Node {_name_peer(peer)} can't be reached at {peer.address}. Check that it is up, "
            "and that no firewall blocks this port."
        )
    raise StepFailed(f"Node {_name_peer(peer)} refuses: {printable(details.encode())}")


def describe_end(peer: api.VolumePeerAddress, end: api.PipeEnd | None) -> str:
    """Return a pipe's error, or "" if it has none. `end` is None if the peer has sent no result."""
    name = _name_peer(peer)
    if end is None:
        return f"The connection to node {name} has broken. Check that node, and try again."
    return end.error and f"Node {name}: {printable(end.error.encode())}"


def _name_peer(peer: api.VolumePeerAddress) -> str:
    return peer.hostname or peer.node_id


async def _carry(
    call: Call, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> api.PipeEnd | None:
    """Copy bytes in both directions, and return the peer's result if it sends one."""
    sending = asyncio.create_task(_send(reader, call))
    try:
        while isinstance(response := await call.read(), api.PipeResponse):
            if response.HasField("end"):
                call.cancel()
                return response.end
            if not writer.is_closing():
                writer.write(response.data)
                with suppress(ConnectionError):
                    await writer.drain()
        return None
    finally:
        await cancel_and_wait(sending)


async def _send(reader: asyncio.StreamReader, call: Call) -> None:
    with suppress(ConnectionError):
        while data := await reader.read(PIPE_CHUNK_BYTES_MAX):
            await call.write(api.PipeRequest(data=data))
    await call.done_writing()


async def _serve() -> None:
    stdin = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin
    )
    if not (line := await stdin.readline()):
        return
    settings = json.loads(line)
    bundle = NodeBundle.from_texts(settings["bundle"])
    peer = api.VolumePeerAddress.FromString(bytes.fromhex(settings["peer"]))
    requests = {
        socket.socket(fileno=int(fd)): api.PipeRequest.FromString(bytes.fromhex(request))
        for fd, request in settings["requests"].items()
    }
    async with _carry_here(bundle, peer, requests, settings["accept_timeout_s"]) as collect_ends:

        async def report_ends() -> None:
            sys.stdout.write((await collect_ends()).SerializeToString().hex() + "\n")
            sys.stdout.flush()

        reports = Background()
        while await stdin.readline():
            reports.spawn(report_ends())
        os._exit(0)  # The agent has died, and nobody waits for the open pipes.


if __name__ == "__main__":
    asyncio.run(_serve())
