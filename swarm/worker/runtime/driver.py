"""The interface between the agent and the runtime drivers that run its tasks.

Each task is one container, is started once, and is identified by its task ID. A driver stores
enough to find its containers again. After a crash, the agent creates a new driver with the same
identity, calls `list`, and then calls `start` and `wait` for each container. Every method must be
safe to repeat after a crash.

Timestamps are Unix nanoseconds (`*_ns`), and timeouts are seconds (`*_s`).
"""

from __future__ import annotations

import os
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, nullcontext
from copy import deepcopy
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Literal, NamedTuple, Protocol, Self, TypeVar, cast

from swarm import api
from swarm.model.calls.rejections import ErrorKind, Rejection
from swarm.model.text import SHORT_ID_LENGTH
from swarm.model.volumes import is_folder
from swarm.worker.runtime.pauses import Pauses
from swarm.worker.runtime.volumes import Volumes

if TYPE_CHECKING:
    from swarm.images.layout import Layout, StoredImage

_Method = TypeVar("_Method", bound=Callable[..., Awaitable[Any]])


class RuntimeRefused(Rejection):
    """The task can never run on this node as specified, so it becomes REJECTED.

    `field` names the setting at fault, such as "image", "mounts" or "limits.memory".
    """

    def __init__(self, message: str, field: str = "", *, kind: str = ErrorKind.OTHER) -> None:
        super().__init__(message, kind=kind)
        self.field = field
        is_of_image = field in ("image", "registry_auth", "command", "user", "groups")
        self.cause = api.TASK_CAUSE_IMAGE if is_of_image else api.TASK_CAUSE_OTHER


class RuntimeFailed(Rejection):
    """The operation failed but a retry may succeed, so the task becomes FAILED.

    For a failed start, `exit_code` follows shell conventions, such as 127 for a missing command.
    """

    def __init__(
        self, message: str, exit_code: int | None = None, *, kind: str = ErrorKind.OTHER
    ) -> None:
        super().__init__(message, kind=kind)
        self.exit_code = exit_code


class PathNotFound(RuntimeRefused):
    """A path doesn't exist in a task's container, or in a volume."""

    def __init__(self, path: str, place: str = "container") -> None:
        super().__init__(f"Could not find the file {path} in the {place}")


class PathsDeclared(Exception):  # noqa: N818 - it is no error
    """The image has VOLUME paths for which the managers must first give the task volumes."""

    def __init__(self, paths: Sequence[str]) -> None:
        super().__init__(", ".join(paths))
        self.paths = paths


class Port(NamedTuple):
    """The container port and protocol that a published port forwards to."""

    target: int
    protocol: Literal["tcp", "udp", "sctp"] = "tcp"

    @classmethod
    def parse(cls, text: str) -> Port:
        """Parse Docker's notation for a port, such as "80/tcp"."""
        target, _, protocol = text.partition("/")
        return cls._make((int(target), protocol))


class Endpoint(NamedTuple):
    """The address at which this node can reach one of a task's ports."""

    host: str
    port: int


LOOPBACK = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class TaskFile:
    """A secret or config that is mounted at the absolute path `target` and never hits the disk."""

    target: str
    data: bytes = field(repr=False)
    mode: int = 0o444
    uid: int = 0
    gid: int = 0


@dataclass(frozen=True, slots=True)
class TaskNetwork:
    """The settings of a task's interface on one network."""

    network_id: str
    name: str
    # The task's address with the subnet's prefix length, such as "10.0.1.31/24".
    address: str
    gateway: str
    mtu: int
    # True for the one network that carries the task's default route and published ports.
    primary: bool = False


class TaskLinks(Protocol):
    """Creates and deletes veth pairs between tasks and the router. Methods may raise OSError."""

    @property
    def machine_address(self) -> str:
        """The host's IP address as seen from a task."""
        ...

    async def create_link(self, device: str, network: TaskNetwork, peer: str, netns: str) -> None:
        """Create a veth pair between the router and a task, and add a route to the task.

        The router's end is named `device`, and replaces any interface of that name. The task's end
        is named `peer` and is placed in `netns` with its MAC and MTU set, but down and with no IP.
        """
        ...

    async def delete_link(self, device: str) -> None:
        """Delete a task's veth pair if it exists."""
        ...


