"""The /info, /version and /swarm endpoints."""

from __future__ import annotations

import platform
from typing import Any

from swarm import api
from swarm.cli.cluster.system import system_info
from swarm.client import NotFoundError
from swarm.engine_api.protocol import Request, Route, UnsupportedError
from swarm.model.docker import codec
from swarm.model.docker.cluster import cluster_to_json, tls_info_to_json
from swarm.model.docker.json_values import Json
from swarm.model.docker.preserve_fields import preserve_cluster_fields
from swarm.version import VERSION

# Advertise the same API versions as Docker 25, which both older and newer clients accept.
API_VERSION, MIN_API_VERSION = "1.44", "1.24"


# Report these kernel features as available, or `docker info` would print a warning for each.
_SUPPORTED = (
    "MemoryLimit",
    "SwapLimit",
    "OomKillDisable",
    "CpuCfsPeriod",
    "CpuCfsQuota",
    "CPUShares",
    "CPUSet",
    "IPv4Forwarding",
    "BridgeNfIptables",
    "BridgeNfIp6tables",
)


def _get_info(request: Request) -> Json:
    shown = system_info(request.client)
    return {
        **shown,
        **dict.fromkeys(_SUPPORTED, True),
        "Containers": 0,
        "ContainersRunning": 0,
        "ContainersPaused": 0,
        "ContainersStopped": 0,
        "Images": 0,
        "Driver": "",
        "OperatingSystem": "Swarm",
        "KernelVersion": "",
        "DockerRootDir": shown["StateDir"],
        "Plugins": {"Volume": ["local"], "Network": ["overlay"], "Log": []},
        "SecurityOptions": [],
        "Labels": [],
        "Warnings": None,
    }


def _get_version(request: Request) -> Json:
    del request
    own: dict[str, Any] = {
        "Version": VERSION,
        "ApiVersion": API_VERSION,
        "MinAPIVersion": MIN_API_VERSION,
        "GitCommit": "",
        "GoVersion": "",
        "Os": platform.system().lower(),
        "Arch": platform.machine(),
        "KernelVersion": platform.release(),
        "BuildTime": "",
    }
    details = {key: value for key, value in own.items() if key not in ("Version", "BuildTime")}
    component = {"Name": "Swarm", "Version": own["Version"], "Details": details}
    return {"Platform": {"Name": "Swarm"}, "Components": [component], **own}


def _inspect_swarm(request: Request) -> Json:
    view = request.client.cluster.get()
    tokens = request.client.cluster.join_tokens()
    shown = cluster_to_json(view.cluster, tls_info_to_json(view.cluster.root_certificate_pem))
    return shown | {"JoinTokens": {"Worker": tokens.worker, "Manager": tokens.manager}}


def _update_swarm(request: Request) -> None:
    client, version = request.client, request.get_int("version")
    current = client.cluster.get()
    spec = codec.from_json(
        api.ClusterSpec, preserve_cluster_fields(request.body, current.cluster.spec)
    )
    worker, manager = request.get_bool("rotateWorkerToken"), request.get_bool("rotateManagerToken")
    if worker or manager:
        client.cluster.join_tokens(rotate_worker=worker, rotate_manager=manager)
    elif request.get_bool("rotateManagerUnlockKey"):
        client.cluster.unlock_key(rotate=True)
    else:
        client.cluster.update(version, spec)


def _unlock_key(request: Request) -> Json:
    unlock_key = request.client.cluster.unlock_key()
    return {"UnlockKey": unlock_key}


def _reject_membership_change(request: Request) -> None:
    """Reject init, join, leave and unlock, which must be run on the node itself."""
    del request
    raise UnsupportedError(
        "Docker can't change this cluster's nodes. Use 'swarmctl swarm' on the machine."
    )


def _inspect_plugin(request: Request) -> None:
    """Respond with "not found", so that `docker inspect` moves on to other object types."""
    raise NotFoundError(f"plugin {request.path['id']} not found")


ROUTES = (
    Route("GET", "/info", _get_info),
    Route("GET", "/version", _get_version),
    Route("GET", "/plugins/{id:.+}/json", _inspect_plugin),
    Route("GET", "/swarm", _inspect_swarm),
    Route("POST", "/swarm/update", _update_swarm),
    Route("GET", "/swarm/unlockkey", _unlock_key),
    *(
        Route("POST", f"/swarm/{verb}", _reject_membership_change)
        for verb in ("init", "join", "leave", "unlock")
    ),
)
