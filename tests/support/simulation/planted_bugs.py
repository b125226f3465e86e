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
UNROUTED = "connections go only to tasks with a route"
WITH_DATA = "a task sees all acknowledged writes"
MOVED = "a move loses no write"
IMPORTED = "an import loses no write"
SAME_ANSWER = "a repeated request gets the same answer"
TWO_ANSWER = "two copies of a dataset never answer at once"
SHORT_OUTAGE = "if every outage is shorter than the wait, no acknowledged write is lost"
DEFAULT_LOSES_NOTHING = "by default, no acknowledged write is lost without a user's command"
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
HELD = (
    "a node holds what its tasks need",
    "a task has its secrets and configs before it is prepared",
    CONVERGES,
)
ACKNOWLEDGED = ("an acknowledged status is committed", CONVERGES)
PAUSED = "a paused update reaches no further replica"
CANARY = "an update with a canary reaches no further replica"
MIGRATED = "no task of a release starts before its job has succeeded"
SEPARATED = "no task of a replaced release runs on the returned data"
UPDATED = ("an update respects its parallelism", CONVERGES)

# The bugs that seeds rarely find are in tests/simulation/test_scripts.py.
BUGS = {
    "labels-shown": Bug("a user sees all names, but only its own stacks' details", recipe="users"),
    "sent-files-shared": Bug("a forbidden request is refused", recipe="users"),
    "retry-recorded-again": Bug("each change has one audit record", recipe="users"),
    "ack-before-fsync": Bug(*LOST, recipe="all_managers_crash slow_disk"),
    "acknowledged-on-change": Bug(*ACKNOWLEDGED, recipe="delay drop updates"),
    "acknowledged-when-relayed": Bug(*ACKNOWLEDGED),
    "assigned-anew": Bug(
        *STARTED, "a task's status is true", recipe="agent_crash jobs leader_kill task_failures"
    ),
    "commit-old-term": Bug(
        "a leader commits by entries of its own term",
        "core does not fail",
        recipe="delay leader_kill scaling",
    ),
    "completion-counted-twice": Bug("a job's completions are counted once", recipe="jobs"),
    "config-on-append": Bug(
        "equal members at an equal index", *LOST, recipe="join_manager promote_demote"
    ),
    "counts-itself-early": Bug(*LOST),
    "damage-cut-off": Bug("a lost or damaged log is refused", *LOST, recipe="damaged_log"),
    "database-starts-first": Bug("a volume has one writer", recipe="sites"),
    "deleted-then-refused": Bug(*NO_TRACES, recipe="refusals secrets"),
    "agent-gets-passwords": Bug("no agent gets a domain's password", recipe="domains"),
    "proxy-prefers-no-task": Bug(
        "the proxy prefers the tasks on its node, unless the service has a canary", recipe="domains"
    ),
    "domain-opens-all-ports": Bug(
        "a domain opens only its port, and only to the proxy", recipe="domains"
    ),
    "rollback-lifts-password": Bug(
        "no protection is lost except by a deployment",
        "only a declared entrance leads past a password",
        recipe="domains",
    ),
    "way-past-password": Bug(
        "only a declared entrance leads past a password",
        "no protection is lost except by a deployment",
        recipe="domains",
    ),
    "domain-taken-twice": Bug("a domain belongs to one service", recipe="users"),
    "domain-without-ingress": Bug(
        "the proxy reaches the tasks that serve a domain", recipe="domains"
    ),
    "double-slot": Bug("one task per slot and revision is active"),
    "dropped-snapshot-chunk": Bug("equal tables at an equal index", recipe="join_manager scaling"),
    "due-time-only-in-memory": Bug(
        "no due time starts two runs",
        "each due time is run or reported",
        recipe="leader_kill schedules",
    ),
    "elements-before-routes": Bug(UNROUTED, recipe="networks"),
    "former-machine-let-in": Bug("only one machine acts as a node", recipe="cloned_machine"),
    "fsync-retried": Bug(
        "the log is readable after a crash", *LOST, recipe="all_managers_crash failed_sync"
    ),
    "full-node-gets-tasks": Bug("a blocked node gets no tasks", recipe="full_worker scaling"),
    "learner-counts": Bug(*LOST, recipe="join_manager promote_demote"),
    "log-counted-in-entries": Bug(CONVERGES, recipe="hostile_worker"),
    "lost-disk-comes-back": Bug("a lost or damaged log is refused", *LOST, recipe="lost_disk"),
    "machine-port-taken": Bug(CONVERGES, recipe="machine_ports ports"),
    "monitor-from-begin": Bug("an update is watched after its last task runs", recipe="updates"),
    "release-needs-no-visit": Bug(
        "a release's result agrees with what ran", recipe="releases networks"
    ),
    "failed-files-stay": Bug(CONVERGES, recipe="delay sites"),
    "failing-release-succeeds": Bug("a release's result agrees with what ran", recipe="releases"),
    "one-stops-all": Bug(*STUCK, recipe="poisoned_services rollbacks scaling"),
    "old-session-marks-down": Bug(
        "a connected node isn't marked as down", recipe="drop join_worker"
    ),
    "only-first-release-waits": Bug(MIGRATED, recipe="releases"),
    "waiting-release-takes-effect": Bug(
        "a release that waits changes no port and no count", recipe="releases"
    ),
    "outdated-read-not-repeated": Bug(CONVERGES, recipe="networks"),
    "connections-forgotten": Bug(CONVERGES, recipe="networks"),
    "port-unseals-task": Bug(CONVERGES, recipe="networks ports"),
    "detour-unnoticed": Bug(CONVERGES, recipe="networks"),
    "pool-ignores-routes": Bug("subnets avoid the nodes' routes", recipe="networks"),
    "pre-vote-clears-vote": Bug(
        "a vote stands for its term", "core does not fail", *LOST, recipe="partition resign"
    ),
    "quorum-off-by-one": Bug("election safety", *LOST),
    "reconciler-outlives-term": Bug(*STUCK, recipe="partition resign"),
    "recover-known-commits": Bug(
        "a new cluster has all that was committed", *LOST, recipe="force_new_cluster scaling"
    ),
    "refusal-not-logged": Bug(*REFUSED, recipe="refusals"),
    "replacement-gets-newest-spec": Bug(PAUSED, CANARY, recipe="canaries"),
    "request-twice": Bug(
        "a request takes effect once",
        "a refused request has no effect",
        SAME_ANSWER,
        recipe="refusals",
    ),
    "restore-merges": Bug(
        "equal tables at an equal index", "core does not fail", recipe="partition ports removals"
    ),
    "secret-goes-with-first": Bug(*HELD, recipe="secrets"),
    "secrets-of-newest-spec": Bug(*HELD, recipe="secrets updates"),
    "stale-reads": Bug("operations are linearizable", recipe="delay deposed_leader partition"),
    "status-goes-back": Bug("no task's state goes back", recipe="delay duplicate reorder updates"),
    "stop-awaited-a-minute": Bug(OVERLAP, recipe="long_stops updates"),
    "stopping-task-keeps-hostname": Bug(
        "a hostname leads to its task before that is healthy",
        recipe="health_checks long_stops networks updates",
    ),
    "one-off-is-replaced": Bug(
        "a container without a restart policy runs once", recipe="containers short_outage"
    ),
    "remote-writer-is-replaced": Bug(
        "a file server's volume has one writer", recipe="databases short_outage"
    ),
    "stranded-task-stopped": Bug(
        "a task on a down node stays until its replacement has a node",
        recipe="short_outage volumes",
    ),
    "update-delay-by-worker": Bug(*UPDATED, recipe="clock_skew updates"),
    "unhealthy-task-gets-connections": Bug(
        "an unhealthy task gets connections exactly if no replica is healthy",
        CONVERGES,
        recipe="flapping_health health_checks networks",
    ),
    "renamed-service-starts-empty": Bug(WITH_DATA, recipe="databases"),
    "stopping-writer-ignored": Bug(
        "no task starts on a volume that a stopping task writes to", recipe="databases"
    ),
    "split-volume-accepted": Bug(
        "no placement splits a volume",
        "a volume has one writer",
        recipe="volumes scaling placement",
    ),
    "outside-writer-ignored": Bug(
        "no task starts on a volume that an outside container writes to", recipe="databases"
    ),
    "deleted-before-copy-has-run": Bug(
        "only a command deletes data, unless a complete copy has run", recipe="transfers"
    ),
    "site-answer-ignored": Bug(
        "a task with a domain runs only once it listens", recipe="releases networks"
    ),
    "stack-is-scattered": Bug("a stack without constraints has one dataset", recipe="transfers"),
    "commit-before-last-pass": Bug(MOVED, IMPORTED, recipe="transfers"),
    "transfer-under-running-task": Bug(
        MOVED, IMPORTED, "no volume is replaced under a running task", recipe="transfers"
    ),
    "restore-continues-series": Bug(
        "a backup expires only older backups of the same data", recipe="transfers"
    ),
    "migration-not-repeated": Bug(CONVERGES, recipe="transfers"),
    "gap-not-noticed": Bug(
        "a backup that succeeds has all that its stack can write", recipe="backups"
    ),
    "update-opens-copy": Bug(
        "a copy of a stack reaches nothing outside of itself", recipe="backups"
    ),
    "full-volume-not-reported": Bug(CONVERGES, recipe="backups"),
    "tasks-start-before-snapshot": Bug(
        "no task of a release starts before its snapshot", recipe="snapshots"
    ),
    "undo-gets-returned-data": Bug(
        "a release's snapshot has every earlier write", recipe="snapshots"
    ),
    "rollback-under-running-tasks": Bug(SEPARATED, recipe="snapshots"),
    "rollback-keeps-waiting-tasks": Bug(SEPARATED, recipe="snapshots"),
    "data-returns-before-code": Bug(
        "a rollback changes the code and the data in one transaction", recipe="snapshots"
    ),
    "rollback-takes-newest-snapshot": Bug(
        "a rollback returns the data that its release left", recipe="snapshots"
    ),
    "restore-clones-live-data": Bug("a restore gives the snapshot's data", recipe="snapshots"),
    "replaced-data-counts-as-copied": Bug(
        "the data that a rollback replaces stays", recipe="snapshots"
    ),
    "wrong-generation-deleted": Bug("nothing deletes the present generation", recipe="snapshots"),
    "clone-shares-volumes": Bug("a preview never changes its source", recipe="snapshots"),
    "preview-gets-old-copy": Bug(
        "a preview gets every write from before its request", recipe="snapshots"
    ),
    "snapshots-expire-early": Bug(
        "a snapshot stays until it expires or live data needs its room", recipe="snapshots"
    ),
    "snapshots-outlive-their-data": Bug(CONVERGES, recipe="snapshots"),
    "release-snapshot-goes-first": Bug(
        "snapshots give way oldest first, and the newest release's goes last", recipe="full_pool"
    ),
    "image-on-one-node": Bug(CONVERGES, recipe="drills"),
    "takeover-without-wait": Bug(TWO_ANSWER, recipe="late_grants"),
    "cancelled-failover-counts": Bug(TWO_ANSWER, recipe="data_node_returns"),
    "lease-after-stale-read": Bug(TWO_ANSWER, recipe="stale_manager"),
    "lease-counts-from-answer": Bug(TWO_ANSWER, recipe="late_grants"),
    "standby-keeps-granting": Bug(TWO_ANSWER, recipe="late_grants"),
    "former-standby-asked": Bug(TWO_ANSWER, recipe="standby_changed"),
    "assignments-go-back": Bug("an agent never takes older assignments", recipe="stale_manager"),
    "slow-copies-keep-lease": Bug(
        "only a user accepts a copy that isn't current", recipe="old_copy"
    ),
    "wait-is-ignored": Bug(SHORT_OUTAGE, recipe="short_outages"),
    "default-takes-over": Bug(
        DEFAULT_LOSES_NOTHING, "by default, no lease can silence a task", recipe="long_outages"
    ),
    "exit-keeps-lease": Bug("a stopped swarmd silences no task", recipe="swarmd_stopped"),
    "lease-ends-with-dead-node": Bug(
        "data fails over if its node stays down", recipe="all_lose_power"
    ),
    "scrub-finds-nothing": Bug("only a user accepts a damaged copy", recipe="damaged_copy"),
    "full-standby-stays": Bug(
        "a full standby is replaced if another node fits", recipe="full_standby"
    ),
    "copy-counts-before-sync": Bug(
        "a task starts only on a complete copy", recipe="standby_restart"
    ),
    "vote-without-fsync": Bug(*LOST, recipe="election_crash manager_crash slow_disk"),
}
