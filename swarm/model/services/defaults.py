"""The default values for specs and for scheduling, which are Docker Swarm's unless noted.

Source: swarmkit api/defaults/service.go.
"""

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_job
from swarm.model.time.durations import NS_PER_HOUR, NS_PER_SECOND

REPLICAS = 1
STOP_GRACE_PERIOD_NS = 10 * NS_PER_SECOND
# These apply to a task that sets only one of max-size and max-file, and to Docker's own files.
LOG_BYTES_MAX = 10 * 1024 * 1024
LOG_FILES_MAX = 3
LOG_DAYS = 14
RESTART_DELAY_NS = 5 * NS_PER_SECOND
# The update defaults also apply to rollbacks.
UPDATE_MONITOR_NS = 5 * NS_PER_SECOND
UPDATE_PARALLELISM = 1
FILE_MODE = 0o444  # By default, secrets and configs are world-readable inside the container.
TMPFS_MODE = 0o1777
LOG_DRIVER = "json-file"

TASK_HISTORY_LIMIT = 5
HEARTBEAT_PERIOD_NS = NS_PER_SECOND  # Docker Swarm has 5 s (docs/design/nodes.md).
CERTIFICATE_EXPIRY_NS = 90 * 24 * NS_PER_HOUR
SNAPSHOT_INTERVAL = 10_000

# The scheduler avoids a node once a service revision has recently failed on it this many times.
# Otherwise one broken node would attract every retry (moby/swarmkit#1552).
NODE_FAILURES_MAX = 5


def with_defaults(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec with a default in every field that was left unset."""
    full = copy_with(spec)
    if full.WhichOneof("mode") is None:
        full.replicated.replicas = REPLICAS
    if not full.task.container.HasField("stop_grace_period_ns"):
        full.task.container.stop_grace_period_ns = STOP_GRACE_PERIOD_NS
    if not full.task.restart.HasField("delay_ns"):
        full.task.restart.delay_ns = RESTART_DELAY_NS
    if is_job(full):
        job = full.replicated_job
        if full.HasField("replicated_job") and not job.max_concurrent:
            job.max_concurrent = job.total_completions or 1
        return full
    if not spec.HasField("update"):
        full.update.parallelism = UPDATE_PARALLELISM
    if not spec.HasField("rollback"):
        full.rollback.parallelism = UPDATE_PARALLELISM
    for config in (full.update, full.rollback):
        if not config.HasField("monitor_ns"):
            config.monitor_ns = UPDATE_MONITOR_NS
    return full


def stop_grace_s(spec: api.ServiceSpec) -> float:
    """Return the number of seconds between the stop signal and SIGKILL."""
    container = spec.task.container
    if container.HasField("stop_grace_period_ns"):
        return container.stop_grace_period_ns / NS_PER_SECOND
    return STOP_GRACE_PERIOD_NS / NS_PER_SECOND
