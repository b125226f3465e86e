"""Linux's file descriptors for processes and for memory.

`os` has these calls only if Python was built with a recent C library, which conda's isn't.
"""

import ctypes
import os

# All CPUs have the same numbers. The C library has these functions only since glibc 2.36.
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434
_MFD_CLOEXEC = 1

_libc = ctypes.CDLL(None, use_errno=True)


def pidfd_open(pid: int) -> int:
    return _call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    _call(_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def memfd_create(name: str) -> int:
    return _check(_libc.memfd_create(name.encode(), _MFD_CLOEXEC))


def _call(*words: int) -> int:
    return _check(_libc.syscall(*map(ctypes.c_long, words)))


def _check(result: int) -> int:
    if result < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return result
