"""The `swarmctl info`, `version` and `system` commands."""

from __future__ import annotations

import platform
import sys
from collections.abc import Mapping
from typing import Any

import click

from swarm.cli.container.list import prune as prune_containers
from swarm.cli.framework.command import DockerGroup, LazyCommand, docker_command
from swarm.cli.framework.flags import docker_bool_option, inspect_format_option
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.image.group import prune as prune_images
from swarm.cli.network.group import prune as prune_networks
from swarm.cli.output.inspect import print_inspect
from swarm.cli.volume.group import prune as prune_volumes
from swarm.client import SwarmError
from swarm.client.operations.system import system_info
from swarm.model.quantities import bytes_size
from swarm.model.time.durations import NS_PER_SECOND, format_duration, human_duration
from swarm.version import VERSION

Json = Mapping[str, Any]

_API_VERSION = "1"


@docker_command("info", help="Display system-wide information")
@inspect_format_option()
@click.pass_obj
def info(session: Session, format: str | None) -> None:
    shown = system_info(session.client)
    if format:
        _print_formatted(shown, format)
    else:
        click.echo("\n".join(_information_lines(shown)))


def _print_formatted(shown: Json, format: str) -> None:
    """Print one object as JSON or through a template, without wrapping it in an array."""
    # Docker's templates use the name APIVersion, while its JSON uses ApiVersion.
    absent = {"APIVersion": _API_VERSION}
    print_inspect([shown], format="{{json .}}" if format == "json" else format, absent=absent)


def _information_lines(shown: Json) -> list[str]:
    swarm = shown["Swarm"]
    lines = [
        "Client:",
        f" Version:    {VERSION}",
        "",
        "Server:",
        f" Server Version: {shown['ServerVersion']}",
        f" Swarm: {swarm['LocalNodeState']}",
        *_swarm_lines(swarm),
        f" Default Runtime: {shown['DefaultRuntime']}",
    ]
    if shown["RuntimeReason"]:
        lines.append(f"  Chosen Because: {shown['RuntimeReason']}")
    return [
        *lines,
        f" OSType: {shown['OSType']}",
        f" Architecture: {shown['Architecture']}",
        f" CPUs: {shown['NCPU']}",
        f" Total Memory: {bytes_size(shown['MemTotal'])}",
        f" Name: {shown['Name']}",
        f" State Dir: {shown['StateDir']}",
    ]


def _swarm_lines(swarm: Json) -> list[str]:
    if swarm["LocalNodeState"] == "inactive":
        return []
    lines = [f"  NodeID: {swarm['NodeID']}"]
    if swarm["Error"]:
        lines.append(f"  Error: {swarm['Error']}")
    lines.append(f"  Is Manager: {str(swarm['ControlAvailable']).lower()}")
    if swarm.get("TestRestore"):
        lines.append("  Test restore: true (end it with `swarmctl leave --force`)")
    cluster = swarm.get("Cluster")
    if cluster is not None:
        spec = cluster["Spec"]
        history = spec["Orchestration"]["TaskHistoryRetentionLimit"]
        lines += [
            f"  ClusterID: {cluster['ID']}",
            f"  Managers: {swarm['Managers']}",
            f"  Nodes: {swarm['Nodes']}",
            f"  Data Path Port: {cluster['DataPathPort']}",
            "  Orchestration:",
            f"   Task History Retention Limit: {history}",
            f"   Failover: {swarm['Failover']}",
            "  Raft:",
            f"   Snapshot Interval: {spec['Raft']['SnapshotInterval']}",
            f"   Number of Old Snapshots to Retain: {spec['Raft']['KeepOldSnapshots']}",
            "  Dispatcher:",
            f"   Heartbeat Period: {_format_period(spec['Dispatcher']['HeartbeatPeriod'])}",
            "  CA Configuration:",
            f"   Expiry Duration: {human_duration(spec['CAConfig']['NodeCertExpiry'])}",
            f"  Autolock Managers: {str(spec['EncryptionConfig']['AutoLockManagers']).lower()}",
        ]
    lines.append(f"  Node Address: {swarm['NodeAddr']}")
    peers: list[Json] = swarm["RemoteManagers"] or []
    if peers:
        lines += ["  Manager Addresses:", *sorted(f"   {peer['Addr']}" for peer in peers)]
    return lines


def _format_period(duration_ns: int) -> str:
    """Format a duration in words, or in Go's notation if it has fractional seconds."""
    whole = duration_ns and duration_ns % NS_PER_SECOND == 0
    return human_duration(duration_ns) if whole else format_duration(duration_ns)


@docker_command("version", help="Show the Swarm version information")
@inspect_format_option()
@click.pass_obj
def version(session: Session, format: str | None) -> None:
    client = {
        "Version": VERSION,
        "ApiVersion": _API_VERSION,
        "PythonVersion": platform.python_version(),
        "Os": platform.system().lower(),
        "Arch": platform.machine(),
    }
    server, failure = _server_version(session)
    if format:
        try:
            _print_formatted({"Client": client, "Server": server}, format)
        except SwarmError as error:
            # The template may have failed only because the server was unreachable, so prefer the
            # connection error.
            raise failure or error from None
    else:
        lines = ["Client:", *_version_lines(client)]
        if server:
            lines += ["", "Server:", *_version_lines(server)]
        click.echo("\n".join(lines))
    if failure is not None:
        sys.stdout.flush()
        raise failure


def _server_version(session: Session) -> tuple[dict[str, str] | None, SwarmError | None]:
    try:
        own = session.client.daemon.info()
    except SwarmError as error:
        return None, error
    return {"Version": own.version, "ApiVersion": _API_VERSION, "Runtime": own.runtime}, None


def _version_lines(fields: Mapping[str, str]) -> list[str]:
    titles = {
        "Version": "Version",
        "ApiVersion": "API version",
        "PythonVersion": "Python version",
        "Runtime": "Runtime",
    }
    lines = [f" {titles[key] + ':':<18} {value}" for key, value in fields.items() if key in titles]
    if "Os" in fields:
        lines.append(f" {'OS/Arch:':<18} {fields['Os']}/{fields['Arch']}")
    return lines


system = DockerGroup(
    "system",
    help="Manage the cluster",
    commands=[info],
    lazy=(
        LazyCommand("df", "cluster.df:df"),
        LazyCommand("events", "events:events"),
        LazyCommand("serve", "cluster.serve:serve"),
    ),
    unsupported=("dial-stdio",),
)


@system.command("prune", help="Remove stopped containers, and unused networks and images")
@docker_bool_option("--all", "-a", help="Remove all unused images not just dangling ones")
@docker_bool_option("--volumes", help="Prune anonymous volumes")
@prune_flags
@click.pass_context
def prune(
    ctx: click.Context, all: bool, filter: tuple[str, ...], force: bool, volumes: bool
) -> None:
    prune_filters(ctx.obj, filter, "volume prune" if volumes else "prune")
    which = "all images that no service uses" if all else "all dangling images"
    which += ", and anonymous volumes of removed services" if volumes else ""
    if force or confirm_prune(f"all stopped containers, all unused networks, and {which}"):
        ctx.invoke(prune_containers, filter=filter, force=True)
        ctx.invoke(prune_networks, filter=filter, force=True)
        if volumes:
            ctx.invoke(prune_volumes, all=False, filter=filter, force=True, plan=False)
        ctx.invoke(prune_images, all=all, filter=filter, force=True)
