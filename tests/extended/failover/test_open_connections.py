"""A machine fails while visitors of the two others wait for pages, streams and a database."""

from __future__ import annotations

import hashlib
import http.client
import json
import os
import secrets
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from ssl import SSLSocket

import pytest

from tests.support.https.site import DOMAIN, start_site
from tests.support.https.visitor import Visitor
from tests.support.images.debian import write_postgres_image
from tests.support.needs import POOL, needs
from tests.support.networks.lab import IMAGE, STATE, Lab, Node, deploy
from tests.support.networks.power import boot_on_disk, expose_identity
from tests.support.paths import ROOT
from tests.support.volumes.failovers import GAP_MAX_S, await_standby, note, without_power
from tests.support.waiting import until

pytestmark = [needs(*POOL, "traefik", "python3-psycopg2"), pytest.mark.timeout(900)]

# The goal is 7 s. This limit leaves room for a busy machine, and ends before a failover does.
WAIT_MAX_S = 25.0
_UPGRADE = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n"
)


def send(connection: SSLSocket, line: str, headers: str = "") -> http.client.HTTPResponse:
    connection.sendall(f"{line} HTTP/1.1\r\nHost: {DOMAIN}\r\n{headers}\r\n".encode())
    response = http.client.HTTPResponse(connection)
    response.begin()
    return response


class Crowd:
    """Visitors who keep their connections, and who connect again after an error."""

    def __init__(self, lab: Lab) -> None:
        self._lab, self._visitor = lab, Visitor(lab.outside.process, DOMAIN)
        self._over = threading.Event()
        # Maps each kind of visitor to the seconds and the error of each of its waits.
        self.waits: defaultdict[str, list[tuple[float, str]]] = defaultdict(list)
        self._visit_by_kind: dict[str, Callable[[Node], Iterator[str]]] = {
            "HTTP/1.1": partial(self._request, lambda: "GET /"),
            "HTTP/2": self._request_in_parallel,
            "POST": partial(self._request, lambda: f"POST /{secrets.token_hex()}"),
            "lock": partial(self._request, lambda: "GET /locked"),
            "WebSocket": partial(self._listen, "/socket", _UPGRADE),
            "events": partial(self._listen, "/events", ""),
        }

    @contextmanager
    def visiting(self, nodes: Sequence[Node]) -> Generator[None]:
        """Visit during the block. Before it and after it, every kind of visitor succeeds."""
        visits = [(kind, node) for kind in self._visit_by_kind for node in 4 * [*nodes]]
        with ThreadPoolExecutor(len(visits)) as pool:
            running = [pool.submit(self._keep_visiting, *visit) for visit in visits]
            try:
                self.await_successes()
                self.waits.clear()
                yield
                self.await_successes()
            finally:
                self._over.set()
        for visit in running:
            visit.result()
        for kind, waits in sorted(self.waits.items()):
            failed = sum(bool(error) for _, error in waits)
            note(f"{kind}: {failed} of {len(waits)} failed, longest wait {max(waits)[0]:.1f} s")
            for error in sorted({error for _, error in waits if error})[:3]:
                note(f"  {error[:100]!r}")
        assert max(max(waits) for waits in self.waits.values())[0] < WAIT_MAX_S

    def await_successes(self) -> None:
        counts = {kind: len(self.waits[kind]) for kind in self._visit_by_kind}

        def works(kind: str) -> bool:
            return [error for _, error in self.waits[kind][counts[kind] :]][-40:] == 40 * [""]

        until(lambda: all(map(works, counts)), GAP_MAX_S, "all visitors succeed")

    def list_failing_kinds(self) -> set[str]:
        return {kind for kind, waits in self.waits.items() if any(error for _, error in waits)}

    def _keep_visiting(self, kind: str, node: Node) -> None:
        while not self._over.wait(0.2):
            since = time.monotonic()
            try:
                for error in self._visit_by_kind[kind](node):
                    self.waits[kind].append((time.monotonic() - since, error))
                    if self._over.wait(0.5 if error else 0):
                        break
                    since = time.monotonic()
            except (OSError, http.client.HTTPException) as error:
                self.waits[kind].append((time.monotonic() - since, repr(error)))

    def _request(self, make_line: Callable[[], str], node: Node) -> Iterator[str]:
        with self._visitor.connect_tls(node.address, timeout_s=WAIT_MAX_S) as connection:
            while True:
                with send(connection, make_line()) as response:
                    response.read()
                yield "" if response.status == 200 else f"status {response.status}"

    def _request_in_parallel(self, node: Node) -> Iterator[str]:
        output = self._lab.outside.run(
            f"curl -skZ --max-time {WAIT_MAX_S} --connect-to ::{node.address}: -o '/dev/null' "
            f"-w '%{{http_version}} %{{http_code}}\\n' 'https://{DOMAIN}/[1-4]' || true"
        )
        yield "" if output == 4 * "2 200\n" else output

    def _listen(self, path: str, headers: str, node: Node) -> Iterator[str]:
        with (
            self._visitor.connect_tls(node.address, timeout_s=WAIT_MAX_S) as connection,
            send(connection, f"GET {path}", headers) as response,
        ):
            while response.status in (101, 200) and connection.recv(4096):
                yield ""
        yield f"the stream with status {response.status} has ended"


