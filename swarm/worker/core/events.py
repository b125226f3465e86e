"""The events that `AgentCore.handle` accepts.

Fields named `*_ns` are Unix times in nanoseconds. An event that reports the result of an effect
identifies it by task ID or session number. Late results of abandoned effects are ignored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.worker.core.network.facts import Fact
from swarm.worker.core.network.reservations import Published
from swarm.worker.runtime.driver import Exit, Found, Health, Started, TaskNetwork


class Row(NamedTuple):
    """A row of the agent's database, whose `value` is a serialised protobuf message."""

    kind: str
    key: str
    value: bytes


class StoredGeneration(NamedTuple):
    """A generation on the disk. Without a manifest, it is a transfer's unfinished work."""

    manifest: api.Dataset | None = None
    # The names of the volumes and folders whose files are stored with the generation.
    volumes: frozenset[str] = frozenset()
    # True once StoreManifest has taken over all that the generation takes.
    is_complete: bool = False


@dataclass(frozen=True, slots=True)
class Loaded:
    """The agent's first event, which carries its database rows and the node's description.

    `managers` are addresses from the configuration, which are tried along with the stored ones.
    `address` is the host at which other nodes reach this node. `grpc_ports` are the node's ports
    with mutual TLS. `boot` changes whenever the machine restarts.
    """

    rows: Sequence[Row]
    managers: Sequence[str]
    certificate_role: api.NodeRole.ValueType
    description: api.NodeDescription
    address: str
    grpc_ports: Sequence[int] = ()
    boot: str = ""
    generations: Mapping[str, StoredGeneration] = field(default_factory=dict[str, StoredGeneration])
    # These rows are stored with the copies that the node has received as a standby.
    copied_datasets: Sequence[api.Dataset] = ()


@dataclass(frozen=True, slots=True)
class Wake:
    """The timer requested by `next_wakeup` has fired."""


@dataclass(frozen=True, slots=True)
class Saved:
    """The transaction in flight has reached the disk."""


@dataclass(frozen=True, slots=True)
class SaveFailed:
    error: str


@dataclass(frozen=True, slots=True)
class RuntimeListed:
    """The runtime has listed the containers that belong to this cluster and node."""

    found: Sequence[Found]


@dataclass(frozen=True, slots=True)
class RuntimeListFailed:
    error: str


@dataclass(frozen=True, slots=True)
class VolumesListed:
    """The runtime has listed its own volumes that have files, and are outside the cluster."""

    names: Sequence[str]


@dataclass(frozen=True, slots=True)
class GenerationsListed:
    # Maps the id of a generation or a transfer to its folder.
    found: Mapping[str, StoredGeneration]


@dataclass(frozen=True, slots=True)
class GenerationsListFailed:
    error: str


@dataclass(frozen=True, slots=True)
class GenerationChanged:
    """StoreManifest or DeleteGeneration has ended. After an error, a part of it may be done."""

    generation_id: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class CopySent:
    """SendCopy has ended. Without an error, the standby has made the copy durable."""

    dataset_id: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class CopyStored:
    """This node has a complete and durable copy, which replaces its earlier one of the dataset.

    The event also comes for an unchanged copy, and for each copy in a pool that was just mounted.
    """

    copy: api.StandbyCopy


@dataclass(frozen=True, slots=True)
class CopiesDeleted:
    dataset_id: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class PoolScrubbed:
    """These generations in force are damaged now, and no others. CopyStored reports on copies."""

    # Maps a generation's id to one of its files that can't be read.
    file_by_generation_id: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class VolumesFilled:
    """These generations in force have a full volume now, and no others."""

    name_by_generation_id: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class LeasesGranted:
    """A standby has answered AskStandby."""

    node_id: str
    leases: api.Leases


@dataclass(frozen=True, slots=True)
class LinksRenewed:
    error: str = ""


@dataclass(frozen=True, slots=True)
class PoolChecked:
    """The result of a periodic check of the btrfs pool. `error` is empty if it works."""

    error: str


@dataclass(frozen=True, slots=True)
class VolumesListFailed:
    error: str


@dataclass(frozen=True, slots=True)
class VolumesRemoved:
    """A user has removed volumes or generations from this node."""


@dataclass(frozen=True, slots=True)
class DiscardTasks:
    """The disk is nearly full, so these tasks' containers are removed if they are disposable."""

    task_ids: Sequence[str]


@dataclass(frozen=True, slots=True)
class Received:
    session: int
    message: api.ManagerMessage


@dataclass(frozen=True, slots=True)
class SessionClosed:
    """The stream to the manager has ended or could not be opened.

    `refused` is True if the manager doesn't know this node.
    """

    session: int
    reason: str
    refused: bool = False
    kind: str = ErrorKind.OTHER


