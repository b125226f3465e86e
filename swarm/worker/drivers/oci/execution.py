"""Runs additional commands in a task's container with `runc exec`."""

from __future__ import annotations

import asyncio
import dataclasses
import json
import os
import re
import shutil
import sys
import tempfile
from asyncio.subprocess import DEVNULL
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from swarm.worker.drivers.monitored.subprocess_exec import SubprocessExec
from swarm.worker.drivers.oci import user
from swarm.worker.drivers.oci.container import user_config
from swarm.worker.runtime.driver import ExecOptions, RuntimeFailed, merge_env
from swarm.worker.runtime.rootfs import read_inside

START_POLL_S = 0.003

# A foreground `runc exec` doesn't exit while background processes hold the command's pipes open. So
# runc is run with --detach, and this script waits for the command instead.
REAPER = """
import ctypes, os, sys
SET_CHILD_SUBREAPER, PIPE, XFSZ = 36, 13, 25
def wait(pid):
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return code if code >= 0 else 128 - code
ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0)
begun, *argv = sys.argv[1:]
failed = wait(os.posix_spawnp(argv[0], argv, os.environ, setsigdef=[PIPE, XFSZ]))
if failed:
    sys.exit(failed)
with open(begun + ".pid") as file:
    pid = int(file.read())
os.rename(begun + ".pid", begun)
sys.exit(wait(pid))
"""

# runc logs `time="…" level=error msg="runc run failed: …"`, while crun writes plain text with an
# optional timestamp.
_LOGRUS = re.compile(r'\blevel=\w+ msg="((?:[^"\\]|\\.)*)"')
_CRUN_MISSING = re.compile(r"executable file [`'\"]?(.+?)[`'\"]? not found in \$PATH.*")
# These prefixes are stripped from error messages, because they only describe runc's internals.
_PREFIXES = (
    "runc run failed: ",
    "exec failed: ",
    "unable to start container process: ",
    "error during container init: ",
)
# Like Docker (moby daemon/errors.go), map these messages to the exit codes that a shell uses.
_NOT_EXECUTABLE = ("permission denied", "is a directory", "exec format error")
_NOT_FOUND = ("executable file not found", "no such file or directory", "not a directory")
EXIT_NOT_EXECUTABLE = 126
EXIT_NOT_FOUND = 127
EXIT_NOT_STARTED = 128


@dataclasses.dataclass(frozen=True, slots=True)
class Container:
    """A running container in which commands can be executed.

    `program` is the runc command with its global flags, `directory` is the task's directory, and
    `groups` are the task's supplementary groups.
    """

    program: Sequence[str]
    task_id: str
    directory: Path
    groups: tuple[str, ...]

    def read_process(self) -> dict[str, Any]:
        """Return the OCI configuration of the main process."""
        return json.loads((self.directory / "config.json").read_text())["process"]

    def wrap_program(self) -> tuple[str, ...]:
        """Return `program` with the task's OOM score, because `crun exec` passes on its own."""
        script = 'echo "$0" 2>/dev/null >/proc/self/oom_score_adj; exec "$@"'
        return ("/bin/sh", "-c", script, str(self.read_process()["oomScoreAdj"]), *self.program)


async def start_check(container: Container, command: Sequence[str]) -> SubprocessExec:
    """Start a health check command with the same settings as the task's main process.

    A failure to start appears in the command's output and exit code.
    """
    return await _spawn(
        [*container.wrap_program(), "exec", container.task_id, *command], ExecOptions(())
    )


async def start_exec(container: Container, options: ExecOptions) -> SubprocessExec:
    """Start a command in the container, or raise RuntimeFailed if it can't be run."""
    async with _exec_files(container, options) as notes:
        if options.tty:
            argv = notes.runc_argv("--tty", "--pid-file", str(notes.pid_file))
        else:
            reaper = (sys.executable, "-I", "-S", "-c", REAPER, str(notes.pid_file))
            argv = (*reaper, *notes.runc_argv("--detach", "--pid-file", f"{notes.pid_file}.pid"))
        process = await _spawn(argv, options, reaper=not options.tty)
        while not notes.pid_file.exists():
            if process.has_ended and not notes.pid_file.exists():
                await process.close()
                raise notes.read_error()
            await asyncio.sleep(START_POLL_S)
    return process


