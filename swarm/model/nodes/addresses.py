"""The addresses at which visitors reach a node."""

from contextlib import suppress
from ipaddress import ip_address

from swarm import api

# A node's label for the addresses that it doesn't advertise, such as a public or an IPv6 address.
# swarm/gateways/certificates/store.py reads it in the same way.
PUBLIC_ADDRESS_LABEL = "swarm.public-address"


def list_addresses(node: api.Node) -> set[str]:
    """Return the node's advertised address and those in its label, in their canonical form."""
    public = node.spec.annotations.labels.get(PUBLIC_ADDRESS_LABEL, "").replace(",", " ").split()
    addresses: set[str] = set()
    for text in (node.status.address, *public):
        with suppress(ValueError):
            addresses.add(str(ip_address(text)))
    return addresses