class RunVolume(NamedTuple):
    """A TaskVolume, with what its dataset says about it."""

    name: str
    # The path of an unnamed volume.
    target: str = ""
    # This is empty for a scratch volume.
    generation_id: str = ""
    device: str = ""
    must_exist: bool = False
    owner: str = ""
    # The path of the files, if they are in the generation. The driver creates this folder.
    folder: str = ""

    @property
    def is_in_generation(self) -> bool:
        """True if the volume's files are in the generation's folder."""
        return bool(self.generation_id) and not self.device and not is_folder(self.name)


@dataclass(frozen=True, slots=True)
class TaskRun:
    """Everything a driver needs to run one task. Its protobuf fields must not be modified."""

    task_id: str
    # The container name in Docker Swarm's format, `<service>.<slot or node ID>.<task ID>`.
    name: str
    # The service's container spec, with templates expanded and the task's labels added.
    container: api.ContainerSpec
    # The container ID that the cluster's Docker API shows to clients.
    container_id: str = ""
    # The tasks with the same value continue with each other's files. If it is empty, the files end
    # with the task. The process driver has no files to keep.
    files_id: str = ""
    resources: api.ResourceRequirements = field(default_factory=api.ResourceRequirements)
    log_driver: api.LogDriver = field(default_factory=api.LogDriver)
    files: tuple[TaskFile, ...] = ()
    ports: tuple[Port, ...] = ()
    # The registry login in Docker's X-Registry-Auth format.
    registry_auth: str = field(default="", repr=False)
    volumes: tuple[RunVolume, ...] = ()
    # If True, the unnamed volumes that aren't in `volumes` are empty, and end with the container.
    has_scratch_volumes: bool = True
    # These volumes follow a project, but keep the version of the files that they have.
    kept_volumes: frozenset[str] = frozenset()
    # Maps each path that must not be created to the name of a node that has it.
    required_paths: Mapping[str, str] = field(default_factory=dict[str, str])
    # The networks that the task joins through the node's router. If this is empty and the task
    # doesn't use "host" or "none" networking, it joins the engine's default bridge, if any.
    networks: tuple[TaskNetwork, ...] = ()
    # The networks that the task joins in the container engine instead. Their aliases hold all of
    # the task's names.
    engine_networks: tuple[api.NetworkReference, ...] = ()
    # With "host", the task shares the machine's network. With "none", it has only loopback.
    predefined_network: str = ""
    # True if a deployer has written the spec. The task must then get nothing that the spec lacks.
    is_confined: bool = False
    # The hostname if the container's spec has none.
    default_hostname: str = ""

    def with_image(self, image: str) -> TaskRun:
        container = deepcopy(self.container)
        container.image = image
        return replace(self, container=container)

    def with_mounts(self, mounts: Sequence[api.Mount]) -> TaskRun:
        container = deepcopy(self.container)
        container.ClearField("mounts")
        container.mounts.extend(mounts)
        return replace(self, container=container)

    @property
    def folder_by_volume(self) -> dict[str, Path]:
        """Maps each volume that the container mounts from a generation to its folder."""
        mounted = {mount.source for mount in self.container.mounts}
        return {v.name: Path(v.folder) for v in self.volumes if v.folder and v.name in mounted}

    @property
    def hostname(self) -> str:
        """The container's hostname. As in Docker, it defaults to the short container ID."""
        short_id = (self.container_id or self.task_id)[:SHORT_ID_LENGTH]
        return self.container.hostname or self.default_hostname or short_id

    @property
    def address(self) -> str:
        """The task's IP address on its primary network, or "" if it has no networks."""
        return next((n.address.partition("/")[0] for n in self.networks if n.primary), "")

    @property
    def host_entries(self) -> list[tuple[str, str]]:
        """The extra entries for /etc/hosts, as (name, address) pairs."""
        lines = map(str.split, self.container.hosts)
        return [(name, address) for address, *names in lines for name in names]

    @property
    def memory_and_swap_bytes(self) -> int | None:
        """The limit on memory plus swap in bytes, which is -1 if unlimited and None if unset."""
        if not self.resources.HasField("swap_bytes"):
            return None
        swap = self.resources.swap_bytes
        return swap if swap < 0 else self.resources.limits.memory_bytes + swap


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
    # The main process's full command line. It is empty if the runtime driver doesn't use images.
    command: Sequence[str] = ()
    # The container's hostname leads here. If this is empty, it leads to `address`.
    hostname_address: str = ""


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
    exit: Exit | None = None  # How the container exited, or None if it hasn't.


