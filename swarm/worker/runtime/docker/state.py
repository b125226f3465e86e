"""Parses Docker's inspect and stats responses."""

from __future__ import annotations

from typing import Any

from swarm.model.networks import HOST
from swarm.worker.runtime.docker.container_config import ADDRESS_LABEL, PORTS_LABEL
from swarm.worker.runtime.docker.logs import unix_ns
from swarm.worker.runtime.port import (
    LOOPBACK,
    TASK_LABEL,
    ContainerState,
    Endpoint,
    Exit,
    Found,
    Health,
    HealthStatus,
    Port,
    Started,
    Stats,
)

OUTPUT_CHARACTERS_MAX = 4096
# Podman reports "stopping" while it waits for a container to exit. Docker has no such state.
RUNNING = ("running", "paused", "restarting", "stopping")


def parse_started(shown: dict[str, Any]) -> Started:
    state = shown["State"]
    pid = state.get("Pid") or 0
    labels: dict[str, str] = shown["Config"].get("Labels") or {}
    address = labels.get(ADDRESS_LABEL) or _ip_address(shown)
    on_host = shown.get("HostConfig", {}).get("NetworkMode") == HOST
    host = LOOPBACK if on_host else address
    exposed: dict[str, Any] = shown["Config"].get("ExposedPorts") or {}
    ports = [*exposed, *labels.get(PORTS_LABEL, "").split()]
    endpoints = {port: Endpoint(host, port.target) for port in map(Port.parse, ports) if host}
    return Started(
        container_id=shown["Id"],
        pid=pid,
        started_at_ns=unix_ns(state["StartedAt"]),
        address=address,
        endpoints=endpoints,
        netns=f"/proc/{pid}/ns/net" if pid and not on_host else "",
        command=[*(shown["Config"].get("Entrypoint") or ()), *(shown["Config"].get("Cmd") or ())],
    )


def _ip_address(shown: dict[str, Any]) -> str:
    networks: dict[str, dict[str, Any]] = shown["NetworkSettings"].get("Networks") or {}
    return next((net["IPAddress"] for net in networks.values() if net.get("IPAddress")), "")


def parse_exit(shown: dict[str, Any]) -> Exit | None:
    """Return how the container exited, or None if it is running or hasn't started."""
    state = shown["State"]
    message = " ".join(str(state.get("Error") or "").split())
    if state.get("Running") or state["Status"] in RUNNING:
        return None
    if state["Status"] == "created":
        if not message:
            return None
        # Docker could not start the container, so there is no exit code.
        return Exit(None, unix_ns(shown["Created"]), False, message)
    return Exit(
        int(state["ExitCode"]), unix_ns(state["FinishedAt"]), bool(state.get("OOMKilled")), message
    )


def parse_container(shown: dict[str, Any]) -> Found:
    labels: dict[str, str] = shown["Config"].get("Labels") or {}
    ended = parse_exit(shown)
    if ended is not None:
        state = ContainerState.EXITED
    elif shown["State"]["Status"] == "created":
        state = ContainerState.CREATED
    else:
        state = ContainerState.RUNNING
    return Found(labels[TASK_LABEL], shown["Name"].removeprefix("/"), state, labels, ended)


def parse_health(shown: dict[str, Any]) -> Health:
    state: dict[str, Any] = shown["State"].get("Health") or {}
    status = str(state.get("Status") or "none")
    if status not in {known.value for known in HealthStatus}:
        status = "none"
    checks: list[dict[str, Any]] = state.get("Log") or []
    output = str(checks[-1].get("Output", "")).strip() if checks else ""
    streak = int(state.get("FailingStreak", 0))
    return Health(HealthStatus(status), streak, output[:OUTPUT_CHARACTERS_MAX])


def _cache_bytes(memory: dict[str, Any]) -> int:
    """Return the size of the reclaimable page cache, from cgroup v1 or v2 statistics."""
    details: dict[str, Any] = memory.get("stats") or {}
    return int(details.get("total_inactive_file", details.get("inactive_file", 0)))


def parse_stats(measured: dict[str, Any]) -> Stats:
    memory: dict[str, Any] = measured.get("memory_stats") or {}
    pids: dict[str, Any] = measured.get("pids_stats") or {}
    return Stats(
        cpu_total_ns=int(measured["cpu_stats"]["cpu_usage"]["total_usage"]),
        memory_bytes=max(int(memory.get("usage", 0)) - _cache_bytes(memory), 0),
        memory_limit_bytes=int(memory.get("limit", 0)),
        pids=int(pids.get("current", 0)),
    )
