"""Decides which machine is a node, if several have a copy of its disk (docs/design/nodes.md)."""

from typing import NamedTuple

from swarm import api


class Hardware(NamedTuple):
    """The marks of a machine that a copy of its disk doesn't have. Each is empty if unknown."""

    firmware_id: str = ""
    card_addresses: tuple[str, ...] = ()


def is_same_machine(before: Hardware, now: Hardware) -> bool:
    """Return True if the firmware is the same, and at least one network card has stayed.

    Neither is enough, because some hypervisors copy the firmware's id, and others a card's address.
    """
    if before.firmware_id and now.firmware_id and before.firmware_id != now.firmware_id:
        return False
    return not before.card_addresses or bool({*before.card_addresses} & {*now.card_addresses})


def merge_hardware(before: Hardware, now: Hardware) -> Hardware:
    """Return all marks of one machine. A card that is missing now may only be late."""
    cards = sorted({*before.card_addresses, *now.card_addresses})
    return Hardware(now.firmware_id or before.firmware_id, tuple(cards))


def is_displaced(resumed_at_ns: int, node: api.Node | None) -> bool:
    """Return True if a user has resumed the node on another machine after `resumed_at_ns`."""
    return node is not None and resumed_at_ns < node.description.resumed_at_ns
