"""The seccomp filter of a sandbox with CAP_SYS_ADMIN (SECURITY.md).

It allows what a container without capabilities may do, so it forbids mounts and namespaces. It also
forbids most ioctls, because btrfs has some that delete any subvolume or change the whole pool.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
from collections.abc import Collection
from functools import cache

from swarm.host.descriptors import memfd_create
from swarm.worker.drivers.oci.seccomp import NAMESPACE_FLAGS
from swarm.worker.drivers.oci.system_calls import ALLOWED_BY_MACHINE, ALWAYS_ALLOWED
from swarm.worker.volumes.outcome import StepFailed

# CAP_SYS_ADMIN gives these calls more power than they have in a container.
_FORBIDDEN = ("ioctl", "listmount", "statmount", "madvise", "ptrace", "seccomp")
# These numbers are from seccomp.h.
_ALLOW, _ERRNO = 0x7FFF0000, 0x00050000
_EQUAL, _MASKED_EQUAL = 4, 7


class _Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("first", ctypes.c_uint64),
        ("second", ctypes.c_uint64),
    )


def load_libseccomp() -> ctypes.CDLL | None:
    try:
        return ctypes.CDLL("libseccomp.so.2")
    except OSError:
        return None


@cache
def compile_filter(ioctls: Collection[int]) -> bytes:
    """Return the BPF program that allows only these ioctls. Raise StepFailed without libseccomp."""
    if (library := load_libseccomp()) is None:
        raise StepFailed(
            "libseccomp is not installed on the node. Install it there, for example with "
            "`sudo apt-get install libseccomp2`."
        )
    allowed = ALWAYS_ALLOWED.union(ALLOWED_BY_MACHINE.get(platform.machine(), ()))
    rules: list[tuple[str, _Comparison | None]]
    rules = [(name, None) for name in sorted(allowed.difference(_FORBIDDEN))]
    rules += [("ioctl", _Comparison(1, _EQUAL, number)) for number in ioctls]
    rules += [("clone", _Comparison(0, _MASKED_EQUAL, NAMESPACE_FLAGS))]
    library.seccomp_init.restype = ctypes.c_void_p
    # With ENOSYS, the C library falls back from clone3 to clone, whose flags a filter can see.
    context = ctypes.c_void_p(library.seccomp_init(_ERRNO | errno.ENOSYS))
    with os.fdopen(memfd_create("seccomp"), "rb") as program:
        # A rule fails if the machine lacks its call. That call then stays forbidden.
        for name, comparison in rules:
            number = library.seccomp_syscall_resolve_name(name.encode())
            arguments = (1, ctypes.byref(comparison)) if comparison else (0, None)
            library.seccomp_rule_add_array(context, _ALLOW, number, *arguments)
        code = library.seccomp_export_bpf(context, program.fileno())
        library.seccomp_release(context)
        if code:
            raise StepFailed(f"The node can't make a seccomp filter: {os.strerror(-code)}")
        program.seek(0)
        return program.read()
