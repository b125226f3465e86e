"""The SDK's and the agent's sides of a direct stream, with a plain gRPC server for swarmd."""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.client import Client, SwarmError
from swarm.host.background import cancel_and_wait
from swarm.model.calls.acting import Visitor
from swarm.model.calls.direct_streams import FRAME_HEADER, TOKEN_BYTES, stream_socket_of
from swarm.model.limits import REQUEST_BYTES_MAX
from swarm.worker import direct_streams
from swarm.worker.api.containers import ContainerNode
from swarm.worker.attach import execute
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.drivers.monitored.contents import LocalContents
from swarm.worker.drivers.monitored.subprocess_exec import SubprocessExec
from swarm.worker.runtime.driver import ExecOptions
from tests.support.agent.uploads import pack_file
from tests.support.waiting import WAIT_S

DATA = bytes(range(251)) * 20_000
either_way = pytest.mark.parametrize(("task_id", "is_direct"), [("here", True), ("far", False)])


class Runtime:
    process: SubprocessExec

    async def contents(self, _task_id: str) -> LocalContents:
        return LocalContents(list_pids=None)  # type: ignore[arg-type]

    async def exec(self, _task_id: str, options: ExecOptions) -> SubprocessExec:
        self.process = await SubprocessExec.start(
            options.command, env={"PATH": os.defpath}, cwd="/", tty=False, open_stdin=True
        )
        return self.process


