"""Reads the output of survey.sh, in which a machine describes itself."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface, ip_interface
from typing import NamedTuple

from swarm.client.errors import SwarmError
from swarm.model.networks.networks import JOIN_PORT, partition_host_port


class Port(NamedTuple):
    protocol: str
    number: int

    def __str__(self) -> str:
        return f"{self.protocol.upper()} port {self.number}"


class Interface(NamedTuple):
    name: str
    address: IPv4Interface | IPv6Interface


@dataclass(frozen=True)
class Survey:
    """What a machine has said about itself."""

    hostname: str
    # Two surveys have the same identity only if they are of the same machine.
    identity: str
    system: str
    is_linux: bool
    # True if a usable Python is installed, or can be.
    has_python: bool
    # The machine's clock is this far ahead of ours.
    clock_lead_s: float
    free_bytes: int
    # A card's own address comes before its floating ones.
    interfaces: tuple[Interface, ...]
    used_ports: frozenset[Port]
    # The installed version, which may not be the one that runs.
    version: str
    # True if the installed programs don't start, for example because their Python is gone.
    is_broken: bool
    is_running: bool
    # These are swarmd's settings, and may be empty.
    listen_addr: str
    advertise_addr: str
    # True if this manager needs the unlock key when it starts.
    has_lock: bool
    # The rest is empty if the machine is in no cluster. The address also needs a running swarmd.
    role: str
    cluster_id: str
    node_id: str
    node_address: str
    # The id of the node whose disk this machine has, if that node has run on other hardware.
    original_id: str = ""

    @property
    def listen_host(self) -> str:
        """The address or interface on which swarmd listens, or "" if it listens on all."""
        host = partition_host_port(self.listen_addr)[0]
        return "" if host in ("0.0.0.0", "::") else host  # noqa: S104

    @property
    def join_port(self) -> int:
        port = partition_host_port(self.listen_addr)[1]
        return int(port) if port.isdecimal() else JOIN_PORT


def parse_survey(lines: Iterable[str], now_s: float) -> Survey:
    """Read a survey that has ended at the Unix time `now_s`. Raise SwarmError if it is damaged."""
    values = defaultdict[str, list[str]](list)
    for line in lines:
        key, _, value = line.partition("=")
        values[key].append(value.strip())
    text = defaultdict(str, {key: found[-1] for key, found in values.items()})
    try:
        routes = dict(map(_parse_route, values["route"]))
        addresses = sorted(values["address"], key=_may_float)
        return Survey(
            hostname=text["hostname"],
            identity=text["identity"],
            system=text["system"] or text["kernel"],
            is_linux=text["kernel"] == "Linux",
            has_python=bool(text["python"]),
            clock_lead_s=int(text["time"]) - now_s,
            free_bytes=min(map(int, values["free_kib"]), default=0) << 10,
            interfaces=tuple(_parse_interface(one, routes) for one in addresses),
            used_ports=frozenset(
                Port(protocol, int(socket.rpartition(":")[2], 16))
                for protocol in ("tcp", "udp")
                for socket in values[protocol]
            ),
            version=text["version"],
            is_broken=bool(text["broken"]),
            is_running=bool(text["running"]),
            listen_addr=text["listen_addr"],
            advertise_addr=text["advertise_addr"],
            has_lock=bool(text["lock"]),
            role=text["role"],
            cluster_id=text["cluster_id"],
            node_id=text["node_id"],
            node_address=text["node_address"],
            original_id=text["original_id"],
        )
    except (ValueError, OverflowError) as error:
        raise SwarmError(f"Can't read the machine's description: {error}") from None


def _parse_route(text: str) -> tuple[IPv4Network, str]:
    """Return the subnet and the interface of a route. /proc/net/route is little-endian."""
    name, *numbers = text.split()
    destination, mask = (IPv4Address(bytes.fromhex(number)[::-1]) for number in numbers)
    return IPv4Network(f"{destination}/{mask}"), name


def _may_float(text: str) -> bool:
    """Return True for a /32 that doesn't come from DHCP. It may move to another machine."""
    return "/32 " in text and not text.endswith(" dynamic")


def _parse_interface(text: str, name_by_subnet: dict[IPv4Network, str]) -> Interface:
    written, _, name = text.removesuffix(" dynamic").partition(" ")
    address = ip_interface(written)
    subnets = [subnet for subnet in name_by_subnet if address.ip in subnet]
    if address.network.num_addresses > 1 or not subnets:
        return Interface(name, address)
    # Some clouds give a machine a /32, and a route to the rest of its private network.
    subnet = min(subnets, key=lambda one: one.num_addresses)
    return Interface(name or name_by_subnet[subnet], IPv4Interface((address.ip, subnet.prefixlen)))
