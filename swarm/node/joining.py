"""The client side of joining a cluster and renewing a certificate.

The join token contains a digest of the root certificate. The token's secret is sent only to a
server whose certificate is signed by that root.
"""

import asyncio
import logging
import random
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from ssl import SSLEOFError

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.join_pb2_grpc import CertificatesStub, JoinStub
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.model.calls.rejections import ErrorKind, rejection_of
from swarm.model.limits import JOIN_CALL_S
from swarm.model.messages import copy_with
from swarm.model.networks.networks import JOIN_PORT, join_address_of, join_host_port, node_port_of
from swarm.node.addresses import Addresses, split_host_port
from swarm.node.errors import AddressError, JoinError
from swarm.node.listeners import CHANNEL_OPTIONS
from swarm.node.reachability import Candidate, check_reachability
from swarm.security import certificates
from swarm.security.certificates import Role
from swarm.security.clocks import clock_lead, clock_problem, lead_over_issuer, lead_text
from swarm.security.errors import SecurityError, Unreachable
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import (
    join_channel,
    manager_channel,
    presented_certificate,
    unverified_channel,
)
from swarm.security.tokens import check_root, parse_token

log = logging.getLogger(__name__)

_CONNECT_TIMEOUT_S = 5.0
# Keep this timeout short, so that we quickly move on to the next manager if one hangs.
_TRY_TIMEOUT_S = 5.0
# If the managers are busy, retry the join after each of these delays (30 seconds in total).
_BUSY_BACKOFF_S = (1.0, 2.0, 4.0, 8.0, 15.0)
# A full join port closes connections. So does the wrong port, which shouldn't take long to report.
_CUT_OFF_RETRIES = 2
_CUT_OFF = re.compile("connect to all addresses|Socket closed|Stream removed")
_RETRYABLE_CODES = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNIMPLEMENTED,
)
_NO_MANAGER = "no manager is known"


class _ManagerBusyError(JoinError):
    """A manager is reachable but is handling too many joins."""


class _CutOffError(JoinError):
    """A server accepted the connection, but it ended before the answer."""


async def join_cluster(
    remotes: Sequence[str],
    request: api.JoinClusterRequest,
    keys: certificates.Request,
    candidate: Candidate | None = None,
) -> tuple[NodeBundle, api.JoinClusterResponse]:
    """Join through the first reachable manager, and return the node's new certificate.

    Retry with backoff while the managers are busy. Raise JoinError if one refuses or none is
    reachable, and SecurityError if the token doesn't match the cluster. The addresses of
    `candidate` are tested first.
    """
    pauses_s, cut_off_count = iter(_BUSY_BACKOFF_S), 0
    while True:
        try:
            return await _join_any(remotes, request, keys, candidate)
        except (_ManagerBusyError, _CutOffError) as error:
            pause_s = next(pauses_s, None)
            cut_off_count += isinstance(error, _CutOffError)
            if pause_s is None or cut_off_count > _CUT_OFF_RETRIES:
                raise
            log.info("%s", error)
            await asyncio.sleep(pause_s * random.SystemRandom().uniform(0.5, 1.5))


async def _join_any(
    remotes: Sequence[str],
    request: api.JoinClusterRequest,
    keys: certificates.Request,
    candidate: Candidate | None,
) -> tuple[NodeBundle, api.JoinClusterResponse]:
    parse_token(request.token)
    unreachable: list[str] = []
    is_busy = is_cut_off = False
    for remote in remotes:
        host, port = split_host_port(remote, JOIN_PORT)
        target = join_host_port(host, port)
        try:
            return await _join_at(host, port, request, keys, candidate)
        except Unreachable as error:
            unreachable.append(str(error))
            is_cut_off |= isinstance(error.__cause__, SSLEOFError | ConnectionResetError)
        except grpc.aio.AioRpcError as error:
            if rejection_of(error).kind == ErrorKind.TOO_MANY_JOINS:
                is_busy = True
                unreachable.append(f"{target}: {error.details()}")
            elif error.code() not in _RETRYABLE_CODES:
                raise JoinError(error.details() or str(error.code())) from None
            else:
                unreachable.append(explain_failure(target, error))
                is_cut_off |= bool(_CUT_OFF.search(error.details() or ""))
    kind = _ManagerBusyError if is_busy else _CutOffError if is_cut_off else JoinError
    raise kind(" ".join(unreachable))


async def _best_explanation(problem: str, address: str, error: grpc.aio.AioRpcError) -> str:
    """Choose the more helpful error message from two failed attempts to reach a manager.

    An error response from a manager is preferred to a connection failure.
    """
    details = error.details() or ""
    clock = await asyncio.to_thread(clock_problem, address, details, now=datetime.now(UTC))
    if clock:
        return clock
    is_late = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    leads_nowhere = is_late or "connect to all addresses" in details
    return problem if leads_nowhere and problem != _NO_MANAGER else f"{address}: {details}"


def explain_failure(target: str, error: grpc.aio.AioRpcError) -> str:
    details = error.details() or ""
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED or "timed out" in details:
        return f"{target} answers too slowly. Try again, or use another manager."
    if error.code() is grpc.StatusCode.UNIMPLEMENTED or "connect to all addresses" in details:
        return (
            f"{target} is not the address of a manager. Use the address that `swarmctl "
            "join-token` prints."
        )
    return f"{target}: {details}"


