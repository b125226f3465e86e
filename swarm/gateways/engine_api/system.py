"""The /_ping, /info and /version endpoints."""

from __future__ import annotations

import platform
import time
from contextlib import suppress
from typing import Any

from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.system import system_info
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker.cluster import info_to_json
from swarm.model.docker.json_values import Json, rfc3339_nano
from swarm.model.docker.versions import API_VERSION, MIN_API_VERSION, PLATFORM_NAME, engine_version
from swarm.model.images.architectures import go_architecture
from swarm.model.services.defaults import LOG_DRIVER

_PING_TIMEOUT_S = 1.0  # /_ping must respond even if swarmd is unresponsive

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
        **_count_objects(request.client, shown),
        "ServerVersion": engine_version(shown["ServerVersion"]),
        "Debug": False,
        "ExperimentalBuild": False,
        "SystemTime": rfc3339_nano(time.time_ns()),
        "Driver": "",
        "LoggingDriver": LOG_DRIVER,
        "CgroupDriver": "cgroupfs",
        "Runtimes": {shown["DefaultRuntime"]: {}},
        "OperatingSystem": PLATFORM_NAME,
        "KernelVersion": platform.release(),
        "DockerRootDir": shown["StateDir"],
        "IndexServerAddress": "https://index.docker.io/v1/",
        "Plugins": {"Volume": ["local"], "Network": ["overlay"], "Log": []},
        "SecurityOptions": [],
        "Labels": [],
        "Warnings": None,
    }


def _count_objects(client: Client, info: Json) -> Json:
    """Return the container and image counts for /info. They are 0 except on a working manager."""
    running = images = 0
    if "Cluster" in info["Swarm"]:
        running = sum(view.running_tasks for view in client.services.list())
        images = len(client.images.list())
    return {
        "Containers": running,
        "ContainersRunning": running,
        "ContainersPaused": 0,
        "ContainersStopped": 0,
        "Images": images,
    }


def _get_version(request: Request) -> Json:
    own: dict[str, Any] = {
        "Version": engine_version(request.client.daemon.info().version),
        "ApiVersion": API_VERSION,
        "MinAPIVersion": MIN_API_VERSION,
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",  # This is the nodes' system, even if the gateway runs on a Mac.
        "Arch": go_architecture(platform.machine()),
        "KernelVersion": platform.release(),
        "BuildTime": "",
    }
    details = {key: value for key, value in own.items() if key not in ("Version", "BuildTime")}
    component = {"Name": "Engine", "Version": own["Version"], "Details": details}
    return {"Platform": {"Name": PLATFORM_NAME}, "Components": [component], **own}


def ping_headers(client: Client) -> dict[str, str]:
    """Return the headers of /_ping, from which Docker's client learns which commands to offer."""
    headers = {
        "Api-Version": API_VERSION,
        # Version 1 tells clients to upload the context to POST /build, and not to use BuildKit.
        "Builder-Version": "1",
        "Docker-Experimental": "false",
        "Ostype": "linux",
        "Cache-Control": "no-cache, no-store, must-revalidate",
    }
    with suppress(SwarmError):
        swarm = info_to_json(client.daemon.info(deadline_s=_PING_TIMEOUT_S))
        state, role = swarm["LocalNodeState"], "manager" if swarm["ControlAvailable"] else "worker"
        headers["Swarm"] = f"{state}/{role}" if state == "active" else state
    return headers


def _list_plugins(_request: Request) -> list[Json]:
    """Return an empty list, because a cluster has no plugins."""
    return []


def _inspect_plugin(request: Request) -> None:
    """Respond with "not found", so that `docker inspect` moves on to other object types."""
    raise NotFoundError(f"plugin {request.path['id']} not found")


ROUTES = (
    Route("GET", "/info", _get_info),
    Route("GET", "/version", _get_version),
    Route("GET", "/plugins", _list_plugins),
    Route("GET", "/plugins/{id:.+}/json", _inspect_plugin),
)
