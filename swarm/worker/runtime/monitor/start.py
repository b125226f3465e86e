"""Starts a task, either as a plain process or as a container through runc or crun."""

from __future__ import annotations

import ctypes
import fcntl
import os
import pty
import resource
import select
import signal
import socket
import subprocess
import termios
from typing import Any, NamedTuple

from swarm.host.descriptors import pidfd_open
from swarm.worker.runtime.monitor.directory import Directory
from swarm.worker.runtime.monitor.frames import READ_BYTES, STDERR, STDOUT
from swarm.worker.runtime.monitor.identity import process_identity

# These option numbers are defined in prctl(2).
_SET_PDEATHSIG = 1
_SET_NAME = 15
_SET_CHILD_SUBREAPER = 36

_libc = ctypes.CDLL(None)


class StartError(Exception):
    """Raised when a task's process or container can't be started."""


class Stdio(NamedTuple):
    """The parent's file descriptors for a task's output streams and optional stdin."""

    streams: dict[int, bytes]
    stdin: int | None


def start_task(directory: Directory, launch: dict[str, Any]) -> tuple[int, Stdio]:
    """Start the task, and return its PID and streams. The caller must reap the process."""
    if launch["kind"] == "oci":
        return _start_container(directory, launch)
    return _start_process(directory, launch)


def end_leftovers(launch: dict[str, Any]) -> None:
    """Kill any processes that remain after a container's main process has exited.

    This is needed only in the host's PID namespace. Otherwise the kernel kills them.
    """
    if argv := launch.get("cleanup_argv"):
        try:
            subprocess.run(argv, env=_parse_env(launch), check=False)
        except OSError:
            return  # The agent runs the same command when it removes the task.


def describe_error(error: Exception) -> str:
    if isinstance(error, FileNotFoundError | PermissionError | NotADirectoryError):
        return f'cannot run "{error.filename}": {error.strerror}'
    return " ".join(str(error).split()) or type(error).__name__


def _start_process(directory: Directory, launch: dict[str, Any]) -> tuple[int, Stdio]:
    child, stdio = _open_terminal() if launch["tty"] else _open_pipes(launch["open_stdin"])
    monitor = os.getpid()
    # Popen hides the message of an error in `preexec_fn`, so the child sends it through a pipe.
    refused, refuse = os.pipe()

    def pre_exec() -> None:
        try:
            _set_up_child(directory, launch, monitor)
        except Exception as error:
            os.write(refuse, describe_error(error).encode())
            raise

    try:
        process = subprocess.Popen(
            launch["argv"],
            env=_parse_env(launch),
            cwd=launch["working_dir"] or "/",
            stdin=child[0],
            stdout=child[1],
            stderr=child[2],
            start_new_session=True,
            preexec_fn=pre_exec,
        )
    except subprocess.SubprocessError:
        os.close(refuse)
        why = os.read(refused, READ_BYTES).decode(errors="replace")
        raise StartError(f'cannot run "{launch["argv"][0]}": {why}') from None
    os.close(refused)
    os.close(refuse)
    for end in set(child):
        os.close(end)
    process.returncode = 0  # Stop Popen from reaping the process, because Relay does that.
    return process.pid, stdio


def _set_up_child(directory: Directory, launch: dict[str, Any], monitor: int) -> None:
    """Apply the task's terminal, limits and user in the child process, just before exec."""
    directory.write_json("child.json", process_identity(os.getpid()))
    if launch["tty"]:
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    for number, soft, hard in launch["rlimits"]:
        resource.setrlimit(number, (soft, hard))
    # A task must not inherit swarmd's protection from the OOM killer.
    _set_oom_score(launch["oom_score_adj"])
    if launch["user"]:
        uid, gid, groups = launch["user"]
        os.setgroups(groups)
        os.setgid(gid)
        os.setuid(uid)
    # Kill the task if its parent dies. Do this after setuid, which resets PR_SET_PDEATHSIG.
    die_with_parent(monitor)


