"""Decides which machine is a node, if several have a copy of its disk (docs/design/nodes.md)."""

from collections.abc import Iterable
from ipaddress import ip_address
from typing import NamedTuple

from swarm import api


class Hardware(NamedTuple):
    """The marks of a machine that a copy of its disk doesn't have. Each is empty if unknown."""

    firmware_id: str = ""
    card_addresses: tuple[str, ...] = ()
    # These are the cards' IPv4 addresses. A node stores only those of `keep_exclusive_ips`.
    ips: tuple[str, ...] = ()


def is_same_machine(before: Hardware, now: Hardware) -> bool:
    """Return True if the firmware is the same, and at least one network card has stayed.

    Neither is enough, because some hypervisors copy the firmware's id, and others a card's address.
    Some providers change the firmware's id. Then no card may be new, and one must have kept its IP.
    """
    known_cards, cards = {*before.card_addresses}, {*now.card_addresses}
    if before.firmware_id and now.firmware_id and before.firmware_id != now.firmware_id:
        return cards <= known_cards and bool({*before.ips} & {*now.ips})
    return not known_cards or bool(known_cards & cards)


def keep_exclusive_ips(ips: Iterable[str], advertised: str) -> tuple[str, ...]:
    """Return the addresses that a clone can't use while its original does.

    Another private address proves nothing. VirtualBox gives the same one to all its machines.
    """
    return tuple(ip for ip in ips if ip == advertised or ip_address(ip).is_global)


def merge_hardware(before: Hardware, now: Hardware) -> Hardware:
    """Return all marks of one machine. A card that is missing now may only be late."""
    cards = sorted({*before.card_addresses, *now.card_addresses})
    return Hardware(now.firmware_id or before.firmware_id, tuple(cards), before.ips)


def is_displaced(resumed_at_ns: int, node: api.Node | None) -> bool:
    """Return True if a user has resumed the node on another machine after `resumed_at_ns`."""
    return node is not None and resumed_at_ns < node.description.resumed_at_ns
