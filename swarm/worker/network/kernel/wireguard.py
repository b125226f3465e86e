"""Manage the WireGuard device that carries all of a router's traffic to other machines.

The kernel's implementation is used if available, with wireguard-go as the fallback.
"""

from __future__ import annotations

import logging
import os
import shutil
import socket
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from swarm.host.programs import run_program
from swarm.model.networks.networks import join_host_port
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import WIREGUARD, Peer
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import CURRENT, Namespace, remove_namespace
from swarm.worker.network.kernel.netlink import Netlink

log = logging.getLogger(__name__)

_PREFIX_LENGTH = 17
_SUBNET = f"{facts.wireguard_address(0)}/{_PREFIX_LENGTH}"
# With keepalives enabled, a recreated device starts a new handshake immediately. Otherwise peers
# would keep using stale sessions for 15 s. WireGuard's manual recommends this interval.
_KEEPALIVE_S = 25
_MTU_MIN = 1280
_CONTROL_SOCKETS = Path("/run/wireguard")


def check_wireguard(host: Netlink) -> None:
    """Raise OSError if the machine lacks a program that WireGuard needs."""
    if not shutil.which("wg"):
        raise OSError("wireguard-tools is not installed. Install it and restart swarmd")
    if not (host.supports_kind("wireguard") or shutil.which("wireguard-go")):
        raise OSError("the kernel has no WireGuard. Install wireguard-go and restart swarmd")


class WireGuard:
    """Manages a router's WireGuard device, which is created for the first other machine."""

    def __init__(self, host: Netlink, router: Netlink, names: RouterNames, key: bytes) -> None:
        self._host, self._router, self._names, self._key = host, router, names, key
        self._in_kernel = router.supports_kind("wireguard")
        self._endpoint_by_key: dict[bytes, tuple[str, int]] = {}
        self.public_key = X25519PrivateKey.from_private_bytes(key).public_key().public_bytes_raw()

    def ensure_device(self, node_number: int, port: int, mtu: int) -> None:
        """Create and configure the WireGuard device, with its UDP socket in the host namespace."""
        # If the WireGuard device disappears, this route stops traffic from leaving unencrypted.
        self._router.request("route", "replace", dst=_SUBNET, type="unreachable", priority=1000)
        if not self._router.find_index(WIREGUARD):
            self._create_device()
        found = [self._run_wg("show", name).strip() for name in ("public-key", "listen-port")]
        if found != [b64encode(self.public_key).decode(), str(port)]:
            # Ubuntu's AppArmor profile lets wg open no file outside /etc/wireguard.
            key = b64encode(self._key).decode()
            self._run_wg("set", "private-key", "/dev/stdin", "listen-port", str(port), stdin=key)
        address = facts.wireguard_address(node_number)
        self._router.add_address(WIREGUARD, f"{address}/{_PREFIX_LENGTH}")
        self._router.set_device(WIREGUARD, mtu=mtu, state="up")

    def read_peers(self) -> Iterator[Peer]:
        """Yield the device's peers, each with the endpoint that `add_peer` has given it, if any.

        WireGuard replaces that with the source of the peer's packets, which differs behind NAT.
        """
        if not self._router.find_index(WIREGUARD):
            return
        for line in self._run_wg("show", "dump").splitlines()[1:]:
            encoded, _, endpoint, allowed, *_ = line.split("\t")
            key, (host, _, port) = b64decode(encoded), endpoint.rpartition(":")
            found = (host.strip("[]"), int(port) if host else 0)
            yield Peer(key, self._endpoint_by_key.get(key, found), facts.strip_prefix(allowed))

    def add_peer(self, peer: Peer) -> None:
        endpoint = join_host_port(*peer.endpoint)
        key = b64encode(peer.key).decode()
        settings = ("endpoint", endpoint, "allowed-ips", f"{peer.address}/32")
        self._run_wg("set", "peer", key, *settings, "persistent-keepalive", str(_KEEPALIVE_S))
        self._endpoint_by_key[peer.key] = peer.endpoint

    def remove_peer(self, peer: Peer) -> None:
        self._endpoint_by_key.pop(peer.key, None)
        if self._router.find_index(WIREGUARD):
            self._run_wg("set", "peer", b64encode(peer.key).decode(), "remove")

    def _create_device(self) -> None:
        router = self._router.namespace.descriptor
        if self._in_kernel:
            self._host.request("link", "add", kind="wireguard", ifname=WIREGUARD, net_ns_fd=router)
            return
        log.warning("This kernel has no WireGuard, so the node uses the slower wireguard-go.")
        name = self._names.wireguard_go
        if not self._host.find_index(name):
            # With LOG_LEVEL set, the wireguard-go daemon would keep our output pipes open.
            run_program("env", "--unset=LOG_LEVEL", "wireguard-go", name)
        # wireguard-go looks up its device by name at startup, so wait until it is ready before
        # renaming the device.
        self._run_wg("show", "listen-port")
        self._host.set_device(name, net_ns_fd=router, ifname=WIREGUARD)

    def _run_wg(self, verb: str, *arguments: str, stdin: str = "") -> str:
        name = WIREGUARD if self._in_kernel else self._names.wireguard_go
        with self._router.namespace.entered():
            return run_program("wg", verb, name, *arguments, stdin=stdin)


def remove_wireguard(host: Netlink, router: Netlink, names: RouterNames) -> None:
    """Delete a router's device. wireguard-go exits when its device is deleted."""
    router.delete_device(WIREGUARD)
    host.delete_device(names.wireguard_go)
    (_CONTROL_SOCKETS / f"{names.wireguard_go}.sock").unlink(missing_ok=True)


def try_wireguard() -> None:
    """Set up a device in a temporary namespace, as a router does. Raise OSError with the reason."""
    names = RouterNames("", f"c{os.getpid()}")
    with ExitStack() as stack:
        stack.callback(remove_namespace, names.namespace)
        host, router = (
            stack.enter_context(closing(Netlink(stack.enter_context(closing(namespace)))))
            for namespace in (Namespace(CURRENT), Namespace.ensure(names.namespace))
        )
        check_wireguard(host)
        stack.callback(remove_wireguard, host, router, names)
        wireguard = WireGuard(host, router, names, X25519PrivateKey.generate().private_bytes_raw())
        with socket.socket(type=socket.SOCK_DGRAM) as free:
            free.bind(("", 0))
            _, port = free.getsockname()
        wireguard.ensure_device(node_number=1, port=port, mtu=_MTU_MIN)
