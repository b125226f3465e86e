"""The effects that `AgentCore.handle` returns for the agent to carry out in order.

Each docstring names the events that report the result. An effect is repeated for a task only after
a failure or a restart of the agent.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.model.services.sites import Page
from swarm.worker.core.events import Row
from swarm.worker.core.network.facts import Step
from swarm.worker.core.network.names import Asker
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.runtime.driver import Endpoint, Port, TaskNetwork, TaskRun


@dataclass(frozen=True, slots=True)
class Save:
    """Write one transaction to the agent's database.

    The result is Saved or SaveFailed. Only one transaction is in flight at a time.
    """

    puts: Sequence[Row]
    deletes: Sequence[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class ListRuntime:
    """List the runtime's containers. The result is RuntimeListed or RuntimeListFailed."""


@dataclass(frozen=True, slots=True)
class ListVolumes:
    """List the volumes outside the cluster. The result is VolumesListed or VolumesListFailed."""


@dataclass(frozen=True, slots=True)
class ListGenerations:
    """Read the generations' folders. The result is GenerationsListed or GenerationsListFailed."""


@dataclass(frozen=True, slots=True)
class StoreManifest:
    """Write a generation's manifest durably, and then complete the generation unless it is.

    That takes over the folders in `generation.takes`, and puts the node's folders in place. The
    result is GenerationChanged.
    """

    manifest: api.Dataset

    @property
    def generation_id(self) -> str:
        return self.manifest.generation.id


@dataclass(frozen=True, slots=True)
class DeleteGeneration:
    """Delete a generation, or a transfer's working files. The result is GenerationChanged."""

    generation_id: str


@dataclass(frozen=True, slots=True)
class Connect:
    """Open a session with the manager at `address`. Received and SessionClosed events follow."""

    session: int
    address: str


@dataclass(frozen=True, slots=True)
class Send:
    session: int
    message: api.AgentMessage


@dataclass(frozen=True, slots=True)
class Disconnect:
    session: int


@dataclass(frozen=True, slots=True)
class KeepImages:
    """Carry out these duties in place of the previous ones. They hold secret credentials."""

    duties: api.ImageDuties = field(repr=False)


@dataclass(frozen=True, slots=True)
class Prepare:
    """Create a task's container. The result is Prepared, PathsDeclared or PrepareFailed."""

    run: TaskRun


@dataclass(frozen=True, slots=True)
class CopyFiles:
    """Give a volume this task's version of the project's files again. There is no result."""

    run: TaskRun
    volume: str


@dataclass(frozen=True, slots=True)
class CancelPrepare:
    """Cancel the creation of a task's container. The result is one of Prepare's."""

    task_id: str


@dataclass(frozen=True, slots=True)
class FindOutsideWriters:
    """Look for containers outside the cluster that write to these volumes and folders.

    The result is OutsideWritersFound.
    """

    task_id: str
    names: Sequence[str]


@dataclass(frozen=True, slots=True)
class Start:
    """Start a task's container, or adopt it if it is already running.

    The result is TaskStarted or StartFailed.
    """

    task_id: str
    has_several_networks: bool = False


@dataclass(frozen=True, slots=True)
class Wait:
    """Wait for a task's container to exit. The result is Exited or WaitFailed."""

    task_id: str


@dataclass(frozen=True, slots=True)
class WatchHealth:
    """Report a task's current health and every later change as HealthReported events."""

    task_id: str
    extra_checks: bool = False


@dataclass(frozen=True, slots=True)
class CheckPorts:
    """Connect to TCP ports at any of these addresses of a task. The result is PortsChecked."""

    task_id: str
    pid: int
    addresses: tuple[str, ...]
    ports: tuple[int, ...]
    # These ports also get an HTTP request.
    page_by_port: Mapping[int, Page] = field(default_factory=dict[int, Page])
    # If True, a port that is listed as open gets no connection. Many servers log empty ones.
    is_quiet: bool = False


@dataclass(frozen=True, slots=True)
class Stop:
    """Stop a task's container.

    The result is Stopped or StopFailed. The pending Wait reports the exit status.
    """

    task_id: str
    grace_s: float
    signal: str = ""  # Empty means the container's stop signal.


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a task's container. The result is Removed or RemoveFailed."""

    task_id: str


@dataclass(frozen=True, slots=True)
class TaskPort:
    """A port of a task for which the node opens a listening socket.

    For a port published in host mode, the node listens on `host_port` (0 picks a free port).
    Otherwise `host_port` is None, and the node listens on `preferred` if that port is free.
    """

    port: Port
    endpoint: Endpoint
    host_port: int | None = None
    preferred: int = 0
    # True if `endpoint` is reachable only from the router's network namespace.
    in_router: bool = False
    # If set, the node listens only on this address. 0.0.0.0 leaves out IPv6.
    host_ip: str = ""


