"""The addresses that a node listens on and advertises.

A manager listens on two neighbouring ports. New nodes join through 2377, and all other traffic uses
mutual TLS on 2378. `swarm.model.networks.networks` derives the ports of the registry and the agent.
"""

import errno
import fcntl
import ipaddress
import socket
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from swarm.model.networks.networks import (
    JOIN_PORT,
    join_host_port,
    node_port_of,
    partition_host_port,
)
from swarm.node.errors import AddressError

METRICS_PORT = 9323  # Docker's port for metrics, which Prometheus' examples expect
LOOPBACK = "127.0.0.1"
# These IPv4 and IPv6 addresses are reserved for documentation. We use them to find the default
# route.
ROUTE_PROBES = "192.0.2.1:9", "[2001:db8::1]:9"


@dataclass(frozen=True, slots=True)
class Addresses:
    listen_host: str
    advertise_host: str
    join_port: int

    @property
    def node_port(self) -> int:
        return node_port_of(self.join_port)

    @property
    def join_address(self) -> str:
        return join_host_port(self.advertise_host, self.join_port)

    @property
    def node_address(self) -> str:
        return join_host_port(self.advertise_host, self.node_port)

    def own_node_address(self) -> str:
        """Return the address at which this machine can reach its own manager."""
        return join_host_port(self.own_host(), self.node_port)

    def own_host(self) -> str:
        """Return the IP address at which this machine can reach its own ports.

        The advertised address may not work locally, because it may be outdated or belong to a NAT
        gateway.
        """
        if not is_unspecified(self.listen_host):
            return self.listen_host
        if is_local_address(self.advertise_host):
            return self.advertise_host
        return "::1" if ":" in self.listen_host else LOOPBACK


def resolve_addresses(listen: str, advertise: str) -> Addresses:
    """Resolve the listen and advertise settings to IP addresses, or raise AddressError.

    Each setting is HOST[:PORT] or the name of a network interface.
    """
    listen_host, listen_port = split_host_port(listen, JOIN_PORT)
    listen_host = resolve_host(listen_host)
    if advertise:
        host, _ = split_host_port(advertise, listen_port)
        advertise_host = resolve_host(host)
    elif is_unspecified(listen_host):
        advertise_host = _outgoing_address(listen_host)
    else:
        advertise_host = listen_host
    if is_unspecified(advertise_host):
        raise AddressError(
            f"Other nodes can't reach the address '{advertise}'. Give this machine's IP "
            "address with --advertise-addr."
        )
    return Addresses(listen_host, advertise_host, listen_port)


def resolve_data_path(text: str) -> str:
    """Resolve the host or interface for overlay traffic to an IP address, or raise AddressError."""
    host, port = split_host_port(text, 0)
    if port:
        raise AddressError(
            f"The data path address '{text}' can't have a port, because all nodes use the same "
            "one. Choose it with `swarmctl init --data-path-port`."
        )
    address = resolve_host(host)
    if is_unspecified(address):
        raise AddressError(
            f"Other nodes can't reach the address '{text}'. Give this machine's IP "
            "address with --data-path-addr."
        )
    return address


def split_host_port(text: str, default_port: int) -> tuple[str, int]:
    """Parse HOST, HOST:PORT or [IPv6]:PORT. Raise AddressError if the text is invalid."""
    host, port = partition_host_port(text)
    try:
        # Validate the host name now, because getaddrinfo() would raise a confusing UnicodeError.
        host.encode("idna")
    except UnicodeError:
        raise AddressError(
            f"address '{text}': '{host}' is neither an IP address nor a valid name"
        ) from None
    if not port:
        return host, default_port
    if not port.isdecimal() or not 0 < int(port) < 65535:
        raise AddressError(f"address '{text}': the port must be a number from 1 to 65534")
    return host, int(port)


def is_unspecified(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def can_listen_on(text: str) -> bool:
    """Return True if the HOST[:PORT] or interface name resolves to a local address."""
    try:
        host, _ = split_host_port(text, JOIN_PORT)
        return is_local_address(resolve_host(host))
    except AddressError:
        return False


def is_local_address(host: str) -> bool:
    """Return True if the IP address currently belongs to this machine."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as error:
        # We are out of file descriptors and can't test the address. Assume that it is still local,
        # since addresses rarely change.
        return error.errno in (errno.EMFILE, errno.ENFILE)
    return True


def resolve_host(host: str) -> str:
    """Return the IP address of a host or interface, or raise AddressError. This call may block."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        pass
    found = interface_address(host)
    if found:
        return found
    try:
        return str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except OSError:
        raise AddressError(
            f"'{host}' is not an IP address, a network interface or a known host name"
        ) from None


def interface_address(name: str) -> str:
    """Return the first IPv4 address of a Linux network interface, or "" if it has none."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            request = struct.pack("256s", name[:15].encode())
            answer = fcntl.ioctl(probe.fileno(), 0x8915, request)  # 0x8915 is SIOCGIFADDR
        return socket.inet_ntoa(answer[20:24])
    except OSError:
        return ""


def address_towards(remotes: Iterable[str]) -> str:
    """Return the source IP address used to reach the first routable host in `remotes`.

    Return "" if there is no route to any of them. The result can differ from the default route's
    address if the nodes share a private network. No packet is sent, but a DNS lookup may block.
    """
    for remote in remotes:
        try:
            host, port = split_host_port(remote, JOIN_PORT)
            family, _, _, _, target = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect(target)
                return str(probe.getsockname()[0])
        except (AddressError, OSError):
            continue
    return ""


def _outgoing_address(listen_host: str) -> str:
    """Return the local address of the default route, or else of the first network interface.

    IPv6 is used only if the node listens on IPv6 and has no IPv4 route.
    """
    found = address_towards(ROUTE_PROBES if ":" in listen_host else ROUTE_PROBES[:1])
    if found:
        return found
    networks = (name for _, name in socket.if_nameindex() if not _is_container_bridge(name))
    own = (interface_address(name) for name in networks)
    return next((host for host in own if host and not host.startswith("127.")), LOOPBACK)


def _is_container_bridge(interface: str) -> bool:
    """Return True if the interface is a Linux bridge with no link to other machines.

    Such a bridge has an address even while the machine's real network is down.
    """
    links = Path("/sys/class/net")
    try:
        ports = [links / port.name for port in (links / interface / "brif").iterdir()]
    except OSError:
        return False
    return not any((port / "device").exists() or any(port.glob("lower_*")) for port in ports)
