"""Derives the cluster's size, settings and faults from a seed."""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field

from swarm.manager.core.reconciler import Budget
from swarm.model.limits import LOG_BYTES_PER_SNAPSHOT

GIB = 1 << 30
CPU = 1_000_000_000
# The Raft log size that triggers a snapshot. Keep it small, so that a flood of messages causes
# several snapshots.
_FILLED_BYTES = 256 << 10
# No simulation writes this many log entries, so this disables snapshots by entry count.
_NEVER = 10_000

# This fault injects exceptions into the reconciler. A quarter of all simulations use it.
POISON = "poisoned_services"
# The names of the faults, as accepted by `--faults`.
FAULTS = (
    "manager_crash",
    "leader_kill",
    "election_crash",
    "all_managers_crash",
    "worker_crash",
    "agent_crash",
    "drop",
    "delay",
    "duplicate",
    "reorder",
    "partition",
    "one_way_partition",
    "bridge",
    "deaf_leader",
    "slow_disk",
    "hung_disk",
    "leader_disk_stall",
    "disk_full",
    "failed_write",
    "failed_sync",
    "damaged_log",
    "lost_disk",
    "pause",
    "clock_skew",
    "clock_jump",
    "task_failures",
    "join_manager",
    "join_worker",
    "promote_demote",
    "resign",
    "force_new_cluster",
    POISON,
)
# These faults are attacks by a worker or client. They can be combined with any other fault.
HOSTILE = ("hostile_worker", "hostile_client")
WITHOUT_NETWORKS = (*FAULTS, *HOSTILE)
# Selecting any of these faults turns on overlay networks. The one named "networks" only turns them
# on and injects no failures.
NETWORK_FAULTS = ("networks", "failed_steps", "interrupted_steps", "deleted_facts", "visiting_node")
# With this fault, services request host access (such as privileged mode) and publish ports on
# specific IP addresses, while nodes keep changing their `--allow` setting.
HOST_ACCESS = "host_access"
# With this fault, health is advisory, as after `compose up`, and it keeps changing.
FLAPPING_HEALTH = "flapping_health"
EVERY_FAULT = (*WITHOUT_NETWORKS, *NETWORK_FAULTS, HOST_ACCESS, FLAPPING_HEALTH)
# Each row has a fault, the name of its random stream, and the share of all seeds that get it.
_OCCASIONAL_FAULTS = ((HOST_ACCESS, "host access", 0.2), (FLAPPING_HEALTH, "flapping", 0.1))


@dataclass(slots=True)
class Scenario:
    """The parameters of one simulation run."""

    seed: int
    managers: int = 3
    workers: int = 2
    faults: frozenset[str] = frozenset()
    # How long faults are injected, in virtual seconds.
    fault_period_s: float = 15.0
    clients: int = 2
    election_ticks: int = 7
    snapshot_interval: int = 40
    kept_entries: int = 10
    # The log size that triggers a snapshot.
    snapshot_bytes: int = LOG_BYTES_PER_SNAPSHOT
    heartbeat_period_ns: int = 1_000_000_000
    task_history_limit: int = 5
    nano_cpus: int = 4 * CPU
    memory_bytes: int = 8 * GIB
    message_bytes: int = 1 << 20
    clock_drift: float = 0.0
    clock_skew_s: float = 0.0
    # Every tick of a manager's timer is late by this many seconds.
    tick_late_s: float = 0.0
    check_mutation: bool = False
    # A manager batches incoming events for up to this many seconds.
    turn_s: float = 0.0
    # The time it takes to send one chunk of a snapshot.
    snapshot_piece_s: float = 0.002
    budget: Budget = field(default_factory=Budget)
    # If True, some tasks have a stop grace period of over a minute and take that long to exit.
    long_stops: bool = False

    @property
    def has_networks(self) -> bool:
        return not self.faults.isdisjoint(NETWORK_FAULTS)

    @property
    def has_host_access(self) -> bool:
        return HOST_ACCESS in self.faults


