"""Limits on everything that a user, a node or another manager can send.

The limits also apply to senders with a valid certificate. `swarm.model.message_limits` enforces
them on whole messages. Sizes are in bytes, and durations and times in nanoseconds.
"""

from dataclasses import dataclass, field

_YEAR_NS = 365 * 24 * 3600 * 1_000_000_000


# Durations are capped so that adding two of them to the current time can't overflow an int64.
DURATION_NS_MAX = 100 * _YEAR_NS
# With a longer heartbeat period, detecting a dead node would take more than 4.5 hours.
HEARTBEAT_PERIOD_NS_MAX = 3600 * 1_000_000_000
# This is the largest time that an int64 can hold. It falls in the year 2262.
TIME_NS_MAX = 2**63 - 1


# A single user request may write this many bytes to the store.
TRANSACTION_BYTES_MAX = 3 << 19
# A Raft log entry may be larger than a user's request, because it can also contain data that nodes
# have reported.
ENTRY_BYTES_MAX = 8 << 20
# A message between managers must fit at least one log entry and its headers, including the larger
# entries that earlier versions wrote.
MESSAGE_BYTES_MAX = 32 << 20
# An agent's message must fit 60 task statuses of the maximum size.
AGENT_MESSAGE_BYTES_MAX = 4 << 20


# A manager takes a snapshot after this many bytes of log or after `snapshot_interval` entries,
# whichever comes first.
LOG_BYTES_PER_SNAPSHOT = 64 << 20
# This much log is kept after a snapshot, so that slow followers can catch up from it.
LOG_KEPT_BYTES_MAX = 16 << 20
# The store keeps about 50,000 past changes so that watches can resume.
CHANGES_KEPT_BYTES_MAX = 128 << 20
# The store's size is capped because every manager holds all of it in memory. Each row counts with a
# fixed overhead for Python objects and indexes.
STORE_BYTES_MAX = 1 << 30
ROW_OVERHEAD_BYTES = 2 << 10
# The number of tasks in a cluster is capped at the most we have benchmarked (docs/about/speed.md).
TASKS_MAX = 100_000
# Tasks per node are capped, because the leader checks them all whenever the node changes.
TASKS_PER_NODE_MAX = 2_000
# A `--plan` preview is limited to this many changes, which take a few seconds to compute.
PLANNED_CHANGES_MAX = 100_000
# A response that lists configs includes their contents only up to this total size.
LISTED_DATA_BYTES_MAX = 16 << 20
# The number of retained snapshots is capped because each is as large as the whole store.
SNAPSHOTS_KEPT_MAX = 100

# Networks are capped because every agent knows them all, and each new one is compared with all.
NETWORKS_MAX = 2_000
# A service's networks are capped because each task gets one interface for each of them.
NETWORKS_PER_SERVICE_MAX = 128
# A service's aliases are sent to agents again whenever one of its tasks starts or stops.
ALIASES_MAX = 100

# The limit on a node's description leaves room for 2,000 images and 2,000 volumes (370 KiB).
NODE_DESCRIPTION_BYTES_MAX = 512 << 10
# The limit on a task's status leaves room for 1,000 published ports (40 KiB).
TASK_STATUS_BYTES_MAX = 64 << 10


@dataclass(frozen=True, slots=True)
class Rate:
    """A rate limit that allows an initial `burst` and then `per_s` events per second."""

    per_s: float
    burst: int


# Updates to a node's description are throttled, because each is a large log entry and a build or
# pull causes several per second. A throttled update is stored later.
DESCRIPTIONS_PER_NODE = Rate(per_s=0.5, burst=10)
# A node's shutdown notices are rate-limited, because each one reschedules its tasks. If one is
# ignored, the node is still marked as down when its heartbeats stop.
DEREGISTRATIONS_PER_NODE = Rate(per_s=0.1, burst=5)
# This limits status updates that change only a task's endpoints or message. State changes are
# always accepted, because a task has only about a dozen.
STATUS_DETAILS_PER_NODE = Rate(per_s=10, burst=200)
# An agent's reconnections are rate-limited, because the manager resends all its tasks each time.
SESSIONS_PER_NODE = Rate(per_s=1, burst=20)
# A manager reads an agent's messages, except logs, at no more than this rate. A large message
# counts as one extra message per AGENT_MESSAGE_UNIT_BYTES.
AGENT_MESSAGES = Rate(per_s=100, burst=500)
AGENT_MESSAGE_UNIT_BYTES = 16 << 10
# All callers of a manager's join port share this rate limit.
JOIN_REQUESTS = Rate(per_s=20, burst=40)
# A manager warns about a node's truncated messages at most once in this period.
NOTICE_PERIOD_S = 600.0


# Integers up to this value are exact in JSON, and the sum of a thousand of them fits in an int64.
NUMBER_MAX = 2**53
PORT_MAX = 65_535


@dataclass(frozen=True, slots=True, eq=False)
class FieldLimits:
    """The limits that apply to every field of a message from one kind of sender."""

    text_length: int
    data_bytes: int
    # The maximum number of entries in a list or map.
    items: int
    # If True, negative numbers and ports above 65535 exceed the limits. User input doesn't need
    # this, because `swarm.manager.core.validate` checks it with better error messages.
    strict_numbers: bool = False
    # Length limits for specific text fields, keyed by field name or by "Message.field".
    text_lengths: dict[str, int] = field(default_factory=dict[str, int])
    # The maximum serialised size of a message, keyed by its type name.
    message_bytes: dict[str, int] = field(default_factory=dict[str, int])


FROM_USER = FieldLimits(
    # A text field must fit Linux's longest argument or environment variable, which is 128 KiB.
    text_length=256 << 10,
    # A binary field must fit a config (1,000 KiB) or a chunk of an image or backup (1 MiB).
    data_bytes=8 << 20,
    items=10_000,
    text_lengths={
        # Request IDs must be short, because managers remember the last 50,000 of them.
        "request_id": 128,
        # Names and IDs must be short, because managers store error messages that quote them.
        "reference": 4 << 10,
        "network_id": 4 << 10,
        "network_name": 4 << 10,
        # Managers cache the subnets that they have parsed.
        "subnet": 64,
    },
    # The list of all networks must fit into one message.
    message_bytes={"NetworkSpec": 8 << 10},
)
FROM_NODE = FieldLimits(
    # Allow long texts, because a container engine's error message can quote a whole command.
    text_length=4 << 10,
    data_bytes=16 << 10,
    items=2_000,
    strict_numbers=True,
    text_lengths={
        # A DNS name has at most 253 characters.
        "NodeDescription.hostname": 255,
        "SessionHello.address": 255,
        "NodeHeartbeat.address": 255,
        "JoinClusterRequest.address": 255,
        "PortEndpoint.host": 255,
        # A SHA-256 digest with its prefix has 71 characters.
        "NodeImages.digests": 128,
    },
    message_bytes={
        "NodeDescription": NODE_DESCRIPTION_BYTES_MAX,
        "TaskStatus": TASK_STATUS_BYTES_MAX,
        "ExamineNetworkResponse": 128 << 10,
    },
)


def time_after(at_ns: int, by_ns: int) -> int:
    """Return `at_ns + by_ns`, clamped to the range that a timestamp field can hold."""
    return max(0, min(at_ns + by_ns, TIME_NS_MAX))
