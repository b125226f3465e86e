"""Runs a test in its own namespaces.

No daemon, mount, loop device or network interface is left behind, even if the test is killed.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence

from benchmarks import processes

_INSIDE = "SWARM_TORTURE_INSIDE"
# With --kill-child, killing `unshare` kills every process in the PID namespace, which also releases
# the mount namespace.
_UNSHARE = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def is_inside() -> bool:
    return _INSIDE in os.environ


def run_inside(module: str, arguments: Sequence[str]) -> int:
    """Run a Python module in new namespaces and return its exit code.

    Ctrl-C and SIGTERM are forwarded so that it can clean up. Its temporary files are deleted
    afterwards.
    """
    command = ["setpriv", "--pdeathsig", "KILL", "--", *_UNSHARE]
    command += [sys.executable, "-m", module, *arguments]
    with tempfile.TemporaryDirectory(prefix="swarm-torture-") as temporary:
        # Use a new session so that the child gets Ctrl-C only once, forwarded by this process.
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            env={**os.environ, _INSIDE: "1", "TMPDIR": temporary},
            start_new_session=True,
        )

        def pass_on(number: int, _frame: object) -> None:
            for pid in processes.children_of(process.pid):
                os.kill(pid, number)

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, pass_on)
        return process.wait()
