"""gRPC drops its experiments over time, and logs an error for each one that it doesn't know."""

import subprocess
import sys

from swarm.node.main import GRPC_SETTINGS


def test_grpc_knows_our_settings() -> None:
    command = [sys.executable, "-c", "import grpc; grpc.insecure_channel('localhost:1')"]
    assert subprocess.check_output(command, env=GRPC_SETTINGS, stderr=subprocess.STDOUT) == b""
