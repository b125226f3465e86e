"""A client that opens a domain with HTTPS through a node of its choice."""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field

from tests.support.networks.callers import TIMEOUT_S, Answer, Caller


def _accept_any_certificate() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@dataclass(frozen=True)
class Visitor(Caller):
    """Asks for `domain` at any address. It checks certificates only if it is given `tls`."""

    domain: str
    tls: ssl.SSLContext = field(default_factory=_accept_any_certificate)

    @contextmanager
    def connect_tls(
        self, host: str, port: int = 443, timeout_s: float = TIMEOUT_S
    ) -> Generator[ssl.SSLSocket]:
        with (
            self.connect(host, port, timeout_s=timeout_s) as connection,
            self.tls.wrap_socket(connection, server_hostname=self.domain) as secured,
        ):
            yield secured

    def ask(
        self, host: str, port: int = 443, *, udp: bool = False, timeout_s: float = TIMEOUT_S
    ) -> Answer:
        """Send one request to the test server. Raise OSError unless the status is 200."""
        assert not udp
        with self.connect_tls(host, port, timeout_s) as connection:
            return self.request_page(connection)

    def request_page(self, connection: ssl.SSLSocket) -> Answer:
        connection.sendall(f"GET / HTTP/1.1\r\nHost: {self.domain}\r\n\r\n".encode())
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            if response.status != 200:
                raise ConnectionError(f"status {response.status}")
            return Answer(*response.read().decode().split())
