"""The devices through which a router reaches the routers of other nodes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from swarm import api
from swarm.model.networks.networks import wireguard_port
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import ENCRYPTED_VXLAN, LAN, VXLAN
from swarm.worker.core.network.rules import ENCRYPTED_VXLAN_PORT
from swarm.worker.network.kernel.host import Underlay
from swarm.worker.network.kernel.lan import join_lan
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.netlink import Netlink
from swarm.worker.network.kernel.wireguard import WireGuard

TUNNELS = (VXLAN, LAN, ENCRYPTED_VXLAN)


@dataclass(frozen=True)
class Tunnels:
    """Creates the tunnel devices that connect this node's router to other nodes.

    `guard_port` is called before the VXLAN port opens, and must block hosts outside the cluster.
    """

    host: Netlink
    router: Netlink
    wireguard: WireGuard
    names: RouterNames
    underlay: Underlay
    number: int
    port: int
    guard_port: Callable[[], object]

    def ensure_device(self, device: str) -> None:
        """Ensure that a tunnel device exists, recreating it if its settings have changed."""
        mac = facts.node_mac(self.number)
        if self.router.find_index(device) and self.router.read_device(device).get("address") != mac:
            self.router.delete_device(device)
        if device == LAN:
            join_lan(self.router, self.names, mac, self.underlay.mtu)
        elif device == VXLAN:
            self._ensure_plain_vxlan()
        else:
            self._ensure_encrypted_vxlan()

    def _ensure_plain_vxlan(self) -> None:
        # Send from our advertised address, because other nodes drop VXLAN from unknown sources.
        source = self.underlay.address if self.underlay.is_local else None
        if ":" in self.underlay.address:
            self._ensure_vxlan(self.host, VXLAN, vxlan_port=self.port, vxlan_local6=source or "::")
        else:
            self._ensure_vxlan(self.host, VXLAN, vxlan_port=self.port, vxlan_local=source)
        self.guard_port()
        try:
            self.router.set_device(VXLAN, mtu=self._compute_mtu(encrypted=False), state="up")
        except OSError:
            # Another program may own the VXLAN port, so remove our firewall rule for that port.
            self.router.delete_device(VXLAN)
            self.guard_port()
            raise

    def _ensure_encrypted_vxlan(self) -> None:
        mtu = self._compute_mtu(encrypted=True)
        self.wireguard.ensure_device(
            self.number, wireguard_port(self.port), mtu + facts.VXLAN_HEADER_BYTES
        )
        self._ensure_vxlan(
            self.router,
            ENCRYPTED_VXLAN,
            vxlan_port=ENCRYPTED_VXLAN_PORT,
            vxlan_local=facts.wireguard_address(self.number),
        )
        self.router.set_device(ENCRYPTED_VXLAN, mtu=mtu, state="up")

    def _ensure_vxlan(self, creator: Netlink, device: str, **settings: Any) -> None:
        """Ensure that the router has a VXLAN device whose socket is in `creator`'s namespace."""
        if self.router.find_index(device):
            # The kernel omits an address that is set to "::", so it reads back as None.
            wanted = {name: None if value == "::" else value for name, value in settings.items()}
            if wanted == {name: read_vxlan_setting(self.router, device, name) for name in wanted}:
                return
            self.router.delete_device(device)
        creator.request(
            "link",
            "add",
            kind="vxlan",
            ifname=device,
            net_ns_fd=self.router.namespace.descriptor,
            address=facts.node_mac(self.number),
            vxlan_id=self.number,
            vxlan_learning=0,
            **{name: value for name, value in settings.items() if value is not None},
        )

    def _compute_mtu(self, *, encrypted: bool) -> int:
        path = api.DataPath(address=self.underlay.address, mtu=self.underlay.mtu)
        return facts.overlay_mtu(path, encrypted=encrypted)


def read_vxlan_setting(router: Netlink, device: str, name: str) -> str | int | None:
    """Return a setting such as "vxlan_port", or None if the device or the setting is missing."""
    if not router.find_index(device):
        return None
    path = ("IFLA_LINKINFO", "IFLA_INFO_DATA", f"IFLA_{name.upper()}")
    return router.read_device(device).get(path)
