"""Tests that the simulator finds every planted bug through the expected invariant.

To keep the tests fast, each search enables only the faults that its bug needs.
"""

from __future__ import annotations

import subprocess
import sys

import pytest
from simulation.cluster_searches import CLUSTER_SEARCHES, IN_USE
from simulation.host_searches import HOST_SEARCHES
from simulation.network_searches import NETWORK_SEARCHES
from simulation.sampling import mark_others_long
from simulation.search import Search

from swarm.simulation import runner
from swarm.simulation.mutants import MUTANTS
from swarm.simulation.patching import patched
from swarm.simulation.scenario import EVERY_FAULT, FAULTS

CRASHES = ("manager_crash", "leader_kill", "all_managers_crash")
POISONED = ("poisoned_services",)
MEMBERS = ("join_manager", "promote_demote")
QUORUM = "a quorum has what is committed"
# Committing an entry without a quorum can violate any of these invariants.
LOST = (
    QUORUM,
    "leader completeness",
    "state machine safety",
    "operations are linearizable",
    "log matching",
    "acknowledged entries survive a restart",
    "term survives a restart",
    "vote survives a restart",
    "one vote per term",
)
OVERLAP = "no two tasks of a slot run at once when the order is stop-first"
STUCK = ("there is no livelock", "core does not fail", "the cluster converges")

SEARCHES = {
    "vote-without-fsync": Search(("election_crash",), 60, LOST, at=1),
    "ack-before-fsync": Search(CRASHES, 30, LOST, at=1),
    "commit-old-term": Search(
        ("leader_kill", "election_crash", "partition", "slow_disk"),
        20,
        ("a leader commits by entries of its own term", "core does not fail"),
        at=1,
    ),
    "drain-one-more": Search(
        ("leader_kill", "partition"),
        25,
        ("a rolling drain respects max-unavailable",),
        at=7,
    ),
    "drain-stops-first": Search(
        ("leader_kill", "partition"),
        25,
        (
            "a rolling drain starts the replacement first",
            # This bug also makes the drain miscount the tasks that are being moved.
            "a rolling drain respects max-unavailable",
        ),
        at=7,
    ),
    "quorum-off-by-one": Search(("partition",), 20, ("election safety", *LOST), at=1),
    "commit-one-short": Search(("leader_kill", "partition"), 10, LOST),
    "stale-reads": Search(("partition", "leader_kill"), 10, ("operations are linearizable",)),
    "learner-counts": Search(MEMBERS, 20, LOST, at=1),
    "counts-itself-early": Search((), 10, LOST),
    "pre-vote-clears-vote": Search(
        ("partition", "delay", "reorder"),
        20,
        ("a vote stands for its term", "core does not fail", *LOST),
    ),
    "config-on-append": Search(MEMBERS, 20, ("equal members at an equal index", *LOST)),
    "double-slot": Search(("join_worker",), 5, ("one task per slot and revision is active",)),
    "request-twice": Search(
        ("leader_kill", "pause", "drop"),
        30,
        (
            "a request takes effect once",
            "a refused request has no effect",
            "a repeated request gets the same answer",
        ),
    ),
    "restore-merges": Search(
        ("partition", "join_manager"),
        40,
        ("equal tables at an equal index", "core does not fail"),
        at=2,
    ),
    "reconciler-outlives-term": Search(("resign", "leader_kill", "partition"), 30, STUCK),
    "status-goes-back": Search(
        ("duplicate", "reorder", "delay", "task_failures"), 20, ("no task's state goes back",)
    ),
    # This bug either overcommits a node or makes the scheduler place and evict a task forever.
    "reservation-ignored": Search(
        ("join_worker",), 40, ("no node is overcommitted", "the cluster converges"), at=31
    ),
    "request-forgotten-in-snapshot": Search(MEMBERS, 20, ("equal tables at an equal index",)),
    "dropped-snapshot-chunk": Search(MEMBERS, 20, ("equal tables at an equal index",)),
    "fsync-retried": Search(
        ("failed_sync", "manager_crash", "leader_kill"),
        20,
        ("the log is readable after a crash", *LOST),
    ),
    "damage-cut-off": Search(("damaged_log",), 20, ("a lost or damaged log is refused", *LOST)),
    "lost-disk-comes-back": Search(("lost_disk",), 20, ("a lost or damaged log is refused", *LOST)),
    "recover-known-commits": Search(
        ("force_new_cluster", "leader_kill", "slow_disk"),
        60,
        ("a new cluster has all that was committed", *LOST),
    ),
    "recover-without-members": Search(
        ("force_new_cluster", "join_manager", "promote_demote"),
        60,
        ("equal tables at an equal index",),
        at=5,
    ),
    "monitor-ignored": Search(FAULTS, 60, ("an update counts its failed tasks",), at=19),
    "parallelism-off-by-one": Search(
        FAULTS,
        30,
        (
            "an update respects its parallelism",
            # Jobs use the same code to limit their concurrency.
            "a job respects max-concurrent",
        ),
    ),
    "rollback-of-a-rollback": Search(
        ("task_failures",), 60, ("a rollback is never rolled back",), at=23
    ),
    # This bug rarely shows, so the search tries only the seed that found the real one.
    "start-after-rollback": Search(EVERY_FAULT, 1, (OVERLAP,), first=1263692634),
    "rest-forgotten": Search((), 20, STUCK, at=6),
    "run-goes-early": Search(
        ("leader_kill", "partition"), 5, ("a service expires only after it has run",)
    ),
    "stop-not-awaited": Search(FAULTS, 10, (OVERLAP,)),
    # Only one seed in ten has tasks that take over a minute to stop.
    "stop-awaited-a-minute": Search(FAULTS, 60, (OVERLAP,), at=52),
    "completion-counted-twice": Search(FAULTS, 60, ("a job's completions are counted once",), at=6),
    "constraints-ignored": Search(
        FAULTS, 20, ("constraints hold, and no task goes to a drained node",)
    ),
    "carried-anywhere": Search(FAULTS, 20, ("a task kept in place matches the new spec",)),
    "placement-replaces-all": Search(
        FAULTS, 20, ("a placement update keeps tasks on suitable nodes",), at=1
    ),
    "drain-leaves-tasks": Search(FAULTS, 20, ("the cluster converges",), at=3),
    "excess-stays": Search(FAULTS, 40, ("the cluster converges",), at=16),
    "generic-ignored": Search(
        FAULTS, 40, ("no node is overcommitted", "the cluster converges"), at=21
    ),
    "max-replicas-ignored": Search(FAULTS, 20, ("replicas-max-per-node is respected",), at=1),
    "name-given-twice": Search(FAULTS, 20, ("a named resource belongs to one task",), at=1),
    "volumes-ignored": Search(FAULTS, 20, ("a task goes back to its volume",), at=1),
    "own-volume-forgotten": Search(FAULTS, 20, ("a task goes back to its volume",), at=1),
    "volume-left-when-full": Search(FAULTS, 20, ("a task goes back to its volume",), at=1),
    "abandoned-volume-binds": Search(FAULTS, 60, ("the cluster converges",), at=45),
    "node-says-anything": Search(
        ("hostile_worker", "hostile_client"),
        30,  # Each new field of a spec or a node changes what the seeds draw.
        ("an entry is small enough for every manager",),
        at=6,
    ),
    "times-overflow": Search(
        ("hostile_client", "task_failures"),
        30,
        ("core does not fail", "decisions do not fail"),
        at=5,
    ),
    "log-counted-in-entries": Search(("hostile_worker",), 10, ("the cluster converges",)),
    "half-decided": Search(POISONED, 10, ("changes made before an exception are undone",), at=2),
    "one-stops-all": Search(POISONED, 10, STUCK, at=3),
    "quarantine-for-good": Search(POISONED, 10, STUCK, at=1),
    "secret-kept": Search(FAULTS, 20, ("a node holds what its tasks need",), at=1),
    "health-reported-once": Search(("flapping_health",), 10, ("the cluster converges",)),
    "secret-in-use-goes": Search(FAULTS, 40, IN_USE),
    **CLUSTER_SEARCHES,
    **HOST_SEARCHES,
    **NETWORK_SEARCHES,
}

