"""Measure the waits of a distant user and of a site's visitors, compared with Docker Swarm 28.

Each system has three managers on machines made of namespaces. The user's laptop is 80 ms away, and
the visitors are near. A stack has one built service with a health check, and four that never
change. No file has an `update_config`. The systems run one after another.

Visitors use HTTPS through a Traefik on each node. Docker Swarm's Traefik has a port of the host and
talks directly to the tasks, so the kernel needs no IPVS.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks import processes
from benchmarks.daily import start_dockerd, start_swarm_mode
from benchmarks.distant_link import DistantLink, connect_distantly
from benchmarks.report import SWARM, Report, Row, run_benchmark
from benchmarks.visitors import TIMEOUT_S, Entrance, Request, visit_site
from swarm import api
from tests.support.docker import current_docker
from tests.support.https.images import load_images
from tests.support.https.site import HttpsSite
from tests.support.https.visitor import Visitor
from tests.support.linux.machines import Machines
from tests.support.networks.lab import Node, start_lab, use_machines

_ROUND_TRIP_S = 0.08
_HANG_TIMEOUT_S = 300.0
_POLL_S = 0.25
_IDLE_S = 20.0
_COUNTED_RUNS, _COUNTING_S = 3, 8.0
# Overlapping updates begin this far apart, so that their builds don't compete.
_OVERLAP_PAUSE_S = 10.0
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
if {handles_sigterm}:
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


class Shop(NamedTuple):
    name: str
    replicas: int = 3
    interval: str = "10s"
    handles_sigterm: bool = True

    @property
    def domain(self) -> str:
        return f"{self.name}.example.com"


# This stack is never updated, so each machine keeps one of its replicas.
_STEADY = Shop("steady")
_SHOP_BY_UPDATE = {
    "a changed line, with a check every 10 s": Shop("usual"),
    "a changed line, with the default interval": Shop("default", interval=""),
    "a changed line, if SIGTERM is ignored": Shop("deaf", handles_sigterm=False),
    "a changed line, with a single replica": Shop("single", replicas=1),
}


@dataclass
class System:
    """A cluster with its user's laptop. Only Docker Swarm has a `registry`."""

    name: str
    nodes: Sequence[Node]
    outside: Node
    laptop: Node
    link: DistantLink
    registry: str = ""

    @property
    def contexts(self) -> Sequence[str]:
        return ("SSH",) if self.registry else ("TCP", "SSH")

    def run(self, script: str, context: str = "SSH") -> str:
        """Run a script on the laptop, in which $CLI is the system's own client."""
        cli = f"docker --context {context}"
        if not self.registry:
            cli = f"{sys.executable} -m swarm.cli --context {context}"
        return self.laptop.shell(f"set -e; export HOME=/root CLI='{cli}'; cd; {script}")

    def write_project(self, shop: Shop) -> str:
        """Write the project with a changed line, and return the version that its pages show."""
        folder, version = self.laptop.path(f"/root/{shop.name}"), os.urandom(4).hex()
        check = {"test": "wget -q -O /dev/null http://127.0.0.1:8000/"}
        web: dict[str, Any] = {
            "healthcheck": check | ({"interval": shop.interval} if shop.interval else {}),
            "deploy": {"replicas": shop.replicas},
        }
        other: dict[str, Any] = {"image": _BASE, "command": ["sleep", "1000000"]}
        compose: dict[str, Any] = {"version": "3.8"}
        if self.registry:
            labels = {
                f"traefik.http.routers.{shop.name}.rule": f"Host(`{shop.domain}`)",
                f"traefik.http.services.{shop.name}.loadbalancer.server.port": "8000",
                "traefik.enable": "true",
            }
            web |= {"image": f"{self.registry}/{shop.name}", "networks": ["default", "public"]}
            web["deploy"] |= {"labels": labels, **_WITHOUT_IPVS}
            other |= {"image": f"{self.registry}/{_BASE}", "deploy": _WITHOUT_IPVS}
            compose["networks"] = {"public": {"external": True}}
        else:
            web |= {"build": ".", "x-domains": [f"{shop.domain}:8000"]}
        services = {"web": web, **dict.fromkeys(("db", "cache", "queue", "worker"), other)}
        folder.mkdir(exist_ok=True)
        (folder / "compose.yaml").write_text(json.dumps({**compose, "services": services}))
        (folder / "Dockerfile").write_text(_DOCKERFILE)
        program = _PROGRAM.format(version=version, handles_sigterm=shop.handles_sigterm)
        (folder / "main.py").write_text(program)
        return version

    def deploy(self, shop: Shop, context: str = "SSH", *, detach: bool = False) -> None:
        script = f"$CLI stack deploy --detach={str(detach).lower()} -c compose.yaml {shop.name}"
        if self.registry:
            image = f"{self.registry}/{shop.name}"
            script = f"$CLI build -t {image} .; $CLI push {image}; {script}"
        self.run(f"cd {shop.name}; {script}", context)

    def visit(
        self, shop: Shop, nodes: Sequence[Node], kept: int
    ) -> AbstractContextManager[list[Request]]:
        visitor = Visitor(self.outside.process, shop.domain)
        entrances: list[Entrance] = [
            partial(visitor.connect_tls, node.address, timeout_s=TIMEOUT_S) for node in nodes
        ]
        return visit_site(entrances, shop.domain, kept)

    def create_shop(self, shop: Shop) -> None:
        """Deploy the stack, and wait until each of its replicas has served a page."""
        self.write_project(shop)
        # Our command also waits for the certificate. Docker's would only verify for longer.
        self.deploy(shop, detach=bool(self.registry))
        with self.visit(shop, self.nodes, kept=0) as requests:
            _await_replicas(requests, shop.replicas, since=0)


