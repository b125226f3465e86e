"""Visit a site on new connections and on kept ones, and record how each request ends."""

from __future__ import annotations

import http.client
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from socket import socket
from threading import Event, Thread
from typing import NamedTuple

# A visitor gives up after this time.
TIMEOUT_S = 60.0
# New visitors keep coming at each entrance, even if the earlier ones still wait.
_ARRIVAL_PAUSE_S = 0.25
_KEPT_PAUSE_S = 0.5

Entrance = Callable[[], AbstractContextManager[socket]]


class Request(NamedTuple):
    began: float
    ended: float
    # This is empty if the request has failed.
    page: str


@contextmanager
def visit_site(entrances: Sequence[Entrance], domain: str, kept: int) -> Generator[list[Request]]:
    """Yield a growing list of finished requests. Each entrance has `kept` lasting connections.

    The end of the block waits for the open requests.
    """
    requests: list[Request] = []
    stop = Event()

    def use_connection(entrance: Entrance, is_kept: bool) -> None:
        with ExitStack() as stack:
            connection, is_open = None, True
            while is_open and not stop.is_set():
                began, page, is_reused = time.monotonic(), "", connection is not None
                try:
                    connection = connection or stack.enter_context(entrance())
                    page = _request_page(connection, domain)
                except http.client.RemoteDisconnected:
                    if is_reused:
                        return  # A server may close an idle connection, and browsers open another.
                except (OSError, http.client.HTTPException):
                    pass
                requests.append(Request(began, time.monotonic(), page))
                is_open = is_kept and not stop.wait(_KEPT_PAUSE_S) and bool(page)

    def stay(entrance: Entrance) -> None:
        while not stop.is_set():
            use_connection(entrance, is_kept=True)

    def arrive(entrance: Entrance) -> None:
        visitors: list[Thread] = []
        while not stop.wait(_ARRIVAL_PAUSE_S):
            visitors.append(Thread(target=use_connection, args=(entrance, False), daemon=True))
            visitors[-1].start()
        for visitor in visitors:
            visitor.join()

    works = [arrive, *[stay] * kept]
    threads = [Thread(target=w, args=(one,), daemon=True) for one in entrances for w in works]
    try:
        for thread in threads:
            thread.start()
            # Otherwise all visitors would be between two requests at the same moment.
            time.sleep(_KEPT_PAUSE_S / len(threads))
        yield requests
    finally:
        stop.set()
    for thread in threads:
        thread.join()


def _request_page(connection: socket, domain: str) -> str:
    connection.sendall(f"GET / HTTP/1.1\r\nHost: {domain}\r\n\r\n".encode())
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        page = response.read().decode()
        return page if response.status == 200 else ""
