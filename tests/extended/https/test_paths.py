"""Services share a domain by its paths, and its password survives a rollback and a removal."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.networks.lab import IMAGE, deploy
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.timeout(400), pytest.mark.xdist_group("paths")]

# The program answers with its name and the path that it got. Its arguments are its name and port.
PROGRAM = """
import http.server, sys
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{sys.argv[1]} {self.path}".encode())
http.server.ThreadingHTTPServer(("", int(sys.argv[2])), Page).serve_forever()
"""
LOGIN = "-u anna:secret"


@pytest.fixture
def site() -> Iterator[HttpsSite]:
    with start_site(managers=1, workers=1) as site:
        site.authority.start()
        site.deploy_traefik()
        yield site


def describe_service(name: str, port: int, **entry: Any) -> dict[str, Any]:
    return {
        "image": IMAGE,
        "entrypoint": ["/usr/bin/python3", "-c", PROGRAM, name, str(port)],
        "volumes": ["/usr:/usr:ro"],
        "stop_signal": "SIGKILL",
        "x-domains": [{"name": DOMAIN, "port": port, **entry}],
    }


def visit(site: HttpsSite, path: str, flags: str = "") -> str:
    """Return a page, followed by its status."""
    route = f"--connect-to ::{site.lab.nodes[-1].address}: --path-as-is"
    curl = f"curl -sk {route} -w ' %{{http_code}}' {flags} 'https://{DOMAIN}{path}'"
    return site.lab.outside.shell(f"{curl}; :").strip()


def await_page(site: HttpsSite, path: str, page: str, flags: str = "") -> None:
    until(lambda: visit(site, path, flags) == f"{page} 200", WAIT_S, f"{path} shows {page}")


def check_locked(site: HttpsSite) -> None:
    for path in ("/", "/api", "/api/users", "/api/v2/users", "/blog/", "/x/../api/", "/%61pi/"):
        assert visit(site, path).endswith("401"), path


def test_password_covers_all_paths_until_a_deployment(site: HttpsSite) -> None:
    lab = site.lab
    first = {
        "web": describe_service("web-1", 3000),
        "api": describe_service("api", 3000, path="/api"),
        "v2": describe_service("v2", 3000, path="/api/v2", strip_path=True),
    }
    deploy(lab, "shop", json.dumps({"services": first}))
    blog = describe_service("blog", 3000, path="/blog")
    deploy(lab, "blog", json.dumps({"services": {"web": blog}}))
    page_by_path = {
        "/apix": "web-1 /apix",
        "/api": "api /api",
        "/api/v2x": "api /api/v2x",
        "/api/v2/users": "v2 /users",
        "/blog/a": "blog /blog/a",
    }
    for path, page in page_by_path.items():
        await_page(site, path, page)
    assert visit(site, "/api/..%2Fadmin").endswith("404")

    locked = describe_service("web-2", 4000, passwords={"anna": "secret"})
    deploy(lab, "shop", json.dumps({"services": first | {"web": locked}}))
    await_page(site, "/", "web-2 /", LOGIN)
    check_locked(site)

    assert "keeps today's settings" in lab.swarmctl("stack rollback --to 1 shop 2>&1")
    for path, page in page_by_path.items():
        await_page(site, path, page, LOGIN)
    check_locked(site)

    for line, words in (
        ("stack rm shop", "would lose a password"),
        ("service update -d --publish-add 8080:3000 blog_web", "skips the protection"),
    ):
        assert words in lab.swarmctl(f"{line} 2>&1; [ $? = 1 ]")
    check_locked(site)

    deploy(lab, "shop", json.dumps({"services": first}))
    await_page(site, "/blog/a", "blog /blog/a")