@dataclass(frozen=True, slots=True)
class OpenPorts:
    """Open listeners for a task's ports. The result is PortsOpened or PortsFailed."""

    task_id: str
    ports: Sequence[TaskPort]


@dataclass(frozen=True, slots=True)
class ClosePorts:
    """Stop accepting connections for a task.

    PortsDrained follows when all connections are idle, or after `drain_s`. If `cut` is True, the
    task has exited and the remaining connections are then closed.
    """

    task_id: str
    drain_s: float
    cut: bool


@dataclass(frozen=True, slots=True)
class UpdateRoutes:
    """Pass changed rows of the routing table to the DNS server and the proxy."""

    changes: RouteChanges


@dataclass(frozen=True, slots=True)
class ReservePorts:
    """Keep these ports for the programs that used them when the agent last ran."""

    ports: Sequence[Published]


@dataclass(frozen=True, slots=True)
class ResumeBuild:
    """Let an image build continue, because the router now accepts packets from `network`."""

    build_id: str
    network: TaskNetwork


@dataclass(frozen=True, slots=True)
class SetLocalTask:
    """Register a local task with the DNS server, or unregister it if it has no addresses."""

    asker: Asker


@dataclass(frozen=True, slots=True)
class ReadRouter:
    """Configure the router, then read its routes and nftables entries from the kernel.

    `number` is the node number, or 0 if unknown. The result is RouterRead or RouterFailed.
    """

    number: int
    port: int


@dataclass(frozen=True, slots=True)
class ChangeRouter:
    """Apply changes to the node's router. The result is RouterChanged or RouterFailed."""

    steps: Sequence[Step]


@dataclass(frozen=True, slots=True)
class AddLinks:
    """Give a running task an interface on each network that lacks one. The result is LinksAdded."""

    task_id: str
    networks: tuple[TaskNetwork, ...]


@dataclass(frozen=True, slots=True)
class RenewLinks:
    """Let tasks with a lease send until a time on the monotonic clock. The result is LinksRenewed.

    The router drops their packets afterwards, even if the agent is dead.
    """

    # Maps a link's device and address to that time.
    end_by_link: Mapping[tuple[str, str], float]


@dataclass(frozen=True, slots=True)
class ForgetConnections:
    """Delete conntrack entries so that the affected flows are load-balanced again.

    This covers UDP flows and unanswered TCP connections to `addresses` and to the published ports.
    It also covers UDP flows from `ended_addresses`, because a peer's next datagram to a published
    port would count as an answer to the ended task. The TCP connections of `ended_addresses` are
    reset. No event reports the result.
    """

    addresses: Sequence[str]
    udp_ports: Sequence[int]
    ended_addresses: Sequence[str] = ()
    tcp_ports: Sequence[int] = ()


@dataclass(frozen=True, slots=True)
class ProbeConnections:
    """Make the local tasks with these addresses notice the TCP connections that have no peer left.

    The other connections are unaffected. No event reports the result.
    """

    addresses: Sequence[str]


@dataclass(frozen=True, slots=True)
class WatchPeers:
    """Set which nodes to ping. Unresponsive nodes are reported in PeersSilent events."""

    numbers: Sequence[int]


@dataclass(frozen=True, slots=True)
class WaitUntilQuiet:
    """Wait until a task's client connections are idle. The result is TaskQuiet."""

    task_id: str
    pid: int
    addresses: Sequence[str]
    timeout_s: float
    # The cluster's proxy may be about to reuse an idle connection to these ports.
    domain_ports: Sequence[int] = ()


@dataclass(frozen=True, slots=True)
class ReadLogs:
    """Send a task's log lines to the manager in LogBatch messages. The result is LogsEnded."""

    session: int
    subscription_id: str
    task_id: str
    options: api.LogOptions


@dataclass(frozen=True, slots=True)
class StopLogs:
    subscription_id: str


@dataclass(frozen=True, slots=True)
class Attach:
    """Connect a started task's input and output to a client.

    The data travels over a separate call to the session's manager. No event reports the result.
    """

    session: int
    request: api.AttachRequest


@dataclass(frozen=True, slots=True)
class Detach:
    """Disconnect a client that is attached to a task.

    Without this, the agent might never notice that the client has left, because the end of the
    stream can be stuck behind input that the task doesn't read.
    """

    attach_id: str


