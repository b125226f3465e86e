"""Limits on everything that a user, a node, another manager or a container can send.

The limits also apply to senders with a valid certificate. `swarm.model.calls.message_limits`
enforces them on whole messages. Sizes are in bytes, and durations and times in nanoseconds.
"""

from dataclasses import dataclass, field

from swarm.model.time.durations import NS_PER_HOUR

_YEAR_NS = 365 * 24 * NS_PER_HOUR
# A stop without a time limit gets a grace period of ten years.
GRACE_NS_MAX = 10 * _YEAR_NS
# This leaves room for a cron expression that lists all 60 minutes of an hour.
SCHEDULE_LENGTH_MAX = 256
# The reason why a run failed quotes a node's error, and is stored in the service's row.
RUN_REASON_LENGTH_MAX = 500


@dataclass(frozen=True, slots=True)
class Rate:
    """A rate limit that allows an initial `burst` and then `per_s` events per second."""

    per_s: float
    burst: float


# Durations are capped so that adding two of them to the current time can't overflow an int64.
DURATION_NS_MAX = 100 * _YEAR_NS
# The leader looks at all canaries of a service whenever one of its tasks changes.
CANARIES_MAX = 100
# Heartbeats can be at most an hour apart. At that rate, it takes 4.5 hours to detect a dead node.
HEARTBEAT_PERIOD_NS_MAX = NS_PER_HOUR
# The latest nanosecond timestamp that fits in an int64, which is in the year 2262.
TIME_NS_MAX = 2**63 - 1


# The maximum number of bytes that one user request may write to the store. The content of secrets
# and configs doesn't count, because it takes no time to check. The request's size limits it.
TRANSACTION_BYTES_MAX = 3 << 19
# A Raft log entry may be larger than a user's request, because it can also contain data that nodes
# have reported.
ENTRY_BYTES_MAX = 8 << 20
# The size limit for messages between managers must allow for a Raft log entry plus headers.
MESSAGE_BYTES_MAX = 32 << 20
# Users' requests are limited to gRPC's usual 4 MiB, because parsing one can take 160 MiB.
REQUEST_BYTES_MAX = 4 << 20
# Error messages quote user input, and managers remember the last 50,000 results.
ERROR_LENGTH_MAX = 2_000
# The size limit for agent messages leaves room for 60 maximum-size task statuses.
AGENT_MESSAGE_BYTES_MAX = 4 << 20

# The calls of one node are capped, because gRPC buffers up to MESSAGE_BYTES_MAX for each call that
# is being read. Every node has its own limits, so no node can take the place of another.
REQUESTS_PER_NODE_MAX = 4
# Further requests wait unread. An agent looks up at most 36 images at the same time.
WAITING_REQUESTS_PER_NODE_MAX = 60
# An agent has one session. The others may be on broken connections that haven't timed out yet.
OPEN_SESSIONS_PER_NODE_MAX = 4
# An agent may still be opening a stream for `attach` or `exec` after the client has left.
SPARE_ATTACH_STREAMS_PER_NODE_MAX = 4
# Each pipe runs a program. A node has two transfers, and a manager also lists backups for users.
PIPES_PER_NODE_MAX = 8
# The agent keeps at most this much free space in its btrfs pool, unless a setting says otherwise.
POOL_FREE_BYTES_DEFAULT = 20 << 30
POOL_FREE_BYTES_MIN = 128 << 20  # With less, a writer would fill the pool before it grows.
# The receiving agent handles a chunk of a pipe in well under a millisecond.
PIPE_CHUNK_BYTES_MAX = 256 << 10
# A node whose disk is full still takes this much through a pipe, which suffices for restic's locks.
FULL_TARGET_BYTES_MAX = 1 << 20
# A backup names this many of the volumes and paths that it lacks.
LACKS_MAX = 10


