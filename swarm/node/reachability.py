"""Test that a joining node and a manager reach each other's advertised addresses.

The node listens on the ports that it will need, and the manager sends a probe to each. This happens
before the join, so a failure changes nothing in the cluster. See docs/design/nodes.md.
"""

import asyncio
import secrets
import socket
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from swarm import api
from swarm.api.v1.join_pb2_grpc import JoinStub
from swarm.host.background import Background
from swarm.host.sockets.connection_limit import ConnectionLimit
from swarm.host.sockets.datagrams import bind_datagrams
from swarm.host.sockets.listener import Listener, bind
from swarm.manager.probes import payload_of
from swarm.model import limits
from swarm.model.cluster.features import FEATURE_LEVEL_MIN, OLDER_RELEASE_ADVICE, PEER_LEVEL_MIN
from swarm.model.networks.networks import agent_port, join_host_port, partition_host_port
from swarm.model.quoting import quote_word
from swarm.node.addresses import Addresses, is_local_address
from swarm.node.errors import JoinError
from swarm.node.listeners import CHANNEL_OPTIONS
from swarm.security.certificates import Role, verify_chain
from swarm.security.errors import SecurityError, Unreachable
from swarm.security.tls import join_channel, presented_certificate

_PAYLOAD_BYTES = len(payload_of(api.JoinProbe()))
_USE_VPN = "connect the machines with a VPN"


@dataclass(frozen=True)
class Candidate:
    """A node that wants to join. `data_path_host` is empty if it can't have overlay networks."""

    addresses: Addresses
    data_path_host: str = ""


async def check_reachability(candidate: Candidate, target: str, root: bytes, token: str) -> None:
    """Test both directions between this node and the manager whose join port is at `target`.

    Raise Unreachable if the manager's address is at fault, and JoinError if this node's is or
    if the cluster is too old.
    """
    async with join_channel(target, root, CHANNEL_OPTIONS) as channel:
        manager = await JoinStub(channel).PrepareJoin(
            api.PrepareJoinRequest(token=token), timeout=limits.JOIN_CALL_S
        )
    if manager.feature_level < PEER_LEVEL_MIN:
        can_upgrade = manager.feature_level >= FEATURE_LEVEL_MIN
        advice = (
            "Upgrade it with `swarmctl cluster upgrade`." if can_upgrade else OLDER_RELEASE_ADVICE
        )
        raise JoinError(f"The cluster runs an older release, which this node can't join. {advice}")
    await asyncio.to_thread(_check_manager, manager, partition_host_port(target)[0], root)
    async with AsyncExitStack() as stack:
        inbox = _Inbox(stack)
        needed = inbox.open_ports(candidate, manager)
        # If these probes arrive instead, the error can name the address that works.
        spare = [_create_probe(manager.caller_host, each.port, each.is_udp) for each in needed]
        channel = await stack.enter_async_context(join_channel(target, root, CHANNEL_OPTIONS))
        request = api.SendProbesRequest(token=token, probes=[*needed, *spare])
        call = JoinStub(channel).SendProbes(request, timeout=limits.JOIN_CALL_S)
        is_over = asyncio.Event()
        call.add_done_callback(lambda _: is_over.set())
        missing = {payload_of(probe) for probe in request.probes}

        def record_payload(payload: bytes) -> None:
            missing.discard(payload)
            if missing.isdisjoint(map(payload_of, needed)):
                is_over.set()

        inbox.on_payload = record_payload
        await is_over.wait()
        if lost := [probe for probe in needed if payload_of(probe) in missing]:
            await call  # A failed call proves nothing, so its error takes precedence.
            arrived = [probe for probe in request.probes if payload_of(probe) not in missing]
            raise JoinError(explain_loss(manager, lost, arrived))


def _check_manager(manager: api.PrepareJoinResponse, typed_host: str, root: bytes) -> None:
    host, port = manager.advertise_host, manager.node_port
    if _is_manager_at(host, port, root):
        return
    remedy = f"Open TCP port {port} in the firewalls between the machines."
    if typed_host != host and _is_manager_at(typed_host, port, root):
        remedy = (
            "If it is the only manager, run `swarmctl init --force-new-cluster --advertise-addr "
            f"{quote_word(typed_host)}` there, which keeps your services. Otherwise {_USE_VPN}."
        )
    raise Unreachable(
        f"This node can't reach manager {manager.hostname} at its advertised address "
        f"{join_host_port(host, port)}. {remedy}"
    )


