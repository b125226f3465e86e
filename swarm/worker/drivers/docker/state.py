"""Parses Docker's inspect and stats responses."""

from __future__ import annotations

from collections import Counter
from typing import Any

from swarm.model.networks.networks import HOST
from swarm.worker.drivers.docker.container_config import ADDRESS_LABEL, PORTS_LABEL
from swarm.worker.drivers.docker.logs import unix_ns
from swarm.worker.drivers.monitored.healthcheck import DEFAULT_RETRIES
from swarm.worker.runtime.driver import (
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
    Traffic,
)

OUTPUT_CHARACTERS_MAX = 4096
# Podman reports "stopping" while it waits for a container to exit. Docker has no such state.
RUNNING = ("running", "paused", "restarting", "stopping")


def parse_started(shown: dict[str, Any], hosts: str) -> Started:
    """Describe a started container. `hosts` is the text of its /etc/hosts."""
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
        hostname_address=_find_hostname_address(shown, hosts),
    )


def _find_hostname_address(shown: dict[str, Any], hosts: str) -> str:
    """Docker writes a line for each network, in a random order. Programs use the first one."""
    networks: dict[str, dict[str, Any]] = shown["NetworkSettings"].get("Networks") or {}
    own = {net.get("IPAddress") for net in networks.values()}
    entries = filter(None, map(str.split, hosts.splitlines()))
    hostname = shown["Config"].get("Hostname")
    return next((ip for ip, *names in entries if hostname in names and ip in own), "")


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


def is_unhealthy_from_pause(shown: dict[str, Any], previous: HealthStatus | None) -> bool:
    """Return True if Docker calls the container unhealthy, although its checks don't justify that.

    Docker does this from a pause until the next check passes, and forgets the start period.
    """
    health = parse_health(shown)
    if health.status is not HealthStatus.UNHEALTHY:
        return False
    check: dict[str, Any] = shown["Config"].get("Healthcheck") or {}
    if health.failing_streak < (check.get("Retries") or DEFAULT_RETRIES):
        return True
    checked_ns = max(map(unix_ns, parse_check_results(shown)), default=0)
    age_ns = checked_ns - unix_ns(shown["State"]["StartedAt"])
    return previous is HealthStatus.STARTING and age_ns < check.get("StartPeriod", 0)


def health_after_extra_check(shown: dict[str, Any], passed_at_ns: int) -> Health:
    """Return the health of a container that has passed an extra check, unknown to Docker.

    That success has ended the start period, so later failures count although Docker ignores them.
    """
    check: dict[str, Any] = shown["Config"].get("Healthcheck") or {}
    failures = sum(unix_ns(start) > passed_at_ns for start in parse_check_results(shown))
    is_unhealthy = failures >= (check.get("Retries") or DEFAULT_RETRIES)
    return Health(HealthStatus.UNHEALTHY if is_unhealthy else HealthStatus.HEALTHY, failures)


def health_before_pause(shown: dict[str, Any]) -> HealthStatus:
    has_passed = 0 in parse_check_results(shown).values()
    return HealthStatus.HEALTHY if has_passed else HealthStatus.STARTING


def parse_check_results(shown: dict[str, Any]) -> dict[str, int]:
    """Return the exit codes of the container's latest health checks, by their start time."""
    state: dict[str, Any] = shown["State"].get("Health") or {}
    checks: list[dict[str, Any]] = state.get("Log") or []
    return {str(check.get("Start")): int(check.get("ExitCode", 0)) for check in checks}


def parse_stats(measured: dict[str, Any]) -> Stats | None:
    """Return the usage that Docker reports for cgroup v1 or v2, or None if nothing runs."""
    memory: dict[str, Any] = measured.get("memory_stats") or {}
    pids: dict[str, int] = measured.get("pids_stats") or {}
    if not memory.get("usage") and not pids.get("current"):
        return None
    details = Counter[str](memory.get("stats"))
    cpu: dict[str, Any] = measured["cpu_stats"]
    disk: dict[str, Any] = measured.get("blkio_stats") or {}
    disk_bytes = _sum_by_operation(disk.get("io_service_bytes_recursive") or [])
    disk_requests = _sum_by_operation(disk.get("io_serviced_recursive") or [])
    usage = int(memory.get("usage", 0))
    return Stats(
        cpu_total_ns=int(cpu["cpu_usage"]["total_usage"]),
        cpu_throttled_ns=Counter[str](cpu.get("throttling_data"))["throttled_time"],
        memory_bytes=max(usage - (details["total_inactive_file"] or details["inactive_file"]), 0),
        memory_with_cache_bytes=usage,
        memory_limit_bytes=int(memory.get("limit", 0)),
        rss_bytes=details["total_rss"] or details["anon"],
        cache_bytes=details["total_cache"] or details["file"],
        pids=pids.get("current", 0),
        disk_read_bytes=disk_bytes["read"],
        disk_written_bytes=disk_bytes["write"],
        disk_reads=disk_requests.get("read"),
        disk_writes=disk_requests.get("write"),
        traffic=_parse_traffic(measured.get("networks") or {}),
    )


def _sum_by_operation(entries: list[dict[str, Any]]) -> Counter[str]:
    total = Counter[str]()
    for entry in entries:
        total[entry["op"].lower()] += entry["value"]
    return total


def _parse_traffic(interfaces: dict[str, dict[str, Any]]) -> Traffic | None:
    def total(name: str) -> int:
        return sum(interface.get(name, 0) for interface in interfaces.values())

    if not interfaces:
        return None
    return Traffic(total("rx_bytes"), total("tx_bytes"), total("rx_dropped"), total("tx_dropped"))
