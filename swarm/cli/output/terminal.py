"""This process's terminal while it is a container's: raw, put back whatever comes; its size."""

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
# What Ctrl and each of these makes, by its place.
_CONTROL = "@abcdefghijklmnopqrstuvwxyz[\\]^_"
_FATAL_SIGNALS = (signal.SIGTERM, signal.SIGHUP)


class DetachKeys:
    """Looks among what is typed for the keys that detach, which the container never gets."""

    def __init__(self, text: str) -> None:
        """As Docker writes them: "ctrl-p,ctrl-q". Raises CliError."""
        self._keys = bytes(_parse_key(name, text) for name in text.split(",")) if text else b""
        self._matched = b""

    def feed(self, typed: bytes) -> tuple[bytes, bool]:
        """What goes on to the container, and whether it is to be left."""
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
    """Every key is passed on as it is, Ctrl-C too; as it was on every way out, a signal's too."""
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
    """Rows and columns of the terminal that is written to, or typed at; None: there is none."""
    for stream in (sys.stdout, sys.stdin):
        try:
            columns, rows = os.get_terminal_size(stream.fileno())
        except (OSError, ValueError):
            continue
        return rows, columns
    return None


@contextmanager
def resize_pipe() -> Generator[int]:
    """A descriptor that something can be read of when the size has changed."""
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
    """The signal's byte in the pipe is all that is wanted of it."""
