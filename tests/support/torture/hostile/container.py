"""The program of a hostile container or build step: `container.py SECONDS HOST:PORT...`.

It attacks everything that it can reach at the same time, each attack in a process of its own. The
arguments are the nodes' TCP ports. It imports only the standard library and `strangers.py`.
"""

import os
import socket
import struct
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import strangers  # pyright: ignore[reportMissingImports] - it lies beside this file in the image

DNS = ("198.18.0.1", 53)
SOCKETS = sorted(map(str, Path("/sockets").glob("*")))
_NAME = b"\x01a" * 120 + b"\0"
_QUESTION = b"\0\1\0\1"
# Each of these questions points to the same long name, which makes the query slow to parse.
_HUGE_QUERY = (
    struct.pack("!6H", 1, 0x100, 10_000, 0, 0, 0)
    + _NAME
    + _QUESTION
    + (b"\xc0\x0c" + _QUESTION) * 9_999
)


def flood_dns() -> None:
    names = (b"\6victim\0", b"\7outside\7example\0", b"\7unknown\7example\0")
    queries = [struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + name + _QUESTION for name in names]
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for query in [_HUGE_QUERY, *queries * 1000]:
            sender.sendto(query, DNS)


def hold(addresses: Sequence[strangers.Address], data: bytes, *, tls: bool = False) -> None:
    """Hold hundreds of connections to each address for a few seconds."""
    with ExitStack() as held:
        for address in addresses:
            connect = partial(strangers.connect, address, tls=tls, timeout_s=0.005 + 0.05 * tls)
            for connection in strangers.hold_connections(connect, 500, data):
                held.enter_context(connection)
        time.sleep(3)


def send_junk(addresses: Sequence[strangers.Address]) -> None:
    for address in addresses:
        for tls in (False, True):
            strangers.send_junk(partial(strangers.connect, address, tls=tls, timeout_s=0.05), 0)


def send_endless(addresses: Sequence[strangers.Address]) -> None:
    for start, part in strangers.ENDLESS:
        hold(addresses, start + part * 64)


def fork() -> None:
    """Fork until the kernel refuses. Each child burns CPU for a moment."""
    with suppress(OSError):
        while os.fork():
            pass
        time.sleep(2)
        sum(range(100_000))
        os._exit(0)
    while True:
        os.wait()


def fill_memory() -> None:
    """Allocate until the kernel kills the child that does it."""
    if os.fork() == 0:
        Path("/proc/self/oom_score_adj").write_text("1000")
        held: list[bytes] = []
        while True:
            held.append(b"x" * (1 << 20))
    os.wait()
    time.sleep(5)


def flood_log() -> None:
    os.write(1, b"short\n" * 10_000)
    os.write(2, b"\xff\x1b" * 500_000)


def main() -> None:
    seconds, *targets = sys.argv[1:]
    ends_at = time.monotonic() + float(seconds)
    ports = [(host, int(port)) for host, port in (one.split(":") for one in targets)]
    attacks: list[Callable[[], None]] = [
        flood_dns,
        partial(hold, [DNS], struct.pack("!H", len(_HUGE_QUERY)) + _HUGE_QUERY),
        partial(hold, ports, b"\x16\x03"),
        partial(hold, ports, b"", tls=True),
        partial(send_junk, [*ports, *SOCKETS, DNS]),
        partial(send_endless, SOCKETS),
        flood_log,
        fill_memory,
        fork,
    ]
    for attack in attacks:
        if os.fork() == 0:
            while time.monotonic() < ends_at:
                with suppress(OSError):
                    attack()
            os._exit(0)
    time.sleep(float(seconds))


if __name__ == "__main__":
    main()
