"""Send requests and commands to a `Daemon`, and inspect its tasks and files."""

import os
import secrets
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from swarm import api
from tests.support.loopback.daemons import Daemon


def service_names(node: Daemon) -> set[str]:
    answer = node.control.ListServices(api.ListServicesRequest(), timeout=20)
    return {view.spec.annotations.name for view in answer.services}


def processes(nodes: list[Daemon]) -> dict[str, list[int]]:
    """Return each task's PIDs across all nodes, so that a duplicated task has two.

    The probe container that an agent runs at startup is excluded.
    """
    found: dict[str, list[int]] = {}
    for node in nodes:
        for task_id, pid in node.task_pids().items():
            if not task_id.startswith("probe"):
                found.setdefault(task_id, []).append(pid)
    return found


def refused(call, *args: object, **fields: object) -> str:
    """Make a call that must fail, and return its one-line error message."""
    with pytest.raises(grpc.RpcError) as caught:
        call(*args, **fields)
    said = caught.value.details()  # type: ignore[attr-defined]
    assert said
    assert "\n" not in said
    assert "Traceback" not in said
    assert "nternal error" not in said
    return said


def one_line(said: str) -> str:
    # Without root, swarmd first logs that it can't raise its CPU priority.
    (line,) = (line for line in said.strip().splitlines() if "CPU priority" not in line)
    assert line.startswith("swarmd: ")
    return line


def is_worker(node: Daemon) -> bool:
    info = node.info()
    return info.role == api.NODE_ROLE_WORKER and not info.raft_id and not info.error


def script_spec(name: str, script: str) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = "sh"
    spec.task.container.command.extend(["sh", "-c", script])
    spec.replicated.replicas = 1
    return spec


def create_from_spec(node: Daemon, spec: api.ServiceSpec) -> None:
    request = api.CreateServiceRequest(request_id=secrets.token_hex(8), spec=spec)
    node.control.CreateService(request, timeout=20)


def _run_swarmctl(node: Daemon, words: Sequence[str], typed: str) -> subprocess.CompletedProcess:
    command = [sys.executable, "-m", "swarm.cli", "-H", f"unix://{node.socket}", *words]
    return subprocess.run(command, input=typed, capture_output=True, text=True, timeout=90)


def swarmctl(node: Daemon, *words: str, fails: bool = False) -> str:
    """Run swarmctl and return its output, or its error line if it is expected to fail."""
    done = _run_swarmctl(node, words, typed="")
    said = done.stderr.strip()
    assert "Traceback" not in said
    if fails:
        assert done.returncode != 0, done.stdout
        assert said
        assert "\n" not in said, said
        return said
    assert done.returncode == 0, said
    return done.stdout


def try_swarmctl(node: Daemon, *words: str, typed: str = "") -> tuple[int, str]:
    """Run swarmctl against the node, and return its exit code and output."""
    done = _run_swarmctl(node, words, typed)
    return done.returncode, done.stdout + done.stderr


def unlock_key_of(node: Daemon, *flags: str) -> str:
    code, said = try_swarmctl(node, "swarm", "unlock-key", "-q", *flags)
    assert code == 0, said
    return said.strip()


def secrets_in(folder: Path) -> list[str]:
    """Return the files in the folder that contain an unencrypted key."""
    marks = (b"PRIVATE KEY", b"swarm-key-1", b"SWMKEY-")
    found: list[str] = []
    for place, _, names in os.walk(folder):
        for path in (Path(place, name) for name in names):
            with suppress(FileNotFoundError):  # The daemon may have just renamed the file.
                if path.is_file() and any(mark in path.read_bytes() for mark in marks):
                    found.append(str(path))
    return found