def _survive_lost_session(work: Callable[..., None], *arguments: object) -> None:
    """Repeat the work if Docker's builder has lost its client, as happens on a busy machine."""
    try:
        work(*arguments)
    except AssertionError as error:
        if "no active session" not in str(error):
            raise
        work(*arguments)


def _await_replicas(
    requests: Sequence[Request], count: int, since: float, version: str = ""
) -> float:
    """Return the time at which `count` replicas have answered requests that began after `since`."""
    deadline = time.monotonic() + _HANG_TIMEOUT_S
    while time.monotonic() < deadline:
        pages: set[str] = set()
        for request in [one for one in requests if one.page and one.began > since]:
            pages |= {request.page} if request.page.startswith(version) else set()
            if len(pages) == count:
                return request.ended
        time.sleep(_POLL_S)
    raise TimeoutError(f"Fewer than {count} replicas serve.")


def measure_idle(system: System, report: Report) -> None:
    """Report what a manager's machine uses outside its containers. No stack is deployed yet."""
    daemons = [_list_daemons(node) for node in system.nodes]
    before = list(map(_count_cpu_s, daemons))
    time.sleep(_IDLE_S)
    used = [_count_cpu_s(pids) - start for pids, start in zip(daemons, before, strict=True)]
    report.add(Row("idle CPU of a manager", system.name, "%", [100 * s / _IDLE_S for s in used]))
    memory = [processes.joint_mib(pids) for pids in daemons]
    report.add(Row("idle memory of a manager", system.name, "MiB", memory))


def _list_daemons(node: Node) -> list[int]:
    """Return the processes that the machine's own PID namespace has had for a second."""

    def list_processes() -> Generator[int]:
        for pid in processes.descendants_of(node.machine.init):
            with suppress(OSError):
                is_own = Path(f"/proc/{pid}/ns/pid").samefile(node.process / "ns/pid")
                name = Path(f"/proc/{pid}/comm").read_text().strip()
                if is_own and name not in ("sshd", "sleep", "docker-registry"):
                    yield pid

    earlier = set(list_processes())
    time.sleep(1)
    return sorted(earlier.intersection(list_processes()))


