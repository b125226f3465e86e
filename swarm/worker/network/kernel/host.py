"""Host-side network setup, including the veth pair that connects the host to a node's router."""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.worker.core.network import facts
from swarm.worker.network.kernel.namespace import SYSCTLS
from swarm.worker.network.kernel.netlink import Netlink

# Each veth pair between the host and a router is assigned a /31 subnet from this range.
_UPLINK_RANGE = ipaddress.IPv4Network("198.18.128.0/17")
_UPLINK_PREFIX = "swarm"
_ETHERNET_MTU = 1500
_LOOPBACK_INDEX = 1
# Raise the size limit of the ARP table, which all network namespaces share. With the default of
# 1,024 entries, a node with many tasks would drop packets.
_ARP_TABLE_LIMITS = {"gc_thresh2": 16_384, "gc_thresh3": 32_768}


class Underlay(NamedTuple):
    """The address and MTU for a node's overlay traffic. `is_local` is False behind NAT."""

    address: str
    is_local: bool
    mtu: int


class Uplink(NamedTuple):
    """The veth pair that connects the host to a router's network namespace."""

    number: int

    @property
    def device(self) -> str:
        """The name of the host-side interface, such as "swarm0"."""
        return f"{_UPLINK_PREFIX}{self.number}"

    @property
    def host_address(self) -> str:
        return str(_UPLINK_RANGE[2 * self.number])

    @property
    def router_address(self) -> str:
        return str(_UPLINK_RANGE[2 * self.number + 1])


def identify_machine(host: Netlink) -> str:
    """Return a host ID built from the kernel's boot ID and the host's network namespace."""
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot_id}/{os.fstat(host.namespace.descriptor).st_ino}"


def resolve_host(name: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Resolve a hostname or IP literal to an IP address, preferring IPv4."""
    try:
        results = socket.getaddrinfo(name.strip("[]"), None)
    except socket.gaierror as error:
        raise OSError(f"can't look up {name}: {error.strerror}") from None
    return min((ipaddress.ip_address(result[4][0]) for result in results), key=lambda a: a.version)


def find_underlay(host: Netlink, name: str) -> Underlay:
    """Resolve the address for overlay traffic, and look up the MTU of its interface."""
    address = resolve_host(name)
    owners = [each.device_index for each in host.list_addresses() if each.address.ip == address]
    index = owners[0] if owners else _LOOPBACK_INDEX
    if not owners:
        with suppress(OSError):  # The lookup fails if the host has no route to the address.
            index = host.request("route", "get", dst=str(address))[0].get("RTA_OIF")
    if index == _LOOPBACK_INDEX:
        return Underlay(str(address), bool(owners), _ETHERNET_MTU)
    mtu = host.request("link", "get", index=index)[0].get("IFLA_MTU")
    return Underlay(str(address), bool(owners), mtu)


def prepare_machine(host: Netlink) -> None:
    """Enable IP forwarding and raise the size limit of the ARP table."""
    host.namespace.set_sysctls({"ipv4/ip_forward": 1})
    for name, limit in _ARP_TABLE_LIMITS.items():
        path = SYSCTLS / "ipv4/neigh/default" / name
        with suppress(OSError):  # The ARP table limits can't be changed from inside a container.
            if int(path.read_text()) < limit:
                path.write_text(str(limit))


def find_uplink(host: Netlink, router: Netlink) -> Uplink | None:
    """Return the veth pair between the host and the router, or None if it doesn't exist."""
    if not router.find_index(facts.UPLINK):
        return None
    name = host.list_devices().get(router.read_device(facts.UPLINK).get("IFLA_LINK"), "")
    number = name.removeprefix(_UPLINK_PREFIX)
    return Uplink(int(number)) if number.isdigit() else None


def ensure_uplink(host: Netlink, router: Netlink, mtu: int) -> Uplink:
    """Ensure that the router has a veth pair to the host and a default route through it."""
    uplink = find_uplink(host, router) or _create_uplink(host, router)
    host.namespace.set_sysctls({f"ipv6/conf/{uplink.device}/disable_ipv6": 1})
    for netlink, device, address in (
        (host, uplink.device, uplink.host_address),
        (router, facts.UPLINK, uplink.router_address),
    ):
        netlink.add_address(device, f"{address}/31")
        netlink.set_device(device, mtu=mtu, state="up")
    router.request("route", "replace", dst="0.0.0.0/0", gateway=uplink.host_address)
    return uplink


def _create_uplink(host: Netlink, router: Netlink) -> Uplink:
    """Create a veth pair from the host to the router, named swarm0, swarm1 and so on.

    Concurrent agents need no lock, because the kernel rejects duplicate device names.
    """
    router.delete_device(facts.UPLINK)
    taken = {str(each.address.ip) for each in host.list_addresses()}
    for uplink in map(Uplink, range(_UPLINK_RANGE.num_addresses // 2)):
        if taken.isdisjoint((uplink.host_address, uplink.router_address)):
            with suppress(FileExistsError):
                host.request(
                    "link",
                    "add",
                    kind="veth",
                    ifname=uplink.device,
                    # Set the MAC explicitly, or udev may change it and leave a stale ARP entry.
                    address=facts.task_mac(uplink.host_address),
                    peer={"ifname": facts.UPLINK, "net_ns_fd": router.namespace.descriptor},
                )
                return uplink
    raise OSError(errno.EADDRINUSE, f"all addresses of {_UPLINK_RANGE} are in use")
