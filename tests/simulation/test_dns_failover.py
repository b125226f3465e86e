"""The withdrawal of dead nodes from DNS, under faults and in virtual time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from swarm.gateways.certificates import addresses
from swarm.gateways.certificates.dns_check import NO_NODE, AddressRecord
from swarm.gateways.certificates.failover import (
    CHECK_S,
    GAP_CHECK_S,
    KEEP_S,
    UNTESTED_PROVIDER,
    NodeState,
    Withdrawn,
)
from tests.support.simulation.certificates import InvariantError, wait
from tests.support.simulation.dns_failover import LATE_S, NODES, ZONE, Simulation, build_records
from tests.support.sweeps import sample

READY, DOWN = NodeState.READY, NodeState.DOWN
SHOP, WWW, CDN, MOVED = (f"{name}.{ZONE}" for name in ("shop", "www", "cdn", "moved"))
WILDCARD, PREVIEW = f"*.pr.{ZONE}", f"a.pr.{ZONE}"
ELSEWHERE = AddressRecord(ZONE, MOVED, "198.51.100.1", 60)
# A late change must land, and the record that it concerns must expire.
SETTLE_S = 2 * LATE_S + KEEP_S + 120


@pytest.fixture(autouse=True)
def _no_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("ERROR", "swarm.gateways.certificates")


@pytest.fixture
def world() -> Iterator[Simulation]:
    with closing(Simulation(0, build_records(SHOP), {SHOP})) as simulation:
        yield simulation


def set_and_run(world: Simulation, state: NodeState, *nodes: int, seconds: float = 30) -> None:
    world.set_state(state, *nodes)
    world.restart_replicas(*(nodes if state is DOWN else ()))
    world.run(seconds)


def simulate(seed: int) -> list[tuple[float, AddressRecord]]:
    """Inject faults for about 20 minutes and check the recovery. Return the zone's changes."""

    def build_zone(nodes: list[int]) -> set[AddressRecord]:
        return build_records(SHOP, nodes, nodes) | build_records(WILDCARD, nodes, ttl=300) | fixed

    fixed = build_records(CDN)
    records = build_zone([*NODES]) | build_records(MOVED)
    with closing(Simulation(seed, records, {WWW, PREVIEW, CDN, MOVED})) as world:
        rng, zones = world.random, world.zones
        zones.target_by_alias[WWW], zones.proxied = SHOP, {CDN}
        set_and_run(world, DOWN, 3, seconds=rng.choice((0, 40)))
        moved, alias_of = rng.choice((((ELSEWHERE,), ""), ((), ""), ((), "other.test")))
        zones.move(MOVED, moved, alias_of)
        fixed.update(moved)
        for _ in range(60):
            world.fault_rate = rng.choice((0, 0.05, 0.2))
            world.inject_fault()
            world.run(rng.expovariate(1 / 20))
        world.fault_rate = 0
        for living in (rng.sample(NODES, rng.randint(1, 2)), [*NODES]):
            world.set_state(READY, *living)
            set_and_run(world, DOWN, *(set(NODES) - set(living)), seconds=SETTLE_S)
            assert zones.records == build_zone(living)
        # A name without any address is a gap.
        gap = world.store.withdrawn.gap
        assert f"doesn't protect {alias_of or MOVED}." in gap if not moved else not gap
        assert world.store.withdrawn == Withdrawn(world.store.withdrawn.lease, error=gap, gap=gap)
        return zones.changes


@pytest.mark.parametrize("seed", sample(range(40)))
def test_invariants_hold_under_faults(seed: int) -> None:
    simulate(seed)


def test_same_seed_gives_same_run() -> None:
    assert simulate(1) == simulate(1) != simulate(2)


