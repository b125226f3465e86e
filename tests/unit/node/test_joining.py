"""Tests for the error messages of a failed join or certificate renewal."""

from __future__ import annotations

from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.join_pb2_grpc import JoinServicer, add_JoinServicer_to_server
from swarm.manager.api.peers.join import TOO_MANY
from swarm.model.calls.rejections import ErrorKind, Rejection, trailers_of
from swarm.node import joining
from swarm.node.addresses import Addresses
from swarm.node.errors import JoinError
from swarm.node.joining import addresses_of, explain_failure, join_raft, renew_certificate
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
    create_root,
    issue_node_certificate,
    key_id_of_request,
    validity_of,
)
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import join_server_credentials
from swarm.security.tokens import generate_token
from tests.support.bundles import issue_bundle

_VALID_PEM = create_root("c1", now=datetime.now(UTC)).certificate_pem
_NOWHERE = "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.1:2377: "


@pytest.mark.parametrize(
    ("code", "details", "said"),
    [
        (grpc.StatusCode.UNIMPLEMENTED, "Method not found!", "not the address of a manager"),
        (
            grpc.StatusCode.UNAVAILABLE,
            _NOWHERE + "Ssl handshake failed",
            "not the address of a manager",
        ),
        (grpc.StatusCode.UNAVAILABLE, _NOWHERE + "Timeout: timed out", "answers too slowly"),
        (grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", "answers too slowly"),
        (grpc.StatusCode.UNAVAILABLE, "no leader", "10.0.0.1:2377: no leader"),
    ],
)
def test_slow_manager_and_non_manager_errors_differ(
    code: grpc.StatusCode, details: str, said: str
) -> None:
    nothing = grpc.aio.Metadata()
    error = grpc.aio.AioRpcError(code, nothing, nothing, details=details)
    assert said in explain_failure("10.0.0.1:2377", error)


@pytest.mark.parametrize("last", ["m1", "nowhere"])
async def test_manager_error_wins_over_connection_error(
    monkeypatch: pytest.MonkeyPatch, last: str
) -> None:
    """The join address may be a forwarded port whose neighbouring port leads nowhere."""

    def manager(address: str) -> SimpleNamespace:
        async def refuse(*_: object, **__: object) -> None:
            nothing = grpc.aio.Metadata()
            details = _NOWHERE if address == "nowhere" else "no leader"
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.UNAVAILABLE, nothing, nothing, details=details
            )

        return SimpleNamespace(RenewCertificate=refuse, JoinRaft=refuse)

    monkeypatch.setattr(joining, "manager_channel", lambda address, *_: nullcontext(address))
    monkeypatch.setattr(joining, "CertificatesStub", manager)
    monkeypatch.setattr(joining, "ManagersStub", manager)
    bundle = NodeBundle(create_request().key_pem, _VALID_PEM, b"")
    managers = sorted(["m1", "nowhere"], key=lambda address: address == last)
    with pytest.raises(JoinError, match="m1: no leader"):
        await renew_certificate(bundle, managers)
    with pytest.raises(JoinError, match="m1: no leader"):
        await join_raft(bundle, managers, Addresses("127.0.0.1", "127.0.0.1", 2377))


def test_mistyped_second_address_does_not_undo_a_join() -> None:
    """The node has already joined through the first address."""
    said = [api.ManagerAddress(address="10.0.0.5:2378")]
    found = addresses_of(said, ["vip:3000", "10.0..6", "10.0.0.7:x"])
    assert found == ("10.0.0.5:2378", "vip:3001")


