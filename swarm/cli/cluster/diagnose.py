"""`swarmctl diagnose`: collects an archive for a bug report, without secrets.

Only selected fields of services are included, never environment variables, commands, labels or file
contents. Free text is redacted. Anything that can't be collected is listed in errors.txt.
"""

from __future__ import annotations

import io
import json
import os
import platform
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING
from swarm.cli.framework.input_files import read_text
from swarm.cli.framework.session import Session
from swarm.client import SwarmError
from swarm.client.endpoints import SYSTEM_CONFIG
from swarm.security.redaction import redact
from swarm.version import VERSION

_TIMEOUT_S = 5.0
_CHECK_TIMEOUT_S = 90
_LOG_LINES = 5000
_LOG_FILE = Path("/var/log/swarmd.log")


@docker_command("diagnose", help="Collect information for a bug report, without secrets")
@click.option("--output", "-o", type=STRING, help='Write to this file ("-" for STDOUT)')
@click.option("--log", type=STRING, help="Read swarmd's log from this file")
@click.pass_obj
def diagnose(session: Session, output: str | None, log: str | None) -> None:
    moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    name = f"swarm-diagnose-{platform.node()}-{moment}"
    archive = _make_archive(name, _collect_files(session, log))
    if output == "-":
        if sys.stdout.isatty():
            raise CliError("The archive can't be shown in a terminal. Choose a file with -o FILE.")
        sys.stdout.buffer.write(archive)
        return
    path = Path(output or f"{name}.tar.gz")
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(archive)
    click.echo(f"Wrote {path}. Look through it before you share it.")


def _collect_files(session: Session, log: str | None) -> dict[str, str]:
    """Return the contents of the diagnostic archive, keyed by file name."""
    parts: dict[str, Callable[[], str]] = {
        "versions.json": _version_report,
        "node.json": lambda: _to_json(_describe_self(session)),
        "nodes.json": lambda: _to_json(_describe_nodes(session)),
        "services.json": lambda: _to_json(_describe_services(session)),
        "tasks.json": lambda: _to_json(_describe_tasks(session)),
        "swarmd.toml": lambda: redact(read_text(str(_config_file()), "file")),
        "swarmd.log": lambda: redact(_read_log(log)),
        "check.txt": _run_check,
    }
    texts: dict[str, str] = {}
    errors: list[str] = []
    for name, collect in parts.items():
        try:
            texts[name] = collect()
        except SwarmError as error:
            errors.append(f"{name}: {error.message}")
        except (OSError, subprocess.SubprocessError) as error:
            errors.append(f"{name}: {error}")
    texts["errors.txt"] = redact("\n".join(errors) + "\n" if errors else "")
    return texts


def _version_report() -> str:
    return _to_json(
        {
            "swarm": VERSION,
            "python": platform.python_version(),
            "kernel": platform.release(),
            "machine": platform.machine(),
            "distribution": _os_name(),
        }
    )


def _os_name() -> str:
    try:
        return platform.freedesktop_os_release().get("PRETTY_NAME", "")
    except OSError:
        return ""


def _describe_self(session: Session) -> dict[str, Any]:
    """Describe the local node and its view of Raft."""
    info = session.client.daemon.info(deadline_s=_TIMEOUT_S)
    return {
        "id": info.node_id,
        "cluster": info.cluster_id,
        "hostname": info.hostname,
        "version": info.version,
        "state": api.LocalNodeState.Name(info.state),
        "error": redact(info.error),
        "address": info.node_address,
        "managers": list(info.manager_addresses),
        "raft": {"id": info.raft_id, "leader": info.leader_raft_id},
        "runtime": info.runtime,
        "runtimeReason": redact(info.runtime_reason),
    }


def _describe_nodes(session: Session) -> list[dict[str, Any]]:
    nodes = session.client.nodes.list(deadline_s=_TIMEOUT_S)
    found: list[dict[str, Any]] = []
    for view in nodes:
        node, manager = view.node, view.manager
        shown: dict[str, Any] = {
            "id": node.id,
            "hostname": node.description.hostname,
            "role": api.NodeRole.Name(node.role),
            "availability": api.NodeAvailability.Name(node.spec.availability),
            "state": api.NodeState.Name(node.status.state),
            "message": redact(node.status.message),
            "address": node.status.address,
            "version": node.description.engine.engine_version,
            "runtime": node.description.engine.runtime,
            "nanoCpus": node.description.resources.nano_cpus,
            "memoryBytes": node.description.resources.memory_bytes,
        }
        if view.HasField("manager"):
            shown["manager"] = {
                "leader": manager.leader,
                "learner": manager.learner,
                "reachability": api.Reachability.Name(manager.reachability),
                "address": manager.address,
            }
        found.append(shown)
    return found


def _describe_services(session: Session) -> list[dict[str, Any]]:
    services = session.client.services.list(deadline_s=_TIMEOUT_S)
    return [
        {
            "id": view.service.id,
            "name": view.spec.annotations.name,
            "version": view.service.meta.version,
            "mode": (view.spec.WhichOneof("mode") or "").removesuffix("_service"),
            "image": redact(view.spec.task.container.image),
            "running": view.running_tasks,
            "desired": view.desired_tasks,
        }
        for view in services
    ]


def _describe_tasks(session: Session) -> list[dict[str, Any]]:
    tasks = session.client.tasks.list(deadline_s=_TIMEOUT_S)
    return [
        {
            "id": view.task.id,
            "service": view.task.service_id,
            "slot": view.task.slot,
            "node": view.task.node_id,
            "desired": api.TaskState.Name(view.task.desired_state),
            "state": api.TaskState.Name(view.task.status.state),
        }
        for view in tasks
    ]


def _config_file() -> Path:
    return Path(os.environ.get("SWARMD_CONFIG") or SYSTEM_CONFIG)


def _read_log(path: str | None) -> str:
    """Return the end of swarmd's log, from a file or from the systemd journal."""
    if path is None and not _LOG_FILE.exists():
        command = ["journalctl", "--unit=swarmd", f"--lines={_LOG_LINES}", "--no-pager"]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=30, check=True
        ).stdout
    lines = Path(path or _LOG_FILE).read_text(errors="replace").splitlines(keepends=True)
    return "".join(lines[-_LOG_LINES:])


def _run_check() -> str:
    command = [sys.executable, "-P", "-m", "swarm.node.main", "check"]
    if _config_file().exists():
        command[-1:-1] = ["--config", str(_config_file())]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=_CHECK_TIMEOUT_S, check=False
    )
    return redact(done.stdout + done.stderr)


def _to_json(value: object) -> str:
    return json.dumps(value, indent=2, sort_keys=True) + "\n"


def _make_archive(folder: str, texts: dict[str, str]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, text in texts.items():
            content = text.encode()
            entry = tarfile.TarInfo(f"{folder}/{name}")
            entry.size, entry.mtime, entry.mode = len(content), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
