"""Tests ports between machines. A node runs this file's text, whichever version it has.

listen PROTOCOL,HOST,PORT...    answer on those of these ports that are free, until stdin ends
dial PROTOCOL,HOST,PORT...      print the arguments whose ports don't answer
"""

import select
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Thread

_ATTEMPTS = 3
_TIMEOUT_S = 2.0
_LISTEN_S_MAX = 180  # if the laptop loses its network, stdin stays open for hours
_PARALLEL_DIALS = 64


def _create_socket(target: str) -> tuple[socket.socket, str, int]:
    protocol, host, port = target.split(",")
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind), host, int(port)


def _listen(target: str) -> None:
    server, host, port = _create_socket(target)
    if server.type == socket.SOCK_STREAM:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        server.bind((host, port))
    except OSError:
        server.bind(("", port))  # The address may be that of a NAT gateway.
    if server.type == socket.SOCK_STREAM:
        server.listen()
    Thread(target=_answer, args=(server,), daemon=True).start()


def _answer(server: socket.socket) -> None:
    while True:
        with suppress(OSError):
            if server.type == socket.SOCK_STREAM:
                server.accept()[0].close()
            else:
                server.sendto(*server.recvfrom(1))


def _dial(target: str) -> str:
    for _ in range(_ATTEMPTS):
        client, host, port = _create_socket(target)
        with client, suppress(OSError):
            client.settimeout(_TIMEOUT_S)
            client.connect((host, port))
            if client.type == socket.SOCK_DGRAM:
                client.send(b"?")
                client.recv(1)
            return ""
    return f"{target}\n"


def main(verb: str, *targets: str) -> None:
    if verb == "dial":
        sys.stdout.writelines(ThreadPoolExecutor(_PARALLEL_DIALS).map(_dial, targets))
        return
    for target in targets:
        with suppress(OSError):
            _listen(target)
    print("ready", flush=True)  # noqa: T201
    select.select([sys.stdin], [], [], _LISTEN_S_MAX)


if __name__ == "__main__":
    main(*sys.argv[1:])