@pytest.mark.parametrize(
    ("domain", "before", "after", "error"),
    [
        (PREVIEW, build_records(WILDCARD), build_records(WILDCARD, (1, 2)), ""),
        (WWW, build_records(SHOP), build_records(SHOP, (1, 2)), ""),
        (SHOP, build_records(SHOP, [3]), build_records(SHOP, [3]), "no A record"),
        (SHOP, build_records(SHOP, NODES, (2, 3)), build_records(SHOP, (1, 2), [2]), ""),
        (SHOP, build_records(SHOP, NODES, [3]), build_records(SHOP, (1, 2), [3]), "no AAAA"),
    ],
    ids=["wildcard", "CNAME", "last address", "A and AAAA", "last AAAA"],
)
def test_dead_node_leaves_and_returns_within_30_s(
    domain: str, before: set[AddressRecord], after: set[AddressRecord], error: str
) -> None:
    with closing(Simulation(0, before, {domain})) as world:
        world.zones.target_by_alias[WWW] = SHOP
        set_and_run(world, DOWN, 3)
        assert world.zones.records == after
        assert error in world.store.withdrawn.error if error else not world.store.withdrawn.error
        set_and_run(world, READY, 3)
        assert (world.zones.records, world.store.withdrawn.error) == (before, "")


def test_short_outage_changes_nothing(world: Simulation) -> None:
    set_and_run(world, DOWN, 3, seconds=7)
    set_and_run(world, READY, 3)
    assert not world.zones.changes


def test_each_node_in_turn_is_withdrawn_in_time(world: Simulation) -> None:
    for node in NODES:
        set_and_run(world, DOWN, node)
        assert world.zones.records == build_records(SHOP, set(NODES) - {node})
        set_and_run(world, READY, node, seconds=60)


def test_record_returns_after_setting_is_switched_off(world: Simulation) -> None:
    set_and_run(world, DOWN, 3)
    world.may_withdraw = False
    world.restart_replicas(*NODES)
    world.set_state(READY, 3)
    set_and_run(world, DOWN, 2, seconds=SETTLE_S)
    assert (world.zones.records, world.store.withdrawn.records) == (build_records(SHOP), set())


def test_late_deletion_never_takes_the_last_address(world: Simulation) -> None:
    world.zones.records, world.zones.freeze_s = build_records(SHOP, (2, 3)), LATE_S
    set_and_run(world, DOWN, 3, seconds=20)
    world.set_state(READY, 3)
    world.set_state(DOWN, 2)
    for replica in world.replicas:
        replica.node = 1
    world.run(SETTLE_S)
    assert world.zones.records == build_records(SHOP, [3])


def test_replica_that_missed_an_outage_keeps_record(world: Simulation) -> None:
    world.run(KEEP_S + 10)
    world.replicas[0].wakes_at += 40
    world.zones.freeze_s = LATE_S
    set_and_run(world, DOWN, 3, seconds=20)
    set_and_run(world, READY, 3, seconds=SETTLE_S)
    assert (len(world.zones.changes), world.zones.records) == (2, build_records(SHOP))


def test_removed_ipv6_records_stay_removed() -> None:
    with closing(Simulation(0, build_records(SHOP, NODES, NODES), {SHOP})) as world:
        set_and_run(world, DOWN, 3)
        world.zones.records = build_records(SHOP, (1, 2))
        set_and_run(world, READY, 3)
        assert world.zones.records == build_records(SHOP)


def test_planted_bug_without_reading_back_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(addresses, "_read_back", lambda *_: [])
    with pytest.raises(InvariantError, match="a change that is reported has happened"):
        list(map(simulate, range(10)))


def run_until_error(world: Simulation) -> str:
    for _ in range(30):
        world.run(1)
        if world.store.withdrawn.error:
            break
    return world.store.withdrawn.error


@pytest.mark.parametrize(
    ("stored", "error", "after"),
    [
        (build_records(SHOP) | build_records(WWW), "still lists 192.0.2.3", None),
        (build_records(WWW), f"It had {SHOP} 60 A 192.0.2.1, {SHOP} 60 A 192.0.2.2", None),
        (build_records(SHOP, (1, 2)), f"It had {WWW} 60 A 192.0.2.1", build_records(SHOP)),
        (
            build_records(SHOP, (1, 2), ttl=10800) | build_records(WWW),
            f"It had {SHOP} 60 A",
            build_records(SHOP, ttl=10800) | build_records(WWW),
        ),
    ],
    ids=["ignores it", "deletes the set", "deletes another name", "changes the TTL"],
)
def test_wrong_deletion_is_reported(world: Simulation, stored, error: str, after) -> None:
    before = world.zones.records = build_records(SHOP) | build_records(WWW)
    world.zones.defect = lambda _: stored
    set_and_run(world, DOWN, 3, seconds=0)
    assert error in run_until_error(world)
    world.run(60)
    assert {one.address for one in world.zones.records if one.name == SHOP} == {
        "192.0.2.1",
        "192.0.2.2",
    }
    set_and_run(world, READY, 3)
    assert world.zones.records == (after or before)