# Anybody can connect to the join port. Each connection carries one call at a time.
JOIN_CONNECTIONS_MAX = 256
JOIN_MESSAGE_BYTES_MAX = 64 << 10
# A joining node gives up on its call before the manager closes the connection.
JOIN_CALL_S = 15.0
JOIN_CONNECTION_S = 20.0
# A joining manager has four ports, and asks for probes to two addresses.
JOIN_PROBES_MAX = 8
JOIN_PROBES_S = 8.0  # TCP tries to connect at least four times in this time.
# The other gRPC ports disconnect clients that don't show a certificate within this time.
HANDSHAKE_S = 10.0
HANDSHAKE_BYTES = 44 << 10  # gRPC needs this much memory for each silent connection.
# All clients that aren't nodes share this rate, which keeps their handshakes near 30 MiB. A client
# that exceeds either rate repeats its first packet after a second.
CONNECTIONS_OF_STRANGERS = Rate(per_s=60, burst=120)
CONNECTIONS_PER_ADDRESS = Rate(per_s=20, burst=100)
# The proxy for published ports needs about 6 KiB for each connection, even if a client stalls.
PROXY_CONNECTIONS_MAX = 10_000


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Limits on an HTTP server's connections, until the server trusts their client."""

    connections: int = 128
    # The total for one connection. A single request can have half of it.
    received_bytes: int = 64 << 10
    # The time for sending a request and for reading its response, unless that is a stream.
    timeout_s: float = 25.0


HTTP_FROM_STRANGERS = HttpLimits()
# Python's buffers for TLS take about 500 KiB for each connection.
HTTPS_FROM_STRANGERS = HttpLimits(connections=64)
# The certificate service sends configs of up to 64 KiB, encoded in base64.
HTTP_FROM_CERTIFICATE_SERVICE = HttpLimits(received_bytes=256 << 10)
# A collector may follow each container on a connection of its own.
HTTP_FROM_LOG_COLLECTORS = HttpLimits(connections=1024)
# Docker allows 1 MiB of headers, because `docker service ps` puts every service in the URL.
HTTP_FROM_ADMINISTRATORS = HttpLimits(connections=1024, received_bytes=2 << 20)
# One container gets a quarter of a limited socket's connections. A proxy needs fewer than ten.
SOCKET_CONNECTIONS_PER_CONTAINER_MAX = 32


# A manager takes a snapshot after this many bytes of log or after `snapshot_interval` entries,
# whichever comes first.
LOG_BYTES_PER_SNAPSHOT = 64 << 20
# Bytes of Raft log to retain after a snapshot, so that slow followers can still catch up.
LOG_KEPT_BYTES_MAX = 16 << 20
# The store keeps about 50,000 past changes so that watches can resume.
CHANGES_KEPT_BYTES_MAX = 128 << 20
# The store's size is capped because every manager keeps it in memory. A fixed overhead is added to
# each row's size to account for Python objects and indexes.
STORE_BYTES_MAX = 1 << 30
# A large cluster may store this much for each node instead. That is 30 tasks with a full history.
STORE_BYTES_PER_NODE_MAX = 512 << 10
ROW_OVERHEAD_BYTES = 2 << 10
# We have benchmarked 300,000 (docs/about/large-clusters.md). Such a cluster can still add services.
TASKS_MAX = 350_000
# The number of tasks per node is capped, because the leader checks all of a node's tasks whenever
# that node changes.
TASKS_PER_NODE_MAX = 2_000
DOMAINS_PER_SERVICE_MAX = 50
# A domain has at most this many passwords, allowed subnets and middlewares each.
DOMAIN_RULES_MAX = 100
# All services of a domain have at most this many paths together. A change compares them all.
PATHS_PER_DOMAIN_MAX = 50
DOMAIN_PATH_LENGTH_MAX = 200
# One call for the usage history asks at most this many nodes.
USAGE_NODES_PER_CALL_MAX = 100
USAGE_SERVICES_PER_CALL_MAX = 100
# A manager keeps each node's usage history for a few seconds, and asks no node while it has this
# many. That bounds its work however many dashboards are open.
USAGE_REPORTS_MAX = 200
# The maximum number of changes in a `--plan` preview. A plan this large takes a few seconds to
# compute.
PLANNED_CHANGES_MAX = 100_000
# The maximum total size of the config data included in a list response.
LISTED_DATA_BYTES_MAX = 16 << 20
# A list of tasks repeats the service's spec for every task. This limit on the copies leaves room
# for 100,000 tasks with a spec of 2.6 KiB, or 300,000 with one of 0.8 KiB.
LISTED_SPECS_BYTES_MAX = 256 << 20
# The limited sockets' lists show only a part of a larger spec.
UNSHORTENED_SPEC_BYTES_MAX = 8 << 10
# That part has room for the labels of 300 routes. A revision's tasks divide this room among them.
LISTED_LABELS_BYTES_MAX = 256 << 10
# Each task still gets this much, unless the list would exceed LISTED_SPECS_BYTES_MAX.
LISTED_TASK_BYTES_MIN = 2 << 10
# The number of retained snapshots is capped because each is as large as the whole store.
SNAPSHOTS_KEPT_MAX = 100
# Each former root adds a certificate to every handshake. OpenSSL and gRPC accept this many.
FORMER_ROOTS_MAX = 4
# `node rm --stolen` can be repeated for this many nodes. Their records are in the cluster's row.
STOLEN_NODES_MAX = 8

