"""The process that pauses containers, and resumes them in time even if the agent dies.

Its arguments are the longest pause in seconds, the engine as JSON, and the containers. The engine
is the command of an OCI runtime, or the path of Docker's socket. The process prints one line of
JSON when the containers are paused. It resumes them when stdin ends, and prints another line.
With "resume" in place of the seconds, it only resumes the containers.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import stat
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

_ENGINE_TIMEOUT_S = 60.0
_RESUME_S = 0.25  # An engine usually needs a tenth of this.
_ERROR_LENGTH_MAX = 300
# On cgroup v1, runc gives up if a busy process doesn't freeze in time. It then thaws the others.
_FREEZE_TIMED_OUT = "unable to freeze"
_PAUSE_ATTEMPTS = 5

Engine = list[str] | str


def main() -> None:
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    seconds, engine, *containers = sys.argv[1:]
    # Each container has a thread, so that a container that hangs keeps no other one paused.
    with ThreadPoolExecutor(2 * len(containers)) as threads:
        if seconds == "resume":
            for container in containers:
                threads.submit(_resume, json.loads(engine), container)
        else:
            _pause_all(threads, json.loads(engine), containers, float(seconds))


def _pause_all(
    threads: ThreadPoolExecutor, engine: Engine, containers: list[str], max_s: float
) -> None:
    released = threading.Event()
    began = time.monotonic()

    def resume_later(container: str, pausing: Future[str]) -> str:
        error = pausing.result()
        released.wait(began + max_s - time.monotonic())
        # A pause that has failed may still have frozen some processes.
        resume_error = _resume(engine, container)
        return "" if error else resume_error

    pausing = {each: threads.submit(_pause, engine, each) for each in containers}
    resuming = {each: threads.submit(resume_later, each, pausing[each]) for each in containers}
    _print_line(errors=_collect_errors(pausing), ends_at_s=began + max_s)
    sys.stdin.read()
    released.set()
    errors = _collect_errors(resuming)
    _print_line(errors=errors, seconds=time.monotonic() - began)


def _collect_errors(results: dict[str, Future[str]]) -> dict[str, str]:
    return {container: error for container, result in results.items() if (error := result.result())}


def _print_line(**fields: object) -> None:
    with suppress(BrokenPipeError):
        os.write(sys.stdout.fileno(), json.dumps(fields).encode() + b"\n")


def _pause(engine: Engine, container: str) -> str:
    for _ in range(_PAUSE_ATTEMPTS - 1):
        if _FREEZE_TIMED_OUT not in (error := _ask_engine(engine, container, "pause", "pause")):
            return error
    return _ask_engine(engine, container, "pause", "pause")


def _resume(engine: Engine, container: str) -> str:
    with ThreadPoolExecutor(1) as thread:
        resuming = thread.submit(_ask_engine, engine, container, "resume", "unpause")
        while wait([resuming], _RESUME_S).not_done:
            _end_starting_execs(container)
        return resuming.result()


def _end_starting_execs(container: str) -> None:
    """End each command that was about to start when the container was frozen.

    Docker can't resume the container until these have ended. For a health check, that would take
    its whole timeout.
    """
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            words = path.read_bytes().split(b"\0")[:-1]
            if words[-1:] == [container.encode()] and {b"exec", b"--process"} <= {*words}:
                os.kill(int(path.parent.name), signal.SIGKILL)
            elif container.encode() in words and b"containerd-shim" in words[0]:
                _release_fifos(path.parent, container)


def _release_fifos(shim: Path, container: str) -> None:
    """Open the container's output pipes for a moment, without reading from them.

    A pause makes Docker close the pipes of a starting health check. The shim of containerd 1.6
    then waits for their reader, and answers no other request.
    """
    for link in (shim / "fd").iterdir():
        with suppress(OSError):
            fifo = Path(str(link.readlink()).removesuffix(" (deleted)"))
            if fifo.parent.name == container and fifo.name.endswith(("-stdout", "-stderr")):
                _open_if_fifo(link)


def _open_if_fifo(link: Path) -> None:
    # A container can pose as the shim, and offer a device. The handle keeps it from swapping files.
    handle = os.open(link, os.O_PATH)
    try:
        if stat.S_ISFIFO(os.fstat(handle).st_mode):
            os.close(os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK))
    finally:
        os.close(handle)


def _ask_engine(engine: Engine, container: str, oci_verb: str, docker_verb: str) -> str:
    """Return "" if the engine has done it, and otherwise the reason."""
    try:
        if isinstance(engine, str):
            error = _post(engine, f"/containers/{container}/{docker_verb}")
        else:
            command = [*engine, oci_verb, container]
            ended = subprocess.run(
                command, capture_output=True, timeout=_ENGINE_TIMEOUT_S, check=False
            )
            error = (ended.stderr or b"no reason given") if ended.returncode else b""
    except (OSError, subprocess.TimeoutExpired) as failure:
        return str(failure)
    return " ".join(error.decode(errors="replace").split())[:_ERROR_LENGTH_MAX]


def _post(socket_path: str, path: str) -> bytes:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_ENGINE_TIMEOUT_S)
        connection.connect(socket_path)
        connection.sendall(f"POST {path} HTTP/1.0\r\nContent-Length: 0\r\n\r\n".encode())
        with connection.makefile("rb") as answer:
            head, _, body = answer.read().partition(b"\r\n\r\n")
    return b"" if head.split()[1:2] == [b"204"] else body.strip() or b"no reason given"


if __name__ == "__main__":
    main()
