"""Terminal handling while attached to a container: raw mode, detach keys and resizing."""

from __future__ import annotations

import os
import signal
import sys
import termios
import tty
from collections.abc import Generator
from contextlib import contextmanager

from swarm.cli.framework.errors import EXIT_USAGE, CliError

DETACH_KEYS = "ctrl-p,ctrl-q"
# Each character's index is its control code. For example, Ctrl-A sends byte 1.
_CONTROL = "@abcdefghijklmnopqrstuvwxyz[\\]^_"
_FATAL_SIGNALS = (signal.SIGTERM, signal.SIGHUP)


class DetachKeys:
    """Detects the detach key sequence in typed input and withholds it from the container."""

    def __init__(self, text: str) -> None:
        """Parse a key sequence such as "ctrl-p,ctrl-q". Raise CliError if it is invalid."""
        self._keys = bytes(_parse_key(name, text) for name in text.split(",")) if text else b""
        self._matched = b""

    def feed(self, typed: bytes) -> tuple[bytes, bool]:
        """Return the bytes to forward to the container, and whether the user detached."""
        passed = bytearray()
        for number in typed:
            self._matched += bytes((number,))
            if self._keys and self._matched == self._keys:
                return bytes(passed), True
            while self._matched and not self._keys.startswith(self._matched):
                passed.append(self._matched[0])
                self._matched = self._matched[1:]
        return bytes(passed), False


def _parse_key(name: str, text: str) -> int:
    if len(name) == 1 and name.isascii():
        return ord(name)
    control = name.removeprefix("ctrl-")
    if name.startswith("ctrl-") and len(control) == 1 and control in _CONTROL:
        return _CONTROL.index(control)
    raise CliError(
        f"invalid detach keys ({text}) provided: write letters and ctrl-LETTER with commas between",
        EXIT_USAGE,
    )


@contextmanager
def raw_mode(descriptor: int) -> Generator[None]:
    """Put the terminal in raw mode, and restore it on exit, SIGTERM or SIGHUP."""
    saved = termios.tcgetattr(descriptor)

    def restore() -> None:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, saved)

    def end(number: int, _frame: object) -> None:
        restore()
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)

    handlers = {number: signal.signal(number, end) for number in _FATAL_SIGNALS}
    tty.setraw(descriptor, termios.TCSADRAIN)
    try:
        yield
    finally:
        restore()
        for number, handler in handlers.items():
            signal.signal(number, handler)


def get_size() -> tuple[int, int] | None:
    """Return the terminal's rows and columns, or None if neither stdout nor stdin is a terminal."""
    for stream in (sys.stdout, sys.stdin):
        try:
            columns, rows = os.get_terminal_size(stream.fileno())
        except (OSError, ValueError):
            continue
        return rows, columns
    return None


@contextmanager
def resize_pipe() -> Generator[int]:
    """Yield a file descriptor that becomes readable when the terminal is resized."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    handler = signal.signal(signal.SIGWINCH, _ignore_signal)
    before = signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    try:
        yield reading
    finally:
        signal.set_wakeup_fd(before)
        signal.signal(signal.SIGWINCH, handler)
        os.close(writing)


def _ignore_signal(_number: int, _frame: object) -> None:
    """Do nothing. Python only writes to the wakeup pipe if the signal has a handler."""
