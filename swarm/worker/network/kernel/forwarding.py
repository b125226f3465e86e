"""Let the machine forward the router's packets, without making it a router for its neighbours.

We never write `net.ipv4.ip_forward`. It stays the way in which the owner, or Docker, says that the
machine is a router. We switch forwarding on for single devices instead, and guard each of them
first. A guarded device forwards only to the nodes' routers.

A guard has two parts. Its routing rule survives a firewall reload. Its nftables rule covers packets
that other routing rules take first, such as those of a VPN. The guards are also the record of what
we switched on, so they last as long as the settings do. All nodes of a machine share them.
"""

from __future__ import annotations

import logging
import re
import socket
from collections.abc import Collection, Mapping
from contextlib import closing
from typing import NamedTuple

from swarm.worker.core.network import facts, rules
from swarm.worker.network.kernel.host import UPLINK_RANGE, is_uplink
from swarm.worker.network.kernel.names import lock_machine
from swarm.worker.network.kernel.netlink import EXISTING, MISSING, Netlink
from swarm.worker.network.kernel.nftables import Table

log = logging.getLogger(__name__)

# Our routing rules come just before the main table's, which has the priority 32766. A guard's
# priority also records whether `ip_forward` was on when we added the guard.
_PRIORITY_IF_HOST = 32_765
_PRIORITY_IF_ROUTER = 32_764
# systemd-networkd deletes unknown routing rules, except those with the kernel's protocol number.
_RTPROT_KERNEL = 2
_FR_ACT_BLACKHOLE = 6
_RULE_TO_ROUTERS = {
    "priority": 32_763,
    "protocol": _RTPROT_KERNEL,
    "dst": str(UPLINK_RANGE.network_address),
    "dst_len": UPLINK_RANGE.prefixlen,
    "table": facts.MAIN_TABLE,
    "suppress_prefixlen": UPLINK_RANGE.prefixlen,  # The default route must not match.
}


class _Guard(NamedTuple):
    device: str
    priority: int


class Forwarding:
    """The forwarding settings of the machine's devices, and their guards."""

    def __init__(self, host: Netlink) -> None:
        self._host = host
        self._table = Table(host.namespace, rules.GUARD_TABLE)
        # An index still finds its device after a rename.
        self._guarded_indexes: set[int] = set()
        self._addressed_indexes: set[int] = set()

    def close(self) -> None:
        self._table.close()

    def restore(self) -> list[str]:
        """Switch forwarding on for each device with an IPv4 address. Return what was wrong."""
        with lock_machine():
            is_router = self._is_router()
            devices = self._host.list_devices()
            indexes = {
                e.device_index for e in self._host.list_addresses() if e.address.version == 4
            }
            addressed = {devices[index] for index in indexes & devices.keys()} - {"lo"}
            off = {device for device in addressed if not self._is_forwarding(device)}
            found = self._list_guards()
            guarded = self._keep_guards(found, devices, is_router=is_router) & set(devices.values())
            lost = guarded - {guard.device for guard in found}
            guarded |= {device for device in off if not is_uplink(device)}
            repairs = self._set_guards(found, guarded, is_router=is_router)
            self._host.namespace.set_sysctls(dict.fromkeys(map(_name_sysctl, off), 1))
        if is_router and self._guarded_indexes and not guarded:
            log.warning("Another program has switched ip_forward on, so swarm no longer limits it.")
        self._guarded_indexes = {index for index, name in devices.items() if name in guarded}
        repairs += [f"the routing rule for {device}" for device in sorted(lost)]
        # Setting up a new device, such as a VPN's, isn't a repair.
        known = {devices.get(index) for index in self._addressed_indexes}
        self._addressed_indexes = indexes
        return repairs + [f"forwarding on {device}" for device in sorted(off & known)]

    def revoke(self) -> None:
        """Undo `restore`, unless another node's router is still connected to the machine."""
        with lock_machine():
            devices = self._host.list_devices()
            if any(map(is_uplink, devices.values())):
                return
            found, is_router = self._list_guards(), self._is_router()
            guarded = self._keep_guards(found, devices, is_router=is_router)
            self._host.namespace.set_sysctls(dict.fromkeys(map(_name_sysctl, guarded), 0))
            self._set_guards(found, (), is_router=is_router)

    def _is_router(self) -> bool:
        return bool(self._host.namespace.read_sysctl("ipv4/ip_forward"))

    def _is_forwarding(self, device: str) -> bool:
        return self._host.namespace.read_sysctl(_name_sysctl(device)) != 0

    def _list_guards(self) -> set[_Guard]:
        return {
            _Guard(rule.get("FRA_IIFNAME"), rule.get("FRA_PRIORITY"))
            for rule in self._host.dump("rule", family=socket.AF_INET)
            if rule.get("FRA_PRIORITY") in (_PRIORITY_IF_HOST, _PRIORITY_IF_ROUTER)
            and (rule["action"], rule.get("FRA_PROTOCOL")) == (_FR_ACT_BLACKHOLE, _RTPROT_KERNEL)
        }

    def _keep_guards(
        self, found: set[_Guard], devices: Mapping[int, str], *, is_router: bool
    ) -> set[str]:
        """Return the devices that must stay guarded."""
        if is_router:
            # If `ip_forward` was switched on after we added a guard, that device should forward.
            return {guard.device for guard in found if guard.priority == _PRIORITY_IF_ROUTER}
        # Another program may have deleted one or both parts of a guard.
        in_table = re.findall(r'iifname "(.+?)"', self._table.list_rules())
        known = (devices[index] for index in self._guarded_indexes & devices.keys())
        return {*in_table, *known, *(guard.device for guard in found)}

    def _set_guards(
        self, found: set[_Guard], devices: Collection[str], *, is_router: bool
    ) -> list[str]:
        """Guard exactly these devices. Return the shared parts that had to be added again."""
        repairs: list[str] = []
        priority = _PRIORITY_IF_ROUTER if is_router else _PRIORITY_IF_HOST
        wanted = {_Guard(device, priority) for device in devices}
        if wanted:
            self._table.ensure_rules(rules.format_guard_rules(devices), repairs)
            if self._host.request("rule", "add", ignore=EXISTING, **_RULE_TO_ROUTERS) and found:
                repairs.append("the routing rule for the router")
        for guard in wanted - found:
            self._host.request("rule", "add", ignore=EXISTING, **_describe_guard(guard))
        for guard in found - wanted:
            self._host.request("rule", "del", ignore=MISSING, **_describe_guard(guard))
        if not wanted and (found or self._table.list_rules()):
            self._host.request("rule", "del", ignore=MISSING, **_RULE_TO_ROUTERS)
            self._table.delete()
        return repairs


def revoke_forwarding(host: Netlink) -> None:
    """Switch off the forwarding that we switched on, if the machine's last router is gone."""
    with closing(Forwarding(host)) as forwarding:
        forwarding.revoke()


def _name_sysctl(device: str) -> str:
    return f"ipv4/conf/{device}/forwarding"


def _describe_guard(guard: _Guard) -> dict[str, object]:
    return {
        "priority": guard.priority,
        "protocol": _RTPROT_KERNEL,
        "iifname": guard.device,
        "action": _FR_ACT_BLACKHOLE,
    }