# The name of a service or network must fit into one label of a DNS name.
NAME_LENGTH_MAX = 63

# The number of networks is capped because every agent receives the full list, and each new network
# is checked against all existing ones.
NETWORKS_MAX = 5_000
# A network's auxiliary addresses are capped because they are parsed for each allocation.
AUX_ADDRESSES_MAX = 64
# Networks per service are capped because each one adds a network interface to every task.
NETWORKS_PER_SERVICE_MAX = 128
# A service's aliases are capped because they are resent to agents whenever a task starts or stops.
ALIASES_MAX = 100
# A range counts with each of its ports. This leaves room for a TURN server's 49152-65535 with both
# protocols, and still fits into one transaction.
PORTS_PER_SERVICE_MAX = 33_000
# The host IPs per published port are capped because the overlap check compares every pair.
ADDRESSES_PER_PORT_MAX = 16
# A node reports at most this many ports that it failed to bind, to keep its description small.
PORT_FAULTS_MAX = 20
# A node reports at most one condition of each kind.
CONDITIONS_MAX = 9
# A condition's message can quote an error, and is shown in lists.
CONDITION_MESSAGE_MAX = 300
# A node reports at most this many routes. That many /16 subnets can't fill the default pool.
ROUTES_MAX = 100

# A Dockerfile's size is capped because the whole file is parsed in memory.
DOCKERFILE_BYTES_MAX = 8 << 20
# Each file of a context is compared with all patterns of its .dockerignore.
DOCKERIGNORE_BYTES_MAX = 1 << 20
# Each instruction of `docker commit --change` copies the settings that the earlier ones have made.
COMMIT_CHANGES_MAX = 500
COMMIT_CHANGES_LENGTH_MAX = 1 << 20
COMMIT_PORTS_MAX = 1 << 16
# A build context is capped because the Engine API stores it in a temporary file during the build.
BUILD_CONTEXT_BYTES_MAX = 16 << 30
# BuildKit keeps an entry in memory for each file of a context.
BUILD_CONTEXT_ENTRIES_MAX = 2_000_000
# A step that prints faster than this has to wait, so that its output doesn't keep the node busy.
BUILD_OUTPUT_BYTES_PER_S = 4 << 20
# With a builder's cache, several versions of a context can give the same image.
BUILD_DIGESTS_MAX = 16
# OpenSSH's agent has the same limit.
SSH_AGENT_MESSAGE_BYTES_MAX = 256 << 10
# The limit for one uploaded image archive or layer. Large machine learning images reach 30 GiB.
IMAGE_BYTES_MAX = 128 << 30
# The limit on a pushed image's blobs leaves room for Docker's 127 layers on 16 platforms.
IMAGE_BLOBS_MAX = 2_100
# A node exports this many pulled images at once for its peers. Each is a temporary file.
PULLED_COPIES_MAX = 2
# A stalled peer holds up a copy for at most this long. This is enough for 15 GB at 100 Mbit/s.
PULLED_COPY_S_MAX = 1800.0
# Nodes copy an image's blobs from each other in pieces of this size.
PIECE_BYTES = 1 << 20
# The limit on one user's unfinished uploads to one manager. A Docker client runs five at a time.
REGISTRY_UPLOADS_MAX = 1_000
# The registry's extra host names are capped because they are stored in the Cluster object.
REGISTRY_HOSTS_MAX = 16

