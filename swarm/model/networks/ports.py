"""Parse and format ranges of published ports. A spec lists each port of a range by itself."""

from __future__ import annotations

import re
from collections.abc import Iterable
from ipaddress import ip_address

from swarm import api
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.limits import PORT_MAX, PORTS_PER_SERVICE_MAX
from swarm.model.messages import copy_with
from swarm.model.networks import proxy
from swarm.model.networks.networks import format_host_port, parse_host_ip

EVERY_IPV4_ADDRESS = "0.0.0.0"  # noqa: S104 - it only names the address
# `merge_duplicates` joins this with a port for IPv4. Managers refuse it if it is left over.
EVERY_IPV6_ADDRESS = "::"
_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


def parse_port_range(text: str) -> range:
    """Return the ports of a text such as "80" or "8000-8010", or no ports if it is invalid."""
    match = _RANGE.fullmatch(text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (1, 0)
    return range(first, last + 1) if last <= PORT_MAX else range(0)


def check_port_count(ranges: Iterable[tuple[str, int]]) -> None:
    """Raise ValueError if a service has too many ports. Pass each range's address and length."""
    # A port that is listed for both IPv4 and IPv6 is published once.
    count_by_is_ipv6 = {False: 0, True: 0}
    for address, length in ranges:
        count_by_is_ipv6[address == EVERY_IPV6_ADDRESS] += length
    if max(count_by_is_ipv6.values()) > PORTS_PER_SERVICE_MAX:
        raise ValueError(
            f"more than {PORTS_PER_SERVICE_MAX} ports. Publish fewer, or use the network host."
        )


def set_address(port: api.PortConfig, text: str) -> None:
    """Publish the port on the address that a user has written. Raise ValueError if it's invalid."""
    port.host_ip, port.ipv4_only = parse_host_ip(text), text == EVERY_IPV4_ADDRESS
    if ":" in text and not port.host_ip:
        port.host_ip = EVERY_IPV6_ADDRESS


def address_of(port: api.PortConfig) -> str:
    """Return the port's address as a user writes it, or "" for every address."""
    return port.host_ip or (EVERY_IPV4_ADDRESS if port.ipv4_only else "")


def merge_duplicates(ports: Iterable[api.PortConfig]) -> list[api.PortConfig]:
    """Return copies of the ports, with each published port only once.

    Users often list a port for both 0.0.0.0 and [::], and then it is open for IPv6. Ports whose
    number the cluster chooses have no other duplicates.
    """
    merged: list[api.PortConfig] = []
    first_by_key: dict[bytes, api.PortConfig] = {}
    for port in sorted(ports, key=lambda port: port.host_ip == EVERY_IPV6_ADDRESS):
        is_ipv6 = port.host_ip == EVERY_IPV6_ADDRESS
        host_ip = "" if is_ipv6 else port.host_ip
        key = copy_with(port, host_ip=host_ip, ipv4_only=False).SerializeToString()
        if key in first_by_key and (port.published_port or is_ipv6):
            first_by_key[key].ipv4_only &= port.ipv4_only
        else:
            first_by_key[key] = copy_with(port)
            merged.append(first_by_key[key])
    return merged


def format_port_range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def format_ports(ports: Iterable[api.PortConfig], every_address: str = "*") -> list[str]:
    """Format ports for a table, such as ["*:8081-8083->81-83/tcp", "*:53->53/udp"]."""
    texts: list[str] = []
    for port, published, target in group_ports(ports):
        source = format_host_port(address_of(port) or every_address, published)
        texts.append(f"{source}->{target}/{PROTOCOL.name_of(port.protocol)}")
    return texts


def list_open_ports(ports: Iterable[api.PortConfig]) -> list[str]:
    """Name the ports that are published on all addresses or on a public one.

    An example is ["6379", "8000-8010", "53/udp"]. Pass a service's ports, not those of its spec,
    to get the numbers that the cluster has chosen.
    """
    public = (port for port in ports if not port.host_ip or ip_address(port.host_ip).is_global)
    names: list[str] = []
    for port, published, target in group_ports(public):
        name = published if port.published_port else f"a random port for {target}"
        names.append(f"{name}/udp" if port.protocol == api.PROTOCOL_UDP else name)
    return list(dict.fromkeys(names))


def group_ports(ports: Iterable[api.PortConfig]) -> list[tuple[api.PortConfig, str, str]]:
    """Return the first port of each range, with the range's published ports and target ports."""
    return [
        (
            run[0],
            format_port_range(run[0].published_port, run[-1].published_port),
            format_port_range(run[0].target_port, run[-1].target_port),
        )
        for run in _list_runs(ports)
    ]


def _list_runs(ports: Iterable[api.PortConfig]) -> list[list[api.PortConfig]]:
    """Sort ports into runs of consecutive numbers, whose targets are consecutive or identical."""
    runs: list[list[api.PortConfig]] = []
    for port in sorted(ports, key=lambda port: (_kind_of(port), port.published_port)):
        if runs and _extends_run(runs[-1], port):
            runs[-1].append(port)
        else:
            runs.append([port])
    return runs


def _kind_of(port: api.PortConfig) -> tuple[int, str, int]:
    return port.protocol, address_of(port), port.publish_mode


def _extends_run(run: list[api.PortConfig], port: api.PortConfig) -> bool:
    first, last = run[0], run[-1]
    if _kind_of(port) != _kind_of(last):
        return False
    if port.published_port != last.published_port + 1:
        return False
    step = port.target_port - last.target_port
    if len(run) == 1:
        return step in (0, 1)
    return step == (0 if first.target_port == last.target_port else 1)


def is_server(spec: api.ServiceSpec) -> bool:
    """Return True if clients outside the cluster have an address for the service."""
    return bool(spec.endpoint.ports or spec.domains) or proxy.is_enabled(spec.annotations.labels)
