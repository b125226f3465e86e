"""A project with nginx, a web server, a worker and uploads is updated without a failed request."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.client.operations.waiting.convergence import wait_for_removal
from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.images.debian import write_debian_image, write_nginx_image
from tests.support.networks.callers import TIMEOUT_S, Answer
from tests.support.networks.lab import SLOW_HEARTBEAT
from tests.support.networks.traffic import Target, send_traffic, wait_for_answer, wait_for_more

pytestmark = [pytest.mark.timeout(600), pytest.mark.xdist_group("project-updates")]

# The server listens after a second, keeps its connections, and has no handler for SIGTERM.
WEB = """
import http.server, os, time
class Page(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        time.sleep(0.1)
        page = f"{os.environ['TASK_ID']} nginx".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)
for folder in ("/uploads", "/static"):
    open(f"{folder}/{os.environ['TASK_ID']}.txt", "w").close()
time.sleep(1)
http.server.ThreadingHTTPServer(("", 8000), Page).serve_forever()
"""
START_FIRST = {"update_config": {"order": "start-first"}}
SHARED = {"labels": ["swarm.volumes.multi-writer=true"]}
# nginx looks up `web` only once.
NGINX = """# Version %d
upstream app { server web:8000; %s }
server {
    listen 80;
    location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; }
}
"""


class PlainVisitor(Visitor):
    def ask(
        self, host: str, port: int = 80, *, udp: bool = False, timeout_s: float = TIMEOUT_S
    ) -> Answer:
        with self.connect(host, port, udp=udp, timeout_s=timeout_s) as connection:
            return self.request_page(connection)


class Project:
    def __init__(self, site: HttpsSite, folder: Path, name: str) -> None:
        self.lab, self.folder, self.name = site.lab, folder, name

    def deploy(
        self, version: int, nginx: dict[str, Any], upstream: str = "", **web_keys: Any
    ) -> str:
        """Deploy a version that replaces the tasks of all three services."""
        app = {
            "image": "app",
            "environment": {"VERSION": str(version), "TASK_ID": "{{.Task.ID}}"},
        }
        web = {
            "command": ["python3", "-c", WEB],
            "healthcheck": {"test": "wget -qO- http://127.0.0.1:8000/", "interval": "10s"},
            "volumes": ["uploads:/uploads", "static:/static"],
            **web_keys,
        }
        worker = {"command": ["sleep", "1d"], "volumes": ["uploads:/uploads"]}
        services = {"web": app | web, "worker": app | worker, "nginx": {"image": "nginx", **nginx}}
        volumes: dict[str, Any] = {"uploads": {}, "static": {}}
        (self.folder / "site.conf").write_text(NGINX % (version, upstream))
        path = self.folder / "compose.yaml"
        path.write_text(json.dumps({"services": services, "volumes": volumes}))
        return self.lab.swarmctl(f"compose -f {path} -p {self.name} up -d 2>&1")

    def list_running(self) -> set[str]:
        names = (f"{self.name}_{service}" for service in ("web", "worker", "nginx"))
        return {task.id for name in names for task in self.lab.wait_for_tasks(name, 1)}


def describe_nginx(mode: str, **keys: Any) -> dict[str, Any]:
    files = [f"uploads:/uploads:{mode}", f"static:/static:{mode}"]
    return {
        "depends_on": ["web"],
        "volumes": ["./site.conf:/etc/nginx/conf.d/default.conf:ro", *files],
        **keys,
    }


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HttpsSite]:
    archive = tmp_path_factory.mktemp("images") / "image.tar"
    with start_site(workers=0) as site:
        site.lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
        for write_image, name in ((write_debian_image, "app"), (write_nginx_image, "nginx")):
            write_image(archive, f"{name}:latest")
            site.lab.swarmctl(f"image load <{archive}")
        site.authority.start()
        site.deploy_traefik()
        yield site


@pytest.fixture
def project(site: HttpsSite, tmp_path: Path) -> Iterator[Project]:
    # A stack of the same name would get the volumes of an earlier test.
    name, client = f"shop{len(site.lab.client.volumes.list().volumes)}", site.lab.client
    yield Project(site, tmp_path, name)
    services = (view.service for view in client.services.list())
    service_ids = [service.id for service in services if service.name.startswith(f"{name}_")]
    site.lab.swarmctl(f"stack rm {name}")
    wait_for_removal(client, service_ids)


@pytest.mark.parametrize(
    ("has_domain", "mode", "upstream"), [(True, "ro", "keepalive 8;"), (False, "rw", "")]
)
def test_no_request_fails_while_all_services_are_replaced(
    site: HttpsSite, project: Project, has_domain: bool, mode: str, upstream: str
) -> None:
    if has_domain:
        nginx, targets = (
            describe_nginx(mode, **{"x-domains": [f"{DOMAIN}:80"]}),
            site.list_targets(),
        )
    else:
        nginx = describe_nginx(mode, ports=["8080:80"], deploy=START_FIRST | SHARED)
        visitor = PlainVisitor(site.lab.outside.process, DOMAIN)
        targets = [Target(visitor, node.address, 8080) for node in site.lab.nodes]
    project.deploy(1, nginx, upstream, deploy=START_FIRST | SHARED)
    for target in 3 * targets:
        wait_for_answer(target)
    before = project.list_running()
    with send_traffic(targets, per_second=20) as outcomes:
        output = project.deploy(2, nginx, upstream, deploy=START_FIRST | SHARED)
        wait_for_more(outcomes, 40)
    assert [one for one in outcomes if one.error] == []
    assert len({one.task_id for one in outcomes}) == 2
    assert before.isdisjoint(project.list_running())
    assert "interrupts" not in output
    assert "start-first" not in output


def test_site_without_an_order_stops_first_and_says_so_once(project: Project) -> None:
    nginx = describe_nginx("ro", ports=["8080:80"])
    outputs = [project.deploy(version, nginx) for version in (1, 2, 3)]
    assert [output.count("{order: start-first}") for output in outputs] == [0, 1, 0]
    *_, old, new = sorted(
        project.lab.list_rows(f"{project.name}_web"), key=lambda row: row.revision
    )
    assert old.meta.updated_at_ns < new.running_at_ns
    assert outputs[1].count(f"An old task of {project.name}_web didn't end at its stop signal") == 1
