"""The interface between the agent and the runtime drivers that run its tasks.

Each task is one container, is started once, and is identified by its task ID. A driver stores
enough to find its containers again. After a crash, the agent creates a new driver with the same
identity, calls `list`, and then calls `start` and `wait` for each container. Every method must be
safe to repeat after a crash.

Timestamps are Unix nanoseconds (`*_ns`), and timeouts are seconds (`*_s`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path
from typing import Literal, NamedTuple, Protocol

from swarm.worker.runtime.volumes import SERVICE_LABEL, Volumes


class RuntimeRefused(Exception):  # noqa: N818 - it is the verdict REJECTED
    """The task can never run on this node as specified, so it becomes REJECTED.

    `field` names the setting at fault, such as "image", "mounts" or "limits.memory".
    """

    def __init__(self, message: str, field: str = "") -> None:
        super().__init__(message)
        self.field = field


class RuntimeFailed(Exception):  # noqa: N818 - it is the verdict FAILED
    """The operation failed but a retry may succeed, so the task becomes FAILED.

    For a failed start, `exit_code` follows shell conventions, such as 127 for a missing command.
    """

    def __init__(self, message: str, exit_code: int | None = None) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class Port(NamedTuple):
    """A port that the service publishes, as seen inside the container."""

    target: int
    protocol: Literal["tcp", "udp", "sctp"] = "tcp"


class Endpoint(NamedTuple):
    """The address at which this node can reach one of a task's ports."""

    host: str
    port: int


# In an /etc/hosts entry, this placeholder stands for the node's address as seen from the container.
HOST_GATEWAY = "host-gateway"


@dataclass(frozen=True, slots=True)
class Mount:
    """`--mount`: a bind's source must exist; an empty volume source is an anonymous volume."""

    kind: Literal["bind", "volume", "tmpfs"]
    target: str
    source: str = ""
    read_only: bool = False
    propagation: str = ""
    no_copy: bool = False
    volume_driver: str = ""
    volume_options: Mapping[str, str] = field(default_factory=dict[str, str])
    volume_labels: Mapping[str, str] = field(default_factory=dict[str, str])
    tmpfs_size_bytes: int = 0
    tmpfs_mode: int = 0o1777


@dataclass(frozen=True, slots=True)
class TaskFile:
    """A secret or config that is mounted at the absolute path `target` and never hits the disk."""

    target: str
    data: bytes = field(repr=False)
    mode: int = 0o444
    uid: int = 0
    gid: int = 0


