"""Names, defaults and address ranges of networks, shared by managers, agents and clients."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache

from swarm import api
from swarm.model.limits import NETWORKS_MAX

# The built-in networks aren't in the store. Their names double as their IDs. No stored spec names
# "bridge", which stands for the subnet of the tasks without networks.
BRIDGE = "bridge"
HOST = "host"
NONE = "none"
ALIAS = re.compile(r"(?=.{1,253}\Z)[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
PREDEFINED = (BRIDGE, HOST, NONE)

LOCALHOST = "127.0.0.1"
# In an /etc/hosts entry, this placeholder stands for the node's address as seen from the container.
HOST_GATEWAY = "host-gateway"

INGRESS_NAME = "ingress"
INGRESS_SUBNET = "10.255.0.0/16"
# Tasks that aren't attached to any network get an address from this node-local subnet.
LOCAL_SUBNET = "10.213.0.0/16"
# The subnet for each node's internal router addresses. RFC 2544 reserves it for benchmarking.
ROUTER_SUBNET = "198.18.0.0/15"
# A node uses this part of it instead of LOCAL_SUBNET if its machine has a route to LOCAL_SUBNET.
SPARE_LOCAL_SUBNET = "198.18.64.0/18"
# With this driver option, a network's subnet may overlap with the routes of nodes.
OVERLAP_OPTION = "allow-overlap"
# These driver options cause no warning. Every network is what Docker's `encrypted` asks for.
KNOWN_OPTIONS = frozenset({OVERLAP_OPTION, "encrypted"})
# A wider route, such as a VPN's 0.0.0.0/1, is a kind of default route and names no network.
_ROUTE_LENGTH_MIN = 8

DEFAULT_ADDRESS_POOL = "10.0.0.0/8"
DEFAULT_SUBNET_LENGTH = 24
JOIN_PORT = 2377
DEFAULT_DATA_PATH_PORT = 2377
# Each node has a number that determines its IP address in a /17 subnet, so the number must fit in
# 15 bits.
NODE_NUMBER_MAX = 32_767
# A /30 is the smallest subnet that has room for a task.
PREFIX_LENGTH_MAX = 30
# Driver options with this prefix have an effect in Docker. Managers refuse them on a service,
# because ignoring them would mislead users.
DOCKER_OPTION_PREFIX = "com.docker.network."
# A network ignores Docker's options. These ones protect nothing, or ask for what it does anyway.
_HARMLESS_OPTION = re.compile(
    r"(driver\.mtu|driver\.overlay\.vxlanid_list|container_iface_prefix|enable_ipv6|host_ipv6"
    r"|bridge\.(name|default_bridge|trusted_host_interfaces|gateway_mode_ipv6))=.*"
    r"|(enable_ipv4|bridge\.enable_(icc|ip_masquerade))=(1|t|true)"
    r"|bridge\.host_binding_ipv4=(0\.0\.0\.0|::)|bridge\.gateway_mode_ipv4=nat(-unprotected)?",
    re.IGNORECASE,
)
PROTECTIVE_OPTION_REMEDY = (
    "Remove it, and limit traffic with separate or internal networks, or with a port's address."
)
# A node has one of these fallbacks if it should have a router, but couldn't create one.
FAULTY_FALLBACKS = (api.NETWORK_FALLBACK_NONE, api.NETWORK_FALLBACK_DEFAULT_BRIDGE)


def find_protective_option(options: Mapping[str, str]) -> str:
    """Return KEY=VALUE of a network's driver option that must not be ignored, or ""."""
    for option in sorted(f"{key}={value}" for key, value in options.items()):
        setting = option.removeprefix(DOCKER_OPTION_PREFIX)
        if setting != option and not _HARMLESS_OPTION.fullmatch(setting):
            return option
    return ""


def fill_settings(settings: api.NetworkSettings) -> api.NetworkSettings:
    """Return a copy of the cluster's network settings with the defaults filled in."""
    return api.NetworkSettings(
        address_pools=settings.address_pools or [DEFAULT_ADDRESS_POOL],
        subnet_length=settings.subnet_length or DEFAULT_SUBNET_LENGTH,
        data_path_port=settings.data_path_port or DEFAULT_DATA_PATH_PORT,
    )


def has_networks(data_path: api.DataPath) -> bool:
    """Return True if the node supports overlay networks."""
    return bool(data_path.address) and not data_path.lacks


def predefined_networks() -> list[api.Network]:
    return [
        api.Network(
            id=name,
            spec=api.NetworkSpec(annotations=api.Annotations(name=name), bridge=name == BRIDGE),
            subnet=LOCAL_SUBNET if name == BRIDGE else "",
        )
        for name in PREDEFINED
    ]


def predefined_network_of(task: api.TaskSpec) -> str:
    """Return the task's built-in network ("host" or "none"), or "" if it uses neither."""
    return next((n.network_id for n in task.networks if n.network_id in (HOST, NONE)), "")


def addresses_of(task: api.Task) -> list[api.NetworkAddress]:
    """Return the task's addresses on its spec's networks and on those of `network connect`."""
    return [*task.addresses, *(one.address for one in task.connections)]


def can_connect_live(
    task: api.TaskSpec, joined: api.NetworkReference, network: api.Network
) -> bool:
    """Return True if running tasks can join a network. Otherwise their spec has to change.

    A fixed address must be reserved, and the first network with a way out needs the default route.
    """
    return not (
        network.id in PREDEFINED
        or predefined_network_of(task)
        or joined.fixed_address
        or joined.links
        or (is_internal_only(task) and not network.spec.internal)
    )


def fixed_addresses_of(references: Iterable[api.NetworkReference]) -> list[str]:
    return [reference.fixed_address for reference in references if reference.fixed_address]


