"""Create, control and remove a local cluster."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from swarm.host.trees import remove_tree
from swarm.local import addresses, members, partition, processes, record, tasks
from swarm.local.errors import LocalError
from swarm.local.record import MANAGER, WORKER, LocalCluster, LocalNode
from swarm.model.docker.access import Access
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.model.quoting import quote_word
from swarm.model.text import format_count
from swarm.node.addresses import METRICS_PORT
from swarm.worker.drivers.monitored import power_failure
from swarm.worker.drivers.select import Choice, choose_runtime, explain_choice
from swarm.worker.runtime.driver import Identity, RuntimeConfig, RuntimeFailed
from swarm.worker.runtime.processes import is_paused
from swarm.worker.runtime.rootfs import unmount_below

Say = Callable[[str], None]

_SOCKET_BYTES_MAX = 100
_SOCKET = "swarmd.sock"
_PROBE = "probe"
_LOCAL_DOCKER_SOCKET = re.compile(rf"unix://.*/{MANAGER}-\d+\W[^/]*docker[^/]*")


def default_folder() -> Path:
    """Return $SWARM_LOCAL_DIR, or else a folder in the user's XDG state directory."""
    if folder := os.environ.get("SWARM_LOCAL_DIR"):
        return Path(os.path.abspath(folder))  # noqa: PTH100 - also without `..`
    state = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local" / "state")
    return Path(state) / "swarm" / "local"


def up(
    folder: Path,
    managers: int,
    workers: int,
    runtime: str,
    say: Say,
    allow: str = "",
    *,
    metrics: bool = False,
) -> LocalCluster:
    """Start a cluster and wait until all its nodes are ready.

    If this fails or is interrupted, remove the partial cluster. Raise LocalError or SwarmError.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with record.locked(folder):
        _remove_unfinished(folder)
        try:
            return _start_cluster(folder, managers, workers, runtime, say, allow, metrics=metrics)
        except BaseException:
            _remove_everything(folder)
            raise


def clear(folder: Path) -> None:
    """Remove the cluster in `folder` if there is one. Raise LocalError if that fails."""
    if folder.is_dir():
        with record.locked(folder):
            _remove_everything(folder)


def _start_cluster(
    folder: Path, managers: int, workers: int, runtime: str, say: Say, allow: str, *, metrics: bool
) -> LocalCluster:
    chosen = _choose_runtime(folder, runtime, say)
    claim = addresses.claim(folder, managers + workers)
    try:
        planned = _plan_cluster(folder, claim, managers, chosen, metrics=metrics)
        cluster = replace(planned, allow=allow)
        record.save(cluster)
        counts = f"{format_count(managers, MANAGER)} and {format_count(workers, WORKER)}"
        say(f"Starting {counts} in {folder}")
        for node in cluster.nodes:
            processes.start(node, cluster)
        members.wait_for_daemons(cluster.nodes, HANG_TIMEOUT_S)
        members.form_cluster(cluster)
    finally:
        claim.release()
    members.wait_ready(cluster, [node.name for node in cluster.nodes], HANG_TIMEOUT_S)
    if reason := members.find_network_fault(cluster):
        say(f"The nodes can't run tasks that need a network, because {reason}.")
    cluster = replace(cluster, complete=True)
    record.save(cluster)
    return cluster


def _choose_runtime(folder: Path, runtime: str, say: Say) -> str:
    """Choose and test the runtime that all nodes will use, or raise LocalError."""
    try:
        choice = _probe_runtime(folder, runtime)
    except RuntimeFailed as error:
        raise LocalError(str(error)) from error
    if why := explain_choice(choice):
        say(f"{' '.join(why.split())}.")
    if runtime == PROCESS_RUNTIME:
        say("Tasks ignore their image, and run their command on this machine without isolation.")
    return choice.runtime.name


def _probe_runtime(folder: Path, runtime: str) -> Choice:
    async def probe() -> Choice:
        config = RuntimeConfig(
            folder / _PROBE, _probe_identity(folder), _engine_host(), is_local=True
        )
        choice = await choose_runtime(runtime, config)
        try:
            await choice.runtime.purge()
        finally:
            await choice.runtime.close()
        return choice

    try:
        return asyncio.run(probe())
    finally:
        shutil.rmtree(folder / _PROBE, ignore_errors=True)


def _probe_identity(folder: Path) -> Identity:
    """Derive stable ids for the runtime's test container, so that cleanup can find it later."""
    return Identity("local", hashlib.sha256(bytes(folder)).hexdigest()[:16])


