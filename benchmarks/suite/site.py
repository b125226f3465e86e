"""The README's path to a site with HTTPS, for a distant user and for the site's visitors.

Each system has three managers. The user's laptop is 80 ms away and uses SSH, and the visitors are
near. A stack has one built service with a health check, and four that never change. It has no
`update_config`. The systems run one after another.

Visitors use HTTPS through a Traefik on each node. Docker Swarm's Traefik has a port of the host and
talks directly to the tasks, so the kernel needs no IPVS.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.report import SWARM, Report, Row
from benchmarks.suite.comparison import Comparison
from benchmarks.suite.distant_link import DistantLink, connect_distantly
from benchmarks.suite.idle import measure_nodes
from benchmarks.suite.inputs import Inputs
from benchmarks.suite.systems import (
    NAME_BY_RUNTIME,
    System,
    form_cluster,
    start_dockerd,
    start_swarmd,
)
from benchmarks.suite.visitors import TIMEOUT_S, Entrance, Request, visit_site
from swarm import api
from tests.support.docker import current_docker
from tests.support.docker.registry import start_registry_on
from tests.support.https.images import load_images
from tests.support.https.site import HttpsSite
from tests.support.https.visitor import Visitor
from tests.support.linux.machines import Machines
from tests.support.networks.lab import Node, start_lab, use_machines

_ROUND_TRIP_S = 0.08
_HANG_TIMEOUT_S = 300.0
_POLL_S = 0.25
_SHOP, _REPLICAS = "shop", 3
_ENABLE_HTTPS = "site: addon enable https"
_DOMAIN = "shop.example.com"
_BASE = "python:3.15-slim"
_DOCKERFILE = f'FROM {_BASE}\nCOPY main.py /\nCMD ["python3", "-S", "/main.py"]\n'
_PROGRAM = """import os, signal, socketserver, time