async def test_renewal_skips_a_manager_with_a_wrong_clock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A promoted or demoted node needs its new certificate immediately."""
    now = datetime.now(UTC)
    root, keys = create_root("c1", now=now), create_request()
    ahead = {"m1": timedelta(days=1), "m2": timedelta()}

    def manager(address: str) -> SimpleNamespace:
        async def renew(
            request: api.RenewCertificateRequest, **_: object
        ) -> api.RenewCertificateResponse:
            certificate = issue_node_certificate(
                root,
                request.csr_pem,
                node_id=key_id_of_request(request.csr_pem),
                cluster_id="c1",
                role=Role.WORKER,
                now=now + ahead[address],
            )
            return api.RenewCertificateResponse(
                certificate_pem=certificate, root_certificate_pem=root.certificate_pem
            )

        return SimpleNamespace(RenewCertificate=renew)

    monkeypatch.setattr(joining, "manager_channel", lambda address, *_: nullcontext(address))
    monkeypatch.setattr(joining, "CertificatesStub", manager)
    before = NodeBundle(keys.key_pem, _VALID_PEM, b"")
    renewed = await renew_certificate(before, ["m1", "m2"])
    assert validity_of(renewed.certificate_pem)[0] < now
    wrong = "the clock of m1 or of this machine is wrong: this machine's clock is 24 hours behind"
    with pytest.raises(JoinError, match=wrong):
        await renew_certificate(before, ["m1"])


class JoinListener(JoinServicer):
    """A fake join service that accepts every node and echoes its `cannot_manage` field."""

    def __init__(self, root: KeyPair) -> None:
        self.root = root

    async def GetRootCertificate(  # type: ignore[override]
        self, request: api.RootCertificateRequest, context: Any
    ) -> api.RootCertificateResponse:
        return api.RootCertificateResponse(certificate_pem=self.root.certificate_pem)

    async def JoinCluster(  # type: ignore[override]
        self, request: api.JoinClusterRequest, context: Any
    ) -> api.JoinClusterResponse:
        return api.JoinClusterResponse(node_id=f"joined: {request.cannot_manage or 'can manage'}")


@pytest.mark.parametrize(
    ("ahead", "outcome"),
    [
        (timedelta(minutes=-50), "joined: can manage"),
        (timedelta(minutes=50), "joined: can manage"),
        (timedelta(hours=-3), "this machine's clock is 3 hours behind that of TARGET. Set "),
        (timedelta(days=-2), "this machine's clock is 2 days behind that of TARGET. Set "),
        (timedelta(days=2), "joined: this machine's clock is 2 days ahead of that of TARGET, so "),
        (timedelta(days=200), "this machine's clock is 6 months ahead of that of TARGET. Set "),
    ],
)
async def test_machine_with_wrong_clock_joins_or_is_told(
    monkeypatch: pytest.MonkeyPatch, ahead: timedelta, outcome: str
) -> None:
    """The manager's certificate is a month old, so TLS accepts it despite three hours of skew."""
    now = datetime.now(UTC)
    root, keys = create_root("c1", now=now - timedelta(days=99)), create_request()
    bundle = issue_bundle(root, Role.MANAGER, "c1", keys=keys, now=now - timedelta(days=30))

    class Clock(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + ahead

    monkeypatch.setattr(joining, "datetime", Clock)
    server = grpc.aio.server()
    add_JoinServicer_to_server(JoinListener(root), server)
    port = server.add_secure_port("127.0.0.1:0", join_server_credentials(lambda: bundle))
    await server.start()
    request = api.JoinClusterRequest(
        token=generate_token(root.certificate_pem), csr_pem=keys.csr_pem
    )
    target = f"127.0.0.1:{port}"
    try:
        _, answer = await joining.join_cluster([target], request, keys)
        said = answer.node_id
    except JoinError as error:
        said = str(error)
    finally:
        await server.stop(None)
    expected = outcome.replace("TARGET", target)
    assert said[: len(expected)] == expected


async def test_join_waits_when_hundreds_of_machines_join(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nothing = grpc.aio.Metadata()
    busy = grpc.aio.Metadata(*trailers_of(Rejection(TOO_MANY, kind=ErrorKind.TOO_MANY_JOINS)))
    refusals = [(nothing, "Socket closed"), (busy, TOO_MANY)]

    async def join_at(*_: object) -> str:
        if refusals:
            trailers, details = refusals.pop(0)
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, nothing, trailers, details)
        return "joined"

    monkeypatch.setattr(joining, "_join_at", join_at)
    monkeypatch.setattr(joining, "_BUSY_BACKOFF_S", (0.01, 0.01), raising=False)
    keys = create_request()
    root = create_root("c1", now=datetime.now(UTC))
    request = api.JoinClusterRequest(token=generate_token(root.certificate_pem))
    assert await joining.join_cluster(["m1"], request, keys) == "joined"
    refusals += 3 * [(busy, TOO_MANY)]
    with pytest.raises(JoinError, match="Too many nodes are joining at the same time"):
        await joining.join_cluster(["m1"], request, keys)
