"""Search settings for the planted bugs in requests, delays, agents, ingress and secrets."""

from __future__ import annotations

from simulation.search import Search

from swarm.simulation.scenario import FAULTS

REST = "the cluster converges"
NO_TRACES = (
    "a refused transaction leaves no traces",
    "indexes and digests match the rows",
    "core does not fail",
)
REFUSED = (
    "a refusal is in the log before a client is told",
    "a repeated request gets the same answer",
    "a refused request has no effect",
)
STARTED = (
    "a task's container is started once",
    "a finished task is never restarted",
    "a job's completions are counted once",
)
FORWARDED = ("nothing is sent to a task that has ended or is lost", REST)
IN_USE = (
    "a secret is in use while a service may need it",
    "a secret in use is never removed",
)
HELD = (
    "a node holds what its tasks need",
    "a task has its secrets and configs before it is prepared",
    REST,
)
ACKNOWLEDGED = ("an acknowledged status is committed", REST)
UPDATED = ("an update respects its parallelism", REST)

CLUSTER_SEARCHES = {
    "deleted-then-refused": Search((), 20, NO_TRACES, at=1),
    "undo-forwards": Search((), 20, NO_TRACES, at=1),
    "undo-leaves-deleted": Search((), 20, NO_TRACES, at=1),
    "undo-leaves-index": Search((), 20, NO_TRACES, at=1),
    "undo-leaves-revision": Search((), 20, NO_TRACES, at=1),
    "missing-not-logged": Search((), 20, REFUSED, at=1),
    "refusal-not-logged": Search((), 20, REFUSED, at=1),
    "refusal-not-remembered": Search((), 40, REFUSED, at=6),
    "refusal-tried-again": Search((), 60, REFUSED, at=9),
    "grace-from-start": Search((), 10, ("a task has its whole grace period",)),
    "monitor-from-begin": Search((), 10, ("an update is watched after its last task runs",)),
    "restart-delay-from-start": Search(
        ("task_failures",), 20, ("a restart delay starts when the old task ends",)
    ),
    "restart-delay-in-seconds": Search(
        ("task_failures",), 20, ("a task starts when its restart delay is over",)
    ),
    "run-goes-by-creation": Search((), 40, ("a finished service does not expire early",), at=3),
    "update-delay-by-worker": Search(("clock_skew",), 20, UPDATED),
    "update-delay-from-creation": Search((), 20, UPDATED, at=3),
    "assigned-anew": Search(("manager_crash", "task_failures"), 40, STARTED, at=31),
    "ended-taken-for-created": Search(("agent_crash", "worker_crash"), 40, STARTED, at=5),
    "missing-started-again": Search(("agent_crash",), 60, STARTED, at=10),
    "start-not-saved": Search(("agent_crash",), 60, STARTED, at=10),
    "ingress-added-to-old": Search(("manager_crash", "partition"), 20, FORWARDED, at=1),
    "ingress-misses-changes": Search((), 20, FORWARDED, at=7),
    "ingress-of-first-endpoints": Search(("agent_crash",), 40, FORWARDED, at=4),
    "ingress-of-old-snapshot": Search(("partition", "slow_disk"), 60, FORWARDED, at=26),
    "ingress-of-removed": Search((), 10, FORWARDED, at=1),
    "secret-goes-with-first": Search((), 20, HELD, at=2),
    "secrets-of-history": Search((), 20, IN_USE, at=2),
    "secrets-of-newest-spec": Search((), 20, HELD, at=2),
    "secrets-of-old-tasks": Search((), 20, IN_USE, at=2),
    "secrets-of-paused-update": Search(FAULTS, 60, IN_USE, at=29),
    "acknowledged-by-state": Search(("agent_crash",), 40, ACKNOWLEDGED, at=4),
    "acknowledged-on-change": Search((), 10, ACKNOWLEDGED, at=2),
    "acknowledged-on-receipt": Search((), 10, ACKNOWLEDGED),
    "acknowledged-when-relayed": Search((), 10, ACKNOWLEDGED),
    "any-acknowledgement-counts": Search(("manager_crash", "delay"), 40, ACKNOWLEDGED, at=2),
}