def draw_scenario(seed: int, allowed: Iterable[str] = EVERY_FAULT) -> Scenario:
    """Return the scenario for a seed, using only the faults in `allowed`."""
    allowed = set(allowed)
    rng = Streams(seed).of("scenario")
    managers = rng.choice((1, 2, 3, 3, 3, 3, 4, 5))
    workers = rng.choice((1, 2, 2, 3))
    count = rng.randint(1, 6) if rng.random() < 0.9 else 0
    permitted = [name for name in FAULTS if name in allowed and name != POISON]
    faults = frozenset(rng.sample(permitted, min(count, len(permitted))))
    poisoned = Streams(seed).of("poison").random() < 0.25
    if POISON in allowed and (poisoned or allowed == {POISON}):
        faults |= {POISON}
    for name, concern, share in _OCCASIONAL_FAULTS:
        is_drawn = Streams(seed).of(concern).random() < share
        if name in allowed and (is_drawn or not allowed.issuperset(EVERY_FAULT)):
            faults |= {name}
    hostile = _draw_hostile(Streams(seed).of("hostile"), allowed)
    skewed = "clock_skew" in faults
    fault_period_s, clients = rng.uniform(8.0, 20.0), rng.randint(1, 3)
    election_ticks = rng.choice((5, 7, 7, 10))
    snapshot_interval = rng.choice((15, 40, 40, 200))
    return Scenario(
        seed=seed,
        managers=managers,
        workers=workers,
        faults=faults | hostile | _draw_network_faults(Streams(seed).of("overlays"), allowed),
        fault_period_s=fault_period_s,
        clients=clients,
        election_ticks=election_ticks,
        snapshot_interval=_NEVER if hostile else snapshot_interval,
        kept_entries=rng.choice((0, 5, 20)),
        snapshot_bytes=_FILLED_BYTES if hostile else LOG_BYTES_PER_SNAPSHOT,
        task_history_limit=rng.choice((1, 2, 5)),
        message_bytes=rng.choice((1, 300, 1 << 20)),
        clock_drift=0.02 if skewed else 0.0001,
        clock_skew_s=3600.0 if skewed else 0.05,
        check_mutation=rng.random() < 0.05,
        turn_s=rng.choice((0.0, 0.0005, 0.003, 0.02)),
        snapshot_piece_s=rng.choice((0.002, 0.002, 0.1, 0.5)),
        budget=_draw_budget(Streams(seed).of("budget")),
        long_stops=Streams(seed).of("stops").random() < 0.1,
    )


def _draw_hostile(rng: random.Random, allowed: set[str]) -> frozenset[str]:
    """Choose the attacks to simulate. Each has a 10% chance unless it was explicitly requested."""
    share = 0.1 if allowed.issuperset(WITHOUT_NETWORKS) else 1.0
    return frozenset(name for name in HOSTILE if rng.random() < share and name in allowed)


def _draw_network_faults(rng: random.Random, allowed: set[str]) -> frozenset[str]:
    """Choose the overlay network faults to inject. By default, a third of all runs get some."""
    if not allowed.issuperset(EVERY_FAULT):
        return frozenset(allowed.intersection(NETWORK_FAULTS))
    return frozenset(rng.sample(NETWORK_FAULTS, rng.randint(1, 3)) if rng.random() < 1 / 3 else ())


def _draw_budget(rng: random.Random) -> Budget:
    """Choose how much work the reconciler may do in one pass.

    A third of all simulations get a tiny limit, which spreads the work over many log entries as in
    a large cluster.
    """
    if rng.random() < 2 / 3:
        return Budget()
    return Budget(
        changes=rng.randint(1, 6),
        slots=rng.randint(1, 6),
        counted=rng.randint(1, 10),
        entry_changes=rng.randint(1, 4),
    )


class Streams:
    def __init__(self, seed: int) -> None:
        self.seed = seed

    def of(self, concern: str) -> random.Random:
        """Return a separate random generator for the component named by `concern`.

        This way, using more random numbers in one component doesn't change what the others do.
        """
        return random.Random(f"{self.seed}/{concern}")