@pytest.fixture(scope="module", params=["oci", "docker"])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with start_site(workers=0, runtime=request.param, start_node=boot_on_disk) as site:
        for node in site.lab.nodes:
            expose_identity(node)
        site.lab.swarmctl("swarm update --failover 40s")
        site.authority.start()
        site.deploy_traefik()
        deploy_shop(site.lab)
        yield site.lab


def deploy_shop(lab: Lab) -> None:
    folder = lab.outside.path(STATE)
    write_postgres_image(folder / "image.tar", "postgres:17", "psql")
    lab.swarmctl(f"image load <{folder}/image.tar")
    (folder / "password").write_text("secret")
    db = {
        "image": "postgres:17",
        "environment": ["POSTGRES_USER=shop", "POSTGRES_PASSWORD_FILE=/run/secrets/password"],
        "secrets": ["password"],
        "configs": [{"source": "fill", "target": "/docker-entrypoint-initdb.d/fill.sql"}],
        "volumes": ["data:/var/lib/postgresql/data"],
    }
    web = {
        "image": IMAGE,
        "command": "/usr/bin/python3 /app",
        "configs": ["app"],
        "volumes": ["/usr:/usr:ro"],
        "x-domains": [f"{DOMAIN}:8000"],
        "deploy": {"mode": "global"},
    }
    project = {
        "services": {"db": db, "web": web},
        "secrets": {"password": {"file": "password"}},
        "configs": {
            "app": {"file": str(ROOT / "tests/support/https/busy_app.py")},
            "fill": {"content": "CREATE TABLE posts (n text)\n"},
        },
        "volumes": {"data": {}},
    }
    note(deploy(lab, "shop", json.dumps(project)))


def list_others(lab: Lab, node: Node) -> list[Node]:
    """Return the nodes except one, once every node serves the site."""
    for service in ("shop_web", "traefik_traefik"):
        lab.wait_for_tasks(service, len(lab.nodes))
    return [other for other in lab.nodes if other != node]


def fetch(lab: Lab, node: Node, path: str, flags: str = "") -> str:
    url = f"https://{DOMAIN}{path}"
    return lab.outside.run(f"curl -fsSk --connect-to ::{node.address}: {flags} {url}")


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_large_upload_arrives_whole(lab: Lab, version: str) -> None:
    file = lab.outside.path(f"{STATE}/upload")
    file.write_bytes(data := os.urandom(20 << 20))
    answer = fetch(lab, lab.nodes[0], "/upload", f"{version} -T {file}")
    assert answer == hashlib.sha256(data).hexdigest()


def test_short_outage_ends_no_connection(lab: Lab) -> None:
    home, _ = await_standby(lab)
    with (crowd := Crowd(lab)).visiting(list_others(lab, home)):
        home.run("ip link set eth0 down; sleep 2; ip link set eth0 up")
    assert crowd.list_failing_kinds() == set()


def test_power_cut_fails_no_get_and_repeats_no_post(lab: Lab) -> None:
    (victim,) = set(lab.nodes) - set(await_standby(lab))
    others = list_others(lab, victim)
    note(f"{victim.name} will fail, and {lab.find_leader().name} leads")
    with (crowd := Crowd(lab)).visiting(others), without_power(lab, victim):
        crowd.await_successes()
        until(lambda: "down" in others[0].swarmctl("node ls").lower(), saying="the node is down")
        crowd.await_successes()
    assert crowd.list_failing_kinds() <= {"POST", "WebSocket", "events"}
    assert fetch(lab, others[0], "/repeated") == "[]"


def test_failover_of_the_database_leaves_nobody_waiting(lab: Lab) -> None:
    home, _ = await_standby(lab)
    others = list_others(lab, home)
    note(f"{home.name} will fail, and {lab.find_leader().name} leads")
    with (crowd := Crowd(lab)).visiting(others), without_power(lab, home):
        until(lambda: "lock" in crowd.list_failing_kinds(), saying="the pool gets an error")
        crowd.await_successes()
    assert crowd.list_failing_kinds() <= {"POST", "WebSocket", "events", "lock"}