@dataclass(slots=True)  # A frozen class takes much longer to create.
class LogLine:
    """A line of a task's output, or part of a line if `data` has no trailing newline."""

    stream: Literal["stdout", "stderr"]
    timestamp_ns: int
    data: bytes


class LogQuery(NamedTuple):
    """Selects lines of a task's log. The defaults select everything written so far."""

    follow: bool = False
    tail: int | None = None
    since_ns: int = 0
    until_ns: int = 0
    streams: Sequence[str] = ("stdout", "stderr")
    # Drivers ignore these two. With a text, `tail` counts the period's lines that contain it.
    grep: str = ""
    ignore_case: bool = False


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
class Traffic:
    """The bytes and dropped packets of some network interfaces, added up."""

    received_bytes: int = 0
    sent_bytes: int = 0
    received_drops: int = 0
    sent_drops: int = 0


@dataclass(frozen=True, slots=True)
class Stats:
    """The resource usage of a running task since its start."""

    cpu_total_ns: int
    # Memory in use, without the cached files that the kernel can drop. `docker stats` shows this.
    memory_bytes: int
    memory_with_cache_bytes: int = 0
    memory_limit_bytes: int = 0  # The value 0 means that there is no limit.
    rss_bytes: int = 0
    cache_bytes: int = 0
    oom_kills: int = 0
    cpu_throttled_ns: int = 0
    pids: int = 0
    disk_read_bytes: int = 0
    disk_written_bytes: int = 0
    # The kernel counts requests to disks only for tasks that have a cgroup.
    disk_reads: int | None = None
    disk_writes: int | None = None
    # This is None if the task shares the node's network.
    traffic: Traffic | None = None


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

    def output(self) -> AsyncGenerator[LogLine]:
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
    """A command running inside a task. Closing it kills the command if the driver supports that."""

    async def wait(self) -> int:
        """Return the command's exit code, after `output` has been read to the end."""
        ...


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A container's files without its mounts, as the chunks of a tar archive.

    With `base_digest`, the archive is one layer on top of that image in `RuntimeConfig.layout`.
    Otherwise it is a whole image, and `image_settings` replaces the `config` object in it.
    """

    chunks: AsyncIterator[bytes]
    base_digest: str = ""
    image_settings: Mapping[str, Any] | None = None


class Contents(Protocol):
    """Access to one container's files and process list. Files remain accessible after it exits."""

    def read_files(self, path: str, *, stat_only: bool) -> AsyncGenerator[api.ReadFilesResponse]:
        """Yield the stat result for `path`, then chunks of a tar archive unless `stat_only` is set.

        Raise PathNotFound if the path doesn't exist.
        """
        ...

    async def write_files(self, path: str, archive: AsyncIterator[bytes]) -> None:
        """Unpack a tar archive into the folder `path`. Raise PathNotFound if it doesn't exist."""
        ...

    def read_root(self, *, list_changes: bool) -> AsyncGenerator[bytes]:
        """Yield a tar archive of the container's files, without the contents of its mounts.

        With `list_changes`, yield the JSON of Docker's `GET /containers/{id}/changes` instead.
        """
        ...

    def take_snapshot(self, *, pause: bool) -> AbstractAsyncContextManager[Snapshot]:
        """Open the container's files for a commit. A driver may ignore `pause`."""
        ...

    async def list_processes(self, ps_args: str) -> api.ListProcessesResponse:
        """Run ps(1) with `ps_args`, and return only the rows for the container's processes."""
        ...


@dataclass(frozen=True, slots=True)
class LocalImage:
    """An image in the node's store, or one that the node has added to its engine."""

    id: str
    references: tuple[str, ...] = ()
    config_digest: str = ""
    # True if the node has pulled the image from a registry for its own tasks.
    is_pulled: bool = False
    in_engine: bool = False
    # True if the image is from a former cluster. It counts as pulled, but may have no other copy.
    is_former: bool = False

    @property
    def is_cluster_copy(self) -> bool:
        """True if other nodes may depend on this copy."""
        return not (self.is_pulled or self.in_engine)


@dataclass(frozen=True, slots=True)
class TaskSpace:
    """The disk space of a container's own files and its log."""

    size_bytes: int = 0
    # True if removing the container would also remove a volume, such as a job's anonymous one.
    owns_volume: bool = False


