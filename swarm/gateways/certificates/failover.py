"""Withdraw the addresses of dead nodes from the domains' DNS records, and bring them back.

The managers decide which nodes are down, and a replica that is cut off from them can read and write
nothing. A record is stored before it is deleted, and only while a living node has another one. All
I/O is passed in, so that a simulation can run this code. See docs/design/domains.md.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Protocol, TypeVar

from swarm.gateways.certificates import replica
from swarm.gateways.certificates.dns_check import AddressRecord, ZoneReader, list_gaps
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
# The domains' records are checked at this interval, and sooner while that check has found a gap.
CHECK_S, GAP_CHECK_S = 3600.0, 300.0
# A gap is reported only if it is still there after this time, because one request can fail.
CONFIRM_S = 10.0
_RENEWAL_S = DURATION_S / 4

UNTESTED_PROVIDER = (
    "DNS_FAILOVER is off, because we haven't tested it with your DNS provider. Run "
    "`swarmctl addon enable https DNS_FAILOVER=false`, and see docs/how-to/one-address.md."
)


class _OutageError(Exception):
    """A node has gone down or returned, which is more urgent than a check."""


class NodeState(Enum):
    READY = auto()
    DOWN = auto()
    # A new leader hasn't heard from the node yet.
    UNKNOWN = auto()
    # No node has the address.
    GONE = auto()


@dataclass(frozen=True)
class Withdrawn:
    """The records that we may have deleted. They are stored in one object with their lease."""

    lease: Lease = Lease()  # noqa: RUF009 - it is frozen
    records: frozenset[AddressRecord] = frozenset()
    # This says for users why the last pass has left work undone. Otherwise it repeats `gap`.
    error: str = ""
    # The provider hasn't confirmed a deletion for these addresses, so it may still happen.
    unconfirmed: frozenset[str] = frozenset()
    # This says for users why a domain couldn't leave a dead node, according to the last check.
    gap: str = ""


class Store(Protocol):
    """All methods can raise StoreError. A write needs a lease with the stored version."""

    async def read_wanted(self) -> Wanted: ...
    async def read_node_states(self) -> Mapping[str, NodeState]:
        """Map each of the nodes' addresses to its state."""
        ...

    async def read_withdrawn(self) -> Withdrawn: ...
    async def write_withdrawn(self, withdrawn: Withdrawn) -> Withdrawn: ...


class Zones(ZoneReader, Protocol):
    """The user's zones at a DNS provider. The methods below can raise DnsError."""

    # If this is False, only `resolve` may be called.
    may_change_addresses: bool

    async def list_addresses(self, name: str) -> list[AddressRecord]:
        """Return a name's records, after the provider has applied all earlier changes."""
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
        self._may_withdraw = may_withdraw and zones.may_change_addresses
        self._is_refused = may_withdraw and not zones.may_change_addresses
        self._observer = LeaseObserver(name)
        self._stored = Withdrawn()
        # Maps an address to its state, and to the monotonic time since which we have seen that.
        self._seen_by_address: dict[str, tuple[NodeState, float]] = {}
        # Until this monotonic time, we can't have missed another replica's deletion.
        self._informed_at = -math.inf
        self._last_pass: tuple[object, float] = (None, -math.inf)
        # The domains and addresses of the last check, and its monotonic time.
        self._last_check: tuple[object, float] = (None, -math.inf)
        self._compared_at = -math.inf
        self._is_confirming = False
        # The last check's gaps, until they are stored.
        self._gaps: list[str] | None = None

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
        if not self._may_withdraw:
            self._gaps = [UNTESTED_PROVIDER] if self._is_refused else []
        has_news = self._gaps is not None and _summarize(self._gaps) != self._stored.gap
        if not (self._may_withdraw or self._stored.records or self._stored.error or has_news):
            return
        await self._observe_nodes()
        dead, back = situation = self._describe_situation()
        earlier, passed_at = self._last_pass
        is_due = earlier != situation or self._clock.monotonic() >= passed_at + RECHECK_S
        has_work = dead or self._stored.records or self._stored.error != self._stored.gap
        if is_free and is_due and has_work:
            await self._mend_zones()
            self._last_pass = (dead, back), self._clock.monotonic()
        elif is_free and self._gaps is not None and has_news:
            await self._store_gaps(self._gaps)
        elif is_free and self._may_withdraw and self._stored.error == self._stored.gap:
            self._gaps = None
            with suppress(_OutageError):
                await self._check_domains()

    def _describe_situation(self) -> tuple[set[str], set[str]]:
        """Return the addresses to withdraw, and those to bring back."""
        withdrawn = {one.address for one in self._stored.records}
        return self._list_dead(), self._list(NodeState.READY, BACK_S) & withdrawn

    async def _check_domains(self) -> None:
        """Look for gaps, if that is due. This takes no lease, so it delays no other replica."""
        now, (checked, checked_at) = self._clock.monotonic(), self._last_check
        if now < self._compared_at + (CONFIRM_S if self._is_confirming else RECHECK_S):
            return
        self._compared_at, situation = now, self._describe_situation()
        inputs = sorted((await self._store.read_wanted()).domains), set(self._seen_by_address)
        is_due = now >= checked_at + (GAP_CHECK_S if self._stored.gap else CHECK_S)
        if not (is_due or self._is_confirming or inputs != checked):
            return

        async def watch_nodes() -> None:
            await self._observe_nodes()
            if self._describe_situation() != situation:
                raise _OutageError

        gaps = await self._clock.tick_during(list_gaps(self._zones, *inputs), POLL_S, watch_nodes)
        is_new = _summarize(gaps) not in ("", self._stored.gap)
        self._is_confirming = is_new and not self._is_confirming
        self._gaps = None if self._is_confirming else gaps
        self._last_check = inputs, now

    async def _store_gaps(self, gaps: list[str]) -> None:
        stored, gap = self._stored, _summarize(gaps)
        error = gap if stored.error == stored.gap else stored.error
        await self._write(replace(stored, error=error, gap=gap), holder="")
        self._gaps = None
        for text in gaps:
            log.warning("%s", text)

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
        summary = _summarize(errors) or self._stored.gap
        if self._stored.lease.holder or self._stored.error != summary:
            for text in errors:
                log.warning("%s", text)
            await self._write(replace(self._stored, error=summary), holder="")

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
        if not self._zones.may_change_addresses:
            await self._await_user(record)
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

    async def _await_user(self, record: AddressRecord) -> None:
        """Ask the user for the record. At an untested provider, adding it could delete others."""
        await self._write(self._stored)
        [(target, public)] = await self._wait(self._zones.resolve([record.name]))
        if target != record.name or (public and public.isdisjoint(self._seen_by_address)):
            await self._forget(record, "the name no longer leads to the cluster's nodes")
        elif record.address in public and record.address in self._list(NodeState.READY, KEEP_S):
            await self._forget(record, "it is back")
        elif record.address not in public:
            raise DnsError(
                f"Add this {record.kind} record yourself, because the cluster has no DNS provider "
                "that we have tested."
            )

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


def _summarize(errors: Sequence[str]) -> str:
    """Return the first error, and say how many follow."""
    if len(errors) <= 1:
        return "".join(errors)
    return f"{errors[0]} `swarmctl service logs traefik_certificates` has {len(errors) - 1} more."
