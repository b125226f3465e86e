"""Says how to find each planted bug, and which invariants it must violate."""

from __future__ import annotations


class Bug:
    """The invariants that may notice a bug. Any other violation doesn't count.

    `recipe` names the only faults and workloads to run, separated by spaces. It should find the bug
    within 10 seeds. Without a recipe, each seed draws its own.
    """

    def __init__(self, *invariants: str, recipe: str = "") -> None:
        self.invariants = invariants
        self.recipe = recipe.split()


CONVERGES = "the cluster converges"
OVERLAP = "no two tasks of a slot run at once when the order is stop-first"
PREPARED = "a task runs until its successor is prepared"
UNROUTED = "connections go only to tasks with a route"
WITH_DATA = "a task sees all acknowledged writes"
MOVED = "a move loses no write"
COMPLETE = "a task starts only on a complete copy"
SAME_ANSWER = "a repeated request gets the same answer"
STARTED_ONCE = "a task's container is started once"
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
    SAME_ANSWER,
    "a refused request has no effect",
)
STARTED = (
    STARTED_ONCE,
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

# The bugs that seeds rarely find are in bug_scripts.py.
BUGS = {
    "only-new-row-checked": Bug("a forbidden request is refused", recipe="users"),
    "domain-race-ignored": Bug("a domain belongs to one stack", recipe="users"),
    "user-without-precondition": Bug("a revoked user changes nothing", recipe="users"),
    "retry-recorded-again": Bug("each change has one audit record", recipe="users"),
    "confinement-ignored": Bug("a deployer's task runs only in a container", recipe="users"),
    "anonymous-volume-unrecorded": Bug(WITH_DATA, recipe="volumes"),
    "ack-before-fsync": Bug(*LOST, recipe="all_managers_crash slow_disk"),
    "acknowledged-by-state": Bug(*ACKNOWLEDGED, recipe="flapping_health"),
    "acknowledged-on-change": Bug(*ACKNOWLEDGED, recipe="delay drop updates"),
    "acknowledged-on-receipt": Bug(*ACKNOWLEDGED),
    "acknowledged-when-relayed": Bug(*ACKNOWLEDGED),
    "drill-ignores-volumes": Bug(
        "a drill predicts which services stay down", recipe="databases drills"
    ),
    "sent-notice-unmarked": Bug(
        "a notice is repeated only if its leader was lost",
        recipe="notices short_outage task_failures",
    ),
    "address-freed-early": Bug("an address has one owner", recipe="networks scaling updates"),
    "agent-trusts-manager": Bug(
        "an agent gives only the host access that it allows", recipe="host_access"
    ),
    "any-acknowledgement-counts": Bug(*ACKNOWLEDGED, recipe="delay drop updates"),
    "assigned-anew": Bug(
        *STARTED, "a task's status is true", recipe="agent_crash jobs leader_kill task_failures"
    ),
    "build-link-removed": Bug("a running task keeps its links", recipe="builds"),
    "canary-spreads": Bug(CANARY, recipe="canaries"),
    "carried-anywhere": Bug(
        "a task kept in place matches the new spec", PREPARED, recipe="placement"
    ),
    "cleanup-takes-containers": Bug(
        "a cleanup removes only tasks that can't run again", recipe="containers disk_cleanup"
    ),
    "commit-old-term": Bug(
        "a leader commits by entries of its own term",
        "core does not fail",
        recipe="delay leader_kill scaling",
    ),
    "commit-one-short": Bug(*LOST),
    "completion-counted-twice": Bug("a job's completions are counted once", recipe="jobs"),
    "config-on-append": Bug(
        "equal members at an equal index", *LOST, recipe="join_manager promote_demote"
    ),
    "constraints-ignored": Bug(
        "constraints hold, and no task goes to a drained node", recipe="placement"
    ),
    "condition-never-ends": Bug(CONVERGES, recipe="full_worker"),
    "counts-itself-early": Bug(*LOST),
    "damage-cut-off": Bug("a lost or damaged log is refused", *LOST, recipe="damaged_log"),
    "deleted-facts-ignored": Bug(CONVERGES, recipe="deleted_facts"),
    "deleted-then-refused": Bug(*NO_TRACES, recipe="refusals secrets"),
    "double-slot": Bug("one task per slot and revision is active"),
    "drain-leaves-tasks": Bug(CONVERGES, recipe="drains global_services"),
    "drain-one-more": Bug("a rolling drain respects max-unavailable", recipe="drains"),
    # This bug also makes the drain miscount the tasks that are being moved.
    "drain-stops-first": Bug(
        "a rolling drain starts the replacement first",
        "a rolling drain respects max-unavailable",
        recipe="drains",
    ),
    "dropped-snapshot-chunk": Bug("equal tables at an equal index", recipe="join_manager scaling"),
    "due-time-only-in-memory": Bug(
        "no due time starts two runs",
        "each due time is run or reported",
        recipe="leader_kill schedules",
    ),
    "elements-before-routes": Bug(UNROUTED, recipe="networks"),
    "encryption-ignored": Bug(CONVERGES, recipe="networks"),
    "excess-stays": Bug(CONVERGES, recipe="reservations"),
    "failed-start-stays": Bug(CONVERGES, recipe="containers"),
    "failed-step-not-retried": Bug(CONVERGES, recipe="failed_steps"),
    "failed-stop-forgotten": Bug(CONVERGES, recipe="removals runtime_errors"),
    "failures-forgotten": Bug("restarts back off up to their limit", recipe="rollbacks"),
    "fsync-retried": Bug(
        "the log is readable after a crash", *LOST, recipe="all_managers_crash failed_sync"
    ),
    "generic-ignored": Bug("no node is overcommitted", CONVERGES, recipe="reservations"),
    "grace-ends-with-leader": Bug(
        "a restarting node gets its grace period", recipe="announced_restart"
    ),
    "grace-from-start": Bug("a task has its whole grace period", recipe="long_stops updates"),
    "half-decided": Bug(
        "changes made before an exception are undone", recipe="poisoned_services updates"
    ),
    "health-reported-once": Bug(CONVERGES, recipe="flapping_health"),
    "full-node-fails-update": Bug("a full disk fails no update", recipe="full_worker updates"),
    "full-node-gets-tasks": Bug("a blocked node gets no tasks", recipe="full_worker scaling"),
    "host-access-ignored": Bug(
        "a task goes only to a node that allows its host access", recipe="host_access"
    ),
    "ingress-added-to-old": Bug(*FORWARDED, recipe="agent_crash ports removals"),
    "ingress-misses-changes": Bug(*FORWARDED, recipe="ports removals"),
    "ingress-of-first-endpoints": Bug(*FORWARDED, recipe="ports"),
    "ingress-of-old-snapshot": Bug(*FORWARDED, recipe="partition ports removals"),
    "ingress-of-removed": Bug(*FORWARDED, recipe="ports removals"),
    "learner-counts": Bug(*LOST, recipe="join_manager promote_demote"),
    "left-out-runs-unreported": Bug("each due time is run or reported", recipe="schedules"),
    "log-counted-in-entries": Bug(CONVERGES, recipe="hostile_worker"),
    "lost-disk-comes-back": Bug("a lost or damaged log is refused", *LOST, recipe="lost_disk"),
    "machine-port-taken": Bug(CONVERGES, recipe="machine_ports ports"),
    "max-replicas-ignored": Bug("replicas-max-per-node is respected", recipe="placement"),
    "missing-not-logged": Bug(*REFUSED, recipe="refusals"),
    "monitor-from-begin": Bug("an update is watched after its last task runs", recipe="updates"),
    "monitor-ignored": Bug("an update counts its failed tasks", recipe="rollbacks"),
    "name-given-twice": Bug("a named resource belongs to one task", recipe="reservations"),
    "network-changes-unsent": Bug(*FORWARDED, recipe="networks"),
    "node-number-reused": Bug("a node's number isn't reused soon", recipe="visiting_node"),
    "old-migration-counts": Bug(MIGRATED, recipe="releases"),
    "failing-release-succeeds": Bug("a release's result agrees with what ran", recipe="releases"),
    "one-stops-all": Bug(*STUCK, recipe="poisoned_services rollbacks scaling"),
    "old-session-marks-down": Bug(
        "a connected node isn't marked as down", recipe="drop join_worker"
    ),
    "only-first-release-waits": Bug(MIGRATED, recipe="releases"),
    "outdated-read-not-repeated": Bug(CONVERGES, recipe="networks"),
    # Jobs use the same code to limit their concurrency.
    "parallelism-off-by-one": Bug(
        "an update respects its parallelism", "a job respects max-concurrent", recipe="updates"
    ),
    "placement-replaces-all": Bug(
        "a placement update keeps tasks on suitable nodes", recipe="placement"
    ),
    "plan-ignores-inputs": Bug(UNROUTED, CONVERGES, recipe="networks"),
    "pool-ignores-routes": Bug("subnets avoid the nodes' routes", recipe="networks"),
    "port-address-given-twice": Bug(
        "a port has one owner on each address", recipe="host_access ports"
    ),
    "port-on-every-address": Bug(CONVERGES, recipe="host_access networks ports"),
    "pre-vote-clears-vote": Bug(
        "a vote stands for its term", "core does not fail", *LOST, recipe="partition resign"
    ),
    "quarantine-for-good": Bug(*STUCK, recipe="poisoned_services updates"),
    "quorum-off-by-one": Bug("election safety", *LOST),
    "reconciler-outlives-term": Bug(*STUCK, recipe="partition resign"),
    "recover-known-commits": Bug(
        "a new cluster has all that was committed", *LOST, recipe="force_new_cluster scaling"
    ),
    "refusal-not-logged": Bug(*REFUSED, recipe="refusals"),
    "removed-node-kept": Bug(CONVERGES, recipe="visiting_node"),
    "repair-adds-everything": Bug("a restart changes no router", recipe="networks"),
    "repair-removes-nothing": Bug(UNROUTED, CONVERGES, recipe="agent_crash networks removals"),
    "replacement-gets-newest-spec": Bug(PAUSED, CANARY, recipe="canaries"),
    "request-forgotten-in-snapshot": Bug(
        "equal tables at an equal index", recipe="join_manager scaling"
    ),
    "request-twice": Bug(
        "a request takes effect once",
        "a refused request has no effect",
        SAME_ANSWER,
        recipe="refusals",
    ),
    # This bug either overcommits a node or makes the scheduler place and evict a task forever.
    "reservation-ignored": Bug("no node is overcommitted", CONVERGES, recipe="reservations"),
    "rest-forgotten": Bug(*STUCK, recipe="task_failures"),
    "restart-delay-from-start": Bug(
        "a restart delay starts when the old task ends", recipe="task_failures"
    ),
    "restart-delay-in-seconds": Bug(
        "a task starts when its restart delay is over", recipe="task_failures"
    ),
    "restore-merges": Bug(
        "equal tables at an equal index", "core does not fail", recipe="partition ports removals"
    ),
    "revoked-access-stays": Bug(CONVERGES, recipe="host_access"),
    "rollback-of-a-rollback": Bug(
        "a rollback is never rolled back", recipe="rollbacks task_failures updates"
    ),
    "run-goes-by-creation": Bug("a finished service does not expire early", recipe="runs"),
    "run-goes-early": Bug("a service expires only after it has run", recipe="runs"),
    "scaling-promotes": Bug(CANARY, recipe="canaries"),
    "secret-goes-with-first": Bug(*HELD, recipe="secrets"),
    "secret-in-use-goes": Bug(*IN_USE, recipe="secrets"),
    "secret-kept": Bug("a node holds what its tasks need", recipe="secrets"),
    "secrets-of-history": Bug(*IN_USE, recipe="secrets updates"),
    "secrets-of-newest-spec": Bug(*HELD, recipe="secrets updates"),
    "secrets-of-old-tasks": Bug(*IN_USE, recipe="secrets updates"),
    "secrets-of-paused-update": Bug(*IN_USE, recipe="rollbacks secrets"),
    "stale-reads": Bug("operations are linearizable"),
    "start-before-router": Bug("a task starts after its router is ready", recipe="networks"),
    "status-goes-back": Bug("no task's state goes back", recipe="delay duplicate reorder updates"),
    "step-lost": Bug("a task starts after its router is ready", CONVERGES, recipe="networks"),
    "stop-awaited-a-minute": Bug(OVERLAP, recipe="long_stops updates"),
    "stop-not-awaited": Bug(OVERLAP, recipe="updates"),
    "stop-only-signals": Bug(CONVERGES, recipe="containers"),
    "stopping-task-keeps-hostname": Bug(
        "a hostname leads to its task before that is healthy",
        recipe="health_checks long_stops networks updates",
    ),
    "stranded-task-stopped": Bug(
        "a task on a down node stays until its replacement has a node",
        recipe="short_outage volumes",
    ),
    "subnet-hidden-from-all": Bug(CONVERGES, recipe="networks"),
    "silence-counts-as-idle": Bug(
        "autoscaling removes no task that the load needs", recipe="autoscaling"
    ),
    "deployment-resets-count": Bug("a deployment keeps the scaled count", recipe="autoscaling"),
    "moves-for-one-task": Bug(CONVERGES, recipe="rebalancing"),
    "move-stops-first": Bug(PREPARED, recipe="rebalancing"),
    "data-is-moved": Bug("a move touches no task with data", recipe="rebalancing volumes"),
    "subnet-hides-route": Bug("subnets avoid the nodes' routes", recipe="networks"),
    "subnet-inside-another": Bug("subnets don't overlap", recipe="networks"),
    "templated-volume-pruned": Bug(
        "a volume that a service needs is never pruned", recipe="volumes"
    ),
    "rotation-ends-early": Bug(
        "every ready node can reach the managers during a rotation", recipe="root_rotation"
    ),
    "thief-gets-new-root": Bug(
        "no removed manager's disk holds the new key", recipe="stolen_manager"
    ),
    "undo-forwards": Bug(*NO_TRACES, recipe="refusals"),
    "undo-leaves-deleted": Bug(*NO_TRACES, recipe="refusals"),
    "undo-leaves-index": Bug(*NO_TRACES, recipe="refusals secrets"),
    "undo-leaves-revision": Bug(*NO_TRACES, recipe="refusals"),
    "update-delay-by-worker": Bug(*UPDATED, recipe="clock_skew updates"),
    "update-delay-from-creation": Bug(*UPDATED, recipe="updates"),
    "update-starts-run": Bug(
        "only a due time or a request starts a scheduled job", recipe="schedules"
    ),
    "volume-freed-early": Bug(
        "a volume in use is never removed", recipe="long_stops removals volumes"
    ),
    "ended-writer-forgotten": Bug(WITH_DATA, recipe="databases"),
    "global-volume-counts": Bug(WITH_DATA, recipe="databases"),
    "renamed-service-starts-empty": Bug(WITH_DATA, recipe="databases"),
    "stopping-writer-ignored": Bug(
        "no task starts on a volume that a stopping task writes to", recipe="databases"
    ),
    "outside-writer-ignored": Bug(
        "no task starts on a volume that an outside container writes to", recipe="databases"
    ),
    "abandoned-volume-unmarked": Bug(
        "a restored cluster starts no task on abandoned data", recipe="databases"
    ),
    "last-pass-too-early": Bug(MOVED, COMPLETE, recipe="transfers"),
    "restore-under-running-task": Bug(
        "no volume is replaced under a running task", recipe="transfers"
    ),
    "download-not-awaited": Bug(COMPLETE, "a restore gives the backup's data", recipe="transfers"),
    "move-not-recorded": Bug(WITH_DATA, CONVERGES, recipe="transfers"),
    "cancelled-move-holds-tasks": Bug(CONVERGES, recipe="transfers"),
    "writers-return-after-copy": Bug("a copy loses no write", recipe="transfers"),
    "parts-pause-alone": Bug("a whole backup shows one instant", recipe="stack_backups"),
    "restore-not-reverted": Bug(
        "a stack's restore replaces all volumes or none", recipe="stack_backups"
    ),
    "transfers-overlap": Bug(
        "a volume or repository has one transfer at a time", recipe="transfers"
    ),
    "volumes-ignored": Bug(WITH_DATA, recipe="databases"),
    "vote-without-fsync": Bug(*LOST, recipe="election_crash manager_crash slow_disk"),
}
