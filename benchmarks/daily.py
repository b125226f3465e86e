"""Compare daily work with Docker 28: builds, streams, logs, and the deployment of a changed line.

Each system is a manager on a machine made of namespaces, and the client uses its socket. For
`deploy`, it also has two workers. Docker Swarm's registry runs on its manager, so a push crosses no
network. The systems take turns, and each result is checked.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.report import SWARM, Report, Row, run_benchmark
from tests.support.docker import current_docker
from tests.support.docker.registry import start_registry_on
from tests.support.images.large import write_large_image
from tests.support.linux.machines import Machines
from tests.support.networks.lab import Node, start_lab, use_machines

_BASE_MB, _LARGE_BASE_MB = 185, 1000
_CONTEXT_FILES, _CONTEXT_FILE_BYTES = 5000, 40_000
_PORT = 8080
_LOGS = "$CLI service logs --raw printer"
_LOG_MB = (100, 1000)
_LOG_LINE = "192.0.2.7 - - [08/Jan/2027:10:15:32 +0000] GET /cart?item=47 HTTP/1.1 200 5120"
_TIMEOUT_S, _POLL_S = 120.0, 0.02
_DOCKERFILE = """FROM {base}
WORKDIR /app
COPY lock .
RUN cp -r /lib/1? .
COPY assets assets
ENV A=1
COPY main .
RUN cp main built
EXPOSE 80
CMD ["sh", "-c", "trap exit TERM; httpd -f & wait"]
"""
# With a port of the host, an answer comes from the asked node's own task.
_COMPOSE = """version: "3.8"
services:
  web:
    image: {image}
    build: .
    ports: [{{target: 80, published: {port}, mode: host}}]
    deploy:
      mode: global
      update_config: {{parallelism: 0, order: stop-first, monitor: 1s}}
