"""A command beside a task's own process, in its container: `runc exec`."""

from __future__ import annotations

import asyncio
import dataclasses
import json
import os
import shutil
import sys
import tempfile
from asyncio.subprocess import DEVNULL
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from swarm.worker.runtime.oci import user
from swarm.worker.runtime.oci.container import user_config
from swarm.worker.runtime.oci.root import read_inside
from swarm.worker.runtime.oci.start_errors import start_failure
from swarm.worker.runtime.port import ExecOptions, RuntimeFailed
from swarm.worker.runtime.subprocess_exec import SubprocessExec, merge_env

START_POLL_S = 0.01

# A `runc exec` that stays copies output until nobody holds the command's pipes any more, and what
# it has left behind may for long. So it does not stay: this waits for the command in its place.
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


@dataclasses.dataclass(frozen=True, slots=True)
class Container:
    """`program`: the OCI runtime with its own flags. `directory`: the task's. `groups`: those that
    whoever runs in it is of."""

    program: Sequence[str]
    task_id: str
    directory: Path
    groups: tuple[str, ...]


async def start_check(container: Container, command: Sequence[str]) -> SubprocessExec:
    """As the task's own process. Only output and end count: where it cannot be run, they say so."""
    return await _spawn([*container.program, "exec", container.task_id, *command], ExecOptions(()))


async def start_exec(container: Container, options: ExecOptions) -> SubprocessExec:
    """Returns when it runs. Raises RuntimeFailed where it cannot be run."""
    with _exec_files(container, options) as notes:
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
    """Returns when it runs, and leaves it. Raises RuntimeFailed where it cannot be run."""
    with _exec_files(container, dataclasses.replace(options, tty=False)) as notes:
        process = await asyncio.create_subprocess_exec(
            *notes.runc_argv("--detach"),
            env=_runc_env(),
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=DEVNULL,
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
        reaper=reaper,
    )


@dataclasses.dataclass(frozen=True, slots=True)
class _ExecFiles:
    """Files that pass between the OCI runtime and us until a command runs."""

    container: Container
    folder: Path

    @property
    def pid_file(self) -> Path:
        """There once it runs."""
        return self.folder / "begun"

    def runc_argv(self, *flags: str) -> tuple[str, ...]:
        program, *own = self.container.program
        process = ("--process", str(self.folder / "process.json"))
        log = ("--log", str(self.folder / "log"))
        return (program, *log, *own, "exec", *process, *flags, self.container.task_id)

    def read_error(self) -> RuntimeFailed:
        try:
            said = (self.folder / "log").read_text(errors="replace").strip()
        except OSError:
            said = ""
        return start_failure(said.rpartition("\n")[2] or "the OCI runtime gave no reason")


@contextmanager
def _exec_files(container: Container, options: ExecOptions) -> Generator[_ExecFiles]:
    folder = Path(tempfile.mkdtemp(prefix="exec-", dir=container.directory))
    try:
        (folder / "process.json").write_text(json.dumps(_process_config(container, options)))
        yield _ExecFiles(container, folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _process_config(container: Container, options: ExecOptions) -> dict[str, Any]:
    """The task's own, but for what `options` say. Not by flags, with which `--user` would keep the
    groups and capabilities of the task's own."""
    directory = container.directory
    process: dict[str, Any] = json.loads((directory / "config.json").read_text())["process"]
    own: list[str] = process["env"]
    if options.user:
        root = directory / "rootfs"
        passwd, group = read_inside(root, "etc/passwd"), read_inside(root, "etc/group")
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
