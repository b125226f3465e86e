"""Validation of the data paths that nodes report.

Other nodes put these values into their firewall rules and routes. They are checked when they are
read from the store, because an older leader may have stored them without knowing their meaning.
"""

import re
from functools import lru_cache
from ipaddress import IPv6Address, ip_address

from swarm import api
from swarm.manager.core.store import View
from swarm.model.limits import PORT_MAX
from swarm.model.networks import fill_settings

# IPv4 needs 576 bytes, and the headers of VXLAN in WireGuard over IPv6 take 130 more.
_MTU_MIN = 706
# The loopback device has the largest MTU.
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
    return "" if node.number else "the cluster's upgrade isn't finished"


def data_path_port(view: View) -> int:
    """Return the UDP port on which all of the cluster's nodes receive VXLAN packets."""
    return fill_settings((view.cluster() or api.Cluster()).network).data_path_port


def describe_peer(node: api.Node, view: View) -> api.PeerNode | None:
    """Return the node as agents may see it, or None if it has no number or reports no data path.

    The result has no data path if the node can't have networks.
    """
    if not node.number or not node.description.HasField("data_path"):
        return None
    hostname = re.sub(r"[^\w.-]", "_", node.description.hostname)
    peer = api.PeerNode(node_id=node.id, number=node.number, hostname=hostname)
    if not why_no_networks(node):
        peer.data_path.CopyFrom(node.description.data_path)
        # An agent that has just started doesn't know the port yet, and reports 0.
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
    if key and (len(key) != _WIREGUARD_KEY_BYTES or not any(key)):
        return "WireGuard key"
    return "" if _MACHINE.fullmatch(path.machine) else "machine id"


@lru_cache(maxsize=4096)
def _is_unicast(text: str) -> bool:
    """Return True if the text is the IP address of one host, in its canonical spelling."""
    try:
        address = ip_address(text)
    except ValueError:
        return False
    # Python accepts any text as the scope of an IPv6 address, as in "fe80::1%text".
    if isinstance(address, IPv6Address) and (address.scope_id or address.ipv4_mapped):
        return False
    is_group = address.is_multicast or address.is_unspecified or text == "255.255.255.255"
    return str(address) == text and not is_group
