"""Validate the overlay network settings, such as the address and MTU, that each node reports.

Other nodes put these values into their firewall rules and routes. The store keeps them as they were
reported, so they are validated on every read.
"""

import re
from functools import lru_cache
from ipaddress import IPv6Address, ip_address

from swarm import api
from swarm.manager.core.store import View
from swarm.model.limits import PORT_MAX
from swarm.model.networks.networks import NODE_NUMBER_MAX, fill_settings

# The minimum MTU is the 576 bytes that IPv4 requires plus 130 for VXLAN, WireGuard and IPv6.
_MTU_MIN = 706
# The maximum accepted MTU is that of the Linux loopback device.
_MTU_MAX = 65_536
_WIREGUARD_KEY_BYTES = 32
_MACHINE = re.compile(r"[A-Za-z0-9:/_.-]{0,128}")


def why_no_networks(node: api.Node) -> str:
    """Return why the node can't connect tasks to overlay networks, or "" if it can."""
    path = node.description.data_path
    if path.lacks or not path.address:
        return path.lacks or "its swarmd reports no data path"
    if field := _invalid_field(path):
        return f"its data path has an invalid {field}"
    return "" if node.number else "all node numbers were taken when it joined"


def data_path_port(view: View) -> int:
    """Return the UDP port on which all of the cluster's nodes receive WireGuard's packets."""
    return fill_settings((view.cluster() or api.Cluster()).network).data_path_port


def describe_peer(node: api.Node, view: View) -> api.PeerNode | None:
    """Return the information that other nodes need to send overlay traffic to this node.

    Return None if the node has no number or hasn't reported its network settings. The
    `data_path` field is left unset if the node doesn't support overlay networks.
    """
    if not node.number or not node.description.HasField("data_path"):
        return None
    hostname = re.sub(r"[^\w.-]", "_", node.description.hostname)
    peer = api.PeerNode(node_id=node.id, number=node.number, hostname=hostname)
    if _is_unicast(node.status.address):
        peer.address = node.status.address
    if not why_no_networks(node):
        peer.data_path.CopyFrom(node.description.data_path)
        # Use the cluster's port, because a newly started agent reports port 0.
        peer.data_path.port = data_path_port(view)
        peer.DiscardUnknownFields()
    return peer


def _invalid_field(path: api.DataPath) -> str:
    if not _is_unicast(path.address):
        return "address"
    if path.port > PORT_MAX:
        return "port"
    if not _MTU_MIN <= path.mtu <= _MTU_MAX:
        return "MTU"
    key = path.wireguard_key
    if len(key) != _WIREGUARD_KEY_BYTES or not any(key):
        return "WireGuard key"
    return "" if _MACHINE.fullmatch(path.machine) else "machine id"


@lru_cache(maxsize=NODE_NUMBER_MAX)
def _is_unicast(text: str) -> bool:
    """Return True if the string is a unicast IP address in canonical form."""
    try:
        address = ip_address(text)
    except ValueError:
        return False
    # Python would accept any text after the "%" in an IPv6 address, as in "fe80::1%text".
    if isinstance(address, IPv6Address) and (address.scope_id or address.ipv4_mapped):
        return False
    is_group = address.is_multicast or address.is_unspecified or text == "255.255.255.255"
    return str(address) == text and not is_group
