"""Keeps an idle node small by checking what its processes import.

If a test fails, import the module inside the function that needs it. `python -m
benchmarks.suite` shows the node's memory.
"""

import subprocess
import sys

import pytest

# Only some nodes need these, or only the processes that a node starts on demand.
OPTIONAL = {
    "aiodocker", "aiohttp", "apprise", "dns", "jsonschema_rs", "prometheus_client", "pyroute2",
    "swarm.cli", "swarm.client", "swarm.compose", "swarm.gateways", "yaml",
}  # fmt: skip


@pytest.mark.parametrize(
    ("modules", "foreign"),
    [
        ("swarm.worker.main, swarm.worker.drivers.oci.runtime", {"swarm.manager", "click"}),
        (
            "swarm.node.main, swarm.node.daemon_api, swarm.node.docker_socket",
            {"swarm.worker.agent"},
        ),
    ],
    ids=["agent", "swarmd"],
)
def test_process_imports_only_what_every_node_uses(modules: str, foreign: set[str]) -> None:
    program = f"import sys, {modules}; print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not (OPTIONAL | foreign).intersection(imported)
