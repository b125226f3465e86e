"""Docker connections that carry the standard streams for `exec` and `attach`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from typing import Any

from aiodocker.containers import DockerContainer
from aiodocker.execs import Exec
from aiodocker.stream import Stream

from swarm.worker.drivers.docker.errors import engine_errors
from swarm.worker.runtime.driver import LogLine

STDERR = 2
# When closing, wait at most this long to flush stdin, because the task may never read it.
_FLUSH_TIMEOUT_S = 1.0
_EXIT_POLL_S = 0.1
_NOT_STARTED = 126  # A shell has this exit code if it can't run a command.
# swarmctl handles detach keys itself, so give Docker a key sequence that nobody will type.
NO_DETACH_KEYS = "ctrl-^,ctrl-_,ctrl-],ctrl-^,ctrl-_,ctrl-]"


class _Connection:
    """Base class for Docker exec and attach connections."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    async def output(self) -> AsyncGenerator[LogLine]:
        async with engine_errors("read the output"):
            while (message := await self._stream.read_out()) is not None:
                stream = "stderr" if message.stream == STDERR else "stdout"
                yield LogLine(stream, time.time_ns(), message.data)

    async def write(self, data: bytes) -> None:
        transport = self._write_transport()
        if transport is None or transport.is_closing():
            return  # The command has ended.
        # Docker reads no more after its last output. aiohttp would report the end of that output
        # only after it has sent all input.
        transport.get_protocol().eof_received = transport.abort  # type: ignore[attr-defined]
        async with engine_errors("write to stdin"):
            await self._stream.write_in(data)

    async def close_stdin(self) -> None:
        transport = self._write_transport()
        if transport is not None and transport.can_write_eof():
            transport.write_eof()

    async def close(self) -> None:
        transport = self._write_transport()
        await self._stream.close()
        if transport is not None:
            asyncio.get_running_loop().call_later(_FLUSH_TIMEOUT_S, transport.abort)

    def _write_transport(self) -> asyncio.WriteTransport | None:
        response = self._stream._resp  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001
        transport = response.connection.transport if response and response.connection else None
        return transport if isinstance(transport, asyncio.WriteTransport) else None


class DockerExec(_Connection):
    """A command started with Docker's exec API.

    Docker can't kill such a command, so `close` only disconnects from it.
    """

    def __init__(self, command: Exec, stream: Stream) -> None:
        super().__init__(stream)
        self._command = command

    async def resize(self, rows: int, columns: int) -> None:
        async with engine_errors("resize the terminal"):
            await self._command.resize(h=rows, w=columns)

    async def wait(self) -> int:
        async with engine_errors("ask for the exit code"):
            # The output also ends if Docker drops the connection.
            while (found := await self._command.inspect()).get("Running"):  # noqa: ASYNC110
                await asyncio.sleep(_EXIT_POLL_S)
        exit_code = found.get("ExitCode")
        return _NOT_STARTED if exit_code is None else int(exit_code)


class DockerAttachment(_Connection):
    """A connection to the standard streams of a Docker container's main process.

    If the task has `attach_first` and no TTY, Docker closes its stdin when this connection ends.
    """

    def __init__(
        self, container: DockerContainer, stream: Stream, *, tty: bool, stdin: bool
    ) -> None:
        super().__init__(stream)
        self._container = container
        self.tty = tty
        self.stdin = stdin

    @classmethod
    async def open(cls, container: DockerContainer, config: dict[str, Any]) -> DockerAttachment:
        tty, stdin = bool(config.get("Tty")), bool(config.get("OpenStdin"))
        stream = container.attach(stdin=stdin, stdout=True, stderr=True, detach_keys=NO_DETACH_KEYS)
        async with engine_errors("attach to the container"):
            await stream.__aenter__()
        return cls(container, stream, tty=tty, stdin=stdin)

    async def resize(self, rows: int, columns: int) -> None:
        async with engine_errors("resize the terminal"):
            await self._container.resize(h=rows, w=columns)