async def start_detached(container: Container, options: ExecOptions) -> None:
    """Start a background command in the container, or raise RuntimeFailed if that fails."""
    async with _exec_files(container, dataclasses.replace(options, tty=False)) as notes:
        process = await asyncio.create_subprocess_exec(
            *notes.runc_argv("--detach"),
            env=_runc_env(),
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=DEVNULL,
            group=0,
        )
        if await process.wait():
            raise notes.read_error()


async def _spawn(
    argv: Sequence[str], options: ExecOptions, *, reaper: bool = False
) -> SubprocessExec:
    return await SubprocessExec.start(
        tuple(argv),
        env=_runc_env(),
        cwd="/",
        tty=options.tty,
        open_stdin=options.open_stdin,
        size=options.size,
        # If runc lacks CAP_SYS_RESOURCE, it must run with GID 0 to set the command's ulimits.
        user=(0, 0, ()) if os.getgid() else None,
        reaper=reaper,
    )


@dataclasses.dataclass(frozen=True, slots=True)
class _ExecFiles:
    """The temporary files that are exchanged with runc while it starts a command."""

    container: Container
    folder: Path

    @property
    def pid_file(self) -> Path:
        """The PID file that runc writes once the command is running."""
        return self.folder / "begun"

    def runc_argv(self, *flags: str) -> tuple[str, ...]:
        process = ("--process", str(self.folder / "process.json"))
        log = ("--log", str(self.folder / "log"))
        return (
            *self.container.wrap_program(),
            *log,
            "exec",
            *process,
            *flags,
            self.container.task_id,
        )

    def read_error(self) -> RuntimeFailed:
        try:
            said = (self.folder / "log").read_text(errors="replace").strip()
        except OSError:
            said = ""
        return start_failure(said.rpartition("\n")[2] or "the OCI runtime gave no reason")


@asynccontextmanager
async def _exec_files(container: Container, options: ExecOptions) -> AsyncGenerator[_ExecFiles]:
    # The container decides how long it takes to read its /etc/passwd.
    process = await asyncio.to_thread(_process_config, container, options)
    folder = Path(tempfile.mkdtemp(prefix="exec-", dir=container.directory))
    try:
        (folder / "process.json").write_text(json.dumps(process))
        yield _ExecFiles(container, folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _process_config(container: Container, options: ExecOptions) -> dict[str, Any]:
    """Return the task's OCI process configuration with `options` applied.

    We can't just pass `--user` to runc, because the command would keep the main process's groups
    and capabilities.
    """
    directory = container.directory
    process = container.read_process()
    own: list[str] = process["env"]
    if options.user:
        rootfs = directory / "rootfs"
        passwd, group = read_inside(rootfs, "etc/passwd"), read_inside(rootfs, "etc/group")
        account = user.resolve_user(options.user, container.groups, passwd, group)
        process |= user_config(account, process["capabilities"]["bounding"])
        own.append(f"HOME={account.home}")
    return process | {
        "terminal": options.tty,
        "consoleSize": dict(zip(("height", "width"), options.size, strict=True)),
        "args": list(options.command),
        "env": [f"{name}={value}" for name, value in merge_env(own, options.env).items()],
        "cwd": options.working_dir or process["cwd"],
    }


def _runc_env() -> dict[str, str]:
    return {"PATH": os.environ.get("PATH", os.defpath)}


def start_failure(line: str) -> RuntimeFailed:
    """Convert the OCI runtime's last line of output into an error with an exit code."""
    logged = _LOGRUS.search(line)
    text = re.sub(r"\\(.)", r"\1", logged[1]) if logged else line
    for place in _PREFIXES:
        text = text.removeprefix(place)
    text = _CRUN_MISSING.sub(r'exec: "\1": executable file not found in $PATH', text)
    lower = text.lower()
    if any(words in lower for words in _NOT_EXECUTABLE):
        return RuntimeFailed(text, EXIT_NOT_EXECUTABLE)
    if any(words in lower for words in _NOT_FOUND):
        return RuntimeFailed(text, EXIT_NOT_FOUND)
    return RuntimeFailed(text, EXIT_NOT_STARTED)
