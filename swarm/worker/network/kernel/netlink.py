"""The devices and addresses of one network namespace, managed through pyroute2."""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
from collections.abc import Collection, Generator
from contextlib import contextmanager
from typing import Any, NamedTuple

from pyroute2.iproute.linux import IPRoute
from pyroute2.netlink.exceptions import NetlinkDumpInterrupted, NetlinkError

from swarm.worker.network.kernel.namespace import Namespace

# The error codes that the kernel returns when asked to delete an object that doesn't exist.
MISSING = (errno.ENOENT, errno.ESRCH, errno.ENODEV, errno.EADDRNOTAVAIL)
EXISTING = (errno.EEXIST,)


class DeviceAddress(NamedTuple):
    device_index: int
    address: ipaddress.IPv4Interface | ipaddress.IPv6Interface


@contextmanager
def netlink_errors(action: str, ignore: Collection[int] = ()) -> Generator[None]:
    """Convert pyroute2 errors to OSError, and suppress those whose errno is in `ignore`."""
    try:
        yield
    except NetlinkError as error:
        code: int = error.args[0]
        if code not in ignore:
            raise OSError(code, f"{action}: {os.strerror(code)}") from None


class Netlink:
    """An rtnetlink socket in a network namespace. Only the thread that created it may use it."""

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        # pyroute2's own `netns=` forks the process, which is slow and can time out under load.
        with namespace.entered():
            self._socket: Any = IPRoute(groups=0)

    def close(self) -> None:
        self._socket.close()

    @property
    def port_id(self) -> int:
        """The socket's netlink port ID, which identifies our own changes in notifications."""
        return self._socket.asyncore.socket.getsockname()[0]

    def request(
        self, noun: str, verb: str, *, ignore: Collection[int] = (), **arguments: object
    ) -> Any:
        """Send the netlink equivalent of `ip NOUN VERB` and return the response.

        On failure, return None if the errno is in `ignore`. Otherwise raise OSError.
        """
        with netlink_errors(f"{noun} {verb}", ignore):
            return getattr(self._socket, noun)(verb, **arguments)

    def dump(self, noun: str, **arguments: object) -> list[Any]:
        """List kernel objects such as routes or links, like `ip NOUN show`."""
        while True:
            with netlink_errors(f"{noun} show"):
                try:
                    return list(getattr(self._socket, noun)("dump", **arguments))
                except NetlinkDumpInterrupted:
                    continue  # A concurrent change interrupted the netlink dump, so retry.

    def list_devices(self) -> dict[int, str]:
        """Return the names of all network devices, keyed by interface index."""
        with self.namespace.entered():
            return dict(socket.if_nameindex())

    def index_of(self, device: str) -> int:
        """Return the index of a device. Raise OSError if it doesn't exist."""
        if index := self.find_index(device):
            return index
        raise OSError(errno.ENODEV, f"the device {device} doesn't exist")

    def find_index(self, device: str) -> int | None:
        with self.namespace.entered():
            try:
                return socket.if_nametoindex(device)
            except OSError:
                return None

    def read_device(self, device: str) -> Any:
        """Return a device's netlink attributes, such as IFLA_MTU."""
        return self.request("link", "get", index=self.index_of(device))[0]

    def set_device(self, device: str, **settings: Any) -> None:
        self.request("link", "set", index=self.index_of(device), **settings)

    def delete_device(self, device: str) -> None:
        """Delete a device if it exists. Deleting one end of a veth link deletes both."""
        if index := self.find_index(device):
            self.request("link", "del", index=index, ignore=MISSING)

    def supports_kind(self, kind: str) -> bool:
        """Return True if the kernel can create devices of this kind, such as "vxlan"."""
        # Probe with an invalid device name so that nothing is created. The kernel reports a missing
        # driver before it validates the name.
        try:
            self.request("link", "add", ifname="in/valid", kind=kind)
        except OSError as error:
            return error.errno != errno.EOPNOTSUPP
        return True

    def list_addresses(self) -> list[DeviceAddress]:
        return [
            DeviceAddress(
                message["index"],
                ipaddress.ip_interface(
                    f"{message.get('IFA_LOCAL') or message.get('IFA_ADDRESS')}"
                    f"/{message['prefixlen']}"
                ),
            )
            for message in self.dump("addr")
            if message["family"] in (socket.AF_INET, socket.AF_INET6)
        ]

    def add_address(self, device: str, address: str, **settings: object) -> bool:
        """Add an address such as "10.0.1.31/24" to a device. Return False if it already has it."""
        interface = ipaddress.IPv4Interface(address)
        answer = self.request(
            "addr",
            "add",
            index=self.index_of(device),
            address=str(interface.ip),
            prefixlen=interface.network.prefixlen,
            ignore=EXISTING,
            **settings,
        )
        return answer is not None