@dataclass(frozen=True, slots=True)
class ManagersGiven:
    addresses: Sequence[str]


@dataclass(frozen=True, slots=True)
class CertificateRenewed:
    """The node's certificate was renewed, and the next session will use it."""

    role: api.NodeRole.ValueType


@dataclass(frozen=True, slots=True)
class Described:
    """The node's description has changed. Changes to its volumes are reported separately."""

    description: api.NodeDescription


@dataclass(frozen=True, slots=True)
class DataPathChanged:
    """The node's overlay network settings, such as its MTU or WireGuard key, have changed."""

    data_path: api.DataPath


@dataclass(frozen=True, slots=True)
class RoutesChanged:
    """The list of subnets to which the machine has routes has changed."""

    routes: Sequence[str]


@dataclass(frozen=True, slots=True)
class PortsReserved:
    """The ports that are kept for the machine's programs have changed. See `Reservations`."""

    ports: frozenset[Published]
    unrouted: frozenset[Published]


@dataclass(frozen=True, slots=True)
class PortFaultsChanged:
    """The list of ingress ports that the node can't listen on has changed."""

    faults: Sequence[api.PortFault]


class Supply(NamedTuple):
    """The free and the total amount of something, such as bytes or inodes."""

    free: int
    total: int


@dataclass(frozen=True, slots=True)
class SnapshotsListed:
    """All snapshots that the node keeps. The event comes at the start, and after each change."""

    # Maps a dataset's id to its snapshots, oldest first. Each dataset has at least one.
    snapshots: Mapping[str, Sequence[api.VolumeBackup]]


@dataclass(frozen=True, slots=True)
class SnapshotEnded:
    """The result of TakeSnapshot. If it has made one, SnapshotsListed has come before."""

    dataset_id: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class SnapshotsDeleted:
    error: str = ""


@dataclass(frozen=True, slots=True)
class PoolMeasured:
    """The bytes that tasks can still write to the pool have changed. The total is its disk's."""

    room: Supply


class DiskUse(NamedTuple):
    """The state of the disk that holds `folder`."""

    folder: str
    space: Supply
    inodes: Supply
    is_read_only: bool = False


@dataclass(frozen=True, slots=True)
class MachineMeasured:
    """A periodic measurement of the disks that tasks need, and of the memory in bytes."""

    disks: Sequence[DiskUse]
    memory: Supply
    is_python_replaced: bool = False
    has_apparmor_failed: bool = False


@dataclass(frozen=True, slots=True)
class RuntimeChecked:
    """The result of a periodic check of the container runtime. `error` is empty if it works."""

    error: str


@dataclass(frozen=True, slots=True)
class StopAll:
    """The node is leaving the cluster, so the agent must remove all tasks and deregister."""


@dataclass(frozen=True, slots=True)
class ShutDown:
    """The machine is shutting down, so the agent must stop all containers and deregister."""


@dataclass(frozen=True, slots=True)
class AnnounceRestart:
    """swarmd is about to exit, and its tasks will keep running."""


@dataclass(frozen=True, slots=True)
class Deregister:
    """The agent should notify the managers that it is gone. Only the simulator sends this."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A task's container was created."""

    task_id: str
    # The volumes and folders on the node's own disk that the task can write to.
    data: Sequence[str] = ()
    found_paths: Sequence[str] = ()
    path_kinds: Mapping[str, api.PathKind.ValueType] = field(
        default_factory=dict[str, api.PathKind.ValueType]
    )


@dataclass(frozen=True, slots=True)
class PathsDeclared:
    """No container was created, because the image has VOLUME paths that the task doesn't know."""

    task_id: str
    paths: Sequence[str]


@dataclass(frozen=True, slots=True)
class PrepareFailed:
    """A task's container could not be created.

    If `refused` is True, the task can never run on this node and becomes REJECTED instead of
    FAILED.
    """

    task_id: str
    error: str
    refused: bool = False
    node_at_fault: bool = False
    cause: api.TaskCause.ValueType = api.TASK_CAUSE_OTHER


@dataclass(frozen=True, slots=True)
class TaskStarted:
    task_id: str
    started: Started


@dataclass(frozen=True, slots=True)
class OutsideWritersFound:
    """The result of FindOutsideWriters. `error` is set if the runtime couldn't look."""

    task_id: str
    container_by_volume: Mapping[str, str]
    error: str = ""


@dataclass(frozen=True, slots=True)
class StartFailed:
    task_id: str
    error: str
    refused: bool = False
    exit_code: int | None = None
    node_at_fault: bool = False


@dataclass(frozen=True, slots=True)
class Exited:
    task_id: str
    exit: Exit


@dataclass(frozen=True, slots=True)
class WaitFailed:
    task_id: str
    error: str


@dataclass(frozen=True, slots=True)
class HealthReported:
    task_id: str
    health: Health