def _count_cpu_s(pids: Sequence[int]) -> float:
    return processes.cpu_seconds(pids, with_children=True)


def measure_round_trips(system: System, report: Report) -> None:
    def count(what: str, work: Callable[[], object]) -> None:
        # The pings of HTTP/2 can lengthen the chain during a slow call, so the best run counts.
        runs: list[tuple[int, float]] = []
        while len(runs) < _COUNTED_RUNS and sum(s for _, s in runs) < _COUNTING_S:
            time.sleep(2 * _ROUND_TRIP_S)  # The previous command's last packets are under way.
            before, began = system.link.round_trips, time.monotonic()
            work()
            runs.append((system.link.round_trips - before, time.monotonic() - began))
        trips, seconds = min(runs)
        report.add(Row(what, system.name, "round trips", [trips], {"s": seconds}))

    for context in system.contexts:
        system.run("$CLI service ls", context)
        count(f"service ls over {context}", partial(system.run, "$CLI service ls", context))
        deploy = f"$CLI stack deploy --detach=false -c steady/compose.yaml {_STEADY.name}"
        count(f"an unchanged deployment over {context}", partial(system.run, deploy, context))


def measure_update(system: System, report: Report, what: str) -> None:
    shop = _SHOP_BY_UPDATE[what]
    with system.visit(shop, system.nodes, kept=1) as requests:
        version, began = system.write_project(shop), time.monotonic()
        system.deploy(shop)
        seconds = time.monotonic() - began
        served = _await_replicas(requests, shop.replicas, since=began, version=version)
    failed = [one for one in requests if not one.page]
    answered = sorted(one.ended for one in requests if one.page)
    extra: dict[str, float | int | str] = {
        "all replicas serve it after s": served - began,
        "failed": f"{len(failed)} of {len(requests)}",
        "longest gap s": max(later - earlier for earlier, later in pairwise(answered)),
    }
    report.add(Row(what, system.name, "s", [seconds], extra))
    report.compare(what, system.name, SWARM)


def measure_updates(system: System, report: Report, *, overlap: bool) -> None:
    first, *others = _SHOP_BY_UPDATE
    update_shop = partial(_survive_lost_session, measure_update, system, report)
    update_shop(first)
    with ThreadPoolExecutor(len(others) if overlap else 1) as pool:
        updates: list[Future[None]] = []
        for what in others:
            updates.append(pool.submit(update_shop, what))
            time.sleep(_OVERLAP_PAUSE_S if overlap else 0)
        for update in updates:
            update.result()


def measure_power_cut(system: System, report: Report) -> None:
    """Cut the power of the first manager, which leads. Visitors use only the two others."""
    first, *others = system.nodes
    for context in system.contexts:
        system.run("$CLI node ls", context)
    with system.visit(_STEADY, others, kept=10) as requests:
        _await_replicas(requests, _STEADY.replicas, since=time.monotonic() + 2)
        # The cable goes first. Otherwise the machine's kernel would close its connections politely.
        first.shell("ip link set eth0 down")
        cut = time.monotonic()
        first.shell("kill -STOP -1")
        served = _await_replicas(requests, _STEADY.replicas, since=cut)
        time.sleep(2)
    after = [one for one in requests if one.ended > cut]
    longest_s = max(one.ended - one.began for one in after)
    failed = sum(not one.page for one in after)
    for what, unit, value in (
        ("power cut: a visitor's longest wait", "s", longest_s),
        ("power cut: failed requests", f"of {len(after)}", failed),
        ("power cut: three replicas serve again", "s", served - cut),
    ):
        report.add(Row(what, system.name, unit, [value]))
    # A context of Docker has only one address.
    for context in () if system.registry else system.contexts:
        for attempt in ("first", "next"):
            began = time.monotonic()
            system.run("$CLI node ls", context)
            what = f"power cut: the {attempt} node ls over {context}"
            report.add(Row(what, system.name, "s", [time.monotonic() - began]))


