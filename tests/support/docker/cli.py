"""Runs the real Docker CLI and raw HTTP requests against a socket of the Engine API."""

from __future__ import annotations

import http.client
import json
import os
import socket
import subprocess
from pathlib import Path

from tests.support.docker import current_docker
from tests.support.needs import require
from tests.support.waiting import until


class DockerCli:
    """Docker's client for the socket at `path`, with its settings in `folder` or beside it.

    With `is_current`, it is Docker 28 or later with buildx, which the gate doesn't have.
    """

    def __init__(self, path: Path, folder: Path | None = None, *, is_current: bool = False) -> None:
        require("docker")
        self.path = path
        self.folder = folder or path.parent
        self._is_current = is_current

    def run(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        environment = {
            **(current_docker.make_environment(self.folder) if self._is_current else os.environ),
            "DOCKER_HOST": f"unix://{self.path}",
            "DOCKER_CONFIG": str(self.folder),
        }
        return subprocess.run(
            ["docker", *words],
            env=environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    def do(self, *words: str, stdin: str = "") -> str:
        done = self.run(*words, stdin=stdin)
        assert done.returncode == 0, f"docker {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def lines(self, *words: str) -> list[str]:
        return self.do(*words).splitlines()

    def get(self, path: str, method: str = "GET", body: str = "") -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection("swarm")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(30)
        connection.sock.connect(str(self.path))
        # The connection is closed together with the response.
        connection.request(method, path, body, headers={"Connection": "close"})
        return connection.getresponse()


def call(docker: DockerCli, method: str, path: str, body: str = "") -> tuple[int, str]:
    """Return the status and the error message of a request that fails."""
    with docker.get(path, method, body) as response:
        return response.status, json.loads(response.read())["message"]


def swarm_header(docker: DockerCli) -> str:
    """Return the header Swarm of /_ping, which is missing if swarmd takes over a second."""

    def ping() -> str:
        with docker.get("/_ping") as response:
            return response.headers.get("Swarm", "")

    return until(ping, saying="a ping with the header Swarm")