@dataclass(frozen=True, slots=True)
class Storage:
    """The disk space that a driver uses for everything except containers."""

    # Maps each image's ID to the sizes of its parts, such as layers. Images can share a part.
    parts_by_image: Mapping[str, Mapping[str, int]] = field(default_factory=dict[str, Any])
    bytes_by_volume: Mapping[str, int] = field(default_factory=dict[str, int])
    build_cache_bytes: int = 0


class Images(Protocol):
    """A runtime driver's local image store."""

    async def has(self, reference: str) -> bool: ...

    async def load(self, archive: Path) -> list[str]:
        """Load a `docker save` or OCI archive, and return the references of its images.

        Raise RuntimeRefused if the file is not such an archive or is damaged.
        """
        ...

    async def unpack(self, reference: str) -> None:
        """Do the slow part of preparing a task with this image ahead of time."""

    def lend_layers(self, image: StoredImage) -> AbstractAsyncContextManager[Sequence[Path]]:  # noqa: ARG002
        """Keep the image's unpacked layers during a block, which gets their folders, lowest first.

        It gets none if the driver has no such folders.
        """
        return nullcontext(())

    async def hold_layers(self, image: StoredImage) -> bool:  # noqa: ARG002
        """Return True once the driver has the image's layers, and can return them."""
        return False

    async def return_layers(
        self, image: StoredImage, diff_ids: Collection[str], layout: Layout, scratch: Path
    ) -> None:
        """Store these layers as blobs. Raise RuntimeRefused or ImageDamaged if one is lost."""

    async def prune(self) -> int:
        """Delete unused image data such as unpacked layers, and return the bytes freed."""
        return 0


@dataclass(frozen=True, slots=True)
class Capabilities:
    """The features that a runtime driver supports.

    Callers should check these flags rather than use `isinstance` on the driver.
    """

    # True if tasks run in containers that isolate them from the host.
    runs_containers: bool = False
    # True if a daemon such as Docker manages the containers and images. The driver's `images` must
    # then be an `ImageEngine`. Other drivers read images from `RuntimeConfig.layout`.
    has_engine: bool = False
    # True if the driver runs nothing but the demo image, so pulls and builds would be useless.
    runs_only_demo: bool = False


@dataclass(frozen=True, slots=True)
class RuntimeConfig:
    """The settings used to create this node's runtime driver."""

    # Each runtime driver keeps its state in a subdirectory named after the driver.
    state_dir: Path
    identity: Identity
    # The path or URL of Docker's socket. If this is empty, the standard sockets are tried.
    docker_host: str = field(default_factory=lambda: os.environ.get("DOCKER_HOST", ""))
    # The OCI runtime program. The default is runc or crun, whichever works.
    oci_runtime: str = ""
    # True for a node of `swarmctl local`. All nodes of such a cluster share one engine.
    is_local: bool = False
    layout: Layout | None = None
    # If this is False, a driver skips work that only the node's metrics need.
    serves_metrics: bool = False


