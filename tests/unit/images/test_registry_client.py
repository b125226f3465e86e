"""Tests for the redirects and token servers that the client for other registries accepts."""

import socket
import threading
from collections.abc import Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import ClassVar

import pytest

from swarm.images.insecure import InsecureRegistries
from swarm.images.registry_client import DeniedError, RegistryError, RemoteRegistry
from swarm.model.images.login import Login
from swarm.model.images.reference import parse


class PlainHandler(BaseHTTPRequestHandler):
    def handle(self) -> None:
        # Hang up on TLS, because its handshake may lack the newline that ends an HTTP request.
        if self.connection.recv(1, socket.MSG_PEEK).isalpha():
            super().handle()

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        pass


class Redirecting(PlainHandler):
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


class Downgrading(PlainHandler):
    """A registry whose storage and token server are on another host, without TLS.

    That host is 0.0.0.0, which isn't a loopback address but also reaches this server.
    """

    hosts: ClassVar[set[str]] = set()

    def do_GET(self) -> None:
        host, _, port = self.headers["Host"].partition(":")
        self.hosts.add(host)
        self.send_response(
            401 if "/private/" in self.path else 307 if "/app/" in self.path else 200
        )
        self.send_header("Location", f"http://0.0.0.0:{port}/file")
        self.send_header("WWW-Authenticate", f'Bearer realm="http://0.0.0.0:{port}/token"')
        self.end_headers()

    do_HEAD = do_GET  # noqa: N815

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(202)
        self.send_header("Location", "/v2/upload")
        self.end_headers()

    do_POST = do_PUT  # noqa: N815


@contextmanager
def connect_to(handler: type[PlainHandler]) -> Generator[RemoteRegistry]:
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            registry = RemoteRegistry(f"127.0.0.1:{server.server_port}", Login("me", "secret"))
            registry.connect()
            yield registry
        finally:
            server.shutdown()


def test_target_of_a_redirect_cannot_ask_for_the_login() -> None:
    with connect_to(Redirecting) as registry, pytest.raises(DeniedError):
        registry.resolve(parse("team/app:1"))
    assert Redirecting.logins == []


@pytest.mark.parametrize("image", ["team/app:1", "team/private:1"], ids=["redirect", "token"])
def test_other_host_without_tls_is_refused(image: str) -> None:
    Downgrading.hosts.clear()
    with connect_to(Downgrading) as registry, pytest.raises(RegistryError, match="encryption"):
        registry.resolve(parse(image))
    assert Downgrading.hosts == {"127.0.0.1"}


def test_allowed_registry_cannot_send_the_login_elsewhere() -> None:
    insecure = InsecureRegistries(["192.0.2.1:5000", "auth.lan"])
    registry = RemoteRegistry("192.0.2.1:5000", Login("me", "secret"), insecure)
    registry._is_insecure = True
    assert registry._checked_url("http://auth.lan/token")
    for host in ("192.0.2.1:80", "127.0.0.1:5000", "example.com"):
        with pytest.raises(RegistryError, match="encryption"):
            registry._checked_url(f"http://{host}/token")


def test_push_works_if_only_downloads_lack_tls(tmp_path: Path) -> None:
    Downgrading.hosts.clear()
    (tmp_path / "blob").write_text("a layer")
    with connect_to(Downgrading) as registry:
        assert registry.push_blob("team/app", "sha256:0", tmp_path / "blob")
    assert Downgrading.hosts == {"127.0.0.1"}
