"""Type into swarmctl as a user at a terminal does."""

import fcntl
import os
import pty
import select
import struct
import subprocess
import sys
import termios
import time

from tests.support.loopback.cluster import Cluster
from tests.support.waiting import WAIT_S


class Terminal:
    """Runs swarmctl in a pseudo-terminal with 33 rows and 99 columns."""

    def __init__(self, cluster: Cluster, *words: str, host: str) -> None:
        self._ours, self._theirs = pty.openpty()
        self.resize(33, 99)
        self._before = termios.tcgetattr(self._theirs)
        self.process = subprocess.Popen(
            [sys.executable, "-m", "swarm.cli", *words],
            stdin=self._theirs,
            stdout=self._theirs,
            stderr=self._theirs,
            env={**os.environ, "SWARM_LOCAL_DIR": str(cluster.folder), "SWARM_HOST": host},
            start_new_session=True,
        )
        self._seen = b""

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self._theirs, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def type(self, data: bytes) -> None:
        os.write(self._ours, data)

    def until(self, what: bytes) -> None:
        deadline = time.monotonic() + WAIT_S
        while what not in self._seen:
            assert self._read(deadline - time.monotonic()), (what, self._seen)
        self._seen = self._seen.partition(what)[2]

    def end(self) -> tuple[int, bytes]:
        """Return swarmctl's exit code and last output, checking that it restored the terminal."""
        self.process.wait(WAIT_S)
        while self._read(0.0):
            pass
        assert termios.tcgetattr(self._theirs) == self._before
        os.close(self._ours)
        os.close(self._theirs)
        return self.process.returncode, self._seen

    def _read(self, timeout_s: float) -> bool:
        ready, _, _ = select.select([self._ours], [], [], max(0.0, timeout_s))
        if ready:
            self._seen += os.read(self._ours, 65536)
        return bool(ready)
