"""Test machines on which swarmd is installed and runs, but has no cluster yet."""

from __future__ import annotations

import sys
from collections.abc import Generator
from contextlib import closing, contextmanager

from tests.support.clients.docker_hub import TRUST, start_docker_hub
from tests.support.linux.machines import Machine, Machines
from tests.support.needs import require
from tests.support.paths import ROOT

DOCKER_HOST = "DOCKER_HOST=unix:///var/run/swarm/docker.sock"
INSTALL = ROOT / "deploy/install.sh"


@contextmanager
def installed_nodes(*names: str) -> Generator[list[Machine]]:
    """Yield machines that run containers with runc and pull from a stand-in for Docker Hub."""
    require("docker", "docker-registry", "openssl", "skopeo")
    with closing(Machines(names)) as machines:
        nodes = list(machines.all.values())
        start_docker_hub(nodes)
        for node in nodes:
            node.shell(f"{TRUST} SWARMD_RUNTIME=oci {INSTALL} --venv {sys.prefix}")
        yield nodes