def _set_oom_score(adjustment: int) -> None:
    try:
        with open("/proc/self/oom_score_adj", "w") as file:  # noqa: PTH123
            file.write(str(adjustment))
    except OSError:
        if adjustment >= 0:
            return  # The task has asked for no protection, so it can run without this score.
        why = f"swarmd is not allowed to set an OOM score adjustment of {adjustment}"
        raise StartError(why) from None


def _start_container(directory: Directory, launch: dict[str, Any]) -> tuple[int, Stdio]:
    """Start a container with runc or crun, and adopt its main process as our child."""
    child, stdio = _open_pipes(launch["open_stdin"])
    listener = directory.listen("console") if launch["tty"] else None
    monitor = os.getpid()
    process = subprocess.Popen(
        launch["argv"],
        env=_parse_env(launch),
        cwd=directory.path,
        stdin=child[0],
        stdout=child[1],
        stderr=child[2],
        # If runc lacks CAP_SYS_RESOURCE, it must run with GID 0 to set the container's ulimits.
        group=0,
        preexec_fn=lambda: die_with_parent(monitor),
    )
    for end in set(child):
        os.close(end)
    code = _wait_for_runtime(process, launch.get("start_timeout_s"))
    if code != 0:
        raise StartError(
            _last_line(stdio.streams) or f"the OCI runtime ended with exit code {code}"
        )
    if listener is not None:
        console = _receive_console(listener)
        stdio = Stdio({console: STDOUT}, os.dup(console))
        os.unlink(directory.file("console"))  # noqa: PTH108
    with open(directory.file("pid")) as file:  # noqa: PTH123
        return int(file.read()), stdio


def _wait_for_runtime(process: subprocess.Popen[bytes], timeout_s: float | None) -> int:
    """Return the runtime's exit code. Removing the task kills what a timeout leaves behind."""
    # Popen's own timeout polls, which would delay every start.
    descriptor = pidfd_open(process.pid)
    has_ended, _, _ = select.select([descriptor], [], [], timeout_s)
    os.close(descriptor)
    if not has_ended:
        process.kill()
        raise StartError(f"the container didn't start within {timeout_s:g} s")
    return process.wait()


def _receive_console(listener: socket.socket) -> int:
    """Receive the file descriptor of the container's terminal from the OCI runtime."""
    connection, _ = listener.accept()
    _, descriptors, _, _ = socket.recv_fds(connection, 1024, 1)
    connection.close()
    listener.close()
    os.set_inheritable(descriptors[0], False)
    return descriptors[0]


def _last_line(streams: dict[int, bytes]) -> str:
    said = b""
    for stream in streams:
        os.set_blocking(stream, False)
        try:
            said += os.read(stream, READ_BYTES)
        except OSError:
            continue
    lines = [line for line in said.decode(errors="replace").splitlines() if line.strip()]
    return lines[-1].strip() if lines else ""


def _parse_env(launch: dict[str, Any]) -> dict[str, str]:
    return dict(item.split("=", 1) for item in launch["env"])


def _open_terminal() -> tuple[tuple[int, int, int], Stdio]:
    """Open a PTY, and return the file descriptors for the child and for the parent."""
    ours, theirs = pty.openpty()
    os.set_inheritable(theirs, False)
    return (theirs, theirs, theirs), Stdio({ours: STDOUT}, os.dup(ours))


def _open_pipes(open_stdin: bool) -> tuple[tuple[int, int, int], Stdio]:
    """Open stdio pipes, and return the file descriptors for the child and for the parent."""
    if open_stdin:
        stdin, stdin_ours = os.pipe()
    else:
        stdin, stdin_ours = os.open(os.devnull, os.O_RDONLY), None
    out_ours, out_theirs = os.pipe()
    err_ours, err_theirs = os.pipe()
    return (stdin, out_theirs, err_theirs), Stdio({out_ours: STDOUT, err_ours: STDERR}, stdin_ours)


def become_subreaper() -> None:
    """Make this process the new parent of any of its descendants that become orphans."""
    _libc.prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def set_name(name: bytes) -> None:
    _libc.prctl(_SET_NAME, name, 0, 0, 0)


def die_with_parent(parent: int) -> None:
    _libc.prctl(_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:  # The parent has already died, so the kernel won't send the signal.
        os.kill(os.getpid(), signal.SIGKILL)