def _is_manager_at(host: str, port: int, root: bytes) -> bool:
    try:
        presented = presented_certificate(host, port, timeout=limits.JOIN_PROBES_S)
        verify_chain(presented, root, now=datetime.now(UTC), name=Role.MANAGER.value)
    except SecurityError:
        return False
    return True


def explain_loss(
    manager: api.PrepareJoinResponse,
    lost: Sequence[api.JoinProbe],
    arrived: Sequence[api.JoinProbe],
) -> str:
    """Return the error for the address of the first lost probe, with its remedy."""
    host, seen = lost[0].host, manager.caller_host
    flag = "--data-path-addr" if lost[0].is_udp else "--advertise-addr"
    ports = " and ".join(
        f"{'UDP' if probe.is_udp else 'TCP'} port {probe.port}"
        for probe in lost
        if probe.host == host
    )
    reached_hosts = {probe.host for probe in arrived}
    if host == seen or host in reached_hosts:
        remedy = f"Open {ports} in the firewalls between the machines, then join again."
    elif seen in reached_hosts:
        remedy = (
            f"It does reach {seen}, so join with `{flag} {seen}`. If {host} is the right address, "
            f"open {ports} for it."
        )
    else:
        remedy = (
            f"If {seen} leads to this machine, open {ports} and join with `{flag} {seen}`. "
            f"Otherwise {_USE_VPN}."
        )
    return f"Manager {manager.hostname} can't reach this node at {host}. {remedy}"


def _create_probe(host: str, port: int, is_udp: bool = False) -> api.JoinProbe:
    return api.JoinProbe(host=host, port=port, is_udp=is_udp, nonce=secrets.token_bytes(16))


class _Inbox:
    """Listens on the node's future ports until `stack` closes."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.on_payload: Callable[[bytes], None] = lambda _: None
        self._stack = stack
        self._loop = asyncio.get_running_loop()
        self._readers = Background()
        self._strangers = ConnectionLimit(limits.JOIN_CONNECTIONS_MAX)
        stack.push_async_callback(self._readers.cancel)

    def open_ports(
        self, candidate: Candidate, manager: api.PrepareJoinResponse
    ) -> list[api.JoinProbe]:
        """Return a probe for each port. A taken port is left out, because nodes report it later."""
        own = candidate.addresses
        ports = [own.join_port, own.node_port] if manager.role == api.NODE_ROLE_MANAGER else []
        probes: list[api.JoinProbe] = []
        for port in (*ports, agent_port(own.join_port)):
            with suppress(OSError, OverflowError):
                sock = bind(own.listen_host, port, dual_stack=True)
                self._stack.callback(Listener(sock, self._on_accept).close)
                probes.append(_create_probe(own.advertise_host, port))
        host, port = candidate.data_path_host, manager.data_path_port
        # Nodes on one machine are linked without UDP.
        if host and not is_local_address(manager.advertise_host):
            with suppress(OSError):
                sock = self._stack.enter_context(bind_datagrams("0.0.0.0", port))  # noqa: S104 - as wg does
                self._loop.add_reader(sock, self._read_datagram, sock)
                self._stack.callback(self._loop.remove_reader, sock)
                probes.append(_create_probe(host, port, is_udp=True))
        return probes

    def _read_datagram(self, sock: socket.socket) -> None:
        with suppress(OSError):
            self.on_payload(sock.recv(_PAYLOAD_BYTES))

    def _on_accept(self, client: socket.socket) -> None:
        reading = self._readers.spawn(self._read_connection(client))
        reading.add_done_callback(lambda _: client.close())
        self._strangers.add(client, reading)

    async def _read_connection(self, client: socket.socket) -> None:
        with suppress(OSError):
            self.on_payload(await self._loop.sock_recv(client, _PAYLOAD_BYTES))