def _plan_cluster(
    folder: Path, claim: addresses.Claim, managers: int, runtime: str, *, metrics: bool
) -> LocalCluster:
    names = [
        (MANAGER, number) if number <= managers else (WORKER, number - managers)
        for number in range(1, len(claim.hosts) + 1)
    ]
    sockets = _socket_folder(folder)
    nodes: list[LocalNode] = []
    for (role, number), host in zip(names, claim.hosts, strict=True):
        name = f"{role}-{number}"
        socket = folder / name / _SOCKET if sockets is None else sockets / f"{name}.sock"
        group_id, page = partition.group_id(host), f"{host}:{METRICS_PORT}" if metrics else ""
        nodes.append(LocalNode(name, role, host, claim.port, folder / name, socket, group_id, page))
    return LocalCluster(
        folder,
        runtime,
        claim.block,
        tuple(nodes),
        sockets=str(sockets) if sockets else "",
        docker_host=_engine_host(),
    )


def _engine_host() -> str:
    """Return $DOCKER_HOST, or "" if `swarmctl local env` has pointed it to a local cluster."""
    host = os.environ.get("DOCKER_HOST", "")
    return "" if _LOCAL_DOCKER_SOCKET.fullmatch(host) else host


def _socket_folder(folder: Path) -> Path | None:
    """Create a temporary folder for sockets if paths under `folder` would be too long."""
    longest = folder / f"{MANAGER}-{addresses.NODES_MAX}" / Access.CERTIFICATES.file_name
    if len(os.fsencode(longest)) <= _SOCKET_BYTES_MAX:
        return None
    return Path(tempfile.mkdtemp(prefix="swarm-local-"))


def kill(cluster: LocalCluster, names: Sequence[str], *, daemon_only: bool) -> float:
    """Simulate a power failure by killing the nodes' daemons, agents and tasks.

    With `daemon_only`, the tasks keep running. Return the monotonic time at which the daemons
    were gone. Raise LocalError if a node isn't running.
    """
    nodes = [cluster.node(name) for name in names]
    processes.kill_all(_find_processes(cluster, names))
    killed_at = time.monotonic()
    if not daemon_only:
        for node in nodes:
            try:
                tasks.cut_power(node, cluster.docker_host)
            except RuntimeFailed as error:
                raise LocalError(str(error)) from error
    return killed_at


def pause(cluster: LocalCluster, names: Sequence[str]) -> None:
    """Freeze the nodes' daemons and agents with SIGSTOP.

    Their tasks keep running. Raise LocalError if a node isn't running.
    """
    processes.signal_all(_find_processes(cluster, names), signal.SIGSTOP)


def unpause(cluster: LocalCluster, names: Sequence[str]) -> None:
    processes.signal_all(_find_processes(cluster, names), signal.SIGCONT)


def start(cluster: LocalCluster, names: Sequence[str]) -> list[str]:
    """Start any of the named nodes that are stopped, and return their names.

    If a majority of managers is running, also wait until the nodes are ready. Raise LocalError on
    failure.
    """
    nodes = [cluster.node(name) for name in names]
    stopped = [node for node in nodes if processes.find_daemon(node) is None]
    for node in stopped:
        processes.start(node, cluster)
    members.wait_for_daemons(stopped, HANG_TIMEOUT_S)
    running = [node for node in cluster.managers if processes.find_daemon(node) is not None]
    if stopped and 2 * len(running) > len(cluster.managers):
        members.wait_ready(cluster, [node.name for node in stopped], HANG_TIMEOUT_S)
    return [node.name for node in stopped]


