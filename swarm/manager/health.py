"""Report the Raft status of all managers to a client, for as long as it watches.

Elections are not stored, so this manager asks the others directly. That works without a leader.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable

import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.manager.core.consensus.raft.ready import Role
from swarm.manager.manager import Manager

_PERIOD_S = 1.0
# A silent manager delays each report by this long, so the timeout is short.
_TIMEOUT_S = 0.5
# A busy manager may miss the timeout, so it is reported as unreachable only after this long.
_SILENCE_MAX_NS = 3_000_000_000

_ROLES = {
    Role.FOLLOWER: api.RAFT_ROLE_FOLLOWER,
    Role.PRE_CANDIDATE: api.RAFT_ROLE_CANDIDATE,
    Role.CANDIDATE: api.RAFT_ROLE_CANDIDATE,
    Role.LEADER: api.RAFT_ROLE_LEADER,
}


def raft_status(manager: Manager) -> api.RaftStatus:
    """Return this manager's own role, term and position in the log."""
    status, storage = manager.core.consensus.node.status(), manager.core.consensus.storage
    is_learner = status.id in status.conf_state.learners
    return api.RaftStatus(
        role=api.RAFT_ROLE_LEARNER if is_learner else _ROLES[status.role],
        term=status.term,
        commit_index=status.commit,
        applied_index=status.applied,
        log_bytes=storage.size_between(0, storage.last_index()),
    )


async def watch_managers(
    manager: Manager, open_channel: Callable[[str], grpc.aio.Channel]
) -> AsyncGenerator[api.WatchManagersResponse]:
    """Yield a report on all managers once a second, and whenever the leader changes."""
    peer_by_address: dict[str, _Peer] = {}
    try:
        while True:
            leader = manager.core.leader
            members = manager.store.current_members()
            addresses = {m.address for m in members if m.raft_id != manager.core.raft_id}
            for address in peer_by_address.keys() - addresses:
                await peer_by_address.pop(address).channel.close()
            for address in addresses - peer_by_address.keys():
                peer_by_address[address] = _Peer(open_channel(address))
            await asyncio.gather(*(peer.ask_status() for peer in peer_by_address.values()))
            yield _build_report(manager, members, peer_by_address)
            if manager.core.leader == leader:
                await manager.role_change(_PERIOD_S)
    finally:
        await asyncio.gather(*(peer.channel.close() for peer in peer_by_address.values()))


def _build_report(
    manager: Manager, members: list[api.Member], peer_by_address: dict[str, _Peer]
) -> api.WatchManagersResponse:
    report = api.WatchManagersResponse()
    for member in members:
        if member.raft_id == manager.core.raft_id:
            health = api.ManagerHealth(reachable=True, raft=raft_status(manager))
        else:
            health = peer_by_address[member.address].describe_health()
        node = manager.store.node(member.node_id) or api.Node()
        health.node_id, health.hostname = member.node_id, node.description.hostname
        health.voter = not member.learner
        report.managers.append(health)
        if member.raft_id == manager.core.leader:
            report.leader_node_id = member.node_id
    return report


class _Peer:
    """A channel to another manager, and that manager's last answer."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.channel = channel
        self._status: api.RaftStatus | None = None
        self._answered_at_ns = time.monotonic_ns()
        self._is_disconnected = False

    async def ask_status(self) -> None:
        request = api.RaftStatusRequest()
        try:
            self._status = await ManagersStub(self.channel).GetRaftStatus(
                request, timeout=_TIMEOUT_S
            )
        except grpc.aio.AioRpcError as error:
            self._is_disconnected |= error.code() == grpc.StatusCode.UNAVAILABLE
        else:
            self._answered_at_ns, self._is_disconnected = time.monotonic_ns(), False

    def describe_health(self) -> api.ManagerHealth:
        silent_for_ns = time.monotonic_ns() - self._answered_at_ns
        return api.ManagerHealth(
            reachable=not self._is_disconnected and silent_for_ns < _SILENCE_MAX_NS,
            raft=self._status,
            silent_for_ns=silent_for_ns,
        )