@dataclass(frozen=True, slots=True)
class Limits:
    """0 means no limit."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    memory_reservation_bytes: int = 0
    pids: int = 0
    # Beyond the memory limit; -1 for no limit, None for the runtime's own.
    swap_bytes: int | None = None
    swappiness: int | None = None

    @property
    def memory_and_swap_bytes(self) -> int | None:
        """As engines and OCI runtimes take it: the memory is part of it."""
        if self.swap_bytes is None or self.swap_bytes < 0:
            return self.swap_bytes
        return self.memory_bytes + self.swap_bytes


@dataclass(frozen=True, slots=True)
class Ulimit:
    """`--ulimit`: names as in Docker ("nofile", "nproc", ...), -1 is unlimited."""

    name: str
    soft: int
    hard: int


@dataclass(frozen=True, slots=True)
class Healthcheck:
    """`test` as in Docker: ("CMD", ...), ("CMD-SHELL", text), ("NONE",), or () for the image's own.

    A zero takes the image's value, or else Docker's default: 30 s, 30 s, 3, 0 s, 5 s.
    """

    test: tuple[str, ...] = ()
    interval_ns: int = 0
    timeout_ns: int = 0
    retries: int = 0
    start_period_ns: int = 0
    start_interval_ns: int = 0


@dataclass(frozen=True, slots=True)
class TaskRun:
    """All that a driver needs to know of one task. Templates are expanded already.

    `command` overrides the image's ENTRYPOINT and `args` its CMD, by Docker's rules. `name` is
    Docker Swarm's container name, `<service>.<slot or node id>.<task id>`. `labels` are the
    container's labels with Docker Swarm's own among them (`task_labels`). `slot` is whose the
    task's anonymous volumes are, 0 in a global service; None if they go with the task.
    """

    task_id: str
    name: str
    image: str
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict[str, str])
    working_dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    hostname: str = ""
    tty: bool = False
    open_stdin: bool = False
    # Somebody attaches at once: what it writes first waits for them.
    attach_first: bool = False
    # None: as the engine does by itself.
    init: bool | None = None
    read_only: bool = False
    stop_signal: str = ""
    stop_grace_period_ns: int = 10_000_000_000
    mounts: tuple[Mount, ...] = ()
    files: tuple[TaskFile, ...] = ()
    limits: Limits = Limits()
    ulimits: tuple[Ulimit, ...] = ()
    sysctls: Mapping[str, str] = field(default_factory=dict[str, str])
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    oom_score_adj: int = 0
    healthcheck: Healthcheck | None = None
    hosts: tuple[str, ...] = ()  # "name:address"
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    ports: tuple[Port, ...] = ()
    log_driver: str = ""
    log_options: Mapping[str, str] = field(default_factory=dict[str, str])
    registry_auth: str = field(default="", repr=False)  # Docker's X-Registry-Auth value
    slot: int | None = None


@dataclass(frozen=True, slots=True)
class Started:
    """Information about a task that was started.

    `pid` is 0 once the task has exited. `address` is the container's IP address and `netns` is the
    path of its network namespace. Both are empty if the task shares the node's network.
    """

    container_id: str
    pid: int
    started_at_ns: int
    address: str = ""
    endpoints: Mapping[Port, Endpoint] = field(default_factory=dict[Port, Endpoint])
    netns: str = ""


@dataclass(frozen=True, slots=True)
class Exit:
    """How a task exited.

    `exit_code` is 128 + n after signal n, or None if it is unknown. `message` may explain why the
    task never started or why its exit code is unknown.
    """

    exit_code: int | None
    finished_at_ns: int
    oom: bool = False
    message: str = ""


class ContainerState(Enum):
    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"


@dataclass(frozen=True, slots=True)
class Found:
    """An existing container, as returned by `Runtime.list`."""

    task_id: str
    name: str
    state: ContainerState
    labels: Mapping[str, str]
    exit: Exit | None = None  # This is set only in the state EXITED.


@dataclass(frozen=True, slots=True)
class LogLine:
    """A line of a task's output, or part of a line if `data` has no trailing newline."""

    stream: Literal["stdout", "stderr"]
    timestamp_ns: int
    data: bytes


class HealthStatus(Enum):
    NONE = "none"  # The task has no health check.
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@dataclass(frozen=True, slots=True)
class Health:
    status: HealthStatus
    failing_streak: int = 0
    output: str = ""  # The truncated output of the last health check.


@dataclass(frozen=True, slots=True)
class Stats:
    """The resource usage of a running task, with 0 for values that the driver can't measure."""

    cpu_total_ns: int
    memory_bytes: int
    memory_limit_bytes: int = 0
    pids: int = 0


@dataclass(frozen=True, slots=True)
class Probe:
    """The result of running a test container, with the `reason` if that failed."""

    works: bool
    reason: str = ""
    version: str = ""


@dataclass(frozen=True, slots=True)
class ExecOptions:
    command: tuple[str, ...]
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    tty: bool = False
    # The terminal's initial size as (rows, columns), or (0, 0) if it is unknown.
    size: tuple[int, int] = (0, 0)
    open_stdin: bool = False


class Stdio(Protocol):
    """A connection to a process's standard streams. The process blocks if its output isn't read."""

    def output(self) -> AsyncIterator[LogLine]:
        """Yield raw chunks of output as they arrive, until the process exits."""
        ...

    async def write(self, data: bytes) -> None: ...

    async def close_stdin(self) -> None: ...

    async def resize(self, rows: int, columns: int) -> None: ...

    async def close(self) -> None:
        """Disconnect from the process."""
        ...


class Attachment(Stdio, Protocol):
    """A connection to a task's main process, which keeps running after `close`.

    Several clients can be attached at once. With `attach_first`, the first client gets all output
    from the start. `close_stdin` only affects `attach_first` tasks without a TTY.
    """

    @property
    def tty(self) -> bool: ...

    @property
    def stdin(self) -> bool:
        """Whether the task's stdin is open for input."""
        ...


class ExecProcess(Stdio, Protocol):
    """A command running inside a task, which `close` kills if the driver supports that."""

    async def wait(self) -> int:
        """Return the command's exit code, after `output` has been read to the end."""
        ...