class Runtime(Protocol):
    """The interface that every runtime driver implements.

    Methods raise only RuntimeRefused or RuntimeFailed.
    """

    # The driver's key in `swarm.model.nodes.runtimes.DRIVERS`.
    name: ClassVar[str]
    capabilities: ClassVar[Capabilities] = Capabilities()

    @classmethod
    def from_config(cls, config: RuntimeConfig) -> Self: ...

    @property
    def images(self) -> Images: ...

    @property
    def volumes(self) -> Volumes:
        return Volumes()

    @property
    def pauses(self) -> Pauses:
        """A driver with volumes overrides this, and marks its methods with `between_pauses`."""
        return Pauses()

    @property
    def oci_program(self) -> str:
        """The OCI runtime in which the builder and its steps run."""
        return "runc"

    @property
    def data_folders(self) -> Sequence[Path]:
        """The folders outside the node's state in which images and containers are stored."""
        return ()

    async def ping(self) -> None:
        """Raise RuntimeFailed if the runtime has stopped working. This is called often."""
        return

    async def probe(self) -> str:
        """Run and remove a test container, and return the runtime's version.

        Raise RuntimeFailed with the reason if the runtime doesn't work on this node.
        """
        ...

    def warn_of_version(self) -> str:
        """Return a warning if `probe` has found a version that we haven't tested, or else ""."""
        return ""

    async def use_router(self, links: TaskLinks) -> str:  # noqa: ARG002 - overrides use it
        """Set up overlay networking, and return "" on success or the reason for failure."""
        return f"the {self.name} runtime can't connect tasks to networks"

    async def prepare(self, run: TaskRun) -> Sequence[str]:
        """Create the task's container unless it exists, and return its volumes' names.

        Raise RuntimeRefused if a setting isn't supported or the image doesn't exist, and
        PathsDeclared if the task lacks volumes. Neither leaves a new volume behind.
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
        await self.stop(task_id, grace_s=0)

    async def signal(self, task_id: str, signal: str = "") -> None:
        """Send a signal, by default the stop signal, to the task's main process.

        Raise RuntimeFailed if the task isn't running, or RuntimeRefused for an unknown signal.
        """
        ...

    async def remove(self, task_id: str) -> None:
        """Remove the task's processes, cgroup, mounts, network and files, if they exist."""
        ...

    def write_log_to(self, task_id: str, folder: Path) -> bool:  # noqa: ARG002 - overrides use it
        """Have a prepared task write its log's segments to a folder that outlives it.

        Return False if the driver can't. The agent then copies the lines from `logs`.
        """
        return False

    def logs(self, task_id: str, query: LogQuery) -> AsyncGenerator[LogLine]:
        """Yield the task's output in order, and with `follow` continue until it exits.

        `tail` limits the output to the last lines, and may count each piece of a long line.
        Logs are available until the task is removed.
        """
        ...

    async def attach(self, task_id: str) -> Attachment | None:
        """Attach to a started task, or return None if it has already exited."""
        ...

    async def list(self) -> list[Found]:
        """Return the containers that belong to this cluster and node.

        Resume the containers that an earlier agent has left paused.
        """
        ...

    def health(self, task_id: str, *, extra_checks: bool = False) -> AsyncIterator[Health]:
        """Yield the task's current health, then every change until the task exits.

        A task without a health check yields only NONE. The process and oci drivers run the checks
        only while this iterator is consumed. A pause never makes a task unhealthy.
        With `extra_checks`, a starting task is also checked between its intervals
        (`healthcheck.extra_pause_ns`). Such a check can make it healthy, but never unhealthy.
        """
        ...

    async def stats(self, task_ids: Sequence[str]) -> dict[str, Stats]:
        """Return the usage of these tasks by task ID. Leave out the tasks that aren't running."""
        ...

    async def measure_tasks(self, task_ids: Sequence[str]) -> dict[str, TaskSpace]:
        """Return the disk space of these tasks by task ID. Leave out those without a container."""
        ...

    async def measure_storage(self) -> Storage:
        return Storage()

    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:
        """Run a command in the task.

        The environment, user and directory default to the task's. If the command can't be run, a
        driver either raises RuntimeFailed or reports the error in the output.
        """
        ...

    async def exec_detached(self, task_id: str, options: ExecOptions) -> None:
        """Run a command in the task in the background, and discard its output."""
        ...

    async def contents(self, task_id: str) -> Contents:  # noqa: ARG002 - overrides use it
        """Return an object that accesses a prepared task's files and lists its processes."""
        raise RuntimeRefused(f"The {self.name} runtime can't copy files or list processes.")

    async def purge(self) -> None:
        """Remove the data that a local cluster has left outside its state folder.

        The tasks of all its nodes must have been removed.
        """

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
    # True if other nodes on this machine use the same container engine.
    shares_engine: bool = False


def merge_env(own: Iterable[str], given: Iterable[str]) -> dict[str, str]:
    """Merge two lists of `NAME=value` entries, with later entries winning.

    As in Docker, a name without `=` unsets the variable.
    """
    found: dict[str, str] = {}
    for item in (*own, *given):
        name, equals, value = item.partition("=")
        if equals:
            found[name] = value
        else:
            found.pop(name, None)
    return found


def between_pauses(method: _Method) -> _Method:
    """Decorate a driver's method, so that it never overlaps with a pause of its task's volumes."""

    @wraps(method)
    async def call(runtime: Runtime, task_id: str, *args: Any, **kwargs: Any) -> Any:
        async with runtime.pauses.keep_running(task_id):
            return await method(runtime, task_id, *args, **kwargs)

    return cast("_Method", call)
