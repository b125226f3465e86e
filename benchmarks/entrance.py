"""Count the HTTPS requests a second that the add-on serves to 32 visitors of one machine.

The same Traefik also runs in Docker, in front of one container. It reuses its connections, and has
the add-on's access log and metrics. All systems run at once, and take turns in each round.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
from collections import defaultdict
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path

from benchmarks import static_sites
from benchmarks.report import OURS, Report, Row, run_benchmark
from tests.support.docker import current_docker
from tests.support.https.images import write_traefik_image
from tests.support.linux.machines import Machines
from tests.support.networks.callers import Caller
from tests.support.networks.lab import STATE, use_machines
from tests.support.paths import ROOT
from tests.support.waiting import until

_DOCKER, _BEFORE = "Docker", "before"
_WHAT_BY_SITE = {
    "here": "one replica, on the visited machine",
    "elsewhere": "one replica, on another machine",
    "everywhere": "three replicas on three machines",
}
_ROUTES: dict[str, object] = {
    "routers": {"web": {"rule": "Host(`here.example.com`)", "service": "web", "tls": {}}},
    "services": {"web": {"loadBalancer": {"servers": [{"url": "http://web:8000"}]}}},
}
_START_CONTAINERS = f"""set -e; docker network create site
docker run -d --name web --network site {static_sites.NGINX}
docker run -d --network site -p 443:443 -v {STATE}/routes.yml:/routes.yml traefik:v3.7 traefik \\
    --providers.file.filename=/routes.yml --entryPoints.https.address=:443 \\
    --accessLog --metrics.prometheus"""

# This is the visitors' machine, and the address that they visit.
Entrance = tuple[Caller, str]


@contextmanager
def _start_cluster(checkout: Path) -> Generator[Entrance]:
    command = ["env", f"PYTHONPATH={checkout}", checkout / ".venv/bin/python", "-P"]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [*command, static_sites.__file__], cwd=checkout, stdin=pipe, stdout=pipe
    ) as sites:
        assert sites.stdout is not None
        process, address = json.loads(sites.stdout.readline())
        yield Caller(Path(process)), address


@contextmanager
def _start_docker() -> Generator[Entrance]:
    with use_machines(Machines(["host", "visitor"])) as (host, visitor):
        host.start_dockerd()
        for write in (write_traefik_image, static_sites.write_nginx_image):
            write(host.path(f"{STATE}/image.tar"))
            host.shell(f"docker load -i {STATE}/image.tar")
        host.path(f"{STATE}/routes.yml").write_text(json.dumps({"http": _ROUTES}))
        host.shell(_START_CONTAINERS)
        visit = f"curl -sk --connect-to ::{host.address}: https://here.example.com || true"
        until(lambda: "hello" in visitor.shell(visit), saying="Traefik answers")
        yield visitor, host.address


def _run_wrk(entrance: Entrance, site: str, seconds: int) -> float:
    visitor, address = entrance
    flags = f"-t 1 -c 32 -d {seconds}s -H 'Host: {site}.example.com'"
    output = visitor.run(f"wrk {flags} https://{address}/")
    if "Socket errors" in output or "Non-2xx" in output:
        raise AssertionError(f"Some requests have failed:\n{output}")
    return float(re.findall(r"Requests/sec: +(\S+)", output)[0])


def measure(arguments: argparse.Namespace, report: Report) -> None:
    current_docker.provide_programs()
    rates = defaultdict[tuple[str, str], list[float]](list)
    with ExitStack() as stack:
        entrances = {OURS: stack.enter_context(_start_cluster(ROOT))}
        if arguments.before:
            entrances[_BEFORE] = stack.enter_context(_start_cluster(arguments.before.resolve()))
        runs = [(_DOCKER, "here"), *((one, site) for site in _WHAT_BY_SITE for one in entrances)]
        entrances[_DOCKER] = stack.enter_context(_start_docker())
        for _, (system, site) in product(range(arguments.rounds), runs):
            rates[system, site].append(_run_wrk(entrances[system], site, arguments.seconds))
    for (system, site), values in rates.items():
        report.add(Row(_WHAT_BY_SITE[site], system, "/s", values))
    for what, system in product(_WHAT_BY_SITE.values(), (_DOCKER, _BEFORE)):
        report.compare(what, OURS, system, more_is_better=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="the length of each measurement")
    parser.add_argument(
        "--before", type=Path, metavar="CHECKOUT", help="also measure this checkout, with its .venv"
    )
    run_benchmark("Entrance", parser, measure)


if __name__ == "__main__":
    main()
