"""Docker's own registry on loopback, and small images that tell their version."""

from __future__ import annotations

import json
import secrets
import shutil
import socket
import subprocess
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.loopback.cluster import Cluster
from tests.support.needs import require
from tests.support.networks.lab import STATE, Node
from tests.support.waiting import until

# The bcrypt hash of the password "secret".
_USERS = "me:$2b$04$bRBQVbS56PrdYcz5a8JEIuK5byxIMJK/GlflwBR3sTAqv4tLe9ihK\n"


class DockerRegistry:
    """Debian's docker-registry, without TLS. If `private`, it wants the login me:secret."""

    def __init__(self, folder: Path, *, private: bool = False) -> None:
        require("docker-registry")
        # An address of its own keeps the port free while the registry is stopped.
        self._host = ".".join(["127", "250", *(str(secrets.randbelow(250) + 1) for _ in "ab")])
        self.address = f"{self._host}:15000"
        folder.mkdir(parents=True)
        (folder / "users").write_text(_USERS)
        settings = {
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": str(folder / "data")}},
            "http": {"addr": self.address},
        }
        if private:
            settings["auth"] = {"htpasswd": {"realm": "test", "path": str(folder / "users")}}
        self._settings = folder / "config.yml"
        self._settings.write_text(json.dumps(settings))
        self.log = folder / "log"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                ["docker-registry", "serve", str(self._settings)], stdout=log, stderr=log
            )
        until(self._answers, saying="the registry listens")

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _answers(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self._host, 15000)) == 0


def start_registry_on(node: Node) -> str:
    """Start a registry without TLS on a test machine, and return its address."""
    require("docker-registry")
    storage = {"filesystem": {"rootdirectory": f"{STATE}/registry"}}
    settings = {"version": "0.1", "storage": storage, "http": {"addr": ":5000"}}
    node.path("/run/registry.yml").write_text(json.dumps(settings))
    node.spawn("registry", "docker-registry serve /run/registry.yml")
    until(lambda: node.run("ss -Htln sport 5000"), saying="the registry listens")
    return f"{node.address}:5000"


def write_app(folder: Path, version: str, name: str = "app:latest") -> Path:
    """Write an image archive whose container prints `version` and then waits. Return its path."""
    busybox = Path(shutil.which("busybox") or "busybox").read_bytes()
    script = f"trap exit TERM; echo {version}; /busybox sleep 1000 & wait"
    entries = [Entry("busybox", busybox), Entry("version", version.encode())]
    archive = folder / f"app-{version}.tar"
    write_archive(archive, name, entries, {"Cmd": ["/busybox", "sh", "-c", script]})
    return archive


def skopeo(*words: str) -> subprocess.CompletedProcess[str]:
    require("skopeo")
    return subprocess.run(
        ["skopeo", "--insecure-policy", *words], capture_output=True, text=True, check=False
    )


def versions(cluster: Cluster, service: str, replicas: int) -> list[str]:
    """Wait until the service has this many running tasks, and return the version of each."""

    def read() -> list[str]:
        tasks = cluster.running(service)
        lines = cluster.do("service", "logs", "--no-trunc", service).splitlines()
        found = [line.split()[-1] for line in lines if any(task in line for task in tasks)]
        return found if len(found) == len(tasks) == replicas else []

    return until(read, saying=f"{replicas} tasks of {service}")
