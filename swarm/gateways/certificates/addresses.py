"""Find a name's addresses at a provider, change one of them, and check that by reading it back.

Providers report success for changes that they have refused, or that have hit other records too.
All I/O is passed in, so that a simulation can run this code.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple, Protocol

# Only these have passed our tests. swarm/model/networks/dns_providers.py has the same list.
FAILOVER_PROVIDERS = (
    "cloudflare", "digitalocean", "hetzner", "ovh", "powerdns", "rfc2136", "route53", "vultr",
)  # fmt: skip
KINDS = ("A", "AAAA")
# This kind stands for a CNAME too, because some providers answer for it with addresses.
ALIAS = "alias"
# This ends a loop of aliases.
ALIASES_MAX = 8
_NAMED_ROWS_MAX = 5


class Row(NamedTuple):
    """One value in a zone. Names have no dot at the end. A TTL of 0 can mean the zone's default."""

    name: str
    kind: str
    value: str
    ttl: int


class ChangeError(Exception):
    """A change isn't safe, or has had another effect than we asked for."""

    # dns_change.py ends with this code, so that its caller doesn't blame the credentials.
    EXIT_CODE = 3


class Zone(Protocol):
    name: str

    def read(self, name: str) -> Collection[Row]:
        """Return at least this name's addresses, and the whole zone if that is affordable."""
        ...

    def add(self, row: Row) -> None:
        """Add the row to those of its name. Its TTL may become that of all of them."""

    def remove(self, row: Row) -> None:
        """Remove a row that the last `read` has returned."""


def find_addresses(zone: Zone, name: str) -> list[Row]:
    """Return the A and AAAA records that answer for a name. They may be a wildcard's."""
    for _ in range(ALIASES_MAX):
        rows = next(filter(None, _list_candidates(zone, name)), list[Row]())
        found = [row for row in rows if row.kind in KINDS]
        if found or not (aliases := [row.value for row in rows if row.kind == ALIAS]):
            return found
        name = aliases[0]
    return []


def _list_candidates(zone: Zone, name: str) -> Iterator[list[Row]]:
    """Yield the rows of a name, and then those of each wildcard above it."""
    if f".{name}".endswith(f".{zone.name}"):
        parts = name.split(".")
        starts = range(1, len(parts) - zone.name.count("."))
        for one in dict.fromkeys([name, *(".".join(["*", *parts[start:]]) for start in starts)]):
            yield sorted(row for row in zone.read(one) if row.name == one)


def remove_address(zone: Zone, address: Row) -> None:
    """Remove an address, whatever its TTL is now. Raise ChangeError if it is the name's last."""
    before = set(zone.read(address.name))
    found, others = _split_set(before, address)
    if found:
        if not others:
            raise ChangeError(f"{address.name} has no other address")
        for row in found:
            zone.remove(row)
        if _read_back(zone, address, before.difference(found)):
            raise ChangeError(f"it still lists {address.value}")


def add_address(zone: Zone, address: Row) -> None:
    """Add an address. If the user has changed the TTL of the name's others, it gets theirs."""
    before = set(zone.read(address.name))
    found, others = _split_set(before, address)
    if found:
        return
    if any((row.name, row.value) == (address.name, address.value) for row in before):
        raise ChangeError(f"the record for {address.value} is disabled")
    if others and all(row.ttl != address.ttl for row in others):
        address = address._replace(ttl=min(row.ttl for row in others))
    zone.add(address)
    if not (found := _read_back(zone, address, before)):
        raise ChangeError(f"it doesn't list {address.value} after the change")
    if address not in found:
        raise ChangeError(f"it has set a TTL of {found[0].ttl} s instead of {address.ttl} s")


def _split_set(rows: Collection[Row], address: Row) -> tuple[list[Row], list[Row]]:
    """Return the rows with this address, and the others of its name and kind."""
    alike = sorted(row for row in rows if (row.name, row.kind) == (address.name, address.kind))
    found = [row for row in alike if row.value == address.value]
    return found, [row for row in alike if row not in found]


def _read_back(zone: Zone, address: Row, kept: set[Row]) -> list[Row]:
    """Return the address's rows after a change. Raise ChangeError if one of `kept` has changed."""
    after = set(zone.read(address.name))
    if lost := sorted(row for row in kept - after if not _is_volatile(row)):
        # The site needs its addresses now. Any other row may be an edit that we must not undo.
        present = {row[:3] for row in after}
        for row in _split_set(lost, address)[1]:
            if row[:3] not in present:
                zone.add(row)
        named = [f"{row.name} {row.ttl} {row.kind} {row.value}" for row in lost[:_NAMED_ROWS_MAX]]
        more = f" and {len(lost) - len(named)} more" if len(lost) > len(named) else ""
        raise ChangeError(
            f"other records have changed too, so check your zone. It had {', '.join(named)}{more}"
        )
    return _split_set(after, address)[0]


def _is_volatile(row: Row) -> bool:
    """Return True for the zone's serial number and for challenges, which change at any time."""
    return row.kind == "SOA" or row.name.startswith("_acme-challenge.")
