"""Runs the programs that read a volume or talk to a peer in bubblewrap (docs/design/backups.md).

A task controls the links and devices in its volume, and a peer controls its stream. So a program
sees only the machine's software and the folders of one transfer. It has neither /dev nor /proc,
because a link could lead to its own environment there.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections import deque
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from swarm.host.background import cancel_and_wait
from swarm.host.descriptors import memfd_create
from swarm.host.uninterrupted import uninterrupted
from swarm.model.containers.oom_scores import HELPER_OOM_SCORE
from swarm.model.limits import PIPE_CHUNK_BYTES_MAX
from swarm.model.text import blank_unprintable
from swarm.worker.runtime import apparmor
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import ProcessId, wait_gone
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool.pool_file import is_disk_full
from swarm.worker.volumes.programs import find_program
from swarm.worker.volumes.seccomp import compile_filter
from swarm.worker.volumes.stalls import watch_session

_PACKAGE = Path(__file__).resolve().parents[2]
_PYTHON = os.path.realpath(sys.executable)
_SOFTWARE = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/alternatives", "/etc/ld.so.cache")
_NETWORK_SETTINGS = (
    "/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf", "/etc/ssl/certs", "/etc/pki/tls/certs",
    "/etc/pki/ca-trust", "/etc/ca-certificates",
)  # fmt: skip
# CAP_DAC_READ_SEARCH is missing, because open_by_handle_at(2) leads out of a sandbox.
_CAPABILITIES = ("CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP")
_LOW_PRIORITY = ("nice", "-n", "10", "ionice", "-t", "-c", "2", "-n", "7")
# Programs don't inherit swarmd's protection from the kernel's OOM killer.
_OOM_SCORE = ("choom", "-n", str(HELPER_OOM_SCORE), "--")
_DISK_POLL_S = 0.05  # A fast disk writes less than its reserve in this time.
_LINE_BYTES_MAX = 16 << 20  # restic lists all backups in one line.
_ERROR_LINES_MAX = 20
_ERROR_LINE_BYTES_MAX = 500

OnLine = Callable[[bytes], None]
Write = Callable[[bytes], Awaitable[None]]


class DiskFull(StepFailed):
    pass


class Ended(NamedTuple):
    exit_code: int
    # The last lines of stderr, shortened and without control characters. A failure has one or more.
    errors: Sequence[str]


def python_command(module: str, *arguments: str) -> list[str]:
    """Return the command that calls `main` of a module that needs only the standard library."""
    program = f"import sys; sys.path.append({str(_PACKAGE.parent)!r}); from {module} import main"
    return [_PYTHON, "-I", "-S", "-B", "-c", f"{program}; main()", *arguments]


@dataclass(frozen=True, slots=True)
class Sandbox:
    """The folders and rights of a program."""

    # These two map paths in the sandbox to files or folders of the machine. A common path such as
    # /work would hide the software if it is installed there, so most begin with /.swarm.
    read_only: Mapping[str, Path] = field(default_factory=dict[str, Path])
    writable: Mapping[str, Path] = field(default_factory=dict[str, Path])
    env: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    has_network: bool = False
    hostname: str = "swarm"
    # The program is ended if the disk of one of these folders has only its reserve left.
    fills: Sequence[Path] = ()
    # If True, the program has normal priority, because tasks or their standby wait for it.
    is_urgent: bool = False
    # If True, `run` doesn't end a program that makes no progress.
    may_idle: bool = False
    # With any of these, the program has CAP_SYS_ADMIN, and a seccomp filter forbids other ioctls.
    admin_ioctls: tuple[int, ...] = ()
    # Only a program that follows no links may have /proc.
    has_proc: bool = False

    async def run(
        self,
        argv: Sequence[str],
        *,
        stdin: bytes | AsyncIterator[bytes] = b"",
        on_output: OnLine = lambda _: None,
        on_error: OnLine = lambda _: None,
        line_end: bytes = b"\n",
        write: Write | None = None,
        what: str = "A copy",
    ) -> Ended:
        """Run a program to its end, and pass each line of its stdout and stderr to a callback.

        `write` gets stdout in chunks instead. An exception in a callback kills the program. Raise
        StepFailed if the work, which `what` names, makes no progress. See `start` for other errors.
        """
        errors = deque[str](maxlen=_ERROR_LINES_MAX)

        def keep_error(line: bytes) -> None:
            if text := printable(line):
                errors.append(text)
            on_error(line)

        async with self.start(argv) as process:
            assert process.stdout and process.stderr  # noqa: PT018
            output = (
                _read_chunks(process.stdout, write)
                if write
                else _read_lines(process.stdout, on_output, line_end)
            )
            readers = [*map(asyncio.create_task, (output, _read_lines(process.stderr, keep_error)))]
            helpers = [asyncio.create_task(feed(process, stdin))]
            if not self.may_idle:
                helpers.append(asyncio.create_task(watch_session(process.pid, what)))
            try:
                for ended in asyncio.as_completed([*readers, *helpers]):
                    await ended
                    if all(reader.done() for reader in readers):
                        break
                await asyncio.gather(*readers)
            finally:
                await cancel_and_wait(*readers, *helpers)
            exit_code = await process.wait()
        if exit_code and errors and errors[-1].startswith("bwrap: "):
            raise StepFailed(f"The node can't start a sandbox ({errors[-1]}).")
        if exit_code and not errors:
            errors.append(f"exit code {exit_code}")
        return Ended(exit_code, list(errors))

    @asynccontextmanager
    async def start(
        self, argv: Sequence[str], *, stdin: int = PIPE, stdout: int = PIPE
    ) -> AsyncGenerator[Process]:
        """Start a program with stderr as a pipe. When the block ends, all its processes are gone.

        They also die with the agent. Raise StepFailed if the agent isn't root, if a program is
        missing, or if the program was ended because of a full disk.
        """
        check_root()
        command = self._build_command(find_program(argv[0]), argv[1:])
        self._check_disks()
        started: list[tuple[Process, ProcessId | None]] = []

        async def spawn() -> None:
            started.append(await self._spawn(command, stdin, stdout))

        watcher = None
        try:
            await uninterrupted(spawn())
            process, _ = started[0]
            watcher = asyncio.create_task(self._watch_disks(process))
            yield process
        finally:
            if started:
                await uninterrupted(_end(*started[0], watcher))

    async def _spawn(
        self, command: Sequence[str], stdin: int, stdout: int
    ) -> tuple[Process, ProcessId | None]:
        """Return bubblewrap's process, and the first process in the sandbox if it still exists."""
        confine = await asyncio.to_thread(apparmor.sandbox_prefix)
        prefix = (*confine, *_OOM_SCORE, *(() if self.is_urgent else _LOW_PRIORITY))
        reader, writer = os.pipe()
        with os.fdopen(reader, "rb") as info:
            with ExitStack() as passed:
                passed.callback(os.close, writer)
                fd_by_flag = {"--info-fd": writer}
                if self.admin_ioctls:
                    fd_by_flag["--seccomp"] = program = memfd_create("seccomp")
                    passed.callback(os.close, program)
                    os.pwrite(program, compile_filter(self.admin_ioctls), 0)
                flags = [word for flag, fd in fd_by_flag.items() for word in (flag, str(fd))]
                # bubblewrap writes to the pipe once it is tied to its parent. If the agent has
                # died before that, the write fails and the program never starts.
                process = await asyncio.create_subprocess_exec(
                    *prefix, command[0], *flags, *command[1:],
                    env={**self.env, "PATH": "/usr/bin:/bin", "HOME": "/", "LC_ALL": "C"},
                    stdin=stdin, stdout=stdout, stderr=PIPE, pass_fds=[*fd_by_flag.values()],
                    start_new_session=True, limit=_LINE_BYTES_MAX,
                )  # fmt: skip
            try:
                pid: int = (await asyncio.to_thread(json.load, info))["child-pid"]
                return process, ProcessId(pid, start_time(pid))
            except (ValueError, OSError):
                return process, None

    def _build_command(self, program: str, arguments: Sequence[str]) -> list[str]:
        return [
            find_program("bwrap"), "--die-with-parent", "--unshare-pid", "--unshare-ipc",
            "--unshare-uts", "--hostname", self.hostname,
            *(() if self.has_network else ["--unshare-net"]), "--cap-drop", "ALL",
            *(word for name in _CAPABILITIES for word in ("--cap-add", f"CAP_{name}")),
            *(["--cap-add", "CAP_SYS_ADMIN"] if self.admin_ioctls else ()),
            *(["--proc", "/proc", "--remount-ro", "/proc"] if self.has_proc else ()),
            *(word for mount in self._list_mounts(program) for word in mount),
            "--remount-ro", "/", "--chdir", "/", "--", program, *arguments,
        ]  # fmt: skip

    def _list_mounts(self, program: str) -> Iterator[tuple[str, str, str]]:
        """Yield bubblewrap's flags for mounts. No device can be opened in such a mount."""
        own = (os.path.realpath(sys.base_prefix), str(_PACKAGE), program)
        outside = [path for path in own if not Path(path).is_relative_to("/usr")]
        for path in (*_SOFTWARE, *outside, *(_NETWORK_SETTINGS if self.has_network else ())):
            yield "--ro-bind-try", path, path
        for flag, folders in (("--ro-bind", self.read_only), ("--bind", self.writable)):
            for inside, folder in folders.items():
                yield flag, str(folder), inside

    def _check_disks(self) -> None:
        for folder in self.fills:
            if is_disk_full(folder):
                raise disk_full(folder)

    async def _watch_disks(self, process: Process) -> None:
        while self.fills:
            await asyncio.sleep(_DISK_POLL_S)
            try:
                await asyncio.to_thread(self._check_disks)
            except (StepFailed, OSError):
                _kill(process)
                raise


