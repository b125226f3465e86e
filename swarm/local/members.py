"""Join local nodes into a cluster and query their state over their Unix sockets."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.endpoints import parse_endpoints
from swarm.local import processes
from swarm.local.errors import LocalError
from swarm.local.record import MANAGER, LocalCluster, LocalNode
from swarm.model.failover import OFF
from swarm.model.networks.networks import FAULTY_FALLBACKS

_POLL_S = 0.05
_INFO_TIMEOUT_S = 2.0
_ENDING_S = 0.5


def connect(cluster: LocalCluster) -> Client:
    """Return a client that can use any of the cluster's managers."""
    return Client(parse_endpoints(cluster.hosts))


def get_info(node: LocalNode) -> api.InfoResponse | None:
    """Return the daemon's status information, or None if it doesn't respond."""
    if not node.socket.exists():
        return None
    with Client(parse_endpoints([f"unix://{node.socket}"])) as client:
        try:
            return client.daemon.probe(timeout_s=_INFO_TIMEOUT_S)
        except SwarmError:
            return None


def wait_for_daemons(nodes: Sequence[LocalNode], timeout_s: float) -> None:
    """Wait until all daemons respond. Raise LocalError on timeout or if a daemon exits."""
    deadline = time.monotonic() + timeout_s
    for node in nodes:
        while get_info(node) is None:
            _check_running(nodes)
            if time.monotonic() > deadline:
                raise LocalError(f"{node.name} doesn't answer within {timeout_s:g} s")
            time.sleep(_POLL_S)


def _check_running(nodes: Sequence[LocalNode]) -> None:
    """Raise LocalError if a daemon has exited. The message includes the end of the daemon's log."""
    for node in nodes:
        if processes.find_daemon(node) is None:
            raise LocalError(f"{node.name}: {processes.describe_exit(node)}")


def form_cluster(cluster: LocalCluster) -> None:
    """Initialize the cluster on the first manager and join the other nodes to it.

    Raise LocalError if a daemon exits, and SwarmError if a request fails for another reason.
    """
    try:
        _init_and_join(cluster)
    except SwarmError:
        # A dying daemon closes its connections just before it exits, so wait briefly for the exit.
        deadline = time.monotonic() + _ENDING_S
        while time.monotonic() < deadline:
            _check_running(cluster.nodes)
            time.sleep(_POLL_S)
        raise


def _init_and_join(cluster: LocalCluster) -> None:
    first, *others = cluster.nodes
    with Client(parse_endpoints([f"unix://{first.socket}"])) as client:
        # A standby needs root. Without it, each volume would be a problem that nobody can solve.
        made = client.daemon.init(api.InitRequest(failover=OFF if os.geteuid() else ""))
    tokens = {MANAGER: made.manager_token}

    def join(node: LocalNode) -> None:
        request = api.JoinRequest(
            token=tokens.get(node.role, made.worker_token), remote_addresses=[made.join_address]
        )
        with Client(parse_endpoints([f"unix://{node.socket}"])) as client:
            client.daemon.join(request)

    with ThreadPoolExecutor(max(1, len(others))) as threads:
        list(threads.map(join, others))


def wait_ready(cluster: LocalCluster, names: Collection[str], timeout_s: float) -> None:
    """Wait until the nodes are ready.

    Managers must also be reachable and have a vote in Raft. Raise LocalError on timeout, or
    immediately if a node's daemon exits.
    """
    deadline = time.monotonic() + timeout_s
    problem = ""
    with connect(cluster) as client:
        while time.monotonic() < deadline:
            _check_running([cluster.node(name) for name in names])
            try:
                nodes = client.nodes.list(deadline_s=5.0)
            except SwarmError as error:
                problem = str(error.message)
            else:
                problem = _why_not_ready(cluster, names, nodes)
                if not problem:
                    return
            time.sleep(_POLL_S)
    raise LocalError(f"not ready within {timeout_s:g} s: {problem}")


def find_network_fault(cluster: LocalCluster) -> str:
    """Return why the nodes lack a router that they could have had, or "" if they don't."""
    with connect(cluster) as client:
        paths = [view.node.description.data_path for view in client.nodes.list()]
    return next((path.lacks for path in paths if path.fallback in FAULTY_FALLBACKS), "")


def _why_not_ready(
    cluster: LocalCluster, names: Collection[str], nodes: Collection[api.NodeView]
) -> str:
    views = {view.node.description.hostname: view for view in nodes}
    for name in names:
        view = views.get(name)
        if view is None:
            return f"{name} has not joined"
        if view.node.status.state != api.NODE_STATE_READY:
            return f"{name}: {_why_down(cluster.node(name), view)}"
        if cluster.node(name).role == MANAGER and not _is_voter(view):
            return f"{name} is not ready as a manager yet"
    return "" if any(view.manager.leader for view in nodes) else "the cluster has no leader"


def _is_voter(view: api.NodeView) -> bool:
    manager = view.manager
    return manager.reachability == api.REACHABILITY_REACHABLE and not manager.learner


def _why_down(node: LocalNode, view: api.NodeView) -> str:
    said = get_info(node)
    if said is not None and said.state == api.LOCAL_NODE_STATE_INACTIVE:
        return "it is not in a cluster"
    problem = said.error if said is not None else "its daemon doesn't answer"
    return problem or view.node.status.message or "it has not reported its state yet"
