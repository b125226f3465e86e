"""Withdraw the addresses of dead nodes from the domains' DNS records, and bring them back.

The managers decide which nodes are down, and a replica that is cut off from them can read and write
nothing. A record is stored before it is deleted, and only while a living node has another one. All
I/O is passed in, so that a simulation can run this code. See docs/design/domains.md.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import NamedTuple, Protocol, TypeVar

from swarm.gateways.certificates import replica
from swarm.gateways.certificates.domains import Wanted
from swarm.gateways.certificates.lease import DURATION_S, Lease, LeaseObserver
from swarm.gateways.certificates.orders import DnsError
from swarm.gateways.certificates.replica import StoreError

log = logging.getLogger(__name__)
_T = TypeVar("_T")

POLL_S = 3.0
# A node that is down only for a moment, as when its swarmd restarts, changes no zone.
DOWN_S = 8.0
# A node that has just booted needs a few seconds to pass visitors on.
BACK_S = 14.0
# While a node is down, the zones are checked again after this time. A resolver may have hidden one.
RECHECK_S = 30.0
# A record stays stored this long after its node's return, because a deletion may arrive late.
KEEP_S = 300.0
_RENEWAL_S = DURATION_S / 4


class NodeState(Enum):
    READY = auto()
    DOWN = auto()
    # A new leader hasn't heard from the node yet.
    UNKNOWN = auto()
    # No node has the address.
    GONE = auto()


class AddressRecord(NamedTuple):
    """An A or AAAA record. Its names have no dot at the end, and its TTL is in seconds."""

    zone: str
    name: str
    address: str
    ttl: int

    @property
    def kind(self) -> str:
        return "AAAA" if ":" in self.address else "A"


@dataclass(frozen=True)
class Withdrawn:
    """The records that we may have deleted. They are stored in one object with their lease."""

    lease: Lease = Lease()  # noqa: RUF009 - it is frozen
    records: frozenset[AddressRecord] = frozenset()
    # This says for users why the last pass has left work undone.
    error: str = ""
    # The provider hasn't confirmed a deletion for these addresses, so it may still happen.
    unconfirmed: frozenset[str] = frozenset()


class Store(Protocol):
    """All methods can raise StoreError. A write needs a lease with the stored version."""

    async def read_wanted(self) -> Wanted: ...
    async def read_node_states(self) -> Mapping[str, NodeState]:
        """Map each of the nodes' addresses to its state."""
        ...

    async def read_withdrawn(self) -> Withdrawn: ...
    async def write_withdrawn(self, withdrawn: Withdrawn) -> Withdrawn: ...


class Zones(Protocol):
    """The user's zones at a DNS provider. All methods except `resolve` can raise DnsError."""

    async def resolve(self, names: Sequence[str]) -> list[tuple[str, set[str]]]:
        """Return the end of each name's CNAME records, and the addresses that visitors get."""
        ...

    async def list_addresses(self, name: str) -> list[AddressRecord]:
        """Return the provider's records for a name. These may be a wildcard's."""
        ...

    async def add_address(self, record: AddressRecord) -> None: ...
    async def remove_address(self, record: AddressRecord) -> None: ...


class Clock(replica.Clock, Protocol):
    async def tick_during(
        self, work: Awaitable[_T], interval_s: float, tick: Callable[[], Awaitable[object]]
    ) -> _T:
        """Return the work's result, and call `tick` meanwhile. If that fails, cancel the work."""
        ...


