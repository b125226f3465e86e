"""Test machines on which swarmd is installed and runs, but has no cluster yet."""

from __future__ import annotations

import os
import sys
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.clients.docker_hub import TRUST, start_docker_hub
from tests.hosts import Host, Hosts

DOCKER_HOST = "DOCKER_HOST=unix:///var/run/swarm/docker.sock"
INSTALL = Path(__file__).resolve().parents[2] / "deploy/install.sh"


@contextmanager
def installed_nodes(*names: str) -> Generator[list[Host]]:
    """Yield machines that run containers with runc and pull from a stand-in for Docker Hub."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces and mounts take root")
    with closing(Hosts(names)) as hosts:
        nodes = list(hosts.all.values())
        start_docker_hub(nodes)
        for node in nodes:
            node.shell(f"{TRUST} SWARMD_RUNTIME=oci {INSTALL} --venv {sys.prefix}")
        yield nodes
