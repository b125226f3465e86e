"""Find each domain's records before a node dies, so that a gap doesn't first show in an outage.

This only reads. All I/O is passed in, so that a simulation can run this code.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from swarm.gateways.certificates.orders import DnsError

NO_NODE = (
    "DNS_FAILOVER has no effect, because no domain leads to a node's address. Give each node its "
    "address with `swarmctl node update --label-add swarm.public-address=ADDRESS NODE`, or run "
    "`swarmctl addon enable https DNS_FAILOVER=false`."
)


class AddressRecord(NamedTuple):
    """An A or AAAA record. Its names have no dot at the end, and its TTL is in seconds."""

    zone: str
    name: str
    address: str
    ttl: int

    @property
    def kind(self) -> str:
        return "AAAA" if ":" in self.address else "A"


class ZoneReader(Protocol):
    async def resolve(self, names: Sequence[str]) -> list[tuple[str, set[str]]]:
        """Return the end of each name's CNAME records, and the addresses that visitors get."""
        ...

    async def find_addresses(
        self, names: Sequence[str]
    ) -> Mapping[str, list[AddressRecord] | DnsError]:
        """Map each name to the provider's records for it. These may be a wildcard's."""
        ...


async def list_gaps(zones: ZoneReader, domains: Sequence[str], nodes: Collection[str]) -> list[str]:
    """Say which domains couldn't leave a dead node. `nodes` has the addresses of all nodes."""
    answers = await zones.resolve(domains)
    # A name with only other addresses has a CDN or a balancer in front, and needs no failover.
    names = sorted({name for name, found in answers if not found or not found.isdisjoint(nodes)})
    if domains and not names:
        return [NO_NODE]
    public, gaps = dict(answers), list[str]()
    for name, found in (await zones.find_addresses(names)).items():
        if isinstance(found, DnsError):
            reason = str(found)
        elif not found or (public[name] and all(one.address not in nodes for one in found)):
            reason = (
                "The provider lists no A or AAAA record of a node for it. Add one for each node."
            )
        else:
            continue
        gaps.append(f"DNS_FAILOVER doesn't protect {name}. {reason}")
    return gaps
