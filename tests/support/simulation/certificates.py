"""Two real replicas of the certificate service in virtual time, with fakes of all that they call.

A seed decides how long each call takes, which calls fail, and when a replica crashes or pauses.
The store and the authority check the invariants whenever they are called.
"""

from __future__ import annotations

import random
import types
from collections import Counter
from collections.abc import AsyncGenerator, Coroutine, Generator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

from swarm.gateways.certificates import lease, orders
from swarm.gateways.certificates.domains import Wanted
from swarm.gateways.certificates.lease import Lease
from swarm.gateways.certificates.orders import (
    AuthorityUnavailableError,
    DnsError,
    Order,
    OrderError,
    Progress,
    Record,
    Scope,
)
from swarm.gateways.certificates.replica import Replica, Stored, StoreError
from swarm.gateways.certificates.served import Certificate, Served

# The replicas' clocks differ from the true time by up to this much.
SKEW_S = 3.0


class InvariantError(Exception):
    pass


def require(condition: object, invariant: str) -> None:
    if not condition:
        raise InvariantError(invariant)


@types.coroutine
def wait(seconds: float) -> Generator[float]:
    yield seconds


class Simulation:
    """The virtual time, the replicas and their faults. Nothing fails while `fault_rate` is 0."""

    def __init__(
        self, seed: int, domains: set[str], lifetime_s: float, zones: set[str] | None = None
    ) -> None:
        self.random = random.Random(seed)
        self.now = 1e9
        self.fault_rate = 0.0
        self.store = Store(self, domains)
        self.authority = Authority(self, lifetime_s)
        self.zones = None if zones is None else Zones(self, zones)
        self._processes = [self._start_replica(), self._start_replica()]

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while (process := min(self._processes, key=lambda each: each.wakes_at)).wakes_at < end:
            self.now = process.wakes_at
            self._step(process)
            if self.zones:
                self.zones.watch_records()
        self.now = end

    def fails(self) -> bool:
        return self.random.random() < self.fault_rate

    def close(self) -> None:
        for process in self._processes:
            process.coroutine.close()

    def _step(self, process: Process) -> None:
        process.wakes_at = self.now + process.coroutine.send(None)
        # Most steps are idle, so only the holder of the lease gets the full rate of faults.
        if not (self.fails() and (process.name == self.store.lease.holder or self.fails())):
            return
        self.store.interruptions += 1
        if self.random.random() < 0.5:
            process.wakes_at += self.random.uniform(0, 4 * lease.DURATION_S)
        else:
            process.coroutine.close()
            self._processes[self._processes.index(process)] = self._start_replica()

    def _start_replica(self) -> Process:
        name = f"{self.random.getrandbits(64):x}"
        clock = Clock(self, self.random.uniform(-SKEW_S, SKEW_S), self.random.uniform(-1e9, 1e9))
        replica = Replica(name, self.store, self.authority, clock, self.zones)
        return Process(name, replica.run(), self.now + self.random.uniform(0, 5))


@dataclass
class Process:
    name: str
    coroutine: Coroutine[float, None, None]
    wakes_at: float


@dataclass
class Clock:
    world: Simulation
    skew_s: float
    booted_at: float

    def time(self) -> float:
        return self.world.now + self.skew_s

    def monotonic(self) -> float:
        return self.world.now - self.booted_at

    async def sleep(self, seconds: float) -> None:
        await wait(seconds)