# The default suite looks for a few bugs in each part of the code. The long suite has the rest.
DEFAULT_MUTANTS = (
    "ack-before-fsync",
    "counts-itself-early",
    "stale-reads",
    "fsync-retried",
    "dropped-snapshot-chunk",
    "request-twice",
    "undo-leaves-index",
    "double-slot",
    "parallelism-off-by-one",
    "drain-one-more",
    "restart-delay-from-start",
    "constraints-ignored",
    "volumes-ignored",
    "half-decided",
    "start-not-saved",
    "acknowledged-on-receipt",
    "ingress-of-removed",
    "secret-kept",
    "host-access-ignored",
    "port-address-given-twice",
    "subnet-inside-another",
    "start-before-router",
)


def test_every_mutant_is_searched_for() -> None:
    assert set(SEARCHES) == set(MUTANTS)
    assert set(DEFAULT_MUTANTS) <= set(SEARCHES)


@pytest.mark.parametrize("mutant", mark_others_long(SEARCHES, default=DEFAULT_MUTANTS))
def test_a_mutant_is_found(mutant: str) -> None:
    search = SEARCHES[mutant]
    found = search.find(mutant)
    assert found is not None, f"{mutant} was not found within {search.seeds} seeds"
    assert found.invariant in search.invariants, found.detail


def test_a_mutant_is_gone_afterwards() -> None:
    with patched(MUTANTS["double-slot"]):
        pass
    assert runner.find_mutant("", 0, 1, FAULTS) is None


def test_the_command_names_seed_and_invariant() -> None:
    command = [sys.executable, "-m", "swarm.simulation", "--mutant", "double-slot", "--seeds", "3"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 1
    assert "seed 0 mutant double-slot violates: one task per slot" in done.stdout