def check_root() -> None:
    if os.geteuid() != 0:
        raise StepFailed("swarmd must run as root to back up, restore, move or copy volumes.")


def explain_no_space(folder: Path, output: str) -> StepFailed:
    """Return the error for rsync's "No space left", which a large extended attribute causes too."""
    found = re.search(r'lsetxattr\("(.*?)",\s*"(.*?)"\) failed: No space left', output)
    if found is None or is_disk_full(folder):
        return disk_full(folder)
    return StepFailed(
        f"The extended attribute {found[2]} of {found[1]} is too large for the destination's file "
        "system. Shorten or remove it with `setfattr`, and try again."
    )


def disk_full(folder: Path) -> DiskFull:
    return DiskFull(
        f"The node's disk is too full for a copy in {folder}. Free some space there, and try again."
    )


def printable(line: bytes) -> str:
    """Return the start of a line that a program has written, without control characters."""
    return blank_unprintable(line[:_ERROR_LINE_BYTES_MAX].decode(errors="replace").strip())


async def feed(process: Process, chunks: bytes | AsyncIterator[bytes]) -> None:
    """Write a program's input, and then close it."""
    assert process.stdin
    with closing(process.stdin), suppress(ConnectionError):
        if isinstance(chunks, bytes):
            process.stdin.write(chunks)
            return
        async for data in chunks:
            process.stdin.write(data)
            await process.stdin.drain()


