"""A joining node and a real manager test each other's addresses, on loopback."""

import asyncio
import socket

import grpc
import pytest

from swarm import api
from swarm.api.v1.join_pb2_grpc import JoinStub
from swarm.manager.probes import send_probes
from swarm.model import limits
from swarm.node.addresses import Addresses
from swarm.node.errors import JoinError
from swarm.node.joining import join_cluster
from swarm.node.reachability import Candidate
from swarm.security.certificates import create_request
from swarm.security.tls import join_channel
from tests.support.loopback.one_manager import OneManager, refused


async def join(manager: OneManager, advertise_host: str) -> None:
    keys, own = create_request(), Addresses(manager.addresses.listen_host, advertise_host, 3000)
    request = api.JoinClusterRequest(token=manager.token("worker"), csr_pem=keys.csr_pem)
    await join_cluster([manager.addresses.join_address], request, keys, Candidate(own))


async def test_stranger_at_the_address_fails_the_join(
    manager: OneManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = manager.addresses.listen_host.replace("127.9.", "127.10.")

    async def send_until_stranger_answers(probes: list[api.JoinProbe]) -> None:
        sending = asyncio.create_task(send_probes(probes))
        connection, _ = await asyncio.get_running_loop().sock_accept(stranger)
        connection.close()
        sending.cancel()

    with socket.create_server((other, 3005)) as stranger, monkeypatch.context() as patch:
        stranger.setblocking(False)
        patch.setattr("swarm.manager.api.peers.join.send_probes", send_until_stranger_answers)
        with pytest.raises(JoinError, match=f"this node at {other}.*--advertise-addr 127.0.0.1`"):
            await join(manager, other)
    assert len(list(manager.store.nodes())) == 1
    await join(manager, manager.addresses.listen_host)
    assert len(list(manager.store.nodes())) == 2


async def test_probes_need_a_token_and_have_limits(manager: OneManager) -> None:
    token, probe = manager.token("worker"), api.JoinProbe(host="127.0.0.1", port=9)
    denied, invalid = grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.INVALID_ARGUMENT
    too_many = [probe] * (limits.JOIN_PROBES_MAX + 1)
    named = api.JoinProbe(host="localhost", port=9)
    for method, request, expected in (
        ("PrepareJoin", api.PrepareJoinRequest(token="wrong"), denied),
        ("SendProbes", api.SendProbesRequest(token="wrong", probes=[probe]), denied),
        ("SendProbes", api.SendProbesRequest(token=token, probes=too_many), invalid),
        ("SendProbes", api.SendProbesRequest(token=token, probes=[named]), invalid),
    ):
        async with join_channel(manager.addresses.join_address, manager.bundle.root_pem) as channel:
            code, _ = await refused(getattr(JoinStub(channel), method)(request))
        assert code == expected