@contextmanager
def _add_laptop(name: str, nodes: Sequence[Node], outside: Node) -> Generator[System]:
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
        yield System(name, nodes, outside, laptop, link)


@contextmanager
def _start_docker_swarm() -> Generator[System]:
    with use_machines(Machines(["d1", "d2", "d3", "outside"])) as (*nodes, outside):
        # The registry is on a machine that survives the power cut.
        registry = start_swarm_mode(nodes, "manager", registry_node=nodes[-1])

        def load_image(archive: Path) -> None:
            shutil.copy(archive, nodes[0].path("/run/image.tar"))
            nodes[0].shell("docker load -i /run/image.tar")

        load_images(load_image)
        for image in (_BASE, "traefik:v3.7"):
            nodes[0].shell(f"docker tag {image} {registry}/{image}; docker push {registry}/{image}")
        nodes[0].shell(_START_TRAEFIK.format(registry=registry))
        with _add_laptop(SWARM, nodes, outside) as system:
            system.registry = registry
            system.run(f"docker context create SSH --docker host=ssh://root@{nodes[0].address}")
            yield system


@contextmanager
def _start_ours(runtime: str) -> Generator[System]:
    def start_node(node: Node, _: str) -> None:
        current_docker.install(node.path("/"))
        if runtime == "docker":
            start_dockerd(node)
        node.start_swarmd(runtime)

    with start_lab(workers=0, start_node=start_node) as lab:
        site = HttpsSite(lab)
        for shop in (_STEADY, *_SHOP_BY_UPDATE.values()):
            site.point_domain(shop.domain)
        site.authority.start()
        load_images(lambda archive: lab.swarmctl(f"image load <{archive}"))
        site.deploy_traefik()
        user = api.UserSpec(annotations=api.Annotations(name="anna"), role=api.USER_ROLE_ADMIN)
        token = lab.client.users.create(user)
        with _add_laptop(f"ours on {runtime}", lab.nodes, lab.outside) as system:
            system.laptop.path("/root/token").write_text(token)
            for context, form in (("TCP", "host={}"), ("SSH", "host=ssh://root@{}")):
                hosts = ",".join(form.format(node.address) for node in lab.nodes)
                system.run(f"$CLI context create {context} --docker {hosts} --token-stdin <token")
            yield system


_START_BY_SYSTEM = {
    "swarm": _start_docker_swarm,
    "oci": partial(_start_ours, "oci"),
    "docker": partial(_start_ours, "docker"),
}
_PARTS = ("idle", "round-trips", "updates", "power-cut")


def measure(arguments: argparse.Namespace, report: Report) -> None:
    current_docker.provide_programs()
    parts = set(arguments.parts)
    shops = [_STEADY] if parts & {"round-trips", "power-cut"} else []
    shops += _SHOP_BY_UPDATE.values() if "updates" in parts else ()
    for name in arguments.on:
        with _START_BY_SYSTEM[name]() as system:
            if "idle" in parts:
                measure_idle(system, report)
            with ThreadPoolExecutor() as pool:
                list(pool.map(partial(_survive_lost_session, system.create_shop), shops))
            system.link.round_trip_s = _ROUND_TRIP_S
            if "round-trips" in parts:
                measure_round_trips(system, report)
            if "updates" in parts:
                measure_updates(system, report, overlap=arguments.overlap and name == "swarm")
            if "power-cut" in parts:
                measure_power_cut(system, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.laptop", description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=_PARTS, default=_PARTS)
    parser.add_argument(
        "--on",
        nargs="+",
        choices=_START_BY_SYSTEM,
        default=list(_START_BY_SYSTEM),
        help="Docker Swarm, or our runtimes",
    )
    parser.add_argument(
        "--overlap",
        action="store_true",
        help="run Docker Swarm's last three updates together. They mostly wait for timers",
    )
    run_benchmark("From a laptop", parser, measure)


if __name__ == "__main__":
    main()
