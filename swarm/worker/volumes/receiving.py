"""The receiving end of pipes, which runs rsync, sftp-server or btrfs for another node.

See docs/design/data.md.
"""

from __future__ import annotations

import asyncio
from asyncio.subprocess import Process
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.host.disk import make_folder
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images.room import says_disk_is_full
from swarm.model.calls.rejections import ErrorKind, rejection_of
from swarm.model.limits import PIPE_CHUNK_BYTES_MAX, PIPES_PER_NODE_MAX
from swarm.security.certificates import Role
from swarm.security.roles import Peer
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.copying import rsync
from swarm.worker.volumes.copying.sftp import (
    SFTP_SERVER,
    SftpWatcher,
    delete_empty_folders,
    delete_unfinished,
    find_allowance,
)
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.sandbox import (
    DiskFull,
    Sandbox,
    check_root,
    explain_no_space,
    feed,
    printable,
)
from swarm.worker.volumes.standby.copies import CopyStore
from swarm.worker.volumes.standby.copy_receiver import CopyReceiver

# A caller has this long to name its program, and to hang up after the program's end.
_CALLER_TIMEOUT_S = 10.0
_ERROR_BYTES_MAX = 500

_Context = grpc.aio.ServicerContext[api.PipeRequest, api.PipeResponse]


@dataclass(frozen=True, slots=True)
class _Permit:
    """A running step that lets a peer open pipes, and the programs of these pipes."""

    step: api.VolumeStep
    programs: set[asyncio.Task[api.PipeEnd]] = field(default_factory=set[Any])
    # Only one rsync at a time may write to the next generation.
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def allows(self, node_id: str, request: api.PipeRequest) -> bool:
        receive, served = self.step.receive, self.step.serve_repository
        if request.HasField("rsync"):
            asked = (node_id, request.rsync.transfer_id, request.rsync.is_last)
            return asked == (receive.peer_node_id, self.step.transfer_id, receive.is_last)
        asked = (node_id, request.repository.target_name, request.repository.repository)
        return asked == (served.peer_node_id, served.target_name, served.repository)


class Receiver:
    """Accepts pipes. It stores each repository in `backups`/TARGET/REPOSITORY."""

    def __init__(self, inventory: Inventory, copies: CopyStore, backups: Path) -> None:
        self._store = inventory.store
        self._agent = inventory.agent
        self._copy_receiver = CopyReceiver(copies, inventory.agent)
        self._backups = backups
        self._permit_by_step_id: dict[str, _Permit] = {}
        self._pipes_by_node_id = Counter[str]()

    async def permit(self, step: api.VolumeStep) -> None:
        """Accept the step's peer until this call is cancelled, and then kill its programs."""
        permit = self._permit_by_step_id[step.id] = _Permit(step)
        try:
            await asyncio.Event().wait()
        finally:
            del self._permit_by_step_id[step.id]
            await uninterrupted(cancel_and_wait(*permit.programs))

    async def serve_pipe(self, caller: Peer, context: _Context) -> None:
        # Each dataset's copies have a pipe of their own.
        datasets = sum(pair.node_id == caller.node_id for pair in self._agent.pairs.values())
        if self._pipes_by_node_id[caller.node_id] >= PIPES_PER_NODE_MAX + datasets:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "Too many pipes are open.")
        self._pipes_by_node_id[caller.node_id] += 1
        try:
            await self._accept_pipe(caller, context)
        finally:
            self._pipes_by_node_id -= Counter([caller.node_id])

    async def _accept_pipe(self, caller: Peer, context: _Context) -> None:
        first = api.PipeRequest()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CALLER_TIMEOUT_S):
                first = await context.read() or first
        permits = self._permit_by_step_id.values()
        permit = next((one for one in permits if one.allows(caller.node_id, first)), None)
        if first.HasField("repository") and caller.role is Role.MANAGER:
            permit = _Permit(api.VolumeStep())
        if first.HasField("copy"):
            if not self._agent.accepts_copy(caller.node_id, first.copy):
                await context.abort(grpc.StatusCode.NOT_FOUND, "It isn't this data's standby.")
            permit = _Permit(api.VolumeStep())
        if permit is None:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, "It has no such transfer with this node."
            )
        stream = _Stream(context)
        program = asyncio.create_task(self._run_program(caller, permit, first, stream))
        permit.programs.add(program)
        try:
            await asyncio.wait([program])
        finally:
            await uninterrupted(cancel_and_wait(program))
            permit.programs.discard(program)
        withdrawn = api.PipeEnd(error="The transfer has ended there.")
        await stream.finish(withdrawn if program.cancelled() else program.result())

    async def _run_program(
        self, caller: Peer, permit: _Permit, first: api.PipeRequest, stream: _Stream
    ) -> api.PipeEnd:
        try:
            await stream.write(api.PipeResponse())
            if first.HasField("copy"):
                await self._copy_receiver.receive_copy(caller.node_id, first.copy, stream)
                return api.PipeEnd()
            if first.HasField("repository"):
                return await self._serve_repository(first.repository, stream)
            async with permit.lock:
                return await self._receive_volumes(permit.step, first.rsync, stream)
        except Exception as error:
            return api.PipeEnd(error=describe_failure(error), error_kind=rejection_of(error).kind)

    async def _receive_volumes(
        self, step: api.VolumeStep, pipe: api.RsyncPipe, stream: _Stream
    ) -> api.PipeEnd:
        check_root()
        staging = {
            volume.name: await finish_in_thread(self._store.make_entry, step.next_id, volume.name)
            for volume in step.volumes
        }
        for folder in staging.values():
            folder.mkdir(mode=0o755, exist_ok=True)
        disk = next(iter(staging.values()))
        sandbox = Sandbox(
            writable=rsync.mount_volumes(staging), fills=[disk], is_urgent=step.receive.is_last
        )
        command = rsync.server_command(in_place=pipe.in_place)
        code, error = await stream.connect(sandbox, command, stream.read())
        if code and says_disk_is_full(error):
            raise explain_no_space(disk.parent, error)
        # If the sender has hung up, its own error says why.
        if code not in (0, rsync.HUNG_UP_CODE, *rsync.PARTIAL_CODES):
            raise StepFailed(f"rsync can't receive the volumes: {error}")
        # The sender won't send these files again, even if this node loses its power.
        await asyncio.to_thread(sync_file_system, disk)
        return api.PipeEnd(is_partial=bool(code))

    async def _serve_repository(self, pipe: api.RepositoryPipe, stream: _Stream) -> api.PipeEnd:
        check_root()
        folder = self._backups / check_name(pipe.target_name) / check_name(pipe.repository)
        if pipe.frees_space:
            await asyncio.to_thread(delete_unfinished, folder)
        allowed_bytes = await asyncio.to_thread(
            find_allowance, self._backups, frees_space=pipe.frees_space
        )
        await asyncio.to_thread(make_folder, folder)
        # sftp-server opens /dev/null for writing, and a peer could change the mode of the real one.
        null = self._backups / ".null"
        null.write_bytes(b"")
        sandbox = Sandbox(
            read_only={"/etc/passwd": Path("/etc/passwd")},
            writable={"/repository": folder, "/dev/null": null},
            fills=[folder] if allowed_bytes is None else [],
        )
        watcher = SftpWatcher(folder, allowed_bytes)
        try:
            code, error = await stream.connect(sandbox, SFTP_SERVER, watcher.watch(stream.read()))
        except DiskFull:
            text = f"The disk with {self._backups} is too full."
            raise StepFailed(text, kind=ErrorKind.DISK_FULL) from None
        if code:
            raise StepFailed(f"sftp-server has failed: {error}")
        if watcher.written_bytes:
            await asyncio.to_thread(delete_empty_folders, folder)
        await asyncio.to_thread(sync_file_system, folder)
        return api.PipeEnd()


