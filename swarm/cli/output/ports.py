"""Formats published ports for tables."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.networks import format_host_port


def format_port(port: api.PortConfig) -> str:
    """Format a published port for a table, such as "*:8080->80/tcp"."""
    published = format_host_port(port.host_ip or "*", port.published_port)
    return f"{published}->{port.target_port}/{PROTOCOL.name_of(port.protocol)}"


def display_ports(ports: Iterable[api.PortConfig]) -> str:
    """Format ingress ports, such as "*:8081-8083->81-83/tcp, *:53->53/udp".

    Consecutive published ports collapse into a range if their target ports are consecutive or
    identical.
    """
    ingress = [port for port in ports if port.publish_mode == api.PUBLISH_MODE_INGRESS]
    ingress.sort(key=lambda port: (port.protocol, port.host_ip, port.published_port))
    runs: list[list[api.PortConfig]] = []
    for port in ingress:
        if runs and _extends_run(runs[-1], port):
            runs[-1].append(port)
        else:
            runs.append([port])
    return ", ".join(_format_run(run) for run in runs)


def _extends_run(run: list[api.PortConfig], port: api.PortConfig) -> bool:
    first, last = run[0], run[-1]
    if (port.protocol, port.host_ip) != (last.protocol, last.host_ip):
        return False
    if port.published_port != last.published_port + 1:
        return False
    step = port.target_port - last.target_port
    if len(run) == 1:
        return step in (0, 1)
    return step == (0 if first.target_port == last.target_port else 1)


def _format_run(run: list[api.PortConfig]) -> str:
    published = _format_range(run[0].published_port, run[-1].published_port)
    target = _format_range(run[0].target_port, run[-1].target_port)
    source = format_host_port(run[0].host_ip or "*", published)
    return f"{source}->{target}/{PROTOCOL.name_of(run[0].protocol)}"


def _format_range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"