def _find_processes(cluster: LocalCluster, names: Sequence[str]) -> set[processes.ProcessId]:
    found: set[processes.ProcessId] = set()
    for name in names:
        if not (own := processes.daemon_and_agent(cluster.node(name))):
            raise LocalError(f"{name} is not running. Start it with `swarmctl local start {name}`.")
        found |= own
    return found


@dataclass(frozen=True, slots=True)
class NodeState:
    """One row of `swarmctl local ps`. `pid` is 0 if the daemon isn't running."""

    node: LocalNode
    pid: int
    state: str
    leader: bool


def node_states(cluster: LocalCluster) -> list[NodeState]:
    """Return the state of every node, managers first."""
    return [_node_state(node) for node in cluster.nodes]


def _node_state(node: LocalNode) -> NodeState:
    daemon = processes.find_daemon(node)
    if daemon is None:
        return NodeState(node, 0, "stopped", leader=False)
    if is_paused(daemon):
        return NodeState(node, daemon.pid, "paused", leader=False)
    said = members.get_info(node) if node.role == MANAGER else None
    leads = said is not None and bool(said.raft_id) and said.leader_raft_id == said.raft_id
    return NodeState(node, daemon.pid, "running", leader=leads)


def down(folder: Path) -> None:
    """Remove the cluster with all its processes and files.

    Raise LocalError if there is no cluster or cleanup fails. After a failure the folder is kept, so
    that the user can retry.
    """
    if not folder.is_dir():
        record.load(folder)
    with record.locked(folder):
        known = record.exists(folder)
        _remove_everything(folder)
    if not known:
        record.load(folder)


def _remove_unfinished(folder: Path) -> None:
    if record.exists(folder) and record.load(folder).complete:
        raise LocalError(
            f"There is already a local cluster in {folder}. Remove it with `swarmctl local "
            f"down --dir {quote_word(str(folder))}`, or choose another --dir."
        )
    _remove_cluster(folder)


def _remove_everything(folder: Path) -> None:
    """Remove the cluster and its lock, and the folder itself if it is then empty."""
    _remove_cluster(folder)
    (folder / record.LOCK).unlink(missing_ok=True)
    with suppress(OSError):
        folder.rmdir()


def _remove_cluster(folder: Path) -> None:
    cluster = record.load(folder) if record.exists(folder) else None
    nodes = cluster.nodes if cluster else ()
    places: dict[Path, Identity | None] = {folder / _PROBE: _probe_identity(folder)}
    with _ignore_sigint():
        if cluster:
            _kill_daemons(cluster)
            partition.heal(cluster)
        for node in nodes:
            places[node.runtime_dir] = tasks.identity_of(node.state_dir)
            power_failure.kill_node(node.runtime_dir)
        docker_host = cluster.docker_host if cluster else _engine_host()
        problems = tasks.remove_all(places, docker_host) or tasks.purge_all(places, docker_host)
    if problems:
        raise LocalError(
            f"Some tasks could not be removed: {'; '.join(problems)}. Fix that, then run "
            f"`swarmctl local down --dir {quote_word(str(folder))}` again."
        )
    if cluster and cluster.sockets:
        shutil.rmtree(cluster.sockets, ignore_errors=True)
    _remove_files(folder, [folder / _PROBE, *(node.state_dir for node in nodes)])


def _kill_daemons(cluster: LocalCluster) -> None:
    doomed = {process for node in cluster.nodes for process in processes.daemon_and_agent(node)}
    processes.kill_all(doomed | processes.find_orphans(cluster.folder))


def _remove_files(folder: Path, made: Sequence[Path]) -> None:
    for path in made:
        # A killed build leaves its containers' root filesystems mounted.
        unmount_below(path)
        remove_tree(path)
    for name in (record.LOCALHOST_LOCK, record.FILE):
        (folder / name).unlink(missing_ok=True)


class _ignore_sigint:  # noqa: N801 - reads as a statement where it is used
    """Ignore SIGINT, so that a second Ctrl-C can't interrupt the cleanup."""

    def __enter__(self) -> None:
        self._before = signal.signal(signal.SIGINT, signal.SIG_IGN)

    def __exit__(self, *_: object) -> None:
        signal.signal(signal.SIGINT, self._before)
