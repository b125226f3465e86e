"""The certificate service under crashes, pauses and a failing authority, in virtual time."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from dataclasses import replace

import pytest

from swarm.gateways.certificates import orders
from swarm.gateways.certificates.lease import LeaseObserver
from swarm.gateways.certificates.orders import Limit, Plan, Progress
from swarm.gateways.certificates.served import Certificate
from tests.support.simulation.certificates import InvariantError, Simulation, require
from tests.support.sweeps import sample

SEEDS = range(50)
DOMAINS = {"a.example", "b.example", "c.example"}


@pytest.fixture(autouse=True)
def _no_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("ERROR", "swarm.gateways.certificates")


def run_without_expiry(world: Simulation, seconds: int, domains: set[str]) -> None:
    for _ in range(seconds):
        world.run(1)
        for domain in domains:
            served = world.store.find_served(domain)
            require(served and served.not_after > world.now, "certificates are renewed in time")


def simulate(seed: int) -> list[float]:
    """Run 20 minutes with faults and check the recovery. Return the times of all requests."""
    with closing(Simulation(seed, {*DOMAINS, "typo.example"}, lifetime_s=300)) as world:
        world.authority.unreachable_domains = {"typo.example"}
        for _ in range(20):
            world.fault_rate = world.random.choice([0, 0.01, 0.04])
            world.authority.is_down = world.random.random() < 0.1
            world.run(60)
        world.fault_rate, world.authority.is_down = 0, False
        waits = [world.store.progress_by_domain[domain].retry_at for domain in DOMAINS]
        world.run(max(0, max(waits) - world.now) + 100)
        run_without_expiry(world, 300, DOMAINS)
        # A renewal may be under way.
        require(len(world.store.certificates) <= 2 * len(DOMAINS), "old certificates are removed")
        return world.authority.request_times


@pytest.mark.parametrize("seed", sample(SEEDS))
def test_invariants_hold_under_faults(seed: int) -> None:
    simulate(seed)


def test_same_seed_gives_same_run() -> None:
    assert simulate(1) == simulate(1) != simulate(2)


def forget_attempts(self: Progress, *arguments: object, failed=Progress.failed) -> Progress:
    return replace(failed(self, *arguments), attempts=0)


def forget_order(self: Progress, now: float, started=Progress.started) -> Progress:
    return replace(started(self, now), order=None)


def remove_when_due(self: Plan, now: float) -> list[Certificate]:
    return [each for each in self._certificates if each.renew_at < now]


@pytest.mark.parametrize(
    ("owner", "name", "bug", "invariant"),
    [
        (LeaseObserver, "observe", lambda *_: True, "a lease is taken only after it has run out"),
        (Progress, "failed", forget_attempts, "each wait is longer"),
        (Progress, "started", lambda self, _: replace(self, attempts=self.attempts + 1), "wait"),
        (Plan, "obsolete_certificates", remove_when_due, "no valid certificate is dropped"),
        (Plan, "obsolete_certificates", lambda *_: [], "old certificates are removed"),
        (Progress, "started", forget_order, "no certificate is issued twice"),
        (Certificate, "renew_at", property(lambda self: self.not_after), "renewed in time"),
    ],
)
def test_planted_bug_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: type, name: str, bug: object, invariant: str
) -> None:
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(InvariantError, match=invariant):
        list(map(simulate, SEEDS))


def test_certificates_of_60_s_never_expire() -> None:
    with closing(Simulation(0, DOMAINS, lifetime_s=60)) as world:
        world.run(20)
        run_without_expiry(world, 600, DOMAINS)
        assert len(world.authority.orders) <= len(DOMAINS) * (620 / 40 + 1)


def test_outage_of_ten_minutes_gets_fewer_and_fewer_requests() -> None:
    with closing(Simulation(0, DOMAINS, lifetime_s=60)) as world:
        world.run(20)
        before, start = set(world.store.certificates), world.now
        world.authority.is_down = True
        world.run(600)
        counts = Counter((at - start) // 200 for at in world.authority.request_times if at > start)
        print(f"requests in each 200 s of the outage: {[counts[part] for part in range(3)]}")
        assert counts[0] > counts[1] > counts[2]
        assert set(world.store.certificates) == before
        world.authority.is_down = False
        world.run(600)
        run_without_expiry(world, 120, DOMAINS)


def test_outage_pauses_all_of_many_domains() -> None:
    with closing(Simulation(0, {f"{n}.example" for n in range(100)}, lifetime_s=3600)) as world:
        world.authority.is_down = True
        world.run(600)
        assert 0 < len(world.authority.request_times) <= 8


def simulate_limited_zone() -> None:
    renewed, names = "old.full.example", {f"{n}.full.example" for n in range(20)}
    with closing(Simulation(0, {renewed}, lifetime_s=600)) as world:
        world.run(20)
        world.authority.limited_until_by_zone["full.example"] = world.now + 1000
        world.store.domains |= names
        world.run(100)
        shown = [world.store.progress_by_domain[name] for name in names]
        assert sum("limits new certificates for full.example" in one.note for one in shown) == 19
        world.store.domains.add("notfull.example")
        world.run(15)
        require(world.store.find_served("notfull.example"), "a limit delays no other zone")
        for name in names:
            world.store.deploy(name)
        run_without_expiry(world, 1000, {renewed})
        run_without_expiry(world, 1, names)
        assert not any(one.note or one.limit for one in world.store.progress_by_domain.values())


def test_limit_delays_only_the_new_names_of_its_zone() -> None:
    simulate_limited_zone()


@pytest.mark.parametrize(
    ("covers", "invariant"), [(False, "isn't asked again"), (True, "delays no other zone")]
)
def test_limit_with_wrong_scope_is_found(monkeypatch, covers: bool, invariant: str) -> None:
    monkeypatch.setattr(Limit, "covers", lambda *_: covers)
    with pytest.raises(InvariantError, match=invariant):
        simulate_limited_zone()


def test_unused_domain_is_forgotten_after_its_certificate_ends() -> None:
    with closing(Simulation(0, {"a.example"}, lifetime_s=60)) as world:
        world.run(20)
        world.store.domains = set()
        run_without_expiry(world, 30, {"a.example"})
        world.run(3700)
        assert (world.store.certificates, world.store.progress_by_domain) == ([], {})
        assert len(world.authority.orders) == 1


def test_removed_domains_leave_room_for_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orders, "CROWDED_CONFIGS", 10)
    with closing(Simulation(0, {"shop.example"}, lifetime_s=9000)) as world:
        world.store.configs_max = 14
        world.run(20)
        for number in range(10):
            world.store.domains = {"shop.example", f"preview{number}.example"}
            world.run(1000)
            for domain in world.store.domains:
                run_without_expiry(world, 1, {domain})


def test_idle_replicas_write_nothing() -> None:
    with closing(Simulation(0, DOMAINS, lifetime_s=3600)) as world:
        world.run(30)
        lease = world.store.lease
        world.run(600)
        assert world.store.lease == lease
        assert not lease.holder


def test_deployment_ends_the_wait_of_a_failed_domain() -> None:
    with closing(Simulation(0, {"late.example"}, lifetime_s=9e6)) as world:
        world.authority.unreachable_domains = {"late.example"}
        world.run(1800)
        assert len(world.authority.orders) == 5
        world.authority.unreachable_domains = set()
        world.store.deploy("late.example")
        world.run(15)
        assert world.store.find_served("late.example")


def test_endless_deployments_stay_within_the_limit() -> None:
    with closing(Simulation(0, {"typo.example"}, lifetime_s=9e6)) as world:
        world.authority.unreachable_domains = {"typo.example"}
        for _ in range(720):
            world.run(10)
            world.store.deploy("typo.example")
        times = list(world.authority.rejected_at_by_order.values())
        assert len(times) == 14
        # Let's Encrypt allows five failures, and one more every 12 minutes.
        assert all(at - times[0] >= (number - 4) * 720 - 6 for number, at in enumerate(times))


@pytest.mark.parametrize("seed", sample(range(20)))
def test_dns_challenges_survive_faults_and_leave_no_record(seed: int) -> None:
    domains = {"*.a.example", "a.example", "foreign.example"}
    with closing(Simulation(seed, domains, lifetime_s=9e6, zones={"a.example"})) as world:
        world.authority.unreachable_domains = {"*.a.example", "a.example"}
        world.fault_rate = 0.04
        world.run(300)
        world.fault_rate = 0
        world.run(4000)
        run_without_expiry(world, 1, domains)
        assert not world.zones.visible_at_by_value


def test_wildcard_spares_the_orders_of_its_names() -> None:
    domains = {"*.a.example", "www.a.example", "other.example"}
    with closing(Simulation(0, domains, lifetime_s=1800, zones={"a.example"})) as world:
        world.zones.delay_s = 200
        world.run(30)
        assert world.store.find_served("other.example")
        world.run(200)
        run_without_expiry(world, 3600, domains)
        assert {order.domain for order in world.authority.orders} == domains - {"www.a.example"}
        assert "certificate of *.a.example" in world.store.progress_by_domain["www.a.example"].note


@pytest.mark.parametrize(
    ("zones", "error"), [(set(), "No such zone"), ({"a.example"}, "don't show")]
)
def test_names_use_http_if_their_wildcard_fails(zones: set[str], error: str) -> None:
    with closing(Simulation(0, {"*.a.example", "www.a.example"}, 9e6, zones)) as world:
        world.zones.delay_s = 9e9
        # Each failure of the provider costs an order.
        world.authority.failures = 10
        world.run(1900)
        assert [each.domain for each in world.authority.issued] == ["www.a.example"]
        assert error in world.store.progress_by_domain["*.a.example"].error