class Images(Protocol):
    """A runtime driver's local image store."""

    async def has(self, reference: str) -> bool: ...

    async def load(self, archive: Path) -> list[str]:
        """Load a `docker save` or OCI archive, and return the references of its images.

        Raise RuntimeRefused if the file is not such an archive or is damaged.
        """
        ...


class Runtime(Protocol):
    """The interface that every runtime driver implements.

    Methods raise only RuntimeRefused or RuntimeFailed.
    """

    @property
    def name(self) -> str:
        """The driver's name, as given to `--runtime`."""
        ...

    @property
    def images(self) -> Images: ...

    @property
    def volumes(self) -> Volumes: ...

    async def probe(self) -> Probe:
        """Run and remove a test container, and report a failure in the result without raising."""
        ...

    async def bridge(self) -> str:
        """Return the name of the tasks' bridge interface, or "" if there is none."""
        ...

    async def prepare(self, run: TaskRun) -> Sequence[str]:
        """Create the task's container unless it exists, and return the names of its volumes.

        Raise RuntimeRefused if a setting isn't supported or the image doesn't exist.
        """
        ...

    async def start(self, task_id: str) -> Started:
        """Start a prepared task, or just describe it if it was already started.

        Raise RuntimeFailed if its process can't be started, which leaves the container EXITED.
        """
        ...

    async def wait(self, task_id: str) -> Exit:
        """Wait for the task to exit, and return immediately if it already has."""
        ...

    async def stop(self, task_id: str, signal: str = "", grace_s: float = 10.0) -> None:
        """Send `signal`, then SIGKILL after `grace_s`, and wait for the task to exit.

        The default signal is the task's stop signal, the image's, or SIGTERM. Do nothing if the
        task is unknown or has exited.
        """
        ...

    async def kill(self, task_id: str) -> None:
        """Stop the task with SIGKILL, without a grace period."""
        ...

    async def signal(self, task_id: str, signal: str = "") -> None:
        """Send a signal, by default the stop signal, to the task's main process.

        Raise RuntimeFailed if the task isn't running, or RuntimeRefused for an unknown signal.
        """
        ...

    async def remove(self, task_id: str) -> None:
        """Remove the task's processes, cgroup, mounts, network, files and log, if they exist."""
        ...

    def logs(
        self,
        task_id: str,
        *,
        follow: bool = False,
        tail: int | None = None,
        since_ns: int = 0,
        until_ns: int = 0,
        streams: Sequence[str] = ("stdout", "stderr"),
    ) -> AsyncIterator[LogLine]:
        """Yield the task's output in order, and with `follow` continue until it exits.

        `tail` limits the output to the last lines. Logs are available until the task is removed.
        """
        ...

    async def attach(self, task_id: str) -> Attachment | None:
        """Attach to a started task, or return None if it has already exited."""
        ...

    async def list(self) -> list[Found]:
        """Return the containers that belong to this cluster and node."""
        ...

    def health(self, task_id: str) -> AsyncIterator[Health]:
        """Yield the task's current health, then every change until the task exits.

        A task without a health check yields only NONE. The process and oci drivers run the checks
        only while this iterator is consumed.
        """
        ...

    async def stats(self, task_id: str) -> Stats: ...

    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:
        """Run a command in the task, by default with its environment, user and directory.

        If the command can't be run, a driver either raises RuntimeFailed or reports the error in
        the output.
        """
        ...

    async def exec_detached(self, task_id: str, options: ExecOptions) -> None:
        """Run a command in the task in the background, and discard its output."""
        ...

    async def close(self) -> None:
        """Close the driver's sockets and helper processes, but leave containers running."""
        ...


CLUSTER_LABEL = "swarm.cluster.id"
NODE_LABEL = "com.docker.swarm.node.id"
TASK_LABEL = "com.docker.swarm.task.id"


@dataclass(frozen=True, slots=True)
class Identity:
    """The cluster and node whose containers a driver manages."""

    cluster_id: str
    node_id: str


def task_labels(
    run_labels: Mapping[str, str],
    *,
    node_id: str,
    service_id: str,
    service_name: str,
    task_id: str,
    task_name: str,
) -> dict[str, str]:
    """Return a task's container labels as Docker Swarm sets them (moby executor/container)."""
    return {
        **run_labels,
        "com.docker.swarm.task": "",
        TASK_LABEL: task_id,
        "com.docker.swarm.task.name": task_name,
        NODE_LABEL: node_id,
        SERVICE_LABEL: service_id,
        "com.docker.swarm.service.name": service_name,
    }