# The parts of a stack are capped because the leader validates them in one step, during which it
# sends no heartbeats. Services, secrets and configs each have the first limit.
OBJECTS_PER_STACK_MAX = 1_000
NETWORKS_PER_STACK_MAX = 100
# Secrets and configs must be smaller than these sizes, as in Docker.
SECRET_BYTES_END = 500 << 10
CONFIG_BYTES_END = 1000 << 10
# An agent renders a task's templated secrets and configs at once, and keeps them in memory.
RENDERED_BYTES_PER_TASK_MAX = 16 << 20
# A project's small files are secrets and mounts, and all of them fit into one request.
SENT_SECRETS_MAX = 400
SENT_SECRET_BYTES_MAX = 3 << 20
# A node links each file of a sent folder for each task, and keeps their list in memory.
TREE_ENTRIES_MAX = 100_000
TREE_INDEX_BYTES_MAX = 32 << 20
# Checking this many characters of placeholders can take a second.
TEMPLATE_LENGTH_PER_STACK_MAX = 64 << 10

# Volume definitions are capped because `volume ls` returns them all in one message.
VOLUME_DEFINITIONS_MAX = 10_000
# A dataset is one row, which its node stores and may report.
DATASET_VOLUMES_MAX = 200
# A volume remembers this many users, because each removed service leaves one behind.
VOLUME_USERS_MAX = 20
# A generation that is further back than this looks like a fork, so a user must choose.
ANCESTORS_MAX = 32
# A dataset names this many forks. One is enough to make a user choose.
FORKS_MAX = 10
# A dataset remembers this many failovers whose lost writes are still on a node.
FAILOVERS_MAX = 10
# A node's report of its generations must leave room in its description.
DATA_REPORT_BYTES_MAX = 1 << 20

# A node reports only its newest images. Managers assume that it may have older ones too.
REPORTED_IMAGES_MAX = 2_000
# The limit on a node's description leaves room for 2,000 images and 2,000 volumes (370 KiB), for
# 1,000 kept images (80 KiB), and for a DataReport, which is large only after a recovery.
NODE_DESCRIPTION_BYTES_MAX = (512 << 10) + DATA_REPORT_BYTES_MAX
# The limit on a task's status leaves room for 1,000 published ports (40 KiB).
TASK_STATUS_BYTES_MAX = 64 << 10


# Node description updates are throttled because each one writes a large Raft entry, and image
# builds and pulls trigger several per second. Throttled updates are delayed, not dropped.
DESCRIPTIONS_PER_NODE = Rate(per_s=0.5, burst=10)
# Deregistrations are rate-limited because each one reschedules the node's tasks. Dropping one is
# safe, since the node is marked as down anyway once its heartbeats stop.
DEREGISTRATIONS_PER_NODE = Rate(per_s=0.1, burst=5)
# Announced restarts are rate-limited because each one delays the replacement of the node's tasks.
# A node over the limit gets the usual heartbeat timeout.
RESTARTS_PER_NODE = Rate(per_s=1 / 120, burst=5)
# The rate limit for status updates that change only a task's endpoints or message. State changes
# are exempt, because a task goes through only about a dozen states.
STATUS_DETAILS_PER_NODE = Rate(per_s=10, burst=200)
# Agent reconnections are rate-limited, because each one resends the node's full task list.
SESSIONS_PER_NODE = Rate(per_s=1, burst=20)
# The rate limit for messages from an agent, excluding logs. Every AGENT_MESSAGE_UNIT_BYTES of
# payload counts as an additional message.
AGENT_MESSAGES = Rate(per_s=100, burst=500)
AGENT_MESSAGE_UNIT_BYTES = 16 << 10
# The rate limit for joins with a valid token. Strangers can't use it up.
JOIN_REQUESTS = Rate(per_s=100, burst=100)
# Calls to the join port wait for their turn at this rate. None is refused, and the limit on
# connections keeps the wait under two seconds.
JOIN_PORT_CALLS = Rate(per_s=200, burst=200)
# A node with a full disk asks for its unneeded images a few times per minute.
IMAGE_RELEASES_PER_NODE = Rate(per_s=0.2, burst=5)
# A node reports the logs of this many services. The oldest logs of further ones can't be read.
LOGGED_SERVICES_MAX = 2_000
LOG_SEARCH_LENGTH_MAX = 1_000
# The leader looks up each of these images without a pause. A node with more sends a sample.
IMAGE_RELEASE_KEYS_MAX = 500
# The minimum interval between warnings that a node's messages were truncated.
NOTICE_PERIOD_S = 600.0


