"""Describe a node and its cluster, for `swarmctl info`, `system df` and Docker's API."""

from __future__ import annotations

import os
import platform
from collections.abc import Iterable
from typing import Any

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.docker.cluster import info_to_json, tls_info_to_json
from swarm.model.failover import MANUAL
from swarm.model.quantities import NANO_CPUS

_TIMEOUT_S = 10.0


def system_info(client: Client) -> dict[str, Any]:
    """Return the fields of Docker's /info response that apply to a cluster."""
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


def reclaimable_bytes(items: Iterable[api.DiskItem]) -> int:
    """Return the space that removing all unused items would free at least."""
    return sum(max(0, item.size_bytes - item.shared_bytes) for item in items if not item.in_use)


def _this_machine() -> dict[str, Any]:
    """Describe the machine that the client runs on."""
    return {
        "OSType": platform.system().lower(),
        "Architecture": platform.machine(),
        "NCPU": os.cpu_count() or 1,
        "MemTotal": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
    }


def _machine_of(node: api.Node) -> dict[str, Any]:
    """Return details of a node's machine, as reported by that node."""
    described = node.description
    return {
        "OSType": described.platform.os,
        "Architecture": described.platform.architecture,
        "NCPU": described.resources.nano_cpus // NANO_CPUS,
        "MemTotal": described.resources.memory_bytes,
    }


def _with_cluster(
    client: Client, own: api.InfoResponse, swarm: dict[str, Any]
) -> tuple[dict[str, Any], dict[str, Any] | None]:
    """Query the managers and return a (swarm info, machine info) pair.

    If no manager responds, the swarm info has an "Error" field and the machine info is None.
    """
    try:
        cluster = client.cluster.get(deadline_s=_TIMEOUT_S)
        nodes = client.nodes.list(deadline_s=_TIMEOUT_S)
    except SwarmError as error:
        return swarm | {"Error": swarm["Error"] or error.message}, None
    managers = {view.node.id: view.manager.address for view in nodes if view.HasField("manager")}
    tls_info = tls_info_to_json(cluster.cluster.root_certificate_pem)
    machine = next((_machine_of(v.node) for v in nodes if v.node.id == own.node_id), None)
    failover = {"Failover": cluster.cluster.spec.failover or MANUAL}
    return info_to_json(own, cluster, managers, tls_info) | failover, machine
