"""Says which invariants each planted bug must violate. Any other violation doesn't count."""

from __future__ import annotations

# A bug with this need shows only in the seeds that have a tiny `Scale`.
LARGE = "large_cluster"


class Bug:
    """The invariants that may notice a bug.

    `needs` lists faults and workloads without which the bug can't show, separated by spaces. It
    only makes `make sim-pin` faster, which skips the other seeds.
    """

    def __init__(self, *invariants: str, needs: str = "") -> None:
        self.invariants = invariants
        self.needs = frozenset(needs.split())


CONVERGES = "the cluster converges"
OVERLAP = "no two tasks of a slot run at once when the order is stop-first"
UNROUTED = "connections go only to tasks with a route"
WITH_DATA = "a task sees all acknowledged writes"
MOVED = "a move loses no write"
COMPLETE = "a task starts only on a complete copy"
# Committing an entry without a quorum can violate any of these invariants.
LOST = (
    "a quorum has what is committed",
    "leader completeness",
    "state machine safety",
    "operations are linearizable",
    "log matching",
    "acknowledged entries survive a restart",
    "term survives a restart",
    "vote survives a restart",
    "one vote per term",
)
STUCK = ("there is no livelock", "core does not fail", CONVERGES)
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
FORWARDED = ("nothing is sent to a task that has ended or is lost", CONVERGES)
IN_USE = ("a secret is in use while a service may need it", "a secret in use is never removed")
HELD = (
    "a node holds what its tasks need",
    "a task has its secrets and configs before it is prepared",
    CONVERGES,
)
ACKNOWLEDGED = ("an acknowledged status is committed", CONVERGES)
PAUSED = "a paused update reaches no further replica"
CANARY = "an update with a canary reaches no further replica"
MIGRATED = "no task of a release starts before its job has succeeded"
UPDATED = ("an update respects its parallelism", CONVERGES)