# A container's packets to its router, which are mostly DNS queries. Traffic to other containers and
# to the outside doesn't count. The router drops the excess, so that other containers get answers.
ROUTER_PACKETS_PER_TASK = Rate(per_s=2_000, burst=2_000)
# The seconds that the DNS server spends on one container. Ordinary lookups stay below
# it up to about 1,000 per second.
DNS_SECONDS_PER_TASK = Rate(per_s=0.3, burst=0.5)
# A DNS query with the longest name and the usual options has less than half this size.
DNS_QUERY_BYTES_MAX = 1232
# A forwarded answer is parsed only to shorten it. For a larger one, the client must use TCP.
DNS_PARSED_ANSWER_BYTES_MAX = 4096
# Each forwarded query and each TCP connection uses a file descriptor. Clients retry the excess.
OPEN_DNS_QUERIES_PER_TASK_MAX = 256
OPEN_DNS_QUERIES_MAX = 4096
DNS_CONNECTION_S_MAX = 10.0
# An image's configuration is parsed in the agent. skopeo has the same limit.
IMAGE_CONFIG_BYTES_MAX = 4 << 20
# The kernel's overlay file system stacks at most this many layers.
IMAGE_LAYERS_MAX = 500
# Each VOLUME of an image creates a volume, and may copy the image's files into it.
IMAGE_VOLUMES_MAX = 100
# An image can't declare a volume at a longer path, so that a task's status stays small.
VOLUME_TARGET_MAX = 200
IMAGES_PER_ARCHIVE_MAX = 1_000
# The leader compares each name that a load or a build gives with the images of all services.
IMAGE_NAMES_MAX = 1_000
# Work that shows no progress and no failure counts as hung after this time. A slow machine can
# need a minute to start one Python process (docs/design/nodes.md).
HANG_TIMEOUT_S = 300.0
# An image can make runc wait forever, and only a few containers start at the same time.
CONTAINER_START_S_MAX = 60
# swarm.snapshot.before may write a large dump, but must not block the later backups forever.
SNAPSHOT_COMMAND_S_MAX = 3600
# An agent gives up on a silent backup target within a minute. But restic may need this long on a
# busy machine, or to delete backups.
REPOSITORY_WORK_S_MAX = 3600.0
# A manager waits this long for nodes that test their network, measure files or remove images.
# A broken network takes 10 s to diagnose. A node that measures for longer keeps its result.
NODE_WORK_S_MAX = 20.0
# A transfer's step fails after this long without progress, so that it frees its dataset.
STEP_STALL_S = 120.0
# Only the newest backups of a repository are listed, so that the list fits into one message.
LISTED_BACKUPS_MAX = 5_000
# The output of ps(1) includes command lines, and a container can have gigabytes of them.
PROCESS_LIST_BYTES_MAX = 16 << 20


# Integers up to this size are exact in JSON, and the sum of 1,000 of them still fits in an int64.
NUMBER_MAX = 2**53
# Ansible forces an update with a timestamp of 17 digits. This leaves room to count up from it.
FORCE_UPDATE_MAX = 2**62
PORT_MAX = 65_535


