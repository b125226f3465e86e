"""Derives the cluster's size, settings, faults and workloads from a seed.

Each seed switches on a few faults and workloads, and leaves out all others. A seed that does
everything a little rarely piles up enough of one thing to reach a rare state. See "Swarm Testing"
(Groce et al., 2012).
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field

from swarm.manager.core.leader.reconciler import Budget
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.cluster.scale import Scale
from swarm.model.limits import LOG_BYTES_PER_SNAPSHOT

GIB = 1 << 30
CPU = 1_000_000_000
# The Raft log size that triggers a snapshot. Keep it small, so that a flood of messages causes
# several snapshots.
_FILLED_BYTES = 256 << 10
# No simulation writes this many log entries, so this disables snapshots by entry count.
_NEVER = 10_000

# This fault injects exceptions into the reconciler.
POISON = "poisoned_services"
# With this fault, services request host access (such as privileged mode) and publish ports on
# specific IP addresses, while nodes keep changing their `--allow` setting.
HOST_ACCESS = "host_access"
# With this fault, health is advisory, as after `compose up`, and it keeps changing.
FLAPPING_HEALTH = "flapping_health"
_HOSTILE = ("hostile_worker", "hostile_client")
# These faults happen only together with the workload "networks".
_ROUTER_FAULTS = (
    "failed_steps",
    "interrupted_steps",
    "deleted_facts",
    "visiting_node",
    "machine_ports",
    "builds",
)
# These faults happen only together with the workload "failovers", which needs "networks".
FAILOVER_FAULTS = (
    *("data_node_lost", "data_node_leaves", "data_node_returns", "stale_manager", "late_grants"),
    *("managers_lost", "standby_restart", "standby_changed", "old_copy", "copy_accepted"),
    *("short_outages", "swarmd_stopped", "all_lose_power", "damaged_copy", "full_standby"),
    "long_outages",
)
# Simulated clusters fail over after this wait, because each second of a run costs time.
SHORT_WAIT = "40s"
_HOUR_S, _SHORT_HOUR_S = 3600.0, 4.0
# Maps a fault or workload to the workload that it needs.
_NEEDS = {
    **dict.fromkeys(FAILOVER_FAULTS, "failovers"),
    "full_pool": "snapshots",
    **dict.fromkeys(("failovers", "snapshots", "sites", "domains", "backups"), "networks"),
    **dict.fromkeys(_ROUTER_FAULTS, "networks"),
}
# With this drift, the fastest clock is just under 10 % faster than the slowest, as leases allow.
_LEASE_DRIFT = 0.047

# Seeds come in blocks of this size. Every fault and workload is on in some seeds of each block.
_BLOCK = 10
# Maps each fault to the number of seeds in a block that switch it on. The numbers are small,
# because a cluster with many faults has no leader and does no work.
FAULTS = {
    "manager_crash": 1,
    "leader_kill": 1,
    "election_crash": 1,
    "all_managers_crash": 1,
    "worker_crash": 2,
    "agent_crash": 2,
    "all_agents_pause": 1,
    "short_outage": 2,
    "long_outage": 1,
    "announced_restart": 2,
    "reboot": 2,
    "drop": 1,
    "delay": 1,
    "duplicate": 1,
    "reorder": 1,
    "partition": 2,
    "one_way_partition": 1,
    "bridge": 1,
    "deaf_leader": 1,
    "slow_disk": 1,
    "hung_disk": 1,
    "leader_disk_stall": 1,
    "deposed_leader": 1,
    "disk_full": 1,
    "failed_write": 1,
    "failed_sync": 1,
    "damaged_log": 1,
    "lost_disk": 1,
    "agent_disk_full": 1,
    "disk_cleanup": 1,
    "full_worker": 2,
    "full_pool": 1,
    "runtime_errors": 2,
    "pause": 1,
    "clock_skew": 1,
    "clock_jump": 1,
    "task_failures": 3,
    "join_manager": 1,
    "join_worker": 1,
    "worker_rejoin": 2,
    "cloned_machine": 1,
    "promote_demote": 2,
    "root_rotation": 2,
    "stolen_manager": 1,
    "resign": 1,
    "force_new_cluster": 1,
    POISON: 2,
    HOST_ACCESS: 2,
    FLAPPING_HEALTH: 1,
    **dict.fromkeys(_HOSTILE, 1),
    **dict.fromkeys(_ROUTER_FAULTS, 1),
    **dict.fromkeys(FAILOVER_FAULTS, 1),
}
# Maps each workload to the number of seeds in a block that switch it on. In every seed, clients
# also create and list services.
WORKLOADS = {
    "scaling": 4,
    "updates": 5,
    "rollbacks": 4,
    "removals": 5,
    "global_services": 3,
    "jobs": 3,
    "schedules": 3,
    "runs": 3,
    "containers": 2,
    "releases": 2,
    "canaries": 2,
    "sites": 2,
    "domains": 2,
    "volumes": 4,
    "databases": 3,
    "transfers": 4,
    "backups": 1,
    "failovers": 1,
    "snapshots": 1,
    "secrets": 4,
    "ports": 4,
    "placement": 4,
    "reservations": 4,
    "health_checks": 3,
    "drains": 4,
    "drills": 2,
    "notices": 3,
    "refusals": 3,
    "inspections": 3,
    "networks": 3,
    "long_stops": 1,
    "rebalancing": 3,
    "autoscaling": 3,
    "users": 2,
}


@dataclass(slots=True)
class Scenario:
    """The parameters of one simulation run."""

    seed: int
    managers: int = 3
    workers: int = 2
    faults: frozenset[str] = frozenset()
    workloads: frozenset[str] = frozenset()
    # Faults recur this many times as often as their mean intervals say.
    fault_rate: float = 1.0
    # How long faults are injected, in virtual seconds.
    fault_period_s: float = 15.0
    clients: int = 2
    # The number of faults that aim at a failover afterwards. Each takes about a minute.
    aimed_faults: int = 1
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
    # Most machines have a btrfs pool, if they also have a router.
    has_pools: bool = False
    # Changed data gets a snapshot this often, which is kept for so long.
    snapshot_period_s: float = _HOUR_S
    snapshots_kept_s: float = 48 * _HOUR_S
    check_mutation: bool = False
    # A manager batches incoming events for up to this many seconds.
    turn_s: float = 0.0
    # The time it takes to send one chunk of a snapshot.
    snapshot_piece_s: float = 0.002
    # The cluster and its machines begin at this level. They all run today's code.
    feature_level: int = FEATURE_LEVEL
    budget: Budget = field(default_factory=Budget)
    scale: Scale = field(default_factory=Scale)

    @property
    def has_networks(self) -> bool:
        return "networks" in self.workloads

    @property
    def has_images(self) -> bool:
        """True if nodes need images. With users, one node runs plain processes, which need none."""
        return "drills" in self.workloads and "users" not in self.workloads

    @property
    def rebalance_after_ns(self) -> int:
        return 1_000_000_000 if "rebalancing" in self.workloads else 0

    @property
    def has_host_access(self) -> bool:
        return HOST_ACCESS in self.faults


def draw_scenario(
    seed: int, faults: Iterable[str] | None = None, workloads: Iterable[str] | None = None
) -> Scenario:
    """Return the scenario for a seed. `faults` and `workloads` replace the seed's own choice."""
    streams = Streams(seed)
    faults = _draw_names(seed, FAULTS) if faults is None else frozenset(faults)
    workloads = _draw_names(seed, WORKLOADS) if workloads is None else frozenset(workloads)
    for name, needed in _NEEDS.items():
        if name in faults | workloads:
            workloads |= {needed}
    rng = streams.of("scenario")
    managers = rng.choice((1, 2, 3, 3, 3, 3, 4, 5))
    workers = rng.choice((1, 2, 2, 3))
    has_pools = "networks" in workloads and streams.of("pools").random() < 0.8
    drift = 0.02 if "clock_skew" in faults else 0.0001
    if "failovers" in workloads:
        has_pools, managers, workers = True, 3, max(workers, 2)
        drift = streams.of("drift").choice((drift, _LEASE_DRIFT))
    has_pools |= "snapshots" in workloads
    # In most runs with snapshots, an hour takes a few seconds, and two days take four of those.
    has_short_hours = "snapshots" in workloads and streams.of("hours").random() < 0.7
    hostile = faults.intersection(_HOSTILE)
    skewed = "clock_skew" in faults
    fault_period_s, clients = rng.uniform(8.0, 20.0), rng.randint(1, 3)
    election_ticks = rng.choice((5, 7, 7, 10))
    # A run with only failovers has the time for two of them.
    is_dedicated = sorted(workloads) == ["failovers", "networks"]
    is_only_snapshots = sorted(workloads) == ["networks", "snapshots"]
    snapshot_interval = rng.choice((15, 40, 40, 200))
    scale = _draw_scale(streams.of("scale"), managers + workers)
    return Scenario(
        seed=seed,
        managers=managers,
        workers=workers,
        faults=faults,
        workloads=workloads,
        fault_rate=streams.of("fault rate").choice((1.0, 1.0, 2.0, 3.0)),
        fault_period_s=fault_period_s / 2 if "failovers" in workloads else fault_period_s,
        clients=0 if is_dedicated or is_only_snapshots else clients,
        aimed_faults=2 if is_dedicated else 1,
        election_ticks=election_ticks,
        snapshot_interval=_NEVER if hostile else snapshot_interval,
        kept_entries=rng.choice((0, 5, 20)),
        snapshot_bytes=_FILLED_BYTES if hostile else LOG_BYTES_PER_SNAPSHOT,
        task_history_limit=rng.choice((1, 2, 5)),
        message_bytes=rng.choice((1, 300, 1 << 20)),
        clock_drift=drift,
        has_pools=has_pools,
        snapshot_period_s=_SHORT_HOUR_S if has_short_hours else _HOUR_S,
        snapshots_kept_s=4 * _SHORT_HOUR_S if has_short_hours else 48 * _HOUR_S,
        clock_skew_s=3600.0 if skewed else 0.05,
        check_mutation=rng.random() < 0.05,
        turn_s=rng.choice((0.0, 0.0005, 0.003, 0.02)),
        snapshot_piece_s=rng.choice((0.002, 0.002, 0.1, 0.5)),
        budget=_draw_budget(streams.of("budget")),
        scale=scale,
        # If the nodes stretch the period to a second, the configured one must be much shorter.
        heartbeat_period_ns=10**9 if scale == Scale() else 10**8,
    )


