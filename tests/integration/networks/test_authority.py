"""The ACME client, with a stand-in on loopback that has a private root and refuses every order."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from swarm.gateways.certificates.__main__ import _trust_only
from swarm.gateways.certificates.authority import AcmeAuthority
from swarm.gateways.certificates.orders import AuthorityUnavailableError, Scope


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        self._answer(
            200,
            {name: f"{self.server.url}/{name}" for name in ("newNonce", "newAccount", "newOrder")},
        )

    def do_HEAD(self) -> None:
        self._answer(200, None)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/newAccount":
            self._answer(201, {"status": "valid"}, Location=f"{self.server.url}/account")
        else:
            status, detail = self.server.refusal
            problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": detail}
            self._answer(status, problem, **{"Retry-After": "300"})

    def _answer(self, status: int, body: object, **headers: str) -> None:
        self.send_response(status)
        usual = {"Replay-Nonce": "bm9uY2U", "Content-Type": "application/json"}
        for name, value in (usual | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode() if body else b"")


class Server(HTTPServer):
    refusal = 429, "Slow down"
    root = ""

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.server_port}"

    async def order(self, root: str) -> AuthorityUnavailableError:
        key = ec.generate_private_key(ec.SECP256R1())
        authority = AcmeAuthority(self.url, "", key, verify=_trust_only(root))
        with pytest.raises(AuthorityUnavailableError) as raised:
            await authority.place_order("a.example.co.uk", by_dns=False)
        return raised.value


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    folder = tmp_path_factory.mktemp("authority")
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test "
        "-addext subjectAltName=IP:127.0.0.1 -keyout key -out crt"
    )
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "crt", folder / "key")
    with Server(("127.0.0.1", 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.root = (folder / "crt").read_text()
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")


async def test_private_root_is_trusted_only_for_the_authority(server: Server) -> None:
    environment = dict(os.environ)
    assert server.refusal[1] in str(await server.order(server.root))
    # The process that calls the DNS provider inherits the environment.
    assert os.environ == environment
    assert "CERTIFICATE_VERIFY_FAILED" in str(await server.order(""))


@pytest.mark.parametrize(
    ("status", "detail", "scope", "zone"),
    [
        (
            429,
            'too many certificates (50) already issued for "example.co.uk" in',
            Scope.NEW_DOMAINS,
            "example.co.uk",
        ),
        (429, "too many new orders (300) from this account", Scope.NEW_DOMAINS, ""),
        (
            429,
            "too many certificates (5) already issued for this exact set of identifiers",
            Scope.DOMAIN,
            "",
        ),
        (429, 'too many failed authorizations (5) for "a.example.co.uk"', Scope.DOMAIN, ""),
        (429, "Your account is temporarily prevented from requesting", Scope.DOMAIN, ""),
        (429, "too many new registrations (10) from this IP address", Scope.ALL, ""),
        (503, "Service busy; retry later.", Scope.ALL, ""),
        (429, "Slow down", Scope.UNKNOWN, ""),
    ],
)
async def test_limit_has_the_scope_that_the_authority_names(
    server: Server, status: int, detail: str, scope: Scope, zone: str
) -> None:
    server.refusal = status, detail
    error = await server.order(server.root)
    assert (error.scope, error.zone, round(error.retry_after_s, -1)) == (scope, zone, 300)
    assert detail in str(error)
