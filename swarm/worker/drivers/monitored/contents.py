"""Copies files to and from tasks, and lists their processes, for the process and oci runtimes."""

from __future__ import annotations

import asyncio
import json
import os
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import aclosing, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from typing import Any

from swarm import api
from swarm.host.byte_stream import ByteStream, open_pipe
from swarm.host.programs import kill_on_exit
from swarm.host.uninterrupted import uninterrupted
from swarm.model.limits import PROCESS_LIST_BYTES_MAX
from swarm.worker.runtime import jail
from swarm.worker.runtime.driver import PathNotFound, RuntimeFailed, RuntimeRefused, Snapshot

_CHUNK_BYTES = 1 << 20
# The copier gets this long to finish a file before a cancelled call may kill it.
_LAST_FILE_S = 300.0
_MODULE_BY_ACTION = {
    "stat": "describing",
    "read": "packing",
    "write": "unpacking",
    **dict.fromkeys(("export", "diff", "layer"), "changes"),
}


@dataclass(frozen=True)
class LocalContents:
    """Implements `Contents` by running the copier and ps(1) on this machine.

    `file_system` describes the container's root and bind mounts, with the keys that the copier
    documents. If it is empty, paths refer to the host's files. `image_digest` is empty if unknown.
    """

    list_pids: Callable[[], Awaitable[Collection[int]]]
    file_system: dict[str, Any] = field(default_factory=dict[str, Any])
    image_digest: str = ""

    async def read_files(
        self, path: str, *, stat_only: bool
    ) -> AsyncGenerator[api.ReadFilesResponse]:
        async with self._run_copier("stat" if stat_only else "read", path) as (_, pipe):
            head = b""
            while b"\n" not in head and (data := await pipe.read()):
                head += data
            line, _, rest = head.partition(b"\n")
            if line:
                yield api.ReadFilesResponse(stat=api.PathStat(**json.loads(line)))
            if rest:
                yield api.ReadFilesResponse(data=rest)
            while data := await pipe.read_full():
                yield api.ReadFilesResponse(data=data)

    async def write_files(self, path: str, archive: AsyncIterator[bytes]) -> None:
        async with self._run_copier("write", path) as (process, pipe):
            # If the copier exits early, `_run_copier` reports the error from its exit code.
            try:
                with suppress(ConnectionError):
                    await pipe.write_from(archive)
            finally:
                pipe.close()
                # A killed copier could leave a part of a mounted file, or a temporary one.
                with suppress(TimeoutError):
                    await uninterrupted(asyncio.wait_for(process.wait(), _LAST_FILE_S))

    def read_root(self, *, list_changes: bool) -> AsyncGenerator[bytes]:
        return self._read_root("diff" if list_changes else "export")

    @asynccontextmanager
    async def take_snapshot(self, *, pause: bool) -> AsyncGenerator[Snapshot]:
        # A paused container would fail its health checks, and stay frozen if the agent died.
        del pause
        async with aclosing(self._read_root("layer")) as chunks:
            yield Snapshot(chunks, self.image_digest)

    async def _read_root(self, action: str) -> AsyncGenerator[bytes]:
        if not self.file_system:
            raise RuntimeRefused("This task is a plain process, so it has no files of its own.")
        async with self._run_copier(action, "/") as (_, pipe):
            while data := await pipe.read_full():
                yield data

    @asynccontextmanager
    async def _run_copier(
        self, action: str, path: str
    ) -> AsyncGenerator[tuple[Process, ByteStream]]:
        """Yield the copier, and the pipe to its stdin or from its stdout."""
        if "\0" in path:
            raise RuntimeRefused("a path can't contain a null byte")
        reading, writing = open_pipe()
        ours, theirs = (writing, reading) if action == "write" else (reading, writing)
        stdin, stdout = (theirs, DEVNULL) if action == "write" else (DEVNULL, theirs)
        command = copier_command(self.file_system, action, path)
        with closing(ByteStream(ours)) as pipe:
            try:
                process = await asyncio.create_subprocess_exec(
                    *command, stdin=stdin, stdout=stdout, stderr=PIPE
                )
            finally:
                os.close(theirs)
            async with kill_on_exit(process):
                yield process, pipe
                _, error = await process.communicate()
        if process.returncode == jail.EXIT_NOT_FOUND:
            raise PathNotFound(path, "volume" if "volume" in self.file_system else "container")
        if process.returncode:
            what = f"to {path or '/'}" if action == "write" else path or "/"
            raise RuntimeRefused(f"cannot copy {what}: {error.decode(errors='replace')}")

    async def list_processes(self, ps_args: str) -> api.ListProcessesResponse:
        if "\0" in ps_args:
            raise RuntimeRefused("the arguments of ps can't contain a null byte")
        pids = await self.list_pids()
        try:
            ps = await asyncio.create_subprocess_exec(
                "ps", *ps_args.split(), "-ww", stdout=PIPE, stderr=PIPE
            )
        except FileNotFoundError:
            raise RuntimeFailed("The task's node has no ps. Install procps there.") from None
        assert ps.stdout is not None
        async with kill_on_exit(ps):
            table = await read_process_list(ps.stdout.read)
            _, error = await ps.communicate()
        if ps.returncode:
            reason = error.decode(errors="replace").partition("\n")[0]
            raise RuntimeRefused(f"ps: {reason or 'no process matches these arguments'}")
        return await asyncio.to_thread(select_processes, table.decode(errors="replace"), pids)


async def read_full_chunks(read_exactly: Callable[[int], Awaitable[bytes]]) -> AsyncIterator[bytes]:
    """Yield a stream in large chunks, because a gRPC message costs far more than its bytes."""
    try:
        while True:
            yield await read_exactly(_CHUNK_BYTES)
    except asyncio.IncompleteReadError as end:
        if end.partial:
            yield end.partial


async def read_process_list(read: Callable[[int], Awaitable[bytes]]) -> bytes:
    """Read a stream to its end. Raise RuntimeRefused if it is too long for a list of processes."""
    listed = bytearray()
    while data := await read(_CHUNK_BYTES):
        listed += data
        if len(listed) > PROCESS_LIST_BYTES_MAX:
            raise RuntimeRefused(
                "The list of processes is too long. Leave out their arguments with `-eo pid,comm`."
            )
    return bytes(listed)


def copier_command(file_system: Mapping[str, Any], action: str, path: str) -> list[str]:
    """Return the command line of the copier, whose package documents the parameters."""
    job = json.dumps({**file_system, "action": action, "path": path or "/"})
    return jail.command_for(f"{__package__}.copier.{_MODULE_BY_ACTION[action]}", job)


def select_processes(table: str, pids: Collection[int]) -> api.ListProcessesResponse:
    """Parse the output of ps(1), and keep only the rows of the given processes."""
    header, _, body = table.partition("\n")
    titles = header.split()
    if "PID" not in titles:
        raise RuntimeRefused("Couldn't find PID field in ps output")
    column, wanted = titles.index("PID"), set(map(str, pids))
    rows = (line.split(maxsplit=len(titles) - 1) for line in body.splitlines())
    chosen = [api.ProcessRow(cells=row) for row in rows if wanted & set(row[column : column + 1])]
    return api.ListProcessesResponse(titles=titles, rows=chosen)
