"""The devices through which a router reaches the routers of other nodes."""

from __future__ import annotations

from dataclasses import dataclass

from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import LAN, VXLAN
from swarm.worker.core.network.rules import VXLAN_PORT
from swarm.worker.network.kernel.lan import join_lan
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.netlink import EXISTING, Netlink
from swarm.worker.network.kernel.wireguard import WireGuard

TUNNELS = (LAN, VXLAN)


@dataclass(frozen=True)
class Tunnels:
    """Creates the tunnel devices that connect this node's router to other nodes.

    VXLAN's socket is in the router's namespace, so its packets can leave only through WireGuard.
    """

    router: Netlink
    wireguard: WireGuard
    names: RouterNames
    underlay_mtu: int
    number: int
    port: int

    def ensure_device(self, device: str) -> None:
        """Ensure that a tunnel device exists, recreating it if the node's number has changed."""
        mac = facts.node_mac(self.number)
        if self.router.find_index(device) and self.router.read_device(device).get("address") != mac:
            self.router.delete_device(device)
        if device == LAN:
            join_lan(self.router, self.names, mac, self.underlay_mtu)
            return
        mtu = facts.overlay_mtu(self.underlay_mtu)
        self.wireguard.ensure_device(self.number, self.port, mtu + facts.VXLAN_HEADER_BYTES)
        self.router.request(
            "link",
            "add",
            kind="vxlan",
            ifname=VXLAN,
            address=mac,
            vxlan_id=self.number,
            vxlan_learning=0,
            vxlan_port=VXLAN_PORT,
            vxlan_local=facts.wireguard_address(self.number),
            ignore=EXISTING,
        )
        self.router.set_device(VXLAN, mtu=mtu, state="up")