def draw_recipe(seed: int) -> list[str]:
    """Return one workload, and one or two other workloads or faults."""
    rng = Streams(seed).of("recipe")
    workload = rng.choice(list(WORKLOADS))
    others = [name for name in FAULTS | WORKLOADS if name != workload]
    return [workload, *rng.sample(others, rng.randint(1, 2))]


def _draw_names(seed: int, names: Iterable[str]) -> frozenset[str]:
    """Return the names that are on in this seed. A new name doesn't change the others' seeds."""
    block, position = divmod(seed, _BLOCK)

    def draw_positions(name: str) -> list[int]:
        among = draw_positions(_NEEDS[name]) if name in _NEEDS else range(_BLOCK)
        count = (FAULTS | WORKLOADS)[name]
        return Streams(block).of(f"use {name}").sample(among, count)

    return frozenset(name for name in names if position in draw_positions(name))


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


def _draw_scale(rng: random.Random, nodes: int) -> Scale:
    """Choose the sizes at which the cluster saves work. Half of all simulations get tiny ones."""
    if rng.random() < 1 / 2:
        return Scale()
    return Scale(
        nodes_per_heartbeat_s=max(2, nodes - 1),
        prompt_listeners_max=rng.randint(0, 3),
        deletions_kept_s=rng.choice((0.5, 3.0, 600.0)),
        balanced_tasks_max=rng.randint(1, 3),
        pinged_nodes_max=rng.randint(1, 3),
        scored_nodes=rng.randint(1, 3),
        large_message_rows=rng.randint(1, 10),
        queued_bytes_max=rng.choice((1, 2_000)),
    )


class Streams:
    def __init__(self, seed: int) -> None:
        self.seed = seed

    def of(self, concern: str) -> random.Random:
        """Return a separate random generator for the component named by `concern`.

        This way, using more random numbers in one component doesn't change what the others do.
        """
        return random.Random(f"{self.seed}/{concern}")
