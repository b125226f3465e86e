"""Visitors who ask each node for the shop's pages, and record every wrong answer."""

from __future__ import annotations

import http.client
import socket
import ssl
import threading
import time
from base64 import b64encode
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from urllib.parse import urlsplit

from tests.support.https.site import DOMAIN
from tests.support.linux.namespaces import enter_network
from tests.support.loopback.shop import PORT
from tests.support.ssh.site import SshSite
from tests.support.upgrades.shop import LOGIN, PROTECTED

_TIMEOUT_S = 30.0  # This limit only catches hangs.
_PAUSE_S = 0.1


@dataclass(frozen=True)
class Request:
    url: str
    expected: HTTPStatus = HTTPStatus.OK
    method: str = "GET"
    login: str = ""


_ORDER = Request(f"https://{DOMAIN}/order/1", HTTPStatus.CREATED, "POST")
_REQUESTS = [
    _ORDER,
    Request(f"https://{DOMAIN}/"),
    Request(f"http://{DOMAIN}:{PORT}/"),
    *(Request(url, HTTPStatus.UNAUTHORIZED) for url in PROTECTED),
    *(Request(url, login=LOGIN) for url in PROTECTED),
]


@dataclass
class Record:
    """What the visitors have seen. A leak is a page that has answered without its password."""

    sent: list[Request] = field(default_factory=list[Request])
    failures: list[str] = field(default_factory=list[str])
    leaks: list[str] = field(default_factory=list[str])
    slowest_s: float = 0.0

    @property
    def orders(self) -> int:
        return self.sent.count(_ORDER)


def _send(request: Request, address: str, tls: ssl.SSLContext) -> int:
    """Send the request over a new connection, without a second try. Return the status."""
    url = urlsplit(request.url)
    headers = {"Host": url.netloc}
    if request.login:
        headers["Authorization"] = f"Basic {b64encode(request.login.encode()).decode()}"
    with closing(http.client.HTTPConnection(address)) as connection:
        connection.sock = socket.create_connection((address, url.port or 443), _TIMEOUT_S)
        if url.scheme == "https":
            connection.sock = tls.wrap_socket(connection.sock, server_hostname=url.hostname)
        connection.request(request.method, url.path, headers=headers)
        with connection.getresponse() as response:
            response.read()
            return response.status


@contextmanager
def visiting(site: SshSite, names: Sequence[str], *, may_fail: bool = False) -> Generator[Record]:
    """Send requests to these nodes during the block. No page may answer without its password.

    With `may_fail`, the visitors only try the protected pages. Otherwise no request may fail.
    """
    record, over = Record(), threading.Event()
    trusted = site.laptop.path("/etc/ssl/certs/ca-certificates.crt").read_text()
    tls = ssl.create_default_context(cadata=trusted)
    requests = [r for r in _REQUESTS if not may_fail or r.expected == HTTPStatus.UNAUTHORIZED]

    def ask(request: Request, name: str, address: str) -> None:
        started, line = time.monotonic(), f"{time.strftime('%X')} {name} {request}"
        try:
            result = _send(request, address, tls)
        except (OSError, http.client.HTTPException) as error:
            result = error
        duration_s = time.monotonic() - started
        record.sent.append(request)
        record.slowest_s = max(record.slowest_s, duration_s)
        if result != request.expected:
            record.failures.append(f"{line}: {result!r} after {duration_s:.1f} s")
        if result == HTTPStatus.OK and request.expected == HTTPStatus.UNAUTHORIZED:
            record.leaks.append(line)

    def visit(name: str, address: str) -> None:
        while True:
            for request in requests:
                if over.wait(_PAUSE_S):
                    return
                ask(request, name, address)

    threads = [threading.Thread(target=visit, args=(name, site[name].address)) for name in names]
    with enter_network(site.laptop.init):
        for thread in threads:
            thread.start()
    try:
        yield record
    finally:
        over.set()
        for thread in threads:
            thread.join()
        counts = f"{len(record.failures)} of {len(record.sent)} requests have failed"
        print(f"{counts}. The slowest took {record.slowest_s:.1f} s.")
        print(*([] if may_fail else record.failures), sep="\n", flush=True)
    assert record.sent
    assert not record.leaks
    assert may_fail or not record.failures