async def _read_chunks(stream: asyncio.StreamReader, write: Write) -> None:
    while data := await stream.read(PIPE_CHUNK_BYTES_MAX):
        await write(data)


async def _read_lines(stream: asyncio.StreamReader, on_line: OnLine, end: bytes = b"\n") -> None:
    while True:
        try:
            line = await stream.readuntil(end)
        except asyncio.IncompleteReadError as error:
            line = error.partial
        except asyncio.LimitOverrunError:
            raise StepFailed("A program has written a line that is too long to read.") from None
        if not line:
            return
        on_line(line)


def _kill(process: Process) -> None:
    # The group includes the sandbox's first process, whose death kills all the others.
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


async def _end(
    process: Process, first: ProcessId | None, watcher: asyncio.Task[None] | None
) -> None:
    """Kill a sandbox and wait until it is empty. Raise the watcher's error if it has one."""
    await cancel_and_wait(watcher)
    _kill(process)
    if first is not None:
        await wait_gone(first)
    # asyncio waits for the end of the pipes, and misses it while their buffers are full.
    # Closing the whole transport would reap the process behind asyncio's back.
    transport: asyncio.SubprocessTransport = vars(process)["_transport"]
    for pipe in filter(None, map(transport.get_pipe_transport, (0, 1, 2))):
        pipe.close()
    await process.wait()
    if watcher is not None and not watcher.cancelled():
        watcher.result()