@dataclass(frozen=True, slots=True)
class SessionUp:
    address: str


@dataclass(frozen=True, slots=True)
class SessionDown:
    reason: str
    refused: bool
    # The addresses of all managers that the agent knows.
    managers: Sequence[str]
    kind: str


@dataclass(frozen=True, slots=True)
class RoleChanged:
    """The node was promoted or demoted, so its certificate must be renewed."""

    role: api.NodeRole.ValueType


@dataclass(frozen=True, slots=True)
class RootsChanged:
    """The cluster trusts other roots than this node, so its certificate must be renewed."""

    root_ids: Sequence[str]


@dataclass(frozen=True, slots=True)
class TrustManagers:
    """From now on, only these nodes may call the agent as managers and sign tickets."""

    node_ids: frozenset[str]


@dataclass(frozen=True, slots=True)
class RestartAnnounced:
    """The managers have stored that this node is restarting, and have ended its leases."""


@dataclass(frozen=True, slots=True)
class AllStopped:
    """The agent has finished StopAll or ShutDown, and has deregistered."""


@dataclass(frozen=True, slots=True)
class Warn:
    """Write a warning to the node's log."""

    message: str


@dataclass(frozen=True, slots=True)
class RunStep:
    """Carry out a step of a transfer. The result is StepEnded, even if the step is cancelled."""

    step: api.VolumeStep


@dataclass(frozen=True, slots=True)
class CancelStep:
    """End a running step. Its StepEnded follows once none of its programs runs any more."""

    step_id: str


@dataclass(frozen=True, slots=True)
class SendCopy:
    """Bring the standby's copy up to date. The result is CopySent, even after CancelCopy."""

    copy: api.CopyStep


@dataclass(frozen=True, slots=True)
class CancelCopy:
    """End the SendCopy of a dataset, because it has another standby or generation now."""

    dataset_id: str


@dataclass(frozen=True, slots=True)
class DeleteCopies:
    """Delete a dataset's copies, sent or received. The result is CopiesDeleted."""

    dataset_id: str


@dataclass(frozen=True, slots=True)
class TakeSnapshot:
    """Keep a snapshot of a generation, and add its time and volumes. SnapshotEnded follows."""

    snapshot: api.VolumeBackup
    generation_id: str
    # If the generation hasn't changed since the snapshot with this id, none is taken.
    unless_like_id: str = ""


@dataclass(frozen=True, slots=True)
class DeleteSnapshots:
    """The result is SnapshotsDeleted. With `frees_space`, the new room is reported before it."""

    snapshots: Sequence[api.VolumeBackup]
    frees_space: bool = False
    # The tasks that write to these volumes would fill the disk first, so they wait for that room.
    paused_volumes: Collection[str] = ()
    # The node no longer has a part in their dataset. If the data returns, it takes them again.
    are_obsolete: bool = False


@dataclass(frozen=True, slots=True)
class ScrubPool:
    """Look for damage in the pool. CopyStored and PoolScrubbed follow if there is any."""


@dataclass(frozen=True, slots=True)
class AskStandby:
    """Ask a standby for leases. LeasesGranted follows if it answers."""

    standby: api.VolumePeerAddress
    request: api.Leases


StandbyEffect = SendCopy | CancelCopy | DeleteCopies | ScrubPool | AskStandby

SnapshotEffect = TakeSnapshot | DeleteSnapshots

DataEffect = (
    ListGenerations
    | StoreManifest
    | DeleteGeneration
    | RunStep
    | CancelStep
    | StandbyEffect
    | SnapshotEffect
)

TaskEffect = (
    Prepare
    | CopyFiles
    | CancelPrepare
    | FindOutsideWriters
    | Start
    | Wait
    | WatchHealth
    | CheckPorts
    | Stop
    | Remove
)

RouterEffect = (
    ReadRouter
    | ChangeRouter
    | AddLinks
    | RenewLinks
    | ForgetConnections
    | ProbeConnections
    | WatchPeers
    | WaitUntilQuiet
)

NetworkEffect = OpenPorts | ClosePorts | ReservePorts | UpdateRoutes | SetLocalTask | RouterEffect

Effect = (
    Save
    | ListRuntime
    | ListVolumes
    | Connect
    | Send
    | Disconnect
    | KeepImages
    | ResumeBuild
    | ReadLogs
    | StopLogs
    | Attach
    | Detach
    | SessionUp
    | SessionDown
    | RoleChanged
    | RootsChanged
    | TrustManagers
    | RestartAnnounced
    | AllStopped
    | Warn
    | DataEffect
    | TaskEffect
    | NetworkEffect
)