# The bugs that seeds rarely find are in tests/simulation/test_scripted_bugs.py.
BUGS = {
    "only-new-row-checked": Bug("a user changes only own stacks", needs="users"),
    "rollback-unchecked": Bug("a deployer gets no host access", needs="users"),
    "user-without-precondition": Bug("a revoked user changes nothing", needs="users"),
    "retry-recorded-again": Bug("each change has one audit record", needs="users"),
    "confinement-ignored": Bug("a deployer's task runs only in a container", needs="users"),
    "anonymous-volume-unrecorded": Bug(WITH_DATA, needs="volumes"),
    "ack-before-fsync": Bug(*LOST),
    "acknowledged-by-state": Bug(*ACKNOWLEDGED),
    "acknowledged-on-change": Bug(*ACKNOWLEDGED),
    "acknowledged-on-receipt": Bug(*ACKNOWLEDGED),
    "acknowledged-when-relayed": Bug(*ACKNOWLEDGED),
    "drill-ignores-volumes": Bug("a drill predicts which services stay down", needs="drills"),
    "notice-marked-unsent": Bug(CONVERGES, needs="notices"),
    "sent-notice-unmarked": Bug(
        "a notice is repeated only if its leader was lost", needs="notices"
    ),
    "address-freed-early": Bug("an address has one owner", needs="networks"),
    "agent-trusts-manager": Bug(
        "an agent gives only the host access that it allows", needs="host_access"
    ),
    "any-acknowledgement-counts": Bug(*ACKNOWLEDGED),
    "assigned-anew": Bug(*STARTED),
    "build-link-removed": Bug("a running task keeps its links", needs="builds"),
    "canary-spreads": Bug(CANARY, needs="canaries"),
    "carried-anywhere": Bug("a task kept in place matches the new spec", needs="placement"),
    "cleanup-takes-containers": Bug(
        "a cleanup removes only tasks that can't run again", needs="containers disk_cleanup"
    ),
    "commit-old-term": Bug("a leader commits by entries of its own term", "core does not fail"),
    "commit-one-short": Bug(*LOST),
    "completion-counted-twice": Bug("a job's completions are counted once", needs="jobs"),
    "config-on-append": Bug("equal members at an equal index", *LOST),
    "constraints-ignored": Bug(
        "constraints hold, and no task goes to a drained node", needs="placement"
    ),
    "condition-never-ends": Bug(CONVERGES, needs="full_worker"),
    "counts-itself-early": Bug(*LOST),
    "damage-cut-off": Bug("a lost or damaged log is refused", *LOST, needs="damaged_log"),
    "deletion-lost-on-resume": Bug(*FORWARDED, needs=LARGE),
    "deleted-facts-ignored": Bug(CONVERGES, needs="deleted_facts"),
    "deleted-then-refused": Bug(*NO_TRACES, needs="secrets"),
    "double-slot": Bug("one task per slot and revision is active"),
    "drain-leaves-tasks": Bug(CONVERGES),
    "drain-one-more": Bug("a rolling drain respects max-unavailable", needs="drains"),
    # This bug also makes the drain miscount the tasks that are being moved.
    "drain-stops-first": Bug(
        "a rolling drain starts the replacement first",
        "a rolling drain respects max-unavailable",
        needs="drains",
    ),
    "dropped-snapshot-chunk": Bug("equal tables at an equal index"),
    "due-time-only-in-memory": Bug(
        "no due time starts two runs", "each due time is run or reported", needs="schedules"
    ),
    "elements-before-routes": Bug(UNROUTED, needs="networks"),
    "encryption-ignored": Bug(CONVERGES, needs="networks"),
    "ended-taken-for-created": Bug(*STARTED),
    "excess-stays": Bug(CONVERGES, needs="reservations"),
    "failed-start-stays": Bug(CONVERGES, needs="containers"),
    "failed-step-not-retried": Bug(CONVERGES, needs="failed_steps"),
    "failed-stop-forgotten": Bug(CONVERGES, needs="runtime_errors"),
    "failures-forgotten": Bug("restarts back off up to their limit"),
    "fsync-retried": Bug("the log is readable after a crash", *LOST, needs="failed_sync"),
    "generic-ignored": Bug("no node is overcommitted", CONVERGES, needs="reservations"),
    "grace-ends-with-leader": Bug(
        "a restarting node gets its grace period", needs="announced_restart"
    ),
    "grace-from-start": Bug("a task has its whole grace period"),
    "half-decided": Bug("changes made before an exception are undone", needs="poisoned_services"),
    "health-reported-once": Bug(CONVERGES, needs="flapping_health"),
    "full-node-fails-update": Bug("a full disk fails no update", needs="full_worker updates"),
    "full-node-gets-tasks": Bug("a blocked node gets no tasks", needs="full_worker"),
    "host-access-ignored": Bug(
        "a task goes only to a node that allows its host access", needs="host_access"
    ),
    "ingress-added-to-old": Bug(*FORWARDED),
    "ingress-misses-changes": Bug(*FORWARDED),
    "ingress-of-first-endpoints": Bug(*FORWARDED, needs="ports"),
    "ingress-of-old-snapshot": Bug(*FORWARDED),
    "ingress-of-removed": Bug(*FORWARDED),
    "internal-network-open": Bug(CONVERGES, needs="networks"),
    "killed-container-restarts": Bug(CONVERGES, needs="containers"),
    "learner-counts": Bug(*LOST),
    "left-out-runs-unreported": Bug("each due time is run or reported", needs="schedules"),
    "log-counted-in-entries": Bug(CONVERGES, needs="hostile_worker"),
    "lost-disk-comes-back": Bug("a lost or damaged log is refused", *LOST, needs="lost_disk"),
    "machine-port-taken": Bug(CONVERGES, needs="machine_ports ports"),
    "max-replicas-ignored": Bug("replicas-max-per-node is respected", needs="placement"),
    "missing-not-logged": Bug(*REFUSED),
    "missing-started-again": Bug(*STARTED, needs="agent_crash"),
    "monitor-from-begin": Bug("an update is watched after its last task runs"),
    "monitor-ignored": Bug("an update counts its failed tasks"),
    "name-given-twice": Bug("a named resource belongs to one task", needs="reservations"),
    "network-changes-unsent": Bug(*FORWARDED, needs="networks"),
    "node-number-reused": Bug("a node's number isn't reused soon", needs="visiting_node"),
    "old-migration-counts": Bug(MIGRATED, needs="releases"),
    "old-session-marks-down": Bug("a connected node isn't marked as down", needs=LARGE),
    "one-stops-all": Bug(*STUCK, needs="poisoned_services"),
    "only-first-release-waits": Bug(MIGRATED, needs="releases"),
    "outdated-read-not-repeated": Bug(CONVERGES, needs="networks"),
    # Jobs use the same code to limit their concurrency.
    "parallelism-off-by-one": Bug(
        "an update respects its parallelism", "a job respects max-concurrent"
    ),
    "placement-replaces-all": Bug(
        "a placement update keeps tasks on suitable nodes", needs="placement"
    ),
    "plan-ignores-inputs": Bug(UNROUTED, CONVERGES, needs="networks"),
    "pool-ignores-routes": Bug("subnets avoid the nodes' routes", needs="networks"),
    "port-address-given-twice": Bug("a port has one owner on each address", needs="host_access"),
    "port-on-every-address": Bug(CONVERGES, needs="host_access networks"),
    "pre-vote-clears-vote": Bug("a vote stands for its term", "core does not fail", *LOST),
    "quarantine-for-good": Bug(*STUCK, needs="poisoned_services"),
    "quorum-off-by-one": Bug("election safety", *LOST),
    "reconciler-outlives-term": Bug(*STUCK),
    "recover-known-commits": Bug(
        "a new cluster has all that was committed", *LOST, needs="force_new_cluster"
    ),
    "refusal-not-logged": Bug(*REFUSED),
    "refusal-not-remembered": Bug(*REFUSED),
    "refusal-tried-again": Bug(*REFUSED),
    "removed-node-kept": Bug(CONVERGES, needs="visiting_node"),
    "repair-adds-everything": Bug("a restart changes no router", needs="networks"),
    "repair-removes-nothing": Bug(UNROUTED, CONVERGES, needs="networks"),
    "replacement-gets-newest-spec": Bug(PAUSED, CANARY),
    "request-forgotten-in-snapshot": Bug("equal tables at an equal index"),
    "request-twice": Bug(
        "a request takes effect once",
        "a refused request has no effect",
        "a repeated request gets the same answer",
    ),
    # This bug either overcommits a node or makes the scheduler place and evict a task forever.
    "reservation-ignored": Bug("no node is overcommitted", CONVERGES, needs="reservations"),
    "rest-forgotten": Bug(*STUCK),
    "restart-delay-from-start": Bug("a restart delay starts when the old task ends"),
    "restart-delay-in-seconds": Bug("a task starts when its restart delay is over"),
    "restore-merges": Bug("equal tables at an equal index", "core does not fail"),
    "returned-task-replaced": Bug("a node that returns keeps its tasks", needs="short_outage"),
    "revoked-access-stays": Bug(CONVERGES, needs="host_access"),
    "rollback-of-a-rollback": Bug("a rollback is never rolled back", needs="rollbacks"),
    "run-goes-by-creation": Bug("a finished service does not expire early", needs="runs"),
    "run-goes-early": Bug("a service expires only after it has run", needs="runs"),
    "scaling-promotes": Bug(CANARY, needs="canaries"),
    "secret-goes-with-first": Bug(*HELD, needs="secrets"),
    "secret-in-use-goes": Bug(*IN_USE, needs="secrets"),
    "secret-kept": Bug("a node holds what its tasks need", needs="secrets"),
    "secrets-of-history": Bug(*IN_USE, needs="secrets"),
    "secrets-of-newest-spec": Bug(*HELD, needs="secrets"),
    "secrets-of-old-tasks": Bug(*IN_USE, needs="secrets"),
    "secrets-of-paused-update": Bug(*IN_USE, needs="secrets"),
    "stale-reads": Bug("operations are linearizable"),
    "start-before-router": Bug("a task starts after its router is ready", needs="networks"),
    "start-not-saved": Bug(*STARTED, needs="agent_crash"),
    "start-takes-used-port": Bug(CONVERGES, needs="containers"),
    "status-goes-back": Bug("no task's state goes back"),
    "step-lost": Bug("a task starts after its router is ready", CONVERGES, needs="networks"),
    "stop-awaited-a-minute": Bug(OVERLAP, needs="long_stops"),
    "stop-not-awaited": Bug(OVERLAP),
    "stop-only-signals": Bug(CONVERGES, needs="containers"),
    "stopping-task-keeps-hostname": Bug(
        "a hostname leads to its task before that is healthy", needs="networks"
    ),
    "stranded-task-stopped": Bug(
        "a task on a down node stays until its replacement has a node", needs="short_outage"
    ),
    "subnet-hidden-from-all": Bug(CONVERGES, needs="networks"),
    "silence-counts-as-idle": Bug(
        "autoscaling removes no task that the load needs", needs="autoscaling"
    ),
    "deployment-resets-count": Bug("a deployment keeps the scaled count", needs="autoscaling"),
    "moves-for-one-task": Bug(CONVERGES, needs="rebalancing"),
    "move-stops-first": Bug("a move never lowers the running count", needs="rebalancing"),
    "data-is-moved": Bug("a move touches no task with data", needs="rebalancing volumes"),
    "subnet-hides-route": Bug("subnets avoid the nodes' routes", needs="networks"),
    "subnet-inside-another": Bug("subnets don't overlap", needs="networks"),
    "templated-volume-pruned": Bug(
        "a volume that a service needs is never pruned", needs="volumes"
    ),
    "times-overflow": Bug("core does not fail", "decisions do not fail", needs="hostile_client"),
    "rotation-ends-early": Bug(
        "every ready node can reach the managers during a rotation", needs="root_rotation"
    ),
    "thief-gets-new-root": Bug(
        "no removed manager's disk holds the new key", needs="stolen_manager"
    ),
    "undo-forwards": Bug(*NO_TRACES, needs="refusals"),
    "undo-leaves-deleted": Bug(*NO_TRACES, needs="refusals"),
    "undo-leaves-index": Bug(*NO_TRACES, needs="refusals secrets"),
    "undo-leaves-revision": Bug(*NO_TRACES),
    "update-delay-by-worker": Bug(*UPDATED),
    "update-delay-from-creation": Bug(*UPDATED),
    "update-starts-run": Bug(
        "only a due time or a request starts a scheduled job", needs="schedules"
    ),
    "volume-freed-early": Bug("a volume in use is never removed", needs="volumes"),
    "ended-writer-forgotten": Bug(WITH_DATA, needs="databases"),
    "global-volume-counts": Bug(WITH_DATA, needs="databases"),
    "renamed-service-starts-empty": Bug(WITH_DATA, needs="databases"),
    "stopping-writer-ignored": Bug(
        "no task starts on a volume that a stopping task writes to", needs="databases"
    ),
    "last-pass-too-early": Bug(MOVED, COMPLETE, needs="transfers"),
    "restore-under-running-task": Bug(
        "no volume is replaced under a running task", needs="transfers"
    ),
    "download-not-awaited": Bug(COMPLETE, needs="transfers"),
    "move-not-recorded": Bug(WITH_DATA, CONVERGES, needs="transfers"),
    "cancelled-move-holds-tasks": Bug(CONVERGES, needs="transfers"),
    "transfers-overlap": Bug(
        "a volume or repository has one transfer at a time", needs="transfers"
    ),
    "volumes-ignored": Bug(WITH_DATA, needs="databases"),
    "vote-without-fsync": Bug(*LOST),
    "walk-gives-up": Bug(CONVERGES, needs=f"placement {LARGE}"),
}
