"""Find out from /proc which process listens on a port."""

from __future__ import annotations

import socket
import sys
from pathlib import Path

_LISTEN = "0A"
_UNCONNECTED = "07"


def holder_of(port: int, proc: Path = Path("/proc"), *, host: str = "", udp: bool = False) -> str:
    """Describe the process using a port, as "pid 123 (nginx)" or "another program".

    If `host` is an IPv4 address, listeners that don't conflict with it are ignored. This call
    blocks.
    """
    inodes = _listening_inodes(port, proc, _conflicting_hosts(host), udp=udp)
    if inodes:
        wanted = {f"socket:[{inode}]" for inode in inodes}
        for process in proc.iterdir():
            if process.name.isdigit() and _has_socket(process, wanted):
                return f"pid {process.name} ({_process_name(process)})"
    return "another program"


def _conflicting_hosts(host: str) -> frozenset[str]:
    """Return the addresses that conflict with `host`, formatted as in /proc.

    An empty set means that every address conflicts.
    """
    try:
        address = socket.inet_aton(host)
    except OSError:
        return frozenset()
    if address == b"\0\0\0\0":
        return frozenset()
    # /proc prints addresses in host byte order.
    return frozenset({f"{int.from_bytes(address, sys.byteorder):08X}", "0" * 8, "0" * 32})


def _listening_inodes(port: int, proc: Path, addresses: frozenset[str], *, udp: bool) -> set[str]:
    inodes: set[str] = set()
    state = _UNCONNECTED if udp else _LISTEN
    for table in ("udp", "udp6") if udp else ("tcp", "tcp6"):
        try:
            lines = (proc / "net" / table).read_text().splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            address, _, number = fields[1].rpartition(":")
            meant = not addresses or address in addresses
            if fields[3] == state and int(number, 16) == port and meant:
                inodes.add(fields[9])
    return inodes


def _has_socket(process: Path, wanted: set[str]) -> bool:
    try:
        return any(_link_target(descriptor) in wanted for descriptor in (process / "fd").iterdir())
    except OSError:
        return False


def _link_target(descriptor: Path) -> str:
    """Return what a file descriptor refers to, or "" if it has been closed in the meantime."""
    try:
        return str(descriptor.readlink())
    except OSError:
        return ""


def _process_name(process: Path) -> str:
    try:
        return (process / "comm").read_text().strip()
    except OSError:
        return "unknown"