class Store:
    def __init__(self, world: Simulation, domains: set[str]) -> None:
        self.domains = domains
        self.lease = Lease()
        self.certificates: list[Certificate] = []
        self.progress_by_domain: dict[str, Progress] = {}
        # This counts crashes, pauses and failed calls. Each one can cost an order.
        self.interruptions = 0
        self.configs_max = 1_000
        self._world = world
        self._version = 0
        self._lease_written_at = 0.0
        self._failures_by_domain: Counter[str] = Counter()
        self._failed_at_by_domain: dict[str, float] = {}

    def find_served(self, domain: str) -> Certificate | None:
        return Served(Authority.url, self.certificates).find(domain)

    def change_progress(self, progress: Progress) -> None:
        """Write without a delay or a fault, as a manager or the watcher would."""
        version = self._next_version(0, 0)
        self.progress_by_domain[progress.domain] = replace(progress, version=version)

    def deploy(self, domain: str) -> None:
        if (progress := self.progress_by_domain.get(domain)) and progress.may_hurry:
            self.change_progress(replace(progress, is_requested=True))
            self._failures_by_domain[domain] = 0

    async def read_wanted(self) -> Wanted:
        await self._travel()
        return Wanted(set(self.domains))

    async def read(self) -> Stored:
        async with self._call():
            return Stored(self.lease, list(self.certificates), dict(self.progress_by_domain))

    async def write_lease(self, written: Lease) -> Lease:
        async with self._call():
            version = self._next_version(written.version, self.lease.version)
            if self.lease.holder and written.holder not in ("", self.lease.holder):
                age_s = self._world.now - self._lease_written_at
                require(age_s >= lease.DURATION_S, "a lease is taken only after it has run out")
            self.lease, self._lease_written_at = replace(written, version=version), self._world.now
            return self.lease

    async def write_progress(self, progress: Progress) -> Progress:
        async with self._call():
            old = self.progress_by_domain.get(progress.domain, Progress("", ""))
            if not old.version:
                self._check_room()
            version = self._next_version(progress.version, old.version)
            if progress.attempts > old.attempts:
                self._check_attempt(progress.domain)
            elif progress.awaits_record or (progress.attempts == 0 and not progress.error):
                self._failures_by_domain[progress.domain] = 0
            self.progress_by_domain[progress.domain] = replace(progress, version=version)
            return self.progress_by_domain[progress.domain]

    async def remove_progress(self, progress: Progress) -> None:
        async with self._call():
            self.progress_by_domain.pop(progress.domain, None)

    async def add_certificate(self, certificate: Certificate) -> None:
        async with self._call():
            if certificate not in self.certificates:
                self._check_room()
                self.certificates.append(certificate)

    async def remove_certificate(self, certificate: Certificate) -> None:
        async with self._call():
            is_valid = certificate.not_after > self._world.now + SKEW_S
            is_served = certificate == self.find_served(certificate.domain)
            is_needed = (
                certificate.domain in self.domains
                or self._count_configs() <= orders.CROWDED_CONFIGS
            )
            require(not (is_valid and is_served and is_needed), "no valid certificate is dropped")
            self.certificates = [each for each in self.certificates if each != certificate]

    def _count_configs(self) -> int:
        return len(self.certificates) + len(self.progress_by_domain)

    def _check_room(self) -> None:
        if self._count_configs() >= self.configs_max:
            raise StoreError("too many configs")

    def _check_attempt(self, domain: str) -> None:
        """Count an attempt as failed until it succeeds, and check the wait before it."""
        if failures := self._failures_by_domain[domain]:
            waited_s = self._world.now - self._failed_at_by_domain[domain]
            # A pause can delay the write that starts an attempt, which shortens the next wait.
            slack_s = 2 * SKEW_S + 1 + (8 * lease.DURATION_S if self.interruptions else 0)
            require(waited_s >= 10 * 4 ** (failures - 1) - slack_s, "each wait is longer")
        self._failures_by_domain[domain] += 1
        self._failed_at_by_domain[domain] = self._world.now

    def _next_version(self, expected: int, stored: int) -> int:
        if expected != stored:
            raise StoreError("update out of sequence")
        self._version += 1
        return self._version

    @asynccontextmanager
    async def _call(self) -> AsyncGenerator[None]:
        """Delay a request and its response. Either can get lost."""
        await self._travel()
        yield
        await self._travel()

    async def _travel(self) -> None:
        await wait(self._world.random.uniform(0, 0.05))
        if self._world.fails():
            self.interruptions += bool(self.lease.holder)
            raise StoreError("no manager answered")


class Zones:
    """A DNS provider that has the zones `names`. A record reaches its servers after a while."""

    def __init__(self, world: Simulation, names: set[str]) -> None:
        self.delay_s = 20.0
        self.visible_at_by_value: dict[str, float] = {}
        self._world = world
        self._names = names

    def is_visible(self, value: str) -> bool:
        return self.visible_at_by_value.get(value, float("inf")) <= self._world.now

    def watch_records(self) -> None:
        """Do the work of watcher.py."""
        for progress in list(self._world.store.progress_by_domain.values()):
            record, now = progress.record, self._world.now
            if progress.awaits_record and record.has_spread(self.is_visible(record.value), now):
                self._world.store.change_progress(progress.with_visible_record())

    async def would_hide(self, domain: str) -> bool:
        return False

    async def place_record(self, domain: str, value: str) -> Record:
        return Record(".".join(domain.split(".")[-2:]), domain, value)

    async def add_record(self, record: Record) -> None:
        await wait(self._world.random.uniform(0, 3))
        if record.zone not in self._names:
            raise DnsError("No such zone.")
        self.visible_at_by_value.setdefault(record.value, self._world.now + self.delay_s)
        await wait(self._world.random.uniform(0, 3))

    async def remove_record(self, record: Record) -> None:
        await wait(self._world.random.uniform(0, 3))
        self.visible_at_by_value.pop(record.value, None)


