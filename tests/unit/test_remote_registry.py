"""Where the client for other registries sends a login."""

import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import ClassVar

import pytest

from swarm.model.login import Login
from swarm.model.reference import parse
from swarm.registry.remote import DeniedError, RemoteRegistry


class Redirecting(BaseHTTPRequestHandler):
    """A registry at 127.0.0.1 that redirects to its storage at localhost, which wants a login."""

    logins: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        storage = f"http://localhost:{self.headers['Host'].rpartition(':')[2]}"
        if self.headers["Host"].startswith("localhost"):
            self.logins.extend(self.headers.get_all("Authorization", ()))
            self.send_response(401)
            self.send_header("WWW-Authenticate", f'Bearer realm="{storage}/token"')
        else:
            self.send_response(307 if "/manifests/" in self.path else 200)
            self.send_header("Location", f"{storage}/file")
        self.end_headers()

    def handle(self) -> None:
        # Hang up on TLS, because its handshake may lack the newline that ends an HTTP request.
        if self.connection.recv(1, socket.MSG_PEEK) == b"G":
            super().handle()

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        pass


@pytest.fixture
def address() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Redirecting) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_target_of_a_redirect_cannot_ask_for_the_login(address: str) -> None:
    registry = RemoteRegistry(address, Login("me", "secret"))
    registry.connect()
    with pytest.raises(DeniedError):
        registry.resolve(parse(f"{address}/app:1"))
    assert Redirecting.logins == []
