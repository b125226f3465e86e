"""Network namespaces that no other test can see or change."""

from __future__ import annotations

import subprocess
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path

from swarm.worker.network.kernel.namespace import Namespace


@contextmanager
def run_in_empty_network() -> Generator[int]:
    """Yield the id of an idle process whose network namespace has only a loopback interface."""
    command = ["unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process.pid


@contextmanager
def enter_network(process: int | Path) -> Generator[None]:
    """Create the block's sockets, threads and processes in the network namespace of a process.

    `process` is a pid, or the process's folder in /proc.
    """
    folder = process if isinstance(process, Path) else Path(f"/proc/{process}")
    with closing(Namespace(folder / "ns/net")) as namespace, namespace.entered():
        yield
