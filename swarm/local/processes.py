"""Start, find and kill the daemon and agent processes of local nodes."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarm.local.errors import LocalError
from swarm.local.record import LOCALHOST_LOCK, LocalCluster, LocalNode
from swarm.node.errors import StateFormatError
from swarm.node.state_format import check_format
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import (
    ProcessId,
    is_alive,
    open_pidfd,
    process_tree,
    send_signal,
)

_GONE_TIMEOUT_S = 10.0
_POOL_FREE_BYTES = str(1 << 30)  # All nodes share one disk.
_PID_FILE = "swarmd.pid"
_LAST_LINES = 3
_RELAY = b"swarm/worker/socket_relay.py"
_DASHBOARD = ("swarm.cli", "ui", "--no-browser")
_FATAL = "Fatal Python error"


@dataclass(frozen=True, slots=True)
class _Child:
    process: subprocess.Popen[bytes]
    log_start: int  # Offset in the log file at which this run's output starts.


# Maps a node's state folder to the daemon that this process started for it. Only the parent can
# read a daemon's exit status.
_children: dict[Path, _Child] = {}


def start(node: LocalNode, cluster: LocalCluster) -> None:
    """Start a node's daemon in the background. Raise LocalError if it runs already or can't run."""
    if find_daemon(node) is not None:
        raise LocalError(f"{node.name} runs already")
    try:
        check_format(node.state_dir)  # The log and the socket are in that folder too.
    except StateFormatError as error:
        raise LocalError(str(error)) from None
    node.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    node.socket.unlink(missing_ok=True)  # A killed daemon leaves a stale socket behind.
    with node.log.open("ab") as log:
        log_start = log.tell()
        process = subprocess.Popen(
            [
                sys.executable,
                *("-P", "-m", "swarm.node.main"),
                *("--state-dir", str(node.state_dir)),
                *("--socket", str(node.socket)),
                *("--listen-addr", node.listen_address),
                *("--advertise-addr", node.host),
                *("--metrics-addr", node.metrics_address),
                *("--registry-addr", node.host),
                *("--hostname", node.name),
                *("--runtime", cluster.runtime),
                *("--allow", cluster.allow),
                # The disk is the user's own, so its other files say nothing about this cluster.
                *("--clean-disk-above", "100"),
                *("--pool-free-bytes", os.environ.get("SWARMD_POOL_FREE_BYTES", _POOL_FREE_BYTES)),
                *("--localhost-lock", str(cluster.folder / LOCALHOST_LOCK)),
            ],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=node.state_dir,
            env=_daemon_environment(cluster),
            start_new_session=True,
            group=node.group_id or None,
        )
    _children[node.state_dir] = _Child(process, log_start)
    _write_pid_file(node, process.pid)


def start_dashboard(cluster: LocalCluster) -> str:
    """Start the dashboard in the background and return its link, or raise LocalError."""
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", *_DASHBOARD],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        cwd=cluster.folder,
        env={**os.environ, "SWARM_HOST": ",".join(cluster.hosts)},
        start_new_session=True,
        text=True,
    )
    assert process.stdout is not None
    with process.stdout:
        link = process.stdout.readline().strip()
    if not link:
        raise LocalError("The dashboard didn't start. Run `swarmctl ui` to see why.")
    return link


def _daemon_environment(cluster: LocalCluster) -> dict[str, str]:
    """Return the environment for a daemon, without the caller's SWARMD_* settings."""
    values = {name: value for name, value in os.environ.items() if not name.startswith("SWARMD_")}
    values.pop("DOCKER_HOST", None)
    return {**values, "DOCKER_HOST": cluster.docker_host} if cluster.docker_host else values


def find_daemon(node: LocalNode) -> ProcessId | None:
    with suppress(OSError, ValueError, TypeError):
        found = ProcessId(*json.loads((node.state_dir / _PID_FILE).read_text()))
        if is_alive(found):
            return found
    return None


def describe_exit(node: LocalNode) -> str:
    """Describe how the node's daemon exited, including the last lines of its log."""
    child = _children.get(node.state_dir)
    code = None
    if child:
        # The exit code is available only after the daemon's last thread has ended.
        with suppress(subprocess.TimeoutExpired):
            code = child.process.wait(_GONE_TIMEOUT_S)
    if code is None:
        how = "ended"
    elif code < 0:
        how = f"was killed by {signal.Signals(-code).name}"
    else:
        how = f"ended with exit code {code}"
    return f"its daemon {how}: {_log_tail(node, child.log_start if child else 0)}"


def _log_tail(node: LocalNode, start: int) -> str:
    try:
        lines = node.log.read_bytes()[start:].decode(errors="replace").splitlines()
    except OSError:
        return "it has no log"
    fatal = [number for number, line in enumerate(lines) if line.startswith(_FATAL)]
    if fatal:  # Skip the thread dump that follows a fatal error.
        lines = lines[: fatal[-1] + 1]
    return " / ".join(line for line in lines[-_LAST_LINES:] if line) or "its log is empty"


def daemon_and_agent(node: LocalNode) -> set[ProcessId]:
    """Return the node's daemon and agent processes, without its tasks."""
    root = find_daemon(node)
    if root is None:
        return set()
    agents = {pid for pid in process_tree({root.pid}, set()) if _is_agent(pid.pid)}
    return {root, *agents}


def signal_all(processes: Iterable[ProcessId], number: signal.Signals) -> None:
    for process in processes:
        send_signal(process, number)


def kill_all(processes: Iterable[ProcessId]) -> None:
    """Kill the processes and wait until they are gone. Raise LocalError on timeout."""
    descriptors = {process: open_pidfd(process) for process in processes}
    signal_all(descriptors, signal.SIGKILL)
    deadline = time.monotonic() + _GONE_TIMEOUT_S
    for process, descriptor in descriptors.items():
        if descriptor is None:
            continue
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        gone = poll.poll(max(0.0, deadline - time.monotonic()) * 1000)
        os.close(descriptor)
        if not gone:
            raise LocalError(f"process {process.pid} doesn't stop, even when killed")


def find_orphans(folder: Path) -> set[ProcessId]:
    """Find daemons in `folder` by their command line.

    This catches daemons that have no PID file because `local up` was killed while starting them. It
    also catches the processes that relay the Docker socket to tasks, which outlive their daemons,
    and the dashboard that `start_dashboard` has started.
    """
    mark = os.fsencode(folder) + b"/"
    found: set[int] = set()
    for entry in os.scandir("/proc"):
        with suppress(OSError):
            if entry.name.isdigit() and _state_dir_of(int(entry.name)).startswith(mark):
                found.add(int(entry.name))
    return process_tree(found, set()) if found else set()


def _state_dir_of(pid: int) -> bytes:
    words = _read_cmdline(pid)
    if len(words) > 4 and words[-5].endswith(_RELAY):
        return words[-4]
    if tuple(map(os.fsdecode, words[3:-1])) == _DASHBOARD:
        return os.fsencode(Path(f"/proc/{pid}/cwd").readlink()) + b"/"
    if b"swarm.node.main" not in words or b"--state-dir" not in words[:-1]:
        return b""
    return words[words.index(b"--state-dir") + 1]


def _is_agent(pid: int) -> bool:
    with suppress(OSError):
        return b"swarm.worker.main" in _read_cmdline(pid)
    return False


def _read_cmdline(pid: int) -> Sequence[bytes]:
    return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")


def _write_pid_file(node: LocalNode, pid: int) -> None:
    path = node.state_dir / _PID_FILE
    path.write_text(json.dumps([pid, start_time(pid)]))