@dataclass
class OpenOrder:
    domain: str
    validated_at: float | None = None
    certificate: Certificate | None = None


class Authority:
    url = "https://authority.example/directory"

    def __init__(self, world: Simulation, lifetime_s: float) -> None:
        self.is_down = False
        self.unreachable_domains: set[str] = set()
        self.orders: list[OpenOrder] = []
        self.issued: list[Certificate] = []
        self.failures = 0
        self.rejected_at_by_order: dict[str, float] = {}
        self.request_times: list[float] = []
        # Maps a registered domain to the time until which its new names are refused.
        self.limited_until_by_zone: dict[str, float] = {}
        self._refused_zones: set[str] = set()
        self._world = world
        self._lifetime_s = lifetime_s
        # The service may give up an order after many attempts. Its certificate is then lost.
        self._given_up: set[str] = set()

    async def place_order(self, domain: str, *, by_dns: bool) -> Order:
        async with self._call(domain):
            self._check_limit(domain)
            self.orders.append(OpenOrder(domain))
            explained = len(self.issued) + self.failures + self._world.store.interruptions
            open_max = len(self._world.store.domains)
            require(len(self.orders) <= explained + open_max, "a fault costs at most one order")
            url = str(len(self.orders) - 1)
            return Order(url, "key", f"txt{url}" if by_dns else "")

    async def request_validation(self, order: Order) -> None:
        placed = self.orders[int(order.url)]
        async with self._call(placed.domain):
            if placed.validated_at is None:
                is_ready = not order.txt_value or self._world.zones.is_visible(order.txt_value)
                require(is_ready, "a record is visible before it is validated")
                placed.validated_at = self._world.now + self._world.random.uniform(0, 2)

    async def collect(self, domain: str, order: Order) -> Certificate | None:
        placed = self.orders[int(order.url)]
        async with self._call(domain):
            if placed.validated_at is None or self._world.now < placed.validated_at:
                return None
            if not (placed.certificate or order.txt_value) and domain in self.unreachable_domains:
                self.failures += 1
                self.rejected_at_by_order.setdefault(order.url, self._world.now)
                raise OrderError("connection refused")
            placed.certificate = placed.certificate or self._issue(domain, order)
            return placed.certificate

    def _check_limit(self, domain: str) -> None:
        zone = domain.partition(".")[2]
        wait_s = self.limited_until_by_zone.get(zone, 0) - self._world.now
        if wait_s > 0 and all(each.domain != domain for each in self.issued):
            is_early = zone in self._refused_zones and wait_s > 2 * SKEW_S
            require(not is_early, "a limited zone isn't asked again before its time")
            self._refused_zones.add(zone)
            raise AuthorityUnavailableError("too many", wait_s, Scope.NEW_DOMAINS, zone)

    def _issue(self, domain: str, order: Order) -> Certificate:
        now = self._world.now
        ends = [each.not_after for each in self.issued if each.domain == domain]
        is_due = max(ends, default=0) - now <= self._lifetime_s / 3 + SKEW_S
        require(is_due or domain in self._given_up, "no certificate is issued twice")
        self.issued.append(
            Certificate(domain, self.url, now, now + self._lifetime_s, order.url, order.key)
        )
        return self.issued[-1]

    @asynccontextmanager
    async def _call(self, domain: str) -> AsyncGenerator[None]:
        self.request_times.append(self._world.now)
        await self._travel(domain)
        yield
        await self._travel(domain)

    async def _travel(self, domain: str) -> None:
        await wait(self._world.random.uniform(0, 0.3))
        if self.is_down or self._world.fails():
            self.failures += 1
            progress = self._world.store.progress_by_domain[domain]
            if progress.attempts >= orders.OPEN_ORDER_ATTEMPTS_MAX:
                self._given_up.add(domain)
            raise AuthorityUnavailableError("connection reset")