@dataclass(frozen=True, slots=True)
class PortsChecked:
    """`listening` has the address and the port of each TCP server in the task."""

    task_id: str
    accepting: Sequence[int] = ()
    listening: Sequence[tuple[str, int]] = ()
    # The HTTP status of each accepting port that got a request, or 0 if it has sent none.
    status_by_port: Mapping[int, int] = field(default_factory=dict[int, int])


@dataclass(frozen=True, slots=True)
class HealthFailed:
    """The agent failed to monitor a task's health, which is now unknown."""

    task_id: str
    error: str


@dataclass(frozen=True, slots=True)
class Stopped:
    task_id: str


@dataclass(frozen=True, slots=True)
class StopFailed:
    task_id: str
    error: str


@dataclass(frozen=True, slots=True)
class Removed:
    task_id: str


@dataclass(frozen=True, slots=True)
class RemoveFailed:
    task_id: str
    error: str


@dataclass(frozen=True, slots=True)
class PortsOpened:
    """All listeners of a task are open at the given `endpoints`."""

    task_id: str
    endpoints: Sequence[api.PortEndpoint]


@dataclass(frozen=True, slots=True)
class PortsFailed:
    task_id: str
    error: str


@dataclass(frozen=True, slots=True)
class PortsDrained:
    """A task's listeners are closed, and its connections are idle or the drain has timed out."""

    task_id: str


@dataclass(frozen=True, slots=True)
class TaskQuiet:
    """A stopping task's connections have become idle, or draining them has timed out."""

    task_id: str


@dataclass(frozen=True, slots=True)
class LinksAdded:
    """The task has an interface on each of these networks, unless there is an `error`."""

    task_id: str
    networks: tuple[TaskNetwork, ...]
    error: str = ""


@dataclass(frozen=True, slots=True)
class RouterRead:
    """The router's entries. `repairs` names the settings that had to be restored first."""

    facts: Set[Fact]
    repairs: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class RouterChanged:
    """All requested changes to the node's router were applied successfully."""


@dataclass(frozen=True, slots=True)
class RouterFailed:
    """Reading or updating the router failed. An update may have been partially applied."""

    error: str


@dataclass(frozen=True, slots=True)
class RouterDisturbed:
    """Another program has changed the router or the machine's nftables table."""


@dataclass(frozen=True, slots=True)
class PeersSilent:
    """The current set of nodes that are not responding to pings."""

    numbers: Set[int]


@dataclass(frozen=True, slots=True)
class LogsEnded:
    """A log subscription has sent all lines of one task, or has failed with `error`."""

    subscription_id: str
    task_id: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class BuildStarted:
    """An image build needs a link to the router. The agent answers with ResumeBuild."""

    build_id: str


@dataclass(frozen=True, slots=True)
class BuildEnded:
    build_id: str


@dataclass(frozen=True, slots=True)
class StepEnded:
    """A step of a transfer has succeeded, has failed or was cancelled."""

    result: api.StepResult


TaskEvent = (
    Prepared
    | PathsDeclared
    | PrepareFailed
    | OutsideWritersFound
    | TaskStarted
    | StartFailed
    | Exited
    | WaitFailed
    | HealthReported
    | HealthFailed
    | PortsChecked
    | Stopped
    | StopFailed
    | Removed
    | RemoveFailed
    | PortsOpened
    | PortsFailed
    | PortsDrained
    | TaskQuiet
    | LinksAdded
)

GenerationEvent = GenerationsListed | GenerationsListFailed | GenerationChanged

StandbyEvent = CopySent | CopyStored | CopiesDeleted | PoolScrubbed | VolumesFilled | LeasesGranted

SnapshotEvent = SnapshotsListed | SnapshotEnded | SnapshotsDeleted | PoolMeasured

RouterResult = RouterRead | RouterChanged | RouterFailed

NetworkEvent = (
    RouterResult
    | RouterDisturbed
    | LinksRenewed
    | PeersSilent
    | PortsReserved
    | BuildStarted
    | BuildEnded
)

Event = (
    Loaded
    | Wake
    | Saved
    | SaveFailed
    | RuntimeListed
    | RuntimeListFailed
    | VolumesListed
    | VolumesListFailed
    | VolumesRemoved
    | StepEnded
    | GenerationEvent
    | StandbyEvent
    | SnapshotEvent
    | DiscardTasks
    | Received
    | SessionClosed
    | ManagersGiven
    | CertificateRenewed
    | Described
    | DataPathChanged
    | RoutesChanged
    | PortFaultsChanged
    | MachineMeasured
    | RuntimeChecked
    | PoolChecked
    | StopAll
    | ShutDown
    | AnnounceRestart
    | Deregister
    | LogsEnded
    | TaskEvent
    | NetworkEvent
)