class Page(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            if line == b"\\r\\n":
                busy.add(self)
                time.sleep(0.1)
                page = b"{version} " + os.uname().nodename.encode()
                head = b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n" % len(page)
                self.wfile.write(head + page)
                busy.discard(self)

def stop(*_):
    server.socket.close()
    deadline = time.monotonic() + 1
    while busy and time.monotonic() < deadline:
        time.sleep(0.01)
    os._exit(0)

busy = set()
signal.signal(signal.SIGTERM, stop)
time.sleep(1)
socketserver.ThreadingTCPServer.request_queue_size = 128
server = socketserver.ThreadingTCPServer(("", 8000), Page)
server.serve_forever()
"""
_WITHOUT_IPVS = {"endpoint_mode": "dnsrr"}
# This Traefik refreshes its routes and retries as often as the add-on's.
_START_TRAEFIK = """docker network create -d overlay public
docker service create -q --name traefik --mode global --network public --endpoint-mode dnsrr \\
    -p mode=host,target=443,published=443 \\
    --mount type=bind,source=/run/docker.sock,target=/var/run/docker.sock \\
    -l traefik.enable=true -l traefik.http.middlewares.retry.retry.attempts=5 \\
    -l traefik.http.services.traefik.loadbalancer.server.port=443 \\
    {registry}/traefik:v3.7 traefik --providers.swarm.exposedByDefault=false \\
    --providers.swarm.network=public --providers.swarm.refreshSeconds=5s \\
    --entryPoints.https.address=:443 --entryPoints.https.http.tls=true \\
    --entryPoints.https.http.middlewares=retry@swarm \\
    --serversTransport.forwardingTimeouts.dialTimeout=2s"""
_START_SSHD = """mkdir -p /run/sshd /root/.ssh; echo '{key}' >/root/.ssh/authorized_keys
ssh-keygen -q -t ed25519 -N '' -f /run/host_key
/usr/sbin/sshd -f /dev/null -h /run/host_key -o UsePAM=yes -o StrictModes=no
cat /run/host_key.pub"""


@dataclass
class Site:
    """A cluster with its user's laptop. Only Docker Swarm has a `registry`."""

    name: str
    nodes: Sequence[Node]
    outside: Node
    laptop: Node
    link: DistantLink
    registry: str = ""

    def run(self, script: str) -> str:
        """Run a script in the laptop's project. $CLI is the system's own client."""
        cli = f"{'docker' if self.registry else Path(sys.executable).with_name('swarmctl')} -c SSH"
        return self.laptop.shell(f"set -e; export HOME=/root CLI='{cli}'; cd; {script}")

    def write_project(self, version: str) -> None:
        """Write the project. Its pages show `version`."""
        check = {"test": "wget -q -O /dev/null http://127.0.0.1:8000/", "interval": "10s"}
        web: dict[str, Any] = {"healthcheck": check, "deploy": {"replicas": _REPLICAS}}
        other: dict[str, Any] = {"image": _BASE, "command": ["sleep", "1000000"]}
        compose: dict[str, Any] = {"version": "3.8"}
        if self.registry:
            labels = {
                f"traefik.http.routers.{_SHOP}.rule": f"Host(`{_DOMAIN}`)",
                f"traefik.http.services.{_SHOP}.loadbalancer.server.port": "8000",
                "traefik.enable": "true",
            }
            web |= {"image": f"{self.registry}/{_SHOP}", "networks": ["default", "public"]}
            web["deploy"] |= {"labels": labels, **_WITHOUT_IPVS}
            other |= {"image": f"{self.registry}/{_BASE}", "deploy": _WITHOUT_IPVS}
            compose["networks"] = {"public": {"external": True}}
        else:
            web |= {"build": ".", "x-domains": [f"{_DOMAIN}:8000"]}
        services = {"web": web, **dict.fromkeys(("db", "cache", "queue", "worker"), other)}
        (folder := self.laptop.path(f"/root/{_SHOP}")).mkdir(exist_ok=True)
        (folder / "compose.yaml").write_text(json.dumps({**compose, "services": services}))
        (folder / "Dockerfile").write_text(_DOCKERFILE)
        (folder / "main.py").write_text(_PROGRAM.format(version=version))

    def deploy(self, *, has_changed: bool = True) -> None:
        script = f"$CLI stack deploy --detach=false -c compose.yaml {_SHOP}"
        if self.registry and has_changed:
            image = f"{self.registry}/{_SHOP}"
            script = f"$CLI build -t {image} .; $CLI push {image}; {script}"
        self.run(f"cd {_SHOP}; {script}")

    def visit(self, nodes: Sequence[Node], kept: int) -> AbstractContextManager[list[Request]]:
        visitor = Visitor(self.outside.process, _DOMAIN)
        entrances: list[Entrance] = [
            partial(visitor.connect_tls, node.address, timeout_s=TIMEOUT_S) for node in nodes
        ]
        return visit_site(entrances, _DOMAIN, kept)


def _await_replicas(requests: Sequence[Request], since: float, version: str = "") -> float:
    """Return the time at which all replicas have answered requests that began after `since`."""
    deadline = time.monotonic() + _HANG_TIMEOUT_S
    while time.monotonic() < deadline:
        pages: set[str] = set()
        for request in [one for one in requests if one.page and one.began > since]:
            pages |= {request.page} if request.page.startswith(version) else set()
            if len(pages) == _REPLICAS:
                return request.ended
        time.sleep(_POLL_S)
    raise TimeoutError(f"Fewer than {_REPLICAS} replicas serve.")


def _time_work(report: Report, what: str, name: str, work: Callable[[], object]) -> None:
    began = time.monotonic()
    work()
    report.add(Row(what, name, "s", [time.monotonic() - began]))


def _measure_deployments(site: Site, inputs: Inputs, report: Report) -> None:
    site.link.round_trip_s = _ROUND_TRIP_S
    site.write_project(inputs.make_word())
    _time_work(report, "site: the first deployment", site.name, site.deploy)
    for what, work in (
        ("an unchanged deployment", partial(site.deploy, has_changed=False)),
        ("service ls", partial(site.run, "$CLI service ls")),
    ):
        before = site.link.round_trips
        _time_work(report, f"site: {what}", site.name, work)
        report.rows[-1].extra["round trips"] = site.link.round_trips - before
    with site.visit(site.nodes, kept=1) as requests:
        _await_replicas(requests, since=0)
        site.write_project(version := inputs.make_word())
        began = time.monotonic()
        _time_work(report, "site: a changed line is deployed", site.name, site.deploy)
        served = _await_replicas(requests, since=began, version=version)
    failed = sum(not one.page for one in requests if one.began > began)
    what = "site: all replicas serve a changed line"
    report.add(Row(what, site.name, "s", [served - began], {"failed requests": failed}))


def _measure_power_cut(site: Site, report: Report) -> None:
    """Cut the power of the first manager, which leads. Visitors use only the two others."""
    first, *others = site.nodes
    with site.visit(others, kept=10) as requests:
        _await_replicas(requests, since=time.monotonic() + 2)
        # The cable goes first. Otherwise the machine's kernel would close its connections politely.
        first.shell("ip link set eth0 down")
        cut = time.monotonic()
        first.shell("kill -STOP -1")
        served = _await_replicas(requests, since=cut)
        time.sleep(2)
    after = [one for one in requests if one.ended > cut]
    failed = sum(not one.page for one in after)
    longest_s = max(one.ended - one.began for one in after)
    what = "site: a visitor's longest wait after a power cut"
    report.add(Row(what, site.name, "s", [longest_s], {"failed requests": failed}))
    report.add(Row("site: three replicas serve after that cut", site.name, "s", [served - cut]))


@contextmanager
def _add_laptop(name: str, nodes: Sequence[Node], outside: Node) -> Generator[Site]:
    with (
        use_machines(Machines(["laptop"])) as (laptop,),
        connect_distantly(laptop, outside) as link,
    ):
        current_docker.install(laptop.path("/"))
        laptop.shell("rm -rf /root/.ssh /root/.swarm /root/.docker; mkdir /root/.ssh")
        laptop.shell("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519")
        key = laptop.path("/root/.ssh/id_ed25519.pub").read_text()
        known = [f"{one.address} {one.shell(_START_SSHD.format(key=key))}" for one in nodes]
        laptop.path("/root/.ssh/known_hosts").write_text("".join(known))
        yield Site(name, nodes, outside, laptop, link)


@contextmanager
def _start_docker_swarm(folder: Path, report: Report) -> Generator[Site]:
    with use_machines(Machines(["d1", "d2", "d3", "outside"])) as (*nodes, outside):
        # The registry is on a machine that survives the power cut.
        registry = start_registry_on(nodes[-1])
        for node in nodes:
            start_dockerd(node, registry)
        system = System("", nodes, folder)
        form_cluster(system)
        load_images(lambda archive: system.run(f"docker load -i {archive}"))
        for image in (_BASE, "traefik:v3.7"):
            system.run(f"docker tag {image} {registry}/{image}; docker push {registry}/{image}")
        start_traefik = partial(system.run, _START_TRAEFIK.format(registry=registry))
        _time_work(report, _ENABLE_HTTPS, SWARM, start_traefik)
        with _add_laptop(SWARM, nodes, outside) as site:
            site.registry = registry
            site.run(f"docker context create SSH --docker host=ssh://root@{nodes[0].address}")
            yield site


@contextmanager
def _start_ours(runtime: str, report: Report) -> Generator[Site]:
    name = f"swarmctl {NAME_BY_RUNTIME[runtime]}"
    with start_lab(workers=0, start_node=lambda node, _: start_swarmd(node, runtime)) as lab:
        https = HttpsSite(lab)
        https.point_domain(_DOMAIN)
        https.authority.start()
        load_images(lambda archive: lab.swarmctl(f"image load <{archive}"))
        _time_work(report, _ENABLE_HTTPS, name, https.deploy_traefik)
        user = api.UserSpec(annotations=api.Annotations(name="anna"), role=api.USER_ROLE_ADMIN)
        with _add_laptop(name, lab.nodes, lab.outside) as site:
            site.laptop.path("/root/token").write_text(lab.client.users.create(user))
            hosts = ",".join(f"host=ssh://root@{node.address}" for node in lab.nodes)
            site.run(f"$CLI context create SSH --docker {hosts} --token-stdin <token")
            yield site


def measure(comparison: Comparison) -> None:
    inputs, report = comparison.inputs, comparison.report
    for start in (
        _start_docker_swarm(inputs.folder, report),
        _start_ours(comparison.runtimes[0], report),
    ):
        with start as site:
            measure_nodes("an idle leader with HTTPS", {site.name: site.nodes[0]}, report)
            _measure_deployments(site, inputs, report)
            _measure_power_cut(site, report)