@dataclass(frozen=True, slots=True, eq=False)
class FieldLimits:
    """Size and range limits for message fields. Users and nodes have different limits."""

    text_length: int
    data_bytes: int
    # The maximum number of entries in a list or map.
    items: int
    # The maximum number of entries in all lists and maps together, because lists can be nested.
    items_total: int
    # If True, numbers must be non-negative and ports must be at most 65535. This is off for user
    # input, because `swarm.manager.core.controlapi` gives better error messages.
    strict_numbers: bool = False
    # Length limits for specific text fields, keyed by field name or by "Message.field".
    text_lengths: dict[str, int] = field(default_factory=dict[str, int])
    # Limits on the number of entries in specific lists, keyed by "Message.field".
    list_items: dict[str, int] = field(default_factory=dict[str, int])
    # Maps each message type's name to its maximum serialised size.
    message_bytes: dict[str, int] = field(default_factory=dict[str, int])


USERS_MAX = 1_000
TOKENS_PER_USER_MAX = 100
# For this long before a token expires, the cluster warns, and a context takes a new one.
TOKEN_RENEWAL_NS = 14 * 24 * NS_PER_HOUR
# A token is about 1,500 bytes. Its contents are limited, because strangers send it as a password.
TOKEN_BYTES_MAX = 16 << 10
# Every manager keeps the audit log in memory. It takes about 20 MiB, and at most 60 MiB.
AUDIT_RECORDS_MAX = 50_000
AUDIT_DETAILS_BYTES_MAX = 500
AUDIT_STACKS_MAX = 4
BACKUP_TARGETS_MAX = 100
# Transfers are capped because they are listed in one message. Their rows stay for an hour.
TRANSFERS_MAX = 5_000
# The source of `volume create --from` may be a path, and Linux allows no longer one.
COPY_SOURCE_LENGTH_MAX = 4096
TRANSFER_ERROR_MAX = 1_000
# Each channel's message is sent by a process of its own.
CHANNELS_MAX = 16
CHANNEL_URL_LENGTH_MAX = 4 << 10
# A list of problems, and a channel's row, hold at most this many.
PROBLEMS_MAX = 1_000
# A visit waits this long for the answers of a service's domains.
VISIT_TIMEOUT_S = 10.0
COMMIT_SUBJECT_LENGTH_MAX = 200
# A stack's newest release keeps this many warnings of this length.
ADVICE_MAX, ADVICE_LENGTH_MAX = 50, 1 << 10

