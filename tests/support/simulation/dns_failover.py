"""Two real replicas of failover.py in virtual time, with a fake store, zone and resolver.

The zone checks the invariants at each change. Changes pass the real addresses.py, except that the
deletion of a last address skips it, because failover.py must never ask for one.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from swarm.gateways.certificates import addresses
from swarm.gateways.certificates.addresses import ChangeError, Row
from swarm.gateways.certificates.dns_check import AddressRecord
from swarm.gateways.certificates.domains import Wanted
from swarm.gateways.certificates.failover import (
    KEEP_S,
    DnsFailover,
    NodeState,
    Withdrawn,
)
from swarm.gateways.certificates.orders import DnsError
from swarm.gateways.certificates.replica import StoreError
from tests.support.simulation.certificates import require, wait

ZONE = "example.com"
NODES: tuple[int, ...] = (1, 2, 3)
CDN_ADDRESS = "203.0.113.1"
# A frozen replica and a hanging provider each delay a change by up to this time.
LATE_S = KEEP_S / 2 - 10
_CACHE_S = 60
_PROVIDER_TIMEOUT_S = 60


def list_addresses(node: int) -> tuple[str, str]:
    return f"192.0.2.{node}", f"2001:db8::{node}"


def build_records(
    name: str, nodes: Iterable[int] = NODES, ipv6_nodes: Iterable[int] = (), ttl: int = 60
) -> set[AddressRecord]:
    found = [list_addresses(n)[0] for n in nodes] + [list_addresses(n)[1] for n in ipv6_nodes]
    return {AddressRecord(ZONE, name, address, ttl) for address in found}


@dataclass
class Process:
    node: int
    coroutine: Coroutine[float, None, None]
    wakes_at: float


class Simulation:
    """The virtual time, the nodes and the replicas. No call fails while `fault_rate` is 0."""

    def __init__(self, seed: int, records: set[AddressRecord], domains: set[str]) -> None:
        self.random = random.Random(seed)
        self.now = 0.0
        self.fault_rate = 0.0
        self.may_withdraw = True
        # A replica on a node that isn't ready is cut off from the store, but not from the provider.
        self.state_by_node = dict.fromkeys(NODES, NodeState.READY)
        self.once_down: set[str] = set()
        self.store = Store(self, domains)
        self.zones = Zones(self, records)
        self.replicas = [self._start_replica(node) for node in NODES[:2]]
        self.current = self.replicas[0]
        self.late_changes: list[Process] = []

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while True:
            self.current = min(self.replicas + self.late_changes, key=lambda one: one.wakes_at)
            if self.current.wakes_at >= end:
                break
            self.now = self.current.wakes_at
            try:
                delay_s = self.current.coroutine.send(None)
                self.current.wakes_at += delay_s
            except StopIteration:
                self.late_changes.remove(self.current)
        self.now = end

    def fails(self, factor: float = 1.0) -> bool:
        return self.random.random() < factor * self.fault_rate

    def set_state(self, state: NodeState, *nodes: int) -> None:
        for node in nodes:
            self.state_by_node[node] = state
            self.once_down.update(list_addresses(node) if state is NodeState.DOWN else ())

    def restart_replicas(self, *nodes: int) -> None:
        """Replace the replicas of these nodes with new ones, on ready nodes if there are any."""
        ready = [node for node in NODES if self.state_by_node[node] is NodeState.READY]
        for index, process in enumerate(self.replicas):
            if process.node in nodes:
                process.coroutine.close()
                self.replicas[index] = self._start_replica(self.random.choice(ready or NODES))

    def inject_fault(self) -> None:
        node = self.random.choice(NODES)
        match self.random.choice(("die", "cut", "restart", "freeze", "off", *5 * ("return",))):
            case "die":
                self.set_state(NodeState.DOWN, node)
                self.restart_replicas(node)
            case "cut":
                self.set_state(NodeState.DOWN, node)
            case "restart":
                self.restart_replicas(node)
            case "freeze":
                process = self.random.choice(self.replicas)
                process.wakes_at = max(process.wakes_at, self.now + self.random.uniform(0, LATE_S))
            case "off" if self.random.random() < 0.3:
                self.set_state(NodeState.UNKNOWN, *NODES)
                self.restart_replicas(*NODES)
                self.run(self.random.uniform(0, 60))
                self.set_state(NodeState.READY, *self.random.sample(NODES, 2))
                late = (n for n in NODES if self.state_by_node[n] is NodeState.UNKNOWN)
                self.run(self.random.uniform(0, 10))
                self.set_state(self.random.choice((NodeState.READY, NodeState.DOWN)), *late)
            case _:
                self.set_state(NodeState.READY, node)

    def close(self) -> None:
        for process in self.replicas + self.late_changes:
            process.coroutine.close()

    def _start_replica(self, node: int) -> Process:
        name, clock = f"{self.random.getrandbits(64):x}", Clock(self)
        replica = DnsFailover(name, self.store, self.zones, clock, may_withdraw=self.may_withdraw)
        return Process(node, replica.run(), self.now + self.random.uniform(0, 3))


class Clock:
    def __init__(self, world: Simulation) -> None:
        self._world = world
        self._booted_at = world.random.uniform(-1e6, 0)

    def time(self) -> float:
        return self._world.now

    def monotonic(self) -> float:
        return self._world.now - self._booted_at

    async def sleep(self, seconds: float) -> None:
        await wait(seconds)

    async def tick_during(
        self, work: Awaitable[Any], interval_s: float, tick: Callable[[], Awaitable[object]]
    ) -> Any:
        world, steps = self._world, work.__await__()
        tick_at = world.now + interval_s
        try:
            while True:
                resume_at = world.now + next(steps)
                while tick_at < resume_at:
                    await wait(max(0, tick_at - world.now))
                    await tick()
                    tick_at = world.now + interval_s
                await wait(max(0, resume_at - world.now))
        except StopIteration as end:
            return end.value
        finally:
            steps.close()


class Store:
    def __init__(self, world: Simulation, domains: set[str]) -> None:
        self.withdrawn = Withdrawn()
        self._world = world
        self.domains = domains

    async def read_wanted(self) -> Wanted:
        return await self._call(lambda: Wanted(set(self.domains)))

    async def read_node_states(self) -> dict[str, NodeState]:
        states = self._world.state_by_node.items()
        return await self._call(lambda: {a: s for node, s in states for a in list_addresses(node)})

    async def read_withdrawn(self) -> Withdrawn:
        return await self._call(lambda: self.withdrawn)

    async def write_withdrawn(self, withdrawn: Withdrawn) -> Withdrawn:
        def compare_and_set() -> Withdrawn:
            lease = withdrawn.lease
            if lease.version != self.withdrawn.lease.version:
                raise StoreError("update out of sequence")
            self.withdrawn = replace(withdrawn, lease=replace(lease, version=lease.version + 1))
            return self.withdrawn

        return await self._call(compare_and_set)

    async def _call(self, apply: Callable[[], Any]) -> Any:
        """Delay a request and its response. Either can get lost."""
        await self._travel()
        result = apply()
        await self._travel()
        return result

    async def _travel(self) -> None:
        world = self._world
        await wait(world.random.uniform(0, 0.05))
        if world.fails(0.02) or world.state_by_node[world.current.node] is not NodeState.READY:
            raise StoreError("no manager answered")


class Zones:
    """A provider with one zone, and a resolver that caches its answers."""

    def __init__(self, world: Simulation, records: set[AddressRecord]) -> None:
        self.records = set(records)
        self.target_by_alias: dict[str, str] = {}
        self.proxied: set[str] = set()
        self.moved: set[str] = set()
        self.changes: list[tuple[float, AddressRecord]] = []
        # The replica that deletes next freezes for this long in the middle of its call.
        self.freeze_s = 0.0
        self.may_change_addresses = True
        self.is_refusing = False
        self.checks = 0
        # This turns the records that a change should give into those that the provider stores.
        self.defect: Callable[[set[AddressRecord]], set[AddressRecord]] | None = None
        self._world = world
        self._cache: dict[str, tuple[float, str, set[str]]] = {}

    def move(self, name: str, records: Iterable[AddressRecord] = (), alias_of: str = "") -> None:
        """Replace all records of a name, as its user would."""
        self.records = {one for one in self.records if one.name != name}.union(records)
        self.target_by_alias |= {name: alias_of} if alias_of else {}
        self.moved.add(name)

    async def resolve(self, names: Sequence[str]) -> list[tuple[str, set[str]]]:
        await wait(self._world.random.uniform(0, 0.2))
        return [(name, set()) if self._world.fails() else self._look_up(name) for name in names]

    def _look_up(self, name: str) -> tuple[str, set[str]]:
        if name not in self._cache or self._cache[name][0] <= self._world.now:
            target = self.target_by_alias.get(name, name)
            found = {
                CDN_ADDRESS if r.name in self.proxied else r.address for r in self._find(target)
            }
            self._cache[name] = self._world.now + _CACHE_S, target, found
        return self._cache[name][1:]

    def _find(self, name: str) -> list[AddressRecord]:
        if all(one.name != name for one in self.records):
            name = f"*.{name.partition('.')[2]}"
        return sorted(one for one in self.records if one.name == name)

    async def list_addresses(self, name: str) -> list[AddressRecord]:
        return await self._call(lambda: self._find(name))

    async def find_addresses(self, names: Sequence[str]) -> dict[str, Any]:
        self.checks += 1
        try:
            return await self._call(lambda: {name: self._find(name) for name in names})
        except DnsError as error:
            return dict.fromkeys(names, error)

    async def add_address(self, record: AddressRecord) -> None:
        await self._call(lambda: self._perform(addresses.add_address, record))

    async def remove_address(self, record: AddressRecord) -> None:
        world = self._world
        require(record in world.store.withdrawn.records, "a record is stored before it is deleted")
        require(record.address in world.once_down, "a living node keeps its records")
        freeze_s, self.freeze_s = self.freeze_s, 0.0
        await self._call(lambda: self._perform(addresses.remove_address, record), freeze_s)

    def _perform(self, change: Callable[[Zones, Row], None], record: AddressRecord) -> None:
        adds, before = change is addresses.add_address, self.records
        alike = {
            one.address for one in before if (one.name, one.kind) == (record.name, record.kind)
        }
        require(adds or alike != {record.address}, "a name always has an address")
        try:
            change(self, _to_row(record))
        except ChangeError as error:
            raise DnsError(str(error)) from error
        is_listed = any(one[:3] == record[:3] for one in self.records)
        require(is_listed == adds, "a change that is reported has happened")
        lost = {one[:3] for one in before - self.records}
        require(lost <= {record[:3]}, "a change that hits other records is reported")

    def read(self, name: str) -> list[Row]:
        return list(map(_to_row, self.records))

    def add(self, row: Row) -> None:
        record = AddressRecord(ZONE, row.name, row.value, row.ttl)
        self._change(record, self.records | {record})

    def remove(self, row: Row) -> None:
        record = AddressRecord(ZONE, row.name, row.value, row.ttl)
        self._change(record, self.records - {record})

    def _change(self, record: AddressRecord, records: set[AddressRecord]) -> None:
        # A provider may refuse a change, and report success.
        if self._world.fails():
            return
        if self.defect:
            records, self.defect = self.defect(records), None
        if records == self.records:
            return
        require(record.name not in self.proxied, "a proxied name is left alone")
        require(record.name not in self.moved, "a moved name is left alone")
        self.records = records
        self.changes.append((self._world.now, record))

    async def _call(self, apply: Callable[[], Any], freeze_s: float = 0.0) -> Any:
        world, rng = self._world, self._world.random
        require(self.may_change_addresses, "an untested provider is never called")
        # The replica's ticks stop too, because only its next step is moved.
        world.current.wakes_at += rng.uniform(0, LATE_S) if world.fails() else freeze_s
        await wait(rng.uniform(0, 1))
        if world.fails():
            at = world.now + rng.uniform(0, LATE_S)
            world.late_changes.append(Process(0, _run_once(apply), at))
            await wait(_PROVIDER_TIMEOUT_S)
            raise DnsError("It didn't answer.")
        if world.fails() or self.is_refusing:
            raise DnsError("It answered with the status 500.")
        result = apply()
        await wait(rng.uniform(0, 1))
        return result


def _to_row(record: AddressRecord) -> Row:
    return Row(record.name, record.kind, record.address, record.ttl)


async def _run_once(apply: Callable[[], object]) -> None:
    with suppress(DnsError):
        apply()