class DnsFailover:
    """One replica's part. Unless it `may_withdraw`, it only brings earlier records back."""

    def __init__(
        self, name: str, store: Store, zones: Zones, clock: Clock, *, may_withdraw: bool
    ) -> None:
        self._name = name
        self._store = store
        self._zones = zones
        self._clock = clock
        self._may_withdraw = may_withdraw
        self._observer = LeaseObserver(name)
        self._stored = Withdrawn()
        # Maps an address to its state, and to the monotonic time since which we have seen that.
        self._seen_by_address: dict[str, tuple[NodeState, float]] = {}
        # Until this monotonic time, we can't have missed another replica's deletion.
        self._informed_at = -math.inf
        self._last_pass: tuple[object, float] = (None, -math.inf)

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            try:
                await self._work()
            except StoreError:
                # A node may have returned while we couldn't see it.
                self._seen_by_address, self._last_pass = {}, (None, -math.inf)
            await self._clock.sleep(POLL_S)

    async def _work(self) -> None:
        self._stored = await self._store.read_withdrawn()
        is_free = self._observer.observe(self._stored.lease, self._clock.monotonic())
        if not (self._may_withdraw or self._stored.records or self._stored.error):
            return
        await self._observe_nodes()
        dead = self._list_dead()
        back = self._list(NodeState.READY, BACK_S) & {one.address for one in self._stored.records}
        situation, passed_at = self._last_pass
        is_due = situation != (dead, back) or self._clock.monotonic() >= passed_at + RECHECK_S
        if is_free and is_due and (dead or self._stored.records or self._stored.error):
            await self._mend_zones()
            self._last_pass = (dead, back), self._clock.monotonic()

    async def _observe_nodes(self) -> None:
        gone = dict.fromkeys((one.address for one in self._stored.records), NodeState.GONE)
        states, now = {**gone, **await self._store.read_node_states()}, self._clock.monotonic()
        # A node may have left and returned while this replica was frozen.
        old = self._seen_by_address if now < self._informed_at + DOWN_S else {}
        self._informed_at = now
        self._seen_by_address = {
            address: old[address] if address in old and old[address][0] is state else (state, now)
            for address, state in states.items()
        }

    def _list(self, state: NodeState, duration_s: float = 0.0) -> set[str]:
        """Return the addresses that have had a state for at least this long."""
        latest = self._clock.monotonic() - duration_s
        seen = self._seen_by_address.items()
        return {address for address, (last, since) in seen if last is state and since <= latest}

    def _list_dead(self) -> set[str]:
        return self._list(NodeState.DOWN, DOWN_S) if self._may_withdraw else set()

    async def _mend_zones(self) -> None:
        """Bring records back first, because a dead node's record may be the last one until then."""
        errors: list[str] = []
        for record in sorted(self._stored.records):
            try:
                await self._restore(record)
            except DnsError as error:
                errors.append(f"{record.name} may still lack its address {record.address}. {error}")
        # A name that a CDN serves has the CDN's addresses, so it is left alone.
        domains = sorted((await self._store.read_wanted()).domains) if self._list_dead() else ()
        answers = await self._wait(self._zones.resolve(domains))
        for name in sorted({name for name, found in answers if found & self._list_dead()}):
            try:
                await self._withdraw(name)
            except DnsError as error:
                errors.insert(0, f"{name} still leads to a node that is down. {error}")
        if self._stored.lease.holder or self._stored.error != "".join(errors[:1]):
            for error in errors:
                log.warning("%s", error)
            await self._write(replace(self._stored, error="".join(errors[:1])), holder="")

    async def _withdraw(self, name: str) -> None:
        await self._write(self._stored)
        if not (records := await self._wait(self._zones.list_addresses(name))):
            raise DnsError("The provider lists no A or AAAA record for it.")
        for record in records:
            await self._observe_nodes()
            if record.address not in self._list_dead():
                continue
            others = {one.address for one in records if one.kind == record.kind}
            if not (living := others & self._list(NodeState.READY)):
                raise DnsError(f"It has no {record.kind} record for a living node. Add one.")
            if living <= (unconfirmed := self._stored.unconfirmed):
                raise DnsError("An earlier request may still delete its other records. Wait.")
            stored = replace(self._stored, records=self._stored.records | {record})
            await self._write(replace(stored, unconfirmed=unconfirmed | {record.address}))
            await self._wait(self._zones.remove_address(record))
            await self._write(replace(self._stored, unconfirmed=unconfirmed))
            log.info("%s: withdrew %s, because its node is down", record.name, record.address)

    async def _restore(self, record: AddressRecord) -> None:
        if record.address in self._list(NodeState.GONE, KEEP_S):
            await self._forget(record, "no node has this address")
        if record.address not in self._list(NodeState.READY, BACK_S):
            return
        is_final = record.address in self._list(NodeState.READY, KEEP_S)
        await self._write(self._stored)
        [(target, public)] = await self._wait(self._zones.resolve([record.name]))
        records = await self._wait(self._zones.list_addresses(record.name))
        listed = {r.address for r in records if (r.name, r.kind) == (record.name, record.kind)}
        # The user may have replaced or removed the records meanwhile, or have put a CDN in front.
        ours = self._seen_by_address
        if target != record.name or listed.isdisjoint(ours) or (public and public.isdisjoint(ours)):
            await self._forget(record, "the name no longer leads to the cluster's nodes")
        elif record.address not in listed:
            await self._write(self._stored)
            await self._wait(self._zones.add_address(record))
            log.info("%s: brought %s back", record.name, record.address)
        elif is_final:
            await self._forget(record, "it is back")

    async def _forget(self, record: AddressRecord, reason: str) -> None:
        records = self._stored.records - {record}
        unconfirmed = self._stored.unconfirmed & {one.address for one in records}
        await self._write(replace(self._stored, records=records, unconfirmed=unconfirmed))
        log.info("%s: no longer watching %s, because %s", record.name, record.address, reason)

    async def _wait(self, work: Awaitable[_T]) -> _T:
        """Renew the lease while a provider works. End the work if the lease is lost."""
        return await self._clock.tick_during(work, _RENEWAL_S, lambda: self._write(self._stored))

    async def _write(self, withdrawn: Withdrawn, holder: str | None = None) -> None:
        """Store a change, and take or renew the lease. Raise StoreError if it has been taken."""
        lease = replace(withdrawn.lease, holder=self._name if holder is None else holder)
        sent_at = self._clock.monotonic()
        self._stored = await self._store.write_withdrawn(replace(withdrawn, lease=lease))
        self._informed_at = sent_at