def test_addition_with_another_ttl_is_reported(world: Simulation) -> None:
    set_and_run(world, DOWN, 3)
    world.zones.defect = lambda _: build_records(SHOP, (1, 2)) | build_records(SHOP, [3], ttl=600)
    world.set_state(READY, 3)
    assert "a TTL of 600 s instead of 60 s" in run_until_error(world)


def test_record_returns_with_the_users_new_ttl(world: Simulation) -> None:
    set_and_run(world, DOWN, 3)
    world.zones.records = build_records(SHOP, (1, 2), ttl=120)
    set_and_run(world, READY, 3)
    assert world.zones.records == build_records(SHOP, ttl=120)


def switch_to_untested_provider(world: Simulation) -> None:
    world.zones.may_change_addresses = False
    world.restart_replicas(*NODES)
    world.run(10)


def test_reboots_change_nothing_at_an_untested_provider(world: Simulation) -> None:
    switch_to_untested_provider(world)
    for node in NODES:
        set_and_run(world, DOWN, node, seconds=120)
        set_and_run(world, READY, node, seconds=420)
        assert (world.zones.changes, world.store.withdrawn.error) == ([], UNTESTED_PROVIDER)
    world.may_withdraw = False
    switch_to_untested_provider(world)
    assert not world.store.withdrawn.error


@pytest.mark.parametrize("mended", [build_records(SHOP), {ELSEWHERE._replace(name=SHOP)}])
def test_user_is_asked_for_a_record_at_an_untested_provider(world: Simulation, mended) -> None:
    set_and_run(world, DOWN, 3)
    world.may_withdraw = False
    switch_to_untested_provider(world)
    set_and_run(world, READY, 3, seconds=SETTLE_S)
    assert f"{SHOP} may still lack its address 192.0.2.3. Add" in world.store.withdrawn.error
    world.zones.records = mended
    world.run(120)
    assert world.store.withdrawn == Withdrawn(world.store.withdrawn.lease)


def test_domain_without_records_is_reported_while_all_live(world: Simulation) -> None:
    world.run(30)
    assert (world.store.withdrawn, world.zones.checks) == (Withdrawn(), 2)
    world.store.domains |= {MOVED, WWW}
    world.run(50)
    gap = world.store.withdrawn.error
    assert f"doesn't protect {MOVED}. The provider lists no" in gap
    assert gap.endswith("has 1 more.")
    set_and_run(world, DOWN, 3)
    assert (world.zones.records, world.store.withdrawn.error) == (build_records(SHOP, (1, 2)), gap)
    world.zones.records |= build_records(MOVED, (1, 2)) | build_records(WWW, (1, 2))
    world.run(GAP_CHECK_S + 40)
    assert not world.store.withdrawn.error


def test_records_of_another_zone_with_that_name_are_a_gap(world: Simulation) -> None:
    world.run(3)
    # The resolver still has the nodes' addresses.
    world.zones.records = {ELSEWHERE._replace(name=SHOP)}
    world.restart_replicas(*NODES)
    assert f"doesn't protect {SHOP}" in run_until_error(world)


def test_cluster_that_no_domain_leads_to_is_reported(world: Simulation) -> None:
    world.zones.proxied = {SHOP}
    assert run_until_error(world) == NO_NODE


def test_cluster_without_domains_has_no_gap(world: Simulation) -> None:
    world.store.domains = set()
    assert not run_until_error(world)


def test_expired_token_is_reported_but_one_failure_is_not(world: Simulation) -> None:
    world.zones.is_refusing = True
    world.run(6)
    world.zones.is_refusing = False
    world.run(CHECK_S - 30)
    assert (world.store.withdrawn, world.zones.checks) == (Withdrawn(), 4)
    world.zones.is_refusing = True
    world.run(120)
    assert "status 500" in world.store.withdrawn.error


def test_slow_check_delays_no_withdrawal(world: Simulation, monkeypatch) -> None:
    monkeypatch.setattr(world.zones, "find_addresses", lambda _: wait(600))
    world.run(10)
    set_and_run(world, DOWN, 3)
    assert world.zones.records == build_records(SHOP, (1, 2))
