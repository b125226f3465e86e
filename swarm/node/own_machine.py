"""Recognises the machine to which a state folder belongs (docs/design/nodes.md)."""

import array
import fcntl
import json
import logging
import socket
import struct
import time
from contextlib import suppress
from pathlib import Path

from swarm.host.disk import write_durably
from swarm.model.nodes.clones import Hardware, is_same_machine, keep_exclusive_ips, merge_hardware
from swarm.node.addresses import interface_address
from swarm.node.config import NodeConfig
from swarm.node.errors import DISK_ERRORS, StateError

log = logging.getLogger(__name__)

# PCs and most virtual machines have the first file. Xen's guests and ARM boards have the others.
_FIRMWARE_IDS = (
    "/sys/class/dmi/id/product_uuid",
    "/sys/hypervisor/uuid",
    "/sys/firmware/devicetree/base/serial-number",
)
# These numbers are from linux/sockios.h and linux/ethtool.h.
_SIOCGIFHWADDR, _SIOCETHTOOL, _ETHTOOL_GDRVINFO, _ETHTOOL_GPERMADDR = 0x8927, 0x8946, 0x03, 0x20
_IFREQ = struct.Struct("16sP16x")
_ADDRESS_BYTES = 6


class OwnMachine:
    """The file machine.json, which names the hardware on which the node has last run."""

    def __init__(self, config: NodeConfig) -> None:
        """Read the file. Raise StateError if it is damaged or unreadable."""
        self._config = config
        self._path = config.state_dir / "machine.json"
        # True if this machine may be a clone, and so must not act as the node.
        self.is_foreign = False
        try:
            saved = json.loads(self._path.read_text() if self._path.exists() else "{}")
            self._hardware = Hardware(
                saved.get("firmware_id", ""),
                tuple(saved.get("cards", ())),
                tuple(saved.get("ips", ())),
            )
            self.resumed_at_ns = int(saved.get("resumed_at_ns", 0))
            self._is_displaced = bool(saved.get("is_displaced"))
        except (OSError, ValueError, TypeError, AttributeError):
            raise StateError(
                f"{self._path} can't be read. Delete it, unless this machine is a clone."
            ) from None

    def owns_node(self, found: Hardware) -> bool:
        """Return True if a machine with this hardware may act as the node."""
        return not self._is_displaced and is_same_machine(self._hardware, found)

    def compare_hardware(self) -> None:
        """Set `is_foreign`. On the same machine, record the cards that were added."""
        found = read_hardware(self._config)
        self.is_foreign = not self.owns_node(found)
        merged = merge_hardware(self._hardware, found)
        if not self.is_foreign and merged != self._hardware:
            self._hardware = merged
            self._try_to_save()

    def record_ips(self, advertised: str) -> None:
        """Record the IP addresses by which this machine is known if its firmware's id changes."""
        ips = keep_exclusive_ips(read_hardware(self._config).ips, advertised)
        # Without an address, DHCP may only be late.
        if ips and not self.is_foreign and ips != self._hardware.ips:
            self._hardware = self._hardware._replace(ips=ips)
            self._try_to_save()

    def adopt_hardware(self) -> None:
        """Make this machine the node's own, and outrank all machines that were before."""
        self._hardware, self._is_displaced = read_hardware(self._config)._replace(ips=()), False
        self.resumed_at_ns = max(time.time_ns(), self.resumed_at_ns + 1)
        self._save()
        self.is_foreign = False

    def mark_displaced(self) -> None:
        self.is_foreign = self._is_displaced = True
        self._try_to_save()

    def _try_to_save(self) -> None:
        try:
            self._save()
        except DISK_ERRORS as error:  # A node must start on a full disk.
            log.warning("Can't write %s: %s", self._path, error)

    def _save(self) -> None:
        content = {
            "firmware_id": self._hardware.firmware_id,
            "cards": self._hardware.card_addresses,
            "ips": self._hardware.ips,
            "resumed_at_ns": self.resumed_at_ns,
            "is_displaced": self._is_displaced,
        }
        write_durably(self._path, json.dumps(content, indent=2).encode() + b"\n", mode=0o600)


def read_hardware(config: NodeConfig) -> Hardware:
    if config.localhost_lock:
        return Hardware()  # The clone of a local cluster can't reach its original.
    if config.hardware_id:
        return Hardware(card_addresses=(config.hardware_id,))
    address_by_card: dict[str, str] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):
                if address := _read_card_address(probe, name):
                    address_by_card[name] = address
    ips = sorted(ip for name in address_by_card if (ip := interface_address(name)))
    return Hardware(_read_firmware_id(), tuple(sorted({*address_by_card.values()})), tuple(ips))


def _read_firmware_id() -> str:
    for path in _FIRMWARE_IDS:
        with suppress(OSError):
            return Path(path).read_text(errors="replace").strip("\0\n").lower()
    return ""


def _read_card_address(probe: socket.socket, name: str) -> str:
    """Return the address with which a network card was made, or "" for other interfaces.

    The address of a bridge or a bond doesn't count, because systemd derives it from files on the
    disk. A container has no card, so its link to its host counts as one.
    """
    answer = _ask_ethtool(probe, name, _ETHTOOL_GPERMADDR, _ADDRESS_BYTES)
    address = answer[8 : 8 + _ADDRESS_BYTES]
    if not any(address) and name.startswith(("eth", "host")):
        driver = _ask_ethtool(probe, name, _ETHTOOL_GDRVINFO)[4:]
        if driver.startswith((b"veth", b"macvlan")):
            answer = fcntl.ioctl(probe, _SIOCGIFHWADDR, _IFREQ.pack(name.encode(), 0))
            address = answer[18 : 18 + _ADDRESS_BYTES]
    return address.hex(":") if any(address) else ""


def _ask_ethtool(probe: socket.socket, name: str, command: int, size: int = 0) -> bytes:
    buffer = array.array("B", struct.pack("II248x", command, size))
    fcntl.ioctl(probe, _SIOCETHTOOL, _IFREQ.pack(name.encode(), buffer.buffer_info()[0]))
    return buffer.tobytes()
