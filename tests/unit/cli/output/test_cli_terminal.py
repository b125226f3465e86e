"""Tests for detecting the detach keys and restoring the terminal's settings."""

import os
import pty
import signal
import subprocess
import sys
import termios

import pytest

from tests.support.waiting import WAIT_S


@pytest.mark.parametrize("ending", [None, signal.SIGTERM, signal.SIGHUP])
def test_terminal_is_restored_on_every_exit(ending: signal.Signals | None) -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    script = (
        "import os, sys; from swarm.cli.output import terminal\n"
        "with terminal.raw_mode(0):\n    os.write(1, b'raw'); os.read(0, 1); 1 / 0"
    )
    with subprocess.Popen(
        [sys.executable, "-c", script], stdin=theirs, stdout=theirs, stderr=subprocess.DEVNULL
    ) as process:
        assert os.read(ours, 3) == b"raw"
        assert termios.tcgetattr(theirs) != before
        if ending is None:
            os.write(ours, b"\x03")
        else:
            process.send_signal(ending)
        process.wait(WAIT_S)
    assert process.returncode == (1 if ending is None else -ending)
    assert termios.tcgetattr(theirs) == before
    os.close(ours)
    os.close(theirs)