class _Stream:
    """One call of `VolumePeer.Pipe`.

    gRPC forbids a new write or read while a cancelled one is pending. So each is a task that
    survives the cancellation of its caller.
    """

    def __init__(self, context: _Context) -> None:
        self._context = context
        self._writing: asyncio.Future[None] | None = None
        self._reading: asyncio.Future[api.PipeRequest | None] | None = None

    async def write(self, response: api.PipeResponse) -> None:
        if self._writing is not None:
            await asyncio.shield(self._writing)
        self._writing = asyncio.ensure_future(self._write_quietly(response))
        await asyncio.shield(self._writing)

    async def _write_quietly(self, response: api.PipeResponse) -> None:
        # If the caller is gone, gRPC cancels the whole call.
        with suppress(grpc.aio.BaseError, grpc.aio.InternalError):
            await self._context.write(response)

    async def read_message(self) -> api.PipeRequest | None:
        """Return the next message, or None at the end. A cancelled call loses no message."""
        self._reading = self._reading or asyncio.ensure_future(self._read_quietly())
        message = await asyncio.shield(self._reading)
        self._reading = None
        return message

    async def _read_quietly(self) -> api.PipeRequest | None:
        with suppress(grpc.aio.BaseError, grpc.aio.InternalError):
            return await self._context.read() or None

    async def read(self) -> AsyncIterator[bytes]:
        while request := await self._context.read():
            yield request.data

    async def connect(
        self, sandbox: Sandbox, command: Sequence[str], chunks: AsyncIterator[bytes]
    ) -> tuple[int, str]:
        """Run a program with this input, and send its output. Return its exit code and errors."""
        async with sandbox.start(command) as process:
            assert process.stdout
            feeding = asyncio.create_task(feed(process, chunks))
            errors = asyncio.create_task(_read_errors(process))
            try:
                while data := await process.stdout.read(PIPE_CHUNK_BYTES_MAX):
                    await self.write(api.PipeResponse(data=data))
                code = await process.wait()
                if feeding.done():
                    feeding.result()
                return code, await errors or f"exit code {code}"
            finally:
                await cancel_and_wait(feeding, errors)

    async def finish(self, end: api.PipeEnd) -> None:
        """Send the result, and wait until the caller hangs up.

        If the call ended while the caller is writing, the caller would see only an internal error.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_CALLER_TIMEOUT_S):
                await self.write(api.PipeResponse(end=end))
                await asyncio.Event().wait()


async def _read_errors(process: Process) -> str:
    assert process.stderr
    errors = b""
    while data := await process.stderr.read(PIPE_CHUNK_BYTES_MAX):
        errors = (errors + data)[:_ERROR_BYTES_MAX]
    return printable(errors)
