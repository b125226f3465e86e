"""Manage the WireGuard device that carries the traffic of encrypted networks.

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

from swarm.model.networks.networks import join_host_port
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import WIREGUARD, Peer
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import CURRENT, Namespace, remove_namespace
from swarm.worker.network.kernel.netlink import Netlink
from swarm.worker.network.kernel.programs import run_program

log = logging.getLogger(__name__)

_PREFIX_LENGTH = 17
_SUBNET = f"{facts.wireguard_address(0)}/{_PREFIX_LENGTH}"
# With keepalives enabled, a recreated device starts a new handshake immediately. Otherwise peers
# would keep using stale sessions for 15 s. WireGuard's manual recommends this interval.
_KEEPALIVE_S = 25
_MTU_MIN = 1280
_CONTROL_SOCKETS = Path("/run/wireguard")


class WireGuard:
    """Manages a router's WireGuard device, created when an encrypted network first needs it."""

    def __init__(self, host: Netlink, router: Netlink, names: RouterNames) -> None:
        self._host, self._router, self._names = host, router, names
        self._in_kernel = router.supports_kind("wireguard")

    def ensure_key(self) -> bytes:
        """Return the node's public key, or b"" if WireGuard is unavailable.

        The private key is stored in /run, so it never reaches the disk but survives agent restarts.
        This lets a restarted agent talk to its peers even if no manager is running.
        """
        if not (shutil.which("wg") and (self._in_kernel or shutil.which("wireguard-go"))):
            return b""
        path = self._names.key_file
        path.parent.mkdir(exist_ok=True)
        path.touch(mode=0o600)
        if not path.read_bytes():
            path.write_bytes(b64encode(X25519PrivateKey.generate().private_bytes_raw()))
        key = X25519PrivateKey.from_private_bytes(b64decode(path.read_bytes()))
        return key.public_key().public_bytes_raw()

    def ensure_device(self, node_number: int, port: int, mtu: int) -> None:
        """Create and configure the WireGuard device, with its UDP socket in the host namespace."""
        # If the WireGuard device disappears, this route stops traffic from leaving unencrypted.
        self._router.request("route", "replace", dst=_SUBNET, type="unreachable", priority=1000)
        if not self._router.find_index(WIREGUARD):
            self._create_device()
        if self._run_wg("show", "listen-port").strip() != str(port):
            # Ubuntu's AppArmor profile lets wg open no file outside /etc/wireguard.
            key = self._names.key_file.read_text()
            self._run_wg("set", "private-key", "/dev/stdin", "listen-port", str(port), stdin=key)
        address = facts.wireguard_address(node_number)
        self._router.add_address(WIREGUARD, f"{address}/{_PREFIX_LENGTH}")
        self._router.set_device(WIREGUARD, mtu=mtu, state="up")

    def read_peers(self) -> Iterator[Peer]:
        if not self._router.find_index(WIREGUARD):
            return
        for line in self._run_wg("show", "dump").splitlines()[1:]:
            key, _, endpoint, allowed, *_ = line.split("\t")
            host, _, port = endpoint.rpartition(":")
            location = (host.strip("[]"), int(port) if host else 0)
            yield Peer(b64decode(key), location, facts.strip_prefix(allowed))

    def add_peer(self, peer: Peer) -> None:
        endpoint = join_host_port(*peer.endpoint)
        key = b64encode(peer.key).decode()
        settings = ("endpoint", endpoint, "allowed-ips", f"{peer.address}/32")
        self._run_wg("set", "peer", key, *settings, "persistent-keepalive", str(_KEEPALIVE_S))

    def remove_peer(self, peer: Peer) -> None:
        if self._router.find_index(WIREGUARD):
            self._run_wg("set", "peer", b64encode(peer.key).decode(), "remove")

    def remove(self) -> None:
        """Delete the device and the key. wireguard-go exits when its device is deleted."""
        self._router.delete_device(WIREGUARD)
        self._host.delete_device(self._names.wireguard_go)
        (_CONTROL_SOCKETS / f"{self._names.wireguard_go}.sock").unlink(missing_ok=True)
        self._names.key_file.unlink(missing_ok=True)

    def _create_device(self) -> None:
        router = self._router.namespace.descriptor
        if self._in_kernel:
            self._host.request("link", "add", kind="wireguard", ifname=WIREGUARD, net_ns_fd=router)
            return
        log.warning(
            "This kernel has no WireGuard, so encrypted networks use wireguard-go. "
            "It needs about 45 times as much CPU time as a network without encryption."
        )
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


def try_wireguard() -> None:
    """Set up a device in a temporary namespace, as a router does. Raise OSError with the reason."""
    names = RouterNames("", f"c{os.getpid()}")
    with ExitStack() as stack:
        stack.callback(remove_namespace, names.namespace)
        host, router = (
            stack.enter_context(closing(Netlink(stack.enter_context(closing(namespace)))))
            for namespace in (Namespace(CURRENT), Namespace.ensure(names.namespace))
        )
        wireguard = WireGuard(host, router, names)
        stack.callback(wireguard.remove)
        if not wireguard.ensure_key():
            raise OSError("it lacks wireguard-tools, or its kernel has no WireGuard")
        with socket.socket(type=socket.SOCK_DGRAM) as free:
            free.bind(("", 0))
            _, port = free.getsockname()
        wireguard.ensure_device(node_number=1, port=port, mtu=_MTU_MIN)