FROM_USER = FieldLimits(
    # Leave room for the longest argument or environment variable that Linux allows (128 KiB).
    text_length=256 << 10,
    # Leave room for a config (1,000 KiB) or one chunk of an image or backup (1 MiB).
    data_bytes=REQUEST_BYTES_MAX,
    items=10_000,
    items_total=100_000,
    text_lengths={
        # Request IDs must be short, because managers remember the last 50,000 of them.
        "request_id": 128,
        # Names and IDs must be short, because managers store error messages that quote them.
        "reference": 4 << 10,
        "network_id": 4 << 10,
        "network_name": 4 << 10,
        # Subnet strings must be short, because managers cache them after parsing.
        "subnet": 64,
        "host_ip": 64,
        # These arguments go onto the command line of ps(1), and its errors quote them.
        "ps_args": 512,
        "LogOptions.grep": LOG_SEARCH_LENGTH_MAX,
        # These digests are stored with an image.
        "build_digests": 128,
        "TokenRequest.description": 100,
        "GitCommit.subject": COMMIT_SUBJECT_LENGTH_MAX,
        "DeployStackRequest.files": 1 << 10,
        "Advice.place": ADVICE_LENGTH_MAX,
        "Advice.text": ADVICE_LENGTH_MAX,
        "LeaveVolumesRequest.service": 1 << 10,
        "CreateChannelRequest.url": CHANNEL_URL_LENGTH_MAX,
        # These are stored, or quoted by errors.
        **{f"CreateBackupTargetRequest.{name}": 1 << 10 for name in ("location", "password")},
        **{f"CreateTransferRequest.{name}": 1 << 10 for name in ("volumes", "backup_id")},
        **{
            f"{name}Request.name": 1 << 10 for name in ("ListBackups", "PruneBackups", "ReadBackup")
        },
        "PruneBackupsRequest.series": 1 << 10,
        "CreateTransferRequest.name": COPY_SOURCE_LENGTH_MAX,
        "ReadBackupRequest.path": COPY_SOURCE_LENGTH_MAX,
        "FindPathsRequest.paths": COPY_SOURCE_LENGTH_MAX,
    },
    list_items={
        # A manager compares each of these with all services or all images.
        "BuildSettings.names": 100,
        "BuildSettings.contexts": 100,
        "PruneBackupsRequest.series": 100,
        "CreateTransferRequest.volumes": DATASET_VOLUMES_MAX,
        "LeaveVolumesRequest.names": DATASET_VOLUMES_MAX,
        "FindPathsRequest.paths": DATASET_VOLUMES_MAX,
        "BuildSettings.bases": IMAGE_NAMES_MAX,
        "SaveImageRequest.references": IMAGE_NAMES_MAX,
        "EndpointSpec.ports": PORTS_PER_SERVICE_MAX,
        "DeployStackRequest.services": OBJECTS_PER_STACK_MAX,
        "PlanRequest.image_names": OBJECTS_PER_STACK_MAX,
        "DeployStackRequest.unselected_services": OBJECTS_PER_STACK_MAX,
        "DeployStackRequest.rerun_services": OBJECTS_PER_STACK_MAX,
        "DeployStackRequest.files": 100,
        "RecordAdviceRequest.advice": ADVICE_MAX,
        "DeployStackRequest.secrets": OBJECTS_PER_STACK_MAX,
        "DeployStackRequest.configs": OBJECTS_PER_STACK_MAX,
        "DeployStackRequest.networks": NETWORKS_PER_STACK_MAX,
        "GetUsageRequest.node_ids": USAGE_NODES_PER_CALL_MAX,
        "GetUsageRequest.service_ids": USAGE_SERVICES_PER_CALL_MAX,
        # A client looks up one image for each service of a stack.
        "ResolveImagesRequest.queries": OBJECTS_PER_STACK_MAX,
    },
    # Keep networks and volumes small, so that a list of all of them fits in one message.
    message_bytes={
        "NetworkSpec": 8 << 10,
        "Volume": 8 << 10,
        "UserSpec": 8 << 10,
        "CreateBackupTargetRequest": 16 << 10,
        "UpdateBackupTargetRequest": 16 << 10,
    },
)
FROM_NODE = FieldLimits(
    # Allow long strings, because a container engine's error message can quote a whole command.
    text_length=4 << 10,
    data_bytes=16 << 10,
    items=2_000,
    # Leave room for 60 task statuses with 2,000 published ports each.
    items_total=130_000,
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
        "NodeDescription.logged_service_ids": 64,
        # An image's name has at most 255 characters, and its tag 128.
        "KeptImage.key": 384,
        "NodeCondition.message": CONDITION_MESSAGE_MAX,
        "NodeDescription.routes": len("255.255.255.255/32"),
        "TaskStatus.data": 255,
        "DatasetVolume.name": 255,
    },
    list_items={
        "NodeImages.digests": REPORTED_IMAGES_MAX,
        "NodeImages.kept": 1_000,
        "NodeDescription.logged_service_ids": LOGGED_SERVICES_MAX,
        "Dataset.volumes": DATASET_VOLUMES_MAX,
        "DatasetVolume.users": VOLUME_USERS_MAX,
        "Generation.ancestors": ANCESTORS_MAX,
        "TaskStatus.declared_paths": IMAGE_VOLUMES_MAX,
        "NodeDescription.routes": ROUTES_MAX,
        "NodeDescription.conditions": CONDITIONS_MAX,
        "NodeDescription.root_ids": 1 + FORMER_ROOTS_MAX,
        "TaskStatus.data": 2 * IMAGE_VOLUMES_MAX,
    },
    message_bytes={
        "NodeDescription": NODE_DESCRIPTION_BYTES_MAX,
        "TaskStatus": TASK_STATUS_BYTES_MAX,
        "ExamineNetworkResponse": 128 << 10,
        "NodeDiskUsage": 1 << 20,
    },
)


def time_after(at_ns: int, by_ns: int) -> int:
    """Return `at_ns + by_ns`, clamped to the range that a timestamp field can hold."""
    return max(0, min(at_ns + by_ns, TIME_NS_MAX))


def reserved_inodes(total: int) -> int:
    """Return how many of a disk's inodes must stay free when images are unpacked or built."""
    return min(total // 20, 100_000)