class Node(ControlServicer):
    """Passes calls to an agent that has the task "here", and counts the bytes that it relays."""

    def __init__(self, folder: Path) -> None:
        self.socket = folder / "swarmd.sock"
        self.data_socket = Path(stream_socket_of(str(self.socket)))
        self.client = Client.from_env({}, hosts=[f"unix://{self.socket}"])
        self.streams, self.runtime = DirectStreams({"here", "other"}), Runtime()
        unused: Any = None
        self._files = ContainerNode(self.runtime, unused, unused, self.streams)  # type: ignore[arg-type]
        self.relayed_bytes = 0
        self.drops_tokens = self.refuses = False
        self.end_call = lambda: None

    def _count(self, message: Any) -> Any:
        self.relayed_bytes += message.ByteSize() if message else 0
        return message

    async def ReadFiles(self, request: Any, context: Any) -> AsyncIterator[Any]:  # type: ignore[override]
        async for piece in self._files.ReadFiles(request, context):
            yield self._count(piece)

    async def WriteFiles(self, request_iterator: Any, context: Any) -> Any:  # type: ignore[override]
        if self.refuses:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "not for you")
        return await self._files.WriteFiles(
            (self._count(r) async for r in request_iterator), context
        )

    async def Attach(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        start = (await context.read()).start
        token = b"" if self.drops_tokens else start.stream_token
        request = api.AttachRequest(task_id=start.reference, exec=start.exec, stream_token=token)
        on_end: list[Any] = []
        self.end_call = lambda: [callback(None) for callback in on_end]

        async def read() -> Any:
            return self._count(await context.read())

        call: Any = SimpleNamespace(
            read=read,
            write=lambda output: context.write(self._count(output)),
            done_writing=lambda: asyncio.sleep(0),
            add_done_callback=on_end.append,
        )
        with self.streams.divert_call(call, request) as diverted:
            await execute(self.runtime, request, diverted, str)  # type: ignore[arg-type]

    def greet(self, task_id: str) -> tuple[socket.socket, bytes]:
        sock = socket.socket(socket.AF_UNIX)
        sock.settimeout(WAIT_S)
        sock.connect(str(self.data_socket))
        sock.sendall(FRAME_HEADER.pack(len(task_id)) + task_id.encode())
        return sock, sock.recv(TOKEN_BYTES)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    with tempfile.TemporaryDirectory() as folder:  # A socket's path must be short.
        made, server = Node(Path(folder)), grpc.aio.server()  # type: ignore[abstract]
        add_ControlServicer_to_server(made, server)
        server.add_insecure_port(f"unix:{made.socket}")
        serving = asyncio.create_task(made.streams.serve(made.data_socket))
        await server.start()
        await asyncio.sleep(0)
        yield made
        made.client.close()
        await server.stop(None)
        await cancel_and_wait(serving)
        assert not made.data_socket.exists()


def run_command(client: Client, task_id: str, script: str, stdin: bytes = b"") -> list[Any]:
    is_over = threading.Event()

    def inputs() -> Iterator[api.AttachInput]:
        command = api.ExecCommand(command=["sh", "-c", script], stdin=True)
        yield api.AttachInput(start=api.AttachStart(reference=task_id, exec=command))
        yield api.AttachInput(size=api.TerminalSize())
        for at in range(0, len(stdin), 700_000):
            yield api.AttachInput(stdin=stdin[at : at + 700_000])
        yield api.AttachInput(stdin_end=api.StdinEnd())
        is_over.wait()

    outputs: list[Any] = []
    try:
        for output in client.tasks.attach(inputs()):
            outputs.append(output)
            if output.HasField("exit"):
                break
    finally:
        is_over.set()
    return outputs


@either_way
async def test_files_bypass_swarmd_only_on_its_machine(node, tmp_path, task_id, is_direct) -> None:
    archive = pack_file("file", DATA)
    chunks = [archive[at : at + 900_000] for at in range(0, len(archive), 900_000)]
    await asyncio.to_thread(node.client.tasks.write_files, task_id, str(tmp_path), chunks)
    assert (tmp_path / "file").read_bytes() == DATA

    def read() -> bytes:
        found, chunks = node.client.tasks.read_files(task_id, f"{tmp_path}/file")
        assert found.size_bytes == len(DATA)
        return b"".join(chunks)

    assert DATA in await asyncio.to_thread(read)
    assert (node.relayed_bytes < 1000) is is_direct


@either_way
async def test_exec_bypasses_swarmd_only_on_its_machine(node, task_id, is_direct) -> None:
    script = "cat; echo said >&2; exit 7"
    outputs = await asyncio.to_thread(run_command, node.client, task_id, script, DATA)
    assert b"".join(output.stdout for output in outputs) == DATA
    assert b"".join(output.stderr for output in outputs) == b"said\n"
    assert outputs[-1].exit.exit_code == 7
    assert (node.relayed_bytes < 1000) is is_direct


async def test_exec_works_if_older_manager_drops_the_token(node) -> None:
    node.drops_tokens = True
    outputs = await asyncio.to_thread(run_command, node.client, "here", "cat", DATA)
    assert not outputs[0].attached.is_direct
    assert b"".join(output.stdout for output in outputs) == DATA


async def test_visitor_of_a_gateway_gets_no_direct_stream(node) -> None:
    with node.client.clone(acts_as=Visitor(name="ann")) as visitor:
        outputs = await asyncio.to_thread(run_command, visitor, "here", "true")
    assert not outputs[0].attached.is_direct


async def test_command_is_killed_when_the_manager_ends_the_call(node) -> None:
    running = asyncio.create_task(asyncio.to_thread(run_command, node.client, "here", "yes"))
    async with asyncio.timeout(WAIT_S):
        while not hasattr(node.runtime, "process"):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        node.end_call()
        outputs = await running
    assert node.runtime.process.has_ended
    assert not outputs[-1].HasField("exit")


async def test_refused_upload_writes_nothing_and_ends(node, tmp_path) -> None:
    node.refuses = True
    archive = [pack_file("file", DATA)]
    with pytest.raises(SwarmError, match="not for you"):
        await asyncio.to_thread(node.client.tasks.write_files, "here", str(tmp_path), archive)
    assert not list(tmp_path.iterdir())


async def test_cut_off_upload_keeps_the_old_file(node, tmp_path) -> None:
    (tmp_path / "file").write_text("old")
    half = [pack_file("file", DATA)[: len(DATA) // 2]]
    with pytest.raises(SwarmError, match="unexpected end"):
        await asyncio.to_thread(node.client.tasks.write_files, "here", str(tmp_path), half)
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"file": "old"}


async def test_token_works_once_and_only_for_its_task(node) -> None:
    sock, token = await asyncio.to_thread(node.greet, "here")
    with sock:
        for task_id, works in (("other", False), ("here", True), ("here", False)):
            with node.streams.claim_stream(task_id, token) as stream:
                assert (stream is not None) is works
        assert sock.recv(1) == b""


async def test_unclaimed_connections_are_limited_and_expire(node, monkeypatch) -> None:
    monkeypatch.setattr(direct_streams, "_UNCLAIMED_MAX", 1)
    first, token = await asyncio.to_thread(node.greet, "here")
    with first:
        outputs = await asyncio.to_thread(run_command, node.client, "here", "true")
        assert not outputs[0].attached.is_direct
        with node.streams.claim_stream("here", token):
            monkeypatch.setattr(direct_streams, "_CLAIM_TIMEOUT_S", 0.05)
    await asyncio.sleep(0)
    second, token = await asyncio.to_thread(node.greet, "here")
    with second, node.streams.claim_stream("here", b"wrong"):
        assert await asyncio.to_thread(second.recv, 1) == b""
    with node.streams.claim_stream("here", token) as stream:
        assert stream is None


@pytest.mark.parametrize(
    "sent", [FRAME_HEADER.pack(REQUEST_BYTES_MAX + 1), FRAME_HEADER.pack(3) + b"\xff\xff\xff"]
)
async def test_oversized_or_damaged_frame_ends_the_input(node, sent) -> None:
    sock, token = await asyncio.to_thread(node.greet, "here")
    call: Any = SimpleNamespace(done_writing=None, add_done_callback=lambda _: None)
    request = api.AttachRequest(task_id="here", stream_token=token)
    with sock, node.streams.divert_call(call, request) as diverted:
        sock.sendall(sent)
        async with asyncio.timeout(WAIT_S):
            assert await diverted.read() is None