async def _join_at(
    host: str,
    port: int,
    request: api.JoinClusterRequest,
    keys: certificates.Request,
    candidate: Candidate | None,
) -> tuple[NodeBundle, api.JoinClusterResponse]:
    token = parse_token(request.token)
    target = join_host_port(host, port)
    presented = await asyncio.to_thread(
        presented_certificate, host, port, timeout=_CONNECT_TIMEOUT_S
    )
    now = datetime.now(UTC)
    lead = await asyncio.to_thread(clock_lead, host, port, presented, now=now)
    if lead < -certificates.BACKDATE or (lead and not certificates.is_valid(presented, now=now)):
        # The clocks differ so much that this node would reject its own new certificate.
        raise Unreachable(
            f"{lead_text(lead, target)}. Set the right time on both, then join again."
        )
    certificates.check_validity(presented, now=now)
    if lead > certificates.BACKDATE:
        reason = (
            f"{lead_text(lead, target)}, so this node can't be a manager. Set the right time "
            "on both, then join again."
        )
        # With a manager's token, the join then fails with this reason.
        request = copy_with(request, cannot_manage=request.cannot_manage or reason)
    async with unverified_channel(target, presented, CHANNEL_OPTIONS) as channel:
        answer = await JoinStub(channel).GetRootCertificate(
            api.RootCertificateRequest(), timeout=JOIN_CALL_S
        )
    root = answer.certificate_pem
    check_root(root, token)
    try:
        certificates.verify_chain(presented, root, now=datetime.now(UTC), name=Role.MANAGER.value)
    except SecurityError as error:
        # The root may be so new that this manager hasn't renewed its own certificate yet.
        raise _CutOffError(str(error)) from None
    if candidate is not None:
        await check_reachability(candidate, target, root, request.token)
    async with join_channel(target, root, CHANNEL_OPTIONS) as channel:
        response = await JoinStub(channel).JoinCluster(request, timeout=JOIN_CALL_S)
    return bundle_of(keys, response), response


def bundle_of(
    keys: certificates.Request, answer: api.JoinClusterResponse | api.RenewCertificateResponse
) -> NodeBundle:
    return NodeBundle(
        keys.key_pem, answer.certificate_pem, answer.root_certificate_pem, answer.former_roots_pem
    )


async def renew_certificate(
    bundle: NodeBundle, managers: Sequence[str], root_ids: Sequence[str] = ()
) -> NodeBundle:
    """Get a certificate for the node's current role from any manager, or raise JoinError.

    With `root_ids`, the answer must have exactly these roots. A stolen manager may still answer at
    its address, and must not keep the node from the roots that the real managers have announced.
    """
    keys = certificates.create_request(bundle.key_pem)
    problem = _NO_MANAGER
    for address in managers:
        try:
            answer = await _request_certificate(address, bundle, keys)
        except grpc.aio.AioRpcError as error:
            problem = await _best_explanation(problem, address, error)
            continue
        renewed = bundle_of(keys, answer)
        if root_ids and renewed.root_ids != list(root_ids):
            problem = f"{address} has other roots than the managers have announced"
            continue
        now = datetime.now(UTC)
        try:
            certificates.verify_chain(renewed.certificate_pem, renewed.root_pem, now=now)
        except SecurityError as error:
            problem = f"{address}: {error}"
            lead = lead_over_issuer(renewed.certificate_pem, now=now)
            if abs(lead) > certificates.BACKDATE:
                # This manager's clock disagrees with ours, so try the next manager.
                wrong = f"the clock of {address} or of this machine is wrong"
                problem = f"{wrong}: {lead_text(lead, address)}"
            continue
        return renewed
    raise JoinError(f"This node's certificate can't be renewed: {problem}")


async def _request_certificate(
    address: str, bundle: NodeBundle, keys: certificates.Request
) -> api.RenewCertificateResponse:
    request = api.RenewCertificateRequest(csr_pem=keys.csr_pem)
    if certificates.is_valid(bundle.certificate_pem, now=datetime.now(UTC)):
        async with manager_channel(address, bundle, CHANNEL_OPTIONS) as channel:
            stub = CertificatesStub(channel)
            return await stub.RenewCertificate(request, timeout=_TRY_TIMEOUT_S)
    # An expired certificate fails the handshake, and only the join port asks for none.
    async with join_channel(join_address_of(address), bundle.root_pem, CHANNEL_OPTIONS) as channel:
        return await JoinStub(channel).RenewCertificate(request, timeout=_TRY_TIMEOUT_S)


async def join_raft(
    bundle: NodeBundle, managers: Sequence[str], addresses: Addresses
) -> api.JoinRaftResponse:
    """Ask the managers to add this node to Raft under a new raft id, or raise JoinError."""
    problem = _NO_MANAGER
    request = api.JoinRaftRequest(
        address=addresses.node_address, join_address=addresses.join_address
    )
    for address in managers:
        if address == addresses.node_address:
            continue
        try:
            async with manager_channel(address, bundle, CHANNEL_OPTIONS) as channel:
                return await ManagersStub(channel).JoinRaft(request, timeout=_TRY_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            problem = await _best_explanation(problem, address, error)
    raise JoinError(problem)


def addresses_of(managers: Sequence[api.ManagerAddress], remotes: Sequence[str]) -> tuple[str, ...]:
    """Return the managers' advertised addresses, followed by the ones that the user typed.

    An advertised address may be outdated, or reachable only from the manager's own network.
    """
    addresses = [manager.address for manager in managers]
    for remote in remotes:
        # A mistyped address can be ignored, because the join succeeded through another one.
        with suppress(AddressError):
            host, port = split_host_port(remote, JOIN_PORT)
            addresses.append(join_host_port(host, node_port_of(port)))
    return tuple(dict.fromkeys(addresses))
