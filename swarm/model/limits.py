"""Limits of everything that a user, a node or another manager can send, and why.

A valid certificate is no reason to skip a limit. `swarm.model.message_limits` applies these limits
to whole messages. Sizes are bytes, durations and times nanoseconds.
"""

from dataclasses import dataclass, field

_YEAR_NS = 365 * 24 * 3600 * 1_000_000_000

# Durations and times

# Longer than any machine lives. Two such durations and the time of today fit into an int64.
DURATION_NS_MAX = 100 * _YEAR_NS
# A node that is gone is noticed after four and a half heartbeats.
HEARTBEAT_PERIOD_NS_MAX = 3600 * 1_000_000_000
# The largest value of protobuf's int64, in the year 2262.
TIME_NS_MAX = 2**63 - 1

# Log entries and messages

# What one request of a user may change.
TRANSACTION_BYTES_MAX = 3 << 19
# The reconciler replaces whole rows: what a user set, and what a node said about itself beside it.
ENTRY_BYTES_MAX = 8 << 20
# Frames between managers carry one entry at least, with room for what belongs to it. Large log
# entries of earlier versions must still go through.
MESSAGE_BYTES_MAX = 32 << 20
# From an agent: 60 statuses of the largest size fit into one.
AGENT_MESSAGE_BYTES_MAX = 4 << 20

# Log and memory of a manager

# A snapshot is due after this many bytes of log entries, if not after `snapshot_interval` entries.
LOG_BYTES_PER_SNAPSHOT = 64 << 20
# Below a snapshot, for followers that are a little behind.
LOG_KEPT_BYTES_MAX = 16 << 20
# Old rows, kept so that a watch can resume: some 50,000 of them.
CHANGES_KEPT_BYTES_MAX = 128 << 20
# All rows of the store, with what each takes beside its own bytes: objects of Python and indexes.
# Each manager holds them in memory, and writes them with each snapshot.
STORE_BYTES_MAX = 1 << 30
ROW_OVERHEAD_BYTES = 2 << 10
# That the specs of all services ask for: as many as have been measured (docs/about/speed.md).
TASKS_MAX = 100_000
# No machine runs more containers. Whatever changes about a node, all its tasks are looked at.
TASKS_PER_NODE_MAX = 2_000
# Of rows, that one `--plan` computes. It takes some seconds of a manager's time, beside its work.
PLANNED_CHANGES_MAX = 100_000
# Of configs in one list. Those after it are listed without their data.
LISTED_DATA_BYTES_MAX = 16 << 20
# Snapshots that a user may want kept. Each has the size of the whole store.
SNAPSHOTS_KEPT_MAX = 100

# What a node says about itself

# 2,000 images take 150 KiB, 2,000 volumes 220 KiB.
NODE_DESCRIPTION_BYTES_MAX = 512 << 10
# 1,000 published ports take 40 KiB.
TASK_STATUS_BYTES_MAX = 64 << 10


@dataclass(frozen=True, slots=True)
class Rate:
    """`burst` at once, then `per_s` a second."""

    per_s: float
    burst: int


# A build or a pull changes a description a few times within a second. Each change is a log entry of
# up to NODE_DESCRIPTION_BYTES_MAX. An agent repeats nothing: its manager does until it is stored.
DESCRIPTIONS_PER_NODE = Rate(per_s=0.5, burst=10)
# After each goodbye the scheduler replaces the node's tasks. One that comes too often is ignored:
# the node is down once it has been silent for long enough.
DEREGISTRATIONS_PER_NODE = Rate(per_s=0.1, burst=5)
# Statuses that leave a task in its state: another endpoint, another text. A new state is always
# taken, because a task has only a dozen of them.
STATUS_DETAILS_PER_NODE = Rate(per_s=10, burst=200)
# A new session is sent all that its node is to run.
SESSIONS_PER_NODE = Rate(per_s=1, burst=20)
# A manager reads a session's messages, logs aside, no faster than this. Each
# AGENT_MESSAGE_UNIT_BYTES of a message count as one more.
AGENT_MESSAGES = Rate(per_s=100, burst=500)
AGENT_MESSAGE_UNIT_BYTES = 16 << 10
# To one manager's join port, by anybody who reaches it.
JOIN_REQUESTS = Rate(per_s=20, burst=40)
# What was cut from a node's messages is said once in this time, not each time.
NOTICE_PERIOD_S = 600.0


# Fields of messages

# Of whole numbers that are no times. JSON keeps them exact up to here, and the sum of a thousand of
# them fits into an int64.
NUMBER_MAX = 2**53
PORT_MAX = 65_535


@dataclass(frozen=True, slots=True, eq=False)
class FieldLimits:
    """Limits of each field of a message."""

    text_length: int
    data_bytes: int
    # Of a list or a map.
    items: int
    # Refuse numbers below zero and ports above 65535? A user's numbers are checked one by one
    # (`swarm.manager.core.validate`), with better errors.
    strict_numbers: bool = False
    # Other lengths of texts, by the field's name or by "Message.field".
    text_lengths: dict[str, int] = field(default_factory=dict[str, int])
    # Of whole messages, by name.
    message_bytes: dict[str, int] = field(default_factory=dict[str, int])


FROM_USER = FieldLimits(
    # Linux takes no argument or environment variable of more than 128 KiB.
    text_length=256 << 10,
    # A config has at most 1,000 KiB, a portion of an image or a backup a MiB.
    data_bytes=8 << 20,
    items=10_000,
    text_lengths={
        # Remembered for each of the last 50,000 requests.
        "request_id": 128,
        # Looked up and quoted in errors, which are remembered too.
        "reference": 4 << 10,
    },
)
FROM_NODE = FieldLimits(
    # Container engines' errors quote whole commands.
    text_length=4 << 10,
    data_bytes=16 << 10,
    items=2_000,
    strict_numbers=True,
    text_lengths={
        # Names of the DNS have at most 253 characters.
        "NodeDescription.hostname": 255,
        "SessionHello.address": 255,
        "NodeHeartbeat.address": 255,
        "JoinClusterRequest.address": 255,
        "PortEndpoint.host": 255,
        # sha256:… has 71.
        "NodeImages.digests": 128,
    },
    message_bytes={
        "NodeDescription": NODE_DESCRIPTION_BYTES_MAX,
        "TaskStatus": TASK_STATUS_BYTES_MAX,
    },
)


def time_after(at_ns: int, by_ns: int) -> int:
    """Return the time `by_ns` after `at_ns`, at most the latest that a message can hold."""
    return max(0, min(at_ns + by_ns, TIME_NS_MAX))
