"""Host-side network setup, including the veth pair that connects the host to a node's router."""

from __future__ import annotations

import errno
import ipaddress
import os
import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.worker.core.network import facts
from swarm.worker.network.kernel.namespace import SYSCTLS
from swarm.worker.network.kernel.netlink import EXISTING, Netlink

# Each veth pair between the host and a router is assigned a /31 subnet from this range.
UPLINK_RANGE = ipaddress.IPv4Network("198.18.128.0/17")
_ETHERNET_MTU = 1500
_LOOPBACK_INDEX = 1
_RT_SCOPE_LINK = 253
# Raise the size limit of the ARP table, which all network namespaces share. With the default of
# 1,024 entries, a node with many tasks would drop packets.
_ARP_TABLE_LIMITS = {
    "ipv4/neigh/default/gc_thresh2": 16_384,
    "ipv4/neigh/default/gc_thresh3": 32_768,
}


class Underlay(NamedTuple):
    """The address and MTU for a node's overlay traffic."""

    address: str
    mtu: int


class Uplink(NamedTuple):
    """The veth pair that connects the host to a router's network namespace."""

    number: int

    @property
    def device(self) -> str:
        """The name of the host-side interface, such as "swarm0"."""
        return f"{facts.UPLINK_PREFIX}{self.number}"

    @property
    def host_address(self) -> str:
        return str(UPLINK_RANGE[2 * self.number])

    @property
    def router_address(self) -> str:
        return str(UPLINK_RANGE[2 * self.number + 1])

    @property
    def sysctls(self) -> dict[str, int]:
        """The host's kernel settings for its end of the pair."""
        return {f"ipv6/conf/{self.device}/disable_ipv6": 1}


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
        return Underlay(str(address), _ETHERNET_MTU)
    mtu = host.request("link", "get", index=index)[0].get("IFLA_MTU")
    return Underlay(str(address), mtu)


def raise_arp_limits(host: Netlink) -> list[str]:
    """Raise the size limits of the ARP table. Return the names of those that were too low."""
    # The limits are missing or read-only inside a container.
    too_low = {
        name: limit
        for name, limit in _ARP_TABLE_LIMITS.items()
        if os.access(SYSCTLS / name, os.W_OK) and (host.namespace.read_sysctl(name) or 0) < limit
    }
    return host.namespace.set_sysctls(too_low)


def is_uplink(device: str) -> bool:
    """Return True if this device of the host leads to the router of any node."""
    return re.fullmatch(rf"{facts.UPLINK_PREFIX}\d+", device) is not None


def find_uplink(host: Netlink, router: Netlink) -> Uplink | None:
    """Return the veth pair between the host and the router, or None if it doesn't exist."""
    if not router.find_index(facts.UPLINK):
        return None
    name = host.list_devices().get(router.read_device(facts.UPLINK).get("IFLA_LINK"), "")
    return Uplink(int(name.removeprefix(facts.UPLINK_PREFIX))) if is_uplink(name) else None


def ensure_uplink(host: Netlink, router: Netlink, mtu: int, repairs: list[str]) -> Uplink:
    """Ensure that the router has a veth pair to the host and default routes through it.

    If the host's end was missing or wrong, append its description to `repairs`.
    """
    uplink = find_uplink(host, router) or _create_uplink(host, router)
    host.namespace.set_sysctls(uplink.sysctls)
    # Set the MAC explicitly, or udev may change it and leave a stale ARP entry.
    wanted = {"mtu": mtu, "address": facts.task_mac(uplink.host_address)}
    found = host.read_device(uplink.device)
    is_changed = found["state"] != "up" or wanted != {name: found.get(name) for name in wanted}
    if is_changed:
        host.set_device(uplink.device, state="up", **wanted)
    is_changed |= host.add_address(uplink.device, f"{uplink.host_address}/31")
    route = {"dst": f"{uplink.host_address}/31", "oif": found["index"], "scope": _RT_SCOPE_LINK}
    if host.request("route", "add", ignore=EXISTING, **route) or is_changed:
        repairs.append(f"the device {uplink.device}")
    # Accept packets from an outside host that has the same address as one of our gateways.
    router.namespace.set_sysctls({f"ipv4/conf/{facts.UPLINK}/accept_local": 1})
    router.add_address(facts.UPLINK, f"{uplink.router_address}/31")
    router.set_device(facts.UPLINK, mtu=mtu, state="up")
    for table in (facts.MAIN_TABLE, facts.OUTSIDE_TABLE):
        router.request(
            "route", "replace", dst="0.0.0.0/0", gateway=uplink.host_address, table=table
        )
    return uplink


def _create_uplink(host: Netlink, router: Netlink) -> Uplink:
    """Create a veth pair from the host to the router, named swarm0, swarm1 and so on.

    Concurrent agents need no lock, because the kernel rejects duplicate device names.
    """
    router.delete_device(facts.UPLINK)
    taken = {str(each.address.ip) for each in host.list_addresses()}
    for uplink in map(Uplink, range(UPLINK_RANGE.num_addresses // 2)):
        if taken.isdisjoint((uplink.host_address, uplink.router_address)):
            with suppress(FileExistsError):
                host.request(
                    "link",
                    "add",
                    kind="veth",
                    ifname=uplink.device,
                    address=facts.task_mac(uplink.host_address),
                    peer={"ifname": facts.UPLINK, "net_ns_fd": router.namespace.descriptor},
                )
                return uplink
    raise OSError(errno.EADDRINUSE, f"all addresses of {UPLINK_RANGE} are in use")
