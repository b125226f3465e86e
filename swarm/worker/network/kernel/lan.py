"""A Linux bridge that connects the routers of nodes running on the same host.

These nodes can't all have the cluster's UDP port, and their packets cross no cable.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing, contextmanager

from swarm.worker.core.network import facts
from swarm.worker.network.kernel.names import RouterNames, lock_machine
from swarm.worker.network.kernel.namespace import Namespace, namespace_exists, remove_namespace
from swarm.worker.network.kernel.netlink import EXISTING, Netlink

_BRIDGE = "lan"
_SYSCTLS = {"bridge/bridge-nf-call-iptables": 0, "ipv6/conf/default/disable_ipv6": 1}


def join_lan(router: Netlink, names: RouterNames, mac: str, mtu: int) -> None:
    """Connect a router to the bridge shared by nodes on this host, creating it if needed."""
    with _open_lan(names) as lan:
        lan.namespace.set_sysctls(_SYSCTLS)
        lan.request("link", "add", ifname=_BRIDGE, kind="bridge", ignore=EXISTING)
        lan.set_device(_BRIDGE, state="up")
        if not (lan.find_index(names.lan_port) and router.find_index(facts.LAN)):
            # Delete any stale veth pair that still points to an old namespace.
            lan.delete_device(names.lan_port)
            router.delete_device(facts.LAN)
            peer = {"ifname": facts.LAN, "address": mac, "net_ns_fd": router.namespace.descriptor}
            lan.request("link", "add", ifname=names.lan_port, kind="veth", peer=peer)
        lan.set_device(names.lan_port, master=lan.index_of(_BRIDGE), mtu=mtu, state="up")
    router.set_device(facts.LAN, mtu=mtu, state="up")


def leave_lan(names: RouterNames) -> None:
    """Disconnect a router from the shared bridge, and delete the bridge if it is now unused."""
    if not namespace_exists(names.lan_namespace):
        return
    with _open_lan(names) as lan:
        lan.delete_device(names.lan_port)
        if not any(device.get("IFLA_MASTER") for device in lan.dump("link")):
            remove_namespace(names.lan_namespace)


@contextmanager
def _open_lan(names: RouterNames) -> Generator[Netlink]:
    """Open the bridge's namespace under a lock, so that no other agent creates or removes it."""
    with (
        lock_machine(),
        closing(Namespace.ensure(names.lan_namespace)) as namespace,
        closing(Netlink(namespace)) as lan,
    ):
        yield lan