def split_link(link: str) -> tuple[str, str]:
    """Return the name and the alias of "name:alias". Without an alias, both are the name."""
    name, _, alias = link.partition(":")
    return name, alias or name


def is_internal_only(task: api.TaskSpec) -> bool:
    """Return True if the task has only internal networks. No other link then leads outside."""
    return bool(task.networks) and all(one.internal for one in task.networks)


def gateway_of(network: api.Network, subnet: str) -> str:
    """Return the network's gateway, or the subnet's first host if the row has none."""
    return network.gateway or str(ipaddress.IPv4Network(subnet, strict=False)[1])


def leads_outside(network: api.Network) -> bool:
    return not (network.spec.internal or network.sealed)


def overlay_networks_of(task: api.TaskSpec) -> list[api.NetworkReference]:
    return [network for network in task.networks if network.network_id not in PREDEFINED]


def ingress_ports(ports: Iterable[api.PortConfig]) -> list[api.PortConfig]:
    """Return the ports that are published on every node."""
    return [port for port in ports if port.publish_mode == api.PUBLISH_MODE_INGRESS]


def parse_host_ip(text: str) -> str:
    """Return the value of `PortConfig.host_ip` for an address such as "127.0.0.1" or "[::1]".

    "0.0.0.0" and "::" mean every address and become "". Raise ValueError if the address is invalid,
    is multicast, or has an IPv6 zone.
    """
    if not text:
        return ""
    try:
        address = ipaddress.ip_address(text.removeprefix("[").removesuffix("]"))
    except ValueError:
        raise ValueError(f"invalid IP address: {text}") from None
    if isinstance(address, ipaddress.IPv6Address):
        address = address.ipv4_mapped or address
    if address.is_multicast or "%" in text:
        raise ValueError(f"a port can't be published on the address {text}")
    return "" if address.is_unspecified else str(address)


def format_host_port(host_ip: str, port: int | str) -> str:
    """Format a port and optional host IP, as in "80", "127.0.0.1:80" or "[::1]:80"."""
    return join_host_port(host_ip, port) if host_ip else str(port)


def is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def join_host_port(host: str, port: int | str) -> str:
    """Return HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def partition_host_port(text: str) -> tuple[str, str]:
    """Split HOST, HOST:PORT or [IPv6]:PORT without checking the parts. A missing port is ""."""
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        return host, rest.removeprefix(":")
    host, _, port = text.partition(":")
    return (text, "") if ":" in port else (host, port)


def addresses_overlap(host_ip: str, other: str) -> bool:
    """Return True if two listen addresses overlap. An empty address means all addresses."""
    return not host_ip or not other or host_ip == other


def ip_of(address: api.NetworkAddress) -> str:
    """Return the address without its prefix length, such as "10.0.1.31"."""
    return address.address.partition("/")[0]


def node_port_of(join_port: int) -> int:
    """Return the TCP port on which a manager serves the cluster's nodes and clients."""
    return join_port + 1


def join_address_of(node_address: str) -> str:
    """Return a manager's address for `swarm join`, given the HOST:PORT that nodes use."""
    host, _, port = node_address.rpartition(":")
    return f"{host}:{int(port) - 1}"


def registry_port(join_port: int) -> int:
    """Return the TCP port of a manager's registry. The default, 2381, avoids etcd's 2379-2380."""
    return join_port + 4


def agent_port(join_port: int) -> int:
    """Return the TCP port on which a node's agent serves managers and other nodes."""
    return join_port + 5


@lru_cache(maxsize=4 * NETWORKS_MAX)
def parse_subnet(text: str) -> ipaddress.IPv4Network | None:
    """Return the subnet of a CIDR string such as "10.0.1.31/24", or None if it isn't valid IPv4."""
    try:
        return ipaddress.IPv4Network(text, strict=False)
    except ValueError:
        return None


@lru_cache(maxsize=4 * NETWORKS_MAX)
def span_of(text: str) -> tuple[int, int] | None:
    """Return a subnet's first and last address as numbers, or None if it isn't valid IPv4."""
    subnet = parse_subnet(text)
    return (int(subnet[0]), int(subnet[-1])) if subnet is not None else None


def parse_route(text: str) -> ipaddress.IPv4Network | None:
    """Return a route's destination, or None if it is invalid or stands for the whole internet."""
    route = parse_subnet(text)
    return route if route is not None and route.prefixlen >= _ROUTE_LENGTH_MIN else None


def find_overlap(subnet: str, routes: Iterable[str]) -> ipaddress.IPv4Network | None:
    """Return the first of a machine's routes that overlaps with the subnet, or None."""
    parsed = parse_subnet(subnet)
    found = filter(None, map(parse_route, routes))
    return next((route for route in found if parsed and route.overlaps(parsed)), None)


def describe_overlaps(networks: Iterable[api.Network], routes: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each network that hides one of a node's routes without permission."""
    for network in networks if routes else ():
        route = find_overlap(network.subnet, routes)
        if route is not None and OVERLAP_OPTION not in network.spec.options:
            remedy = (
                "Replace it with `swarmctl network create --ingress ingress`."
                if network.spec.ingress
                else "Remove the network and create it again with another subnet, or with none."
            )
            yield (
                f"The subnet {network.subnet} of network {network.spec.annotations.name} overlaps "
                f"with this node's route to {route}. Its tasks can't reach the hosts that have "
                f"the same addresses. {remedy}"
            )


def is_host_address(ip: str, subnet: ipaddress.IPv4Network) -> bool:
    """Return True if `ip` is an address of the subnet other than its first and its last."""
    try:
        return subnet[0] < ipaddress.IPv4Address(ip) < subnet[-1]
    except ValueError:
        return False
