"""Create network namespaces, and let a thread work inside one."""

from __future__ import annotations

import ctypes
import os
import threading
from collections.abc import Generator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from swarm.host.programs import run_program

NAMESPACES = Path("/run/netns")
CURRENT = Path("/proc/thread-self/ns/net")
SYSCTLS = Path("/proc/sys/net")

_CLONE_NEWNET = 0x40000000
_MS_BIND = 0x1000
_MS_SHARED = 0x100000
_SYSCTL_BYTES_MAX = 32  # The settings that we read are single numbers.
_libc = ctypes.CDLL(None, use_errno=True)


class Namespace:
    """A handle to a network namespace, which keeps the namespace alive while it is open."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.descriptor = os.open(path, os.O_RDONLY)

    @classmethod
    def ensure(cls, name: str) -> Namespace:
        """Open the named network namespace, creating it if necessary."""
        if not namespace_exists(name):
            # A crash between creating the file and mounting the namespace leaves an empty file.
            remove_namespace(name)
            create_namespace(name)
        return cls(NAMESPACES / name)

    def restore_name(self) -> bool:
        """Restore the name that lets the namespace outlive us. Return True if it was missing."""
        if namespace_exists(self._path.name):
            return False
        remove_namespace(self._path.name)
        with self.entered():
            run_program("ip", "netns", "attach", self._path.name, str(threading.get_native_id()))
        return True

    @contextmanager
    def entered(self) -> Generator[None]:
        """Run the body of a `with` block inside this network namespace.

        Sockets and processes created in the block remain there. The block must not `await`.
        """
        with closing(Namespace(CURRENT)) as previous:
            _set_namespace(self.descriptor)
            try:
                yield
            finally:
                _set_namespace(previous.descriptor)

    def read_sysctl(self, name: str) -> int | None:
        """Return a kernel setting, named by its path below /proc/sys/net, or None if missing."""
        with self.entered():
            return _read_sysctl(name)

    def set_sysctls(self, values: Mapping[str, int]) -> list[str]:
        """Change kernel settings, and return the names of those that had another value.

        Settings of features that the kernel lacks, such as IPv6, are skipped.
        """
        changed: list[str] = []
        with self.entered():
            for name, value in values.items():
                if _read_sysctl(name) not in (value, None):
                    with suppress(FileNotFoundError):  # A device can disappear at any time.
                        (SYSCTLS / name).write_text(str(value))
                        changed.append(f"net.{name.replace('/', '.')}")
        return changed

    def close(self) -> None:
        os.close(self.descriptor)
        self.descriptor = -1


def create_namespace(name: str) -> None:
    """Create a named network namespace. This is several milliseconds faster than `ip netns add`."""
    if _libc.mount(None, bytes(NAMESPACES), None, ctypes.c_ulong(_MS_SHARED), None) != 0:
        # The folder isn't a mount point yet. `ip` makes it one, under a lock that others respect.
        run_program("ip", "netns", "add", name)
        return
    path = NAMESPACES / name
    path.touch(0, exist_ok=False)
    with closing(Namespace(CURRENT)) as previous:
        try:
            if _libc.unshare(_CLONE_NEWNET) != 0 or (
                _libc.mount(bytes(CURRENT), bytes(path), None, ctypes.c_ulong(_MS_BIND), None) != 0
            ):
                code = ctypes.get_errno()
                path.unlink()
                raise OSError(code, f"can't create a network namespace: {os.strerror(code)}")
        finally:
            _set_namespace(previous.descriptor)


def namespace_exists(name: str) -> bool:
    """Return True if a namespace is mounted under this name."""
    path = NAMESPACES / name
    return path.exists() and path.stat().st_dev == CURRENT.stat().st_dev


def remove_namespace(name: str) -> None:
    """Delete a named network namespace if it exists. The kernel frees it asynchronously."""
    if (NAMESPACES / name).exists():
        run_program("ip", "netns", "delete", name)


def _read_sysctl(name: str) -> int | None:
    try:
        # An idle node reads many settings every second, and pathlib would double the cost.
        with open(f"{SYSCTLS}/{name}", "rb", buffering=0) as file:  # noqa: PTH123
            return int(file.read(_SYSCTL_BYTES_MAX))
    except FileNotFoundError:
        return None


def _set_namespace(descriptor: int) -> None:
    # Call libc directly, because `os.setns` requires Python 3.12.
    if _libc.setns(descriptor, _CLONE_NEWNET) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"can't enter a network namespace: {os.strerror(code)}")
