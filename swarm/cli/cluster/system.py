"""The `swarmctl info`, `version` and `system` commands."""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from swarm.cli.framework.command import DockerCommand, DockerGroup, lazy_verb
from swarm.cli.framework.flags import docker_bool_option, inspect_format_option
from swarm.cli.framework.pruning import confirm_prune, prune_filter, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.client import SwarmError
from swarm.model.units import NANO_CPUS, NS_PER_SECOND, bytes_size, format_duration, human_duration
from swarm.version import VERSION

if TYPE_CHECKING:
    from swarm.client import Client

Json = Mapping[str, Any]

_TIMEOUT_S = 10.0
_API_VERSION = "1"


@click.command("info", cls=DockerCommand, help="Display system-wide information")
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


def system_info(client: Client) -> dict[str, Any]:
    """Return the fields of Docker's /info response that apply to a cluster."""
    from swarm.model.docker.cluster import info_to_json

    own = client.daemon.info()
    swarm, machine = info_to_json(own), None
    if swarm["ControlAvailable"]:
        swarm, machine = _with_cluster(client, own, swarm)
    return {
        "ID": own.node_id,
        "Name": own.hostname,
        "ServerVersion": own.version,
        "DefaultRuntime": own.runtime,
        "RuntimeReason": own.runtime_reason,
        "StateDir": own.state_dir,
        **(machine or _this_machine()),
        "Pid": own.pid,
        "Swarm": swarm,
    }


def _this_machine() -> dict[str, Any]:
    """Describe the machine that swarmctl is running on."""
    return {
        "OSType": platform.system().lower(),
        "Architecture": platform.machine(),
        "NCPU": os.cpu_count() or 1,
        "MemTotal": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
    }


def _machine_of(node: Any) -> dict[str, Any]:
    """Return details of a node's machine, as reported by that node."""
    described = node.description
    return {
        "OSType": described.platform.os,
        "Architecture": described.platform.architecture,
        "NCPU": described.resources.nano_cpus // NANO_CPUS,
        "MemTotal": described.resources.memory_bytes,
    }


def _with_cluster(
    client: Client, own: Any, swarm: dict[str, Any]
) -> tuple[dict[str, Any], dict[str, Any] | None]:
    """Query the managers and return a (swarm info, machine info) pair.

    If no manager responds, the swarm info has an "Error" field and the machine info is None.
    """
    from swarm.model.docker.cluster import info_to_json, tls_info_to_json

    try:
        cluster = client.cluster.get(deadline_s=_TIMEOUT_S)
        nodes = client.nodes.list(deadline_s=_TIMEOUT_S)
    except SwarmError as error:
        return swarm | {"Error": swarm["Error"] or error.message}, None
    managers = {view.node.id: view.manager.address for view in nodes if view.HasField("manager")}
    tls_info = tls_info_to_json(cluster.cluster.root_certificate_pem)
    machine = next((_machine_of(v.node) for v in nodes if v.node.id == own.node_id), None)
    return info_to_json(own, cluster, managers, tls_info), machine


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
    cluster = swarm.get("Cluster")
    if cluster is not None:
        spec = cluster["Spec"]
        history = spec["Orchestration"]["TaskHistoryRetentionLimit"]
        lines += [
            f"  ClusterID: {cluster['ID']}",
            f"  Managers: {swarm['Managers']}",
            f"  Nodes: {swarm['Nodes']}",
            "  Orchestration:",
            f"   Task History Retention Limit: {history}",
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


@click.command("version", cls=DockerCommand, help="Show the Swarm version information")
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
        lazy_verb("events", "events:events", "Get real time events from the server"),
        lazy_verb("serve", "cluster.serve:serve", "Let Docker's own client control the cluster"),
    ),
    unsupported=("df", "dial-stdio"),
)


@system.command("prune", help="Remove stopped containers, and unused networks and images")
@docker_bool_option("--all", "-a", help="Remove all unused images not just dangling ones")
@docker_bool_option("--volumes", help="Prune anonymous volumes")
@prune_flags
@click.pass_context
def prune(
    ctx: click.Context, all: bool, filter: tuple[str, ...], force: bool, volumes: bool
) -> None:
    from swarm.cli.container.list import prune as prune_containers
    from swarm.cli.image.group import prune as prune_images
    from swarm.cli.network.group import prune as prune_networks
    from swarm.cli.volume import PRUNE_FILTERS
    from swarm.cli.volume import prune as prune_volumes

    prune_filter(filter)  # validate the filters before anything is removed
    if volumes:
        prune_filter(filter, PRUNE_FILTERS)
    which = "all images that no service uses" if all else "all dangling images"
    which += ", and anonymous volumes of removed services" if volumes else ""
    if force or confirm_prune(f"all stopped containers, all unused networks, and {which}"):
        ctx.invoke(prune_containers, filter=filter, force=True)
        ctx.invoke(prune_networks, filter=filter, force=True)
        if volumes:
            ctx.invoke(prune_volumes, all=False, filter=filter, force=True)
        ctx.invoke(prune_images, all=all, filter=filter, force=True)