"""
# Each command prints the number after it.
_STREAM_BY_ROW = {
    "100 MB into docker exec -i": ("head -c 100MB /dev/zero | docker exec -i box wc -c", 10**8),
    "100 MB into exec -i": ("head -c 100MB /dev/zero | $CLI exec -i box wc -c", 10**8),
    "100 MB out of exec": ("$CLI exec box head -c 100000000 /dev/zero | wc -c", 10**8),
    f"cp of {_BASE_MB} MB": ("$CLI cp ../base.tar box:/tmp/; echo $?", 0),
    "reading 200,000 lines of a log": ("$CLI logs talker | wc -l", 200_000),
}


@dataclass
class System:
    """A cluster, and the folder in which its user works. Only Docker Swarm has a `registry`."""

    name: str
    nodes: Sequence[Node]
    folder: Path
    cli: str
    docker_socket: Path
    registry: str = ""

    def run(self, script: str) -> str:
        """Run a shell script, in which $CLI is the system's own client. Return its output."""
        own = {"CLI": self.cli, "DOCKER_HOST": f"unix://{self.docker_socket}"}
        environment = current_docker.make_environment(self.folder / "client") | own
        done = subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=environment, capture_output=True, text=True
        )
        if done.returncode:
            raise RuntimeError(f"{self.name}: {script}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def check(self, script: str, expected: object) -> None:
        if (output := self.run(script)) != str(expected):
            raise RuntimeError(f"{self.name}: {script} printed {output!r}, and not {expected!r}")

    def write_project(self, name: str, base: str, assets: int = 1) -> None:
        project = self.folder / name
        (project / "assets").mkdir(parents=True)
        for number in range(assets):
            (project / f"assets/{number}").write_bytes(os.urandom(_CONTEXT_FILE_BYTES))
        (project / "Dockerfile").write_text(_DOCKERFILE.format(base=base))
        (project / "lock").write_text(name)
        self.change_line(name)

    def change_line(self, project: str) -> str:
        line = os.urandom(8).hex()
        (self.folder / project / "main").write_text(line)
        return line

    def count_sent_bytes(self) -> int:
        return sum(node.count_sent_bytes() for node in self.nodes)


@dataclass
class Comparison:
    systems: Sequence[System]
    rounds: int
    report: Report

    def take_turns(
        self, what: str, work: Callable[[System], object], rounds: int = 0, rest_s: float = 0
    ) -> None:
        """Report how long the work takes on each system, and the traffic between its nodes."""
        rows = [Row(what, system.name, "s", []) for system in self.systems]
        sent_by_name = {system.name: 0 for system in self.systems}
        for _ in range(rounds or self.rounds):
            for system, row in zip(self.systems, rows, strict=True):
                os.sync()  # No system should pay for the writes of another.
                time.sleep(rest_s)
                before, started = system.count_sent_bytes(), time.perf_counter()
                work(system)
                row.values.append(time.perf_counter() - started)
                sent_by_name[system.name] += system.count_sent_bytes() - before
        for system, row in zip(self.systems, rows, strict=True):
            if len(system.nodes) > 1:
                row.extra["kB sent"] = round(sent_by_name[system.name] / len(row.values) / 1000)
            self.report.add(row)
        for row in rows[1:]:
            self.report.compare(what, row.system, SWARM)


def measure_streams(comparison: Comparison) -> None:
    for system in comparison.systems:
        system.run("$CLI run -d --name box base:1 sleep 9999")
        system.run("$CLI run -d --name talker base:1 seq 200000; $CLI wait talker")
        system.run("docker exec box true")  # Our Engine API starts at its first connection.
    for what, (script, expected) in _STREAM_BY_ROW.items():
        comparison.take_turns(what, partial(System.check, script=script, expected=expected))


def measure_logs(comparison: Comparison) -> None:
    for megabytes in _LOG_MB:
        suffix = f", {megabytes} MB of logs"
        for system in comparison.systems:
            row = Row(f"printing{suffix}", system.name, "s", [_print_log(system, megabytes)])
            # The runtime `docker` may not have kept all of it, which makes its search shorter.
            if system.name != SWARM and system.run(f"{_LOGS} --grep absent 2>&1"):
                row.extra["lines"] = "some are missing"
            comparison.report.add(row)
            if system.name != SWARM:
                comparison.report.compare(row.what, system.name, SWARM)
        comparison.take_turns(f"search{suffix}", _search_log)
        tail = partial(System.check, script=f"{_LOGS} --tail 10 | wc -l", expected=10)
        comparison.take_turns(f"--tail 10{suffix}", tail)
        for system in comparison.systems:
            system.run("$CLI service rm printer")


def _print_log(system: System, megabytes: int) -> float:
    """Create a service that prints a log. Return the seconds that its container has measured."""
    count = megabytes * 10**6 // (len(_LOG_LINE) + 1)
    script = (
        f'read began _ </proc/uptime; yes "{_LOG_LINE}" | head -n {count}; echo the needle; '
        "read ended _ </proc/uptime; echo $began $ended"
    )
    os.sync()
    system.run(
        f"$CLI service create -d --name printer --restart-condition none base:1 sh -c '{script}'; "
        "until $CLI service ps printer | grep -q Complete; do sleep 3; done"
    )
    began, ended = system.run(f"{_LOGS} --tail 1").split()
    return float(ended) - float(began)


def _search_log(system: System) -> None:
    system.check(f"{_LOGS} {'| grep' if system.name == SWARM else '--grep'} needle", "the needle")


def measure_builds(comparison: Comparison) -> None:
    _measure_project(comparison, "app", "base:1", "")
    comparison.take_turns("build with no change", partial(_build, "app"))


def measure_large_base(comparison: Comparison) -> None:
    load = _write_base(comparison.systems[0].folder.parent, "large", _LARGE_BASE_MB)
    comparison.take_turns(f"load {_LARGE_BASE_MB} MB and run it", load, 1)
    _measure_project(comparison, "heavy", "large:1", f", base of {_LARGE_BASE_MB} MB")


def measure_large_context(comparison: Comparison) -> None:
    megabytes = _CONTEXT_FILES * _CONTEXT_FILE_BYTES // 10**6
    _measure_project(comparison, "wide", "base:1", f", context of {megabytes} MB", _CONTEXT_FILES)


def _write_base(folder: Path, name: str, megabytes: int) -> Callable[[System], object]:
    """Write an image, and return a function that loads and runs it."""
    archive = folder / f"{name}.tar"
    write_large_image(archive, f"{name}:1", megabytes)
    return lambda system: system.run(f"$CLI load -i {archive}; $CLI run --rm {name}:1 true")


def _measure_project(
    comparison: Comparison, name: str, base: str, suffix: str, assets: int = 1
) -> None:
    def rebuild(system: System) -> None:
        system.change_line(name)
        _build(name, system)

    for system in comparison.systems:
        system.write_project(name, base, assets)
    comparison.take_turns(f"first build{suffix}", partial(_build, name), 1)
    comparison.take_turns(f"build after one file has changed{suffix}", rebuild)
    for system in comparison.systems:
        system.check(f"$CLI run --rm {name} cat built", system.run(f"cat {name}/main"))


def _build(project: str, system: System) -> None:
    system.run(f"$CLI build -t {project} {project}")


def measure_deployments(comparison: Comparison) -> None:
    for system in comparison.systems:
        system.write_project("web", "base:1")
        compose = _COMPOSE.format(image=_image_of(system), port=_PORT)
        (system.folder / "web/compose.yaml").write_text(compose)
        _deploy_change(system)
    # The rest lets the previous update finish.
    comparison.take_turns("a changed line serves on three nodes", _deploy_change, rest_s=2)


def _image_of(system: System) -> str:
    return f"{system.registry}/web" if system.registry else "web"


def _deploy_change(system: System) -> None:
    line = system.change_line("web")
    if system.registry:
        system.run(f"docker build -t {_image_of(system)} web; docker push {_image_of(system)}")
    system.run("$CLI stack deploy --detach -c web/compose.yaml shop")
    deadline = time.monotonic() + _TIMEOUT_S
    for node in system.nodes:
        while not _is_serving(node, line):
            if time.monotonic() > deadline:
                raise TimeoutError(system.run("$CLI stack ps --no-trunc shop"))
            time.sleep(_POLL_S)


def _is_serving(node: Node, line: str) -> bool:
    with suppress(OSError), node.connect(node.address, _PORT, timeout_s=0.1) as connection:
        connection.sendall(b"GET /built HTTP/1.0\r\n\r\n")
        return connection.makefile().read().endswith(line)
    return False


def start_dockerd(node: Node) -> None:
    node.start_dockerd()
    # swarmd gives itself this priority.
    node.shell("echo -10 >/proc/$(cat /run/docker.pid)/autogroup || true")


def start_swarm_mode(nodes: Sequence[Node], role: str, registry_node: Node) -> str:
    """Start a Docker Swarm, whose other nodes join the first in `role`. Return its registry."""
    registry = start_registry_on(registry_node)
    for node in nodes:
        current_docker.install(node.path("/"))
        node.path("/etc/docker").mkdir(exist_ok=True)
        settings = json.dumps({"insecure-registries": [registry]})
        node.path("/etc/docker/daemon.json").write_text(settings)
        start_dockerd(node)
    first, *others = nodes
    first.shell("docker swarm init --advertise-addr eth0")
    token = first.shell(f"docker swarm join-token -q {role}").strip()
    for node in others:
        node.shell(f"docker swarm join --token {token} {first.address}")
    return registry


@contextmanager
def _start_docker_swarm(folder: Path, count: int) -> Generator[System]:
    with use_machines(Machines([f"d{number + 1}" for number in range(count)])) as nodes:
        registry = start_swarm_mode(nodes, "worker", registry_node=nodes[0])
        socket = nodes[0].path("/run/docker.sock")
        yield System(SWARM, nodes, folder / "peer", "docker", socket, registry)


@contextmanager
def _start_ours(folder: Path, count: int, runtime: str) -> Generator[System]:
    def start_node(node: Node, _: str) -> None:
        current_docker.install(node.path("/"))
        if runtime == "docker":
            start_dockerd(node)
        node.start_swarmd(runtime)

    with start_lab(managers=1, workers=count - 1, start_node=start_node) as lab:
        sockets = lab.nodes[0].path("/run/swarm")
        cli = f"{Path(sys.executable).with_name('swarmctl')} -H unix://{sockets}/swarmd.sock"
        name = f"ours on {runtime}"
        yield System(name, lab.nodes, folder / runtime, cli, sockets / "docker.sock")


# Maps a part's name to the number of its nodes, and to its function.
PARTS = {
    "streams": (1, measure_streams),
    "logs": (1, measure_logs),
    "builds": (1, measure_builds),
    "large-base": (1, measure_large_base),
    "large-context": (1, measure_large_context),
    "deploy": (3, measure_deployments),
}


def measure(arguments: argparse.Namespace, report: Report) -> None:
    current_docker.provide_programs()
    parts = [PARTS[name] for name in arguments.parts]
    for count in sorted({count for count, _ in parts}):
        with tempfile.TemporaryDirectory(dir="/var/tmp") as scratch, ExitStack() as stack:
            starts = [_start_docker_swarm(Path(scratch), count)]
            starts += [_start_ours(Path(scratch), count, runtime) for runtime in arguments.on]
            systems = [stack.enter_context(start) for start in starts]
            load = _write_base(Path(scratch), "base", _BASE_MB)
            for system in systems:
                load(system)
            for part in (part for nodes, part in parts if nodes == count):
                part(Comparison(systems, arguments.rounds, report))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.daily", description=__doc__)
    runtimes = ("oci", "docker")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--on", nargs="+", choices=runtimes, default=runtimes, help="our runtimes")
    parser.add_argument("--rounds", type=int, default=3)
    run_benchmark("Daily work", parser, measure)


if __name__ == "__main__":
    main()
