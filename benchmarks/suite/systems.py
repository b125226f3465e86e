"""Start Docker Swarm and our clusters, and run commands and calls against them."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from benchmarks.docker_api import EngineApi
from benchmarks.report import SWARM
from benchmarks.suite.dashboard import Tab, open_tab
from swarm.sdk import Client
from tests.support.docker import current_docker
from tests.support.linux.machines import Machines
from tests.support.networks.lab import WITH_USUAL_POOL, Node, use_machines

NAME_BY_RUNTIME = {"oci": "on runc", "docker": "on Docker"}
SWARMCTL, DOCKER = "swarmctl", "docker"


@dataclass
class System:
    """The managers of one cluster. Docker Swarm has no `runtime`. Commands run in `folder`."""

    runtime: str
    nodes: Sequence[Node]
    folder: Path
    cleanup: ExitStack = field(default_factory=ExitStack)

    @property
    def name(self) -> str:
        return NAME_BY_RUNTIME.get(self.runtime, SWARM)

    @property
    def is_peer(self) -> bool:
        return not self.runtime

    @cached_property
    def client(self) -> Client:
        return self.cleanup.enter_context(self.open_client())

    @cached_property
    def api(self) -> EngineApi:
        api = self.open_api()
        self.cleanup.callback(api.close)
        return api

    @cached_property
    def tab(self) -> Tab:
        return self.cleanup.enter_context(open_tab(self.nodes[0].socket))

    def open_client(self) -> Client:
        return self.nodes[0].open_client()

    def open_api(self) -> EngineApi:
        return EngineApi(self._find_docker_socket(self.nodes[0]))

    def run(self, script: str, program: str = SWARMCTL, node: Node | None = None) -> str:
        """Run a shell script, and return its output. $CLI is `program`, or the peer's `docker`."""
        node = node or self.nodes[0]
        is_docker = self.is_peer or program == DOCKER
        environment = current_docker.make_environment(self.folder / "client") | {
            "CLI": DOCKER if is_docker else str(Path(sys.executable).with_name(SWARMCTL)),
            "SWARM_HOST": f"unix://{node.socket}",
            "DOCKER_HOST": f"unix://{self._find_docker_socket(node)}",
        }
        done = subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=environment, capture_output=True, text=True
        )
        if done.returncode:
            raise RuntimeError(f"{program} {self.name}: {script}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def _find_docker_socket(self, node: Node) -> Path:
        return node.path("/run/docker.sock" if self.is_peer else "/run/swarm/docker.sock")


def start_dockerd(node: Node, registry: str = "") -> None:
    current_docker.install(node.path("/"))
    node.path("/etc/docker").mkdir(exist_ok=True)
    settings = {"insecure-registries": [registry] if registry else []}
    node.path("/etc/docker/daemon.json").write_text(json.dumps(settings))
    node.start_dockerd()
    # swarmd gives itself this priority.
    node.shell("echo -10 >/proc/$(cat /run/docker.pid)/autogroup || true")


def start_swarmd(node: Node, runtime: str) -> None:
    if runtime == "docker":
        start_dockerd(node)
    else:
        current_docker.install(node.path("/"))  # Builds use its programs.
    node.start_swarmd(runtime, WITH_USUAL_POOL)


@contextmanager
def _start_system(folder: Path, count: int, runtime: str) -> Generator[System]:
    with use_machines(Machines([f"n{number + 1}" for number in range(count)])) as nodes:
        system = System(runtime, nodes, folder)
        with system.cleanup:
            yield system


@contextmanager
def start_peer(folder: Path, count: int) -> Generator[System]:
    """Yield running engines, which `form_cluster` turns into a Docker Swarm."""
    with _start_system(folder, count, "") as system:
        for node in system.nodes:
            start_dockerd(node)
        yield system


@contextmanager
def start_ours(folder: Path, count: int, runtime: str) -> Generator[System]:
    """Yield running nodes, which `form_cluster` joins."""
    with _start_system(folder, count, runtime) as system:
        for node in system.nodes:
            start_swarmd(node, runtime)
        for node in system.nodes:
            node.open_client().close()
        yield system


def form_cluster(system: System) -> None:
    first, *others = system.nodes
    cli = "$CLI swarm" if system.is_peer else "$CLI"
    system.run(f"{cli} init --advertise-addr eth0")
    token = system.run(f"{cli} join-token -q manager") if others else ""
    for node in others:
        system.run(f"{cli} join --token {token} {first.address}", node=node)
