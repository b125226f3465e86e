"""The entry point of the spawner, which forks a monitor process to supervise each task."""

from __future__ import annotations

import fcntl
import gc
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterable

from swarm.worker.runtime.monitor import start
from swarm.worker.runtime.monitor.clients import AttachedClients
from swarm.worker.runtime.monitor.directory import Directory
from swarm.worker.runtime.monitor.identity import process_identity
from swarm.worker.runtime.monitor.log import Log
from swarm.worker.runtime.monitor.relay import Relay, noop_handler


def main() -> None:
    """Read task directories from stdin, and fork a monitor process for each one."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.chdir("/")
    gc.freeze()
    requests = os.fdopen(0, "rb", buffering=0, closefd=False)
    for line in requests:
        pid = os.fork()
        if pid == 0:
            _become_monitor(Directory(os.fsdecode(line.rstrip(b"\n"))))
        os.write(1, b"forked %d %b" % (pid, line))


def _become_monitor(directory: Directory) -> None:
    status = 1
    try:
        os.setsid()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        # Survive the SIGTERM sent at system shutdown, so that the task's exit can still be
        # recorded. Use a no-op handler, because the task would inherit SIG_IGN.
        signal.signal(signal.SIGTERM, noop_handler)
        speaker = fcntl.fcntl(1, fcntl.F_DUPFD_CLOEXEC, 3)
        null = os.open(os.devnull, os.O_RDWR)
        for standard in (0, 1, 2):
            os.dup2(null, standard)
        start.become_subreaper()
        start.set_name(b"swarm-monitor")
        if _claim_task(directory):
            _supervise_task(directory, speaker)
        status = 0
    finally:
        os._exit(status)


def _claim_task(directory: Directory) -> bool:
    """Lock the task's directory, or return False if another monitor process claimed it first."""
    # The file is never closed, so the lock is held until this process exits.
    lock = os.open(directory.file("lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return not os.path.exists(directory.file("monitor.json"))  # noqa: PTH110 - pathlib is slow


def _supervise_task(directory: Directory, speaker: int) -> None:
    """Start the task, relay its output, and record its exit status."""
    directory.write_json("monitor.json", process_identity(os.getpid()))
    # The task may fill the disk before even its start has been recorded.
    for name in ("started.json", "exit.json"):
        directory.reserve_space(name)
    try:
        with open(directory.file("launch.json"), "rb") as file:  # noqa: PTH123
            launch = json.load(file)
        listener = directory.listen("attach")
        task, stdio = start.start_task(directory, launch)
    except (OSError, ValueError, KeyError, subprocess.SubprocessError, start.StartError) as error:
        _write_exit(directory, message=start.describe_error(error))
        _notify_agent(directory, speaker)
        return
    directory.write_json(
        "started.json", {**process_identity(task), "started_at_ns": time.time_ns()}
    )
    _notify_agent(directory, speaker)
    log = Log(directory.file("logs"), launch["log_bytes_max"], launch["log_files_max"])
    clients = AttachedClients(listener, stdio.stdin, launch["tty"], launch["attach_first"])
    code = Relay(task, stdio.streams, log, clients).run()
    log.close()
    was_oom = _was_oom(launch["oom_files"])
    start.end_leftovers(launch)
    _write_exit(directory, code, was_oom)
    clients.close()


def _write_exit(
    directory: Directory, code: int | None = None, oom: bool = False, message: str = ""
) -> None:
    now_ns = time.time_ns()
    ended = {"exit_code": code, "finished_at_ns": now_ns, "oom": oom, "message": message}
    directory.write_json("exit.json", ended, sync=True)


def _notify_agent(directory: Directory, speaker: int) -> None:
    try:
        os.write(speaker, b"settled %b\n" % os.fsencode(directory.path))
    except OSError:
        pass  # The agent has exited. It will read the task's status files when it restarts.
    os.close(speaker)


def _was_oom(files: Iterable[str]) -> bool:
    for path in files:
        try:
            with open(path) as file:  # noqa: PTH123
                counters = dict(line.split()[:2] for line in file if " " in line)
        except (OSError, ValueError):
            continue
        if int(counters.get("oom_kill", "0")) > 0:
            return True
    return False
