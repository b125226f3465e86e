"""Wrappers for the Linux prctl(2) system call."""

from __future__ import annotations

import ctypes
import os
import signal

_SET_PDEATHSIG = 1
_SET_NAME = 15
_SET_CHILD_SUBREAPER = 36

_libc = ctypes.CDLL(None)


def become_subreaper() -> None:
    """Make this process the new parent of any of its descendants that become orphans."""
    _libc.prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def set_name(name: bytes) -> None:
    _libc.prctl(_SET_NAME, name, 0, 0, 0)


def die_with_parent(parent: int) -> None:
    _libc.prctl(_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:  # The parent died before prctl took effect.
        os.kill(os.getpid(), signal.SIGKILL)
