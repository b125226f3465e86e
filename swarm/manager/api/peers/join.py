"""The gRPC services that let machines join the cluster and renew their certificates.

The join listener is unauthenticated, so requests are limited in size and rate. Without a valid
token or a node's key, it reveals only the root certificate.
"""

import asyncio
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.join_pb2_grpc import CertificatesServicer, JoinServicer, JoinStub
from swarm.manager.api.calls.authorization import peer_of
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.allocator.data_paths import data_path_port
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.dispatcher.sessions import manager_addresses
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View, precondition
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.manager.probes import send_probes
from swarm.model.calls.rate_limit import TokenBucket
from swarm.model.calls.rejections import NODE_REMOVED, ErrorKind, rejection_of
from swarm.model.cluster.ca import cross_certificates, trusted_roots
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.docker.enum_names import NODE_ROLE
from swarm.model.limits import JOIN_PORT_CALLS, JOIN_REQUESTS
from swarm.model.networks.networks import partition_host_port
from swarm.security.certificates import KeyPair, Role, issue_node_certificate, key_id_of_request
from swarm.security.errors import AccessDenied
from swarm.security.tokens import tokens_equal

_PASSED_ON = "swarm-passed-on"
TOO_MANY = "Too many nodes are joining at the same time. Try again in a moment."
# A join request waits this long for a leader to be elected.
_LEADER_TIMEOUT_S = 5.0

OpenChannel = Callable[[str], grpc.aio.Channel]


@dataclass
class JoinApi(ControlRequests, JoinServicer):
    """The Join service. It forwards requests to the leader through `open_join_channel`."""

    open_join_channel: OpenChannel
    hostname: str
    # This returns the manager's advertised address. The store learns a new one only later.
    node_address: Callable[[], str]
    _joins: TokenBucket = field(init=False, default_factory=lambda: TokenBucket(JOIN_REQUESTS))
    _probes: TokenBucket = field(init=False, default_factory=lambda: TokenBucket(JOIN_REQUESTS))
    _calls: TokenBucket = field(init=False, default_factory=lambda: TokenBucket(JOIN_PORT_CALLS))
    _queue: asyncio.Lock = field(init=False, default_factory=asyncio.Lock)

    async def GetRootCertificate(  # type: ignore[override]
        self, request: api.RootCertificateRequest, context: Context
    ) -> api.RootCertificateResponse:
        await self._obey_rate_limit()
        return api.RootCertificateResponse(
            certificate_pem=self.require_cluster().root_certificate_pem
        )

    async def PrepareJoin(  # type: ignore[override]
        self, request: api.PrepareJoinRequest, context: Context
    ) -> api.PrepareJoinResponse:
        await self._obey_rate_limit()
        await self._check_token(request.token)
        host, port = partition_host_port(self.node_address())
        return api.PrepareJoinResponse(
            role=_role_of_token(request.token, self.require_cluster()),
            caller_host=_host_of_caller(context),
            hostname=self.hostname,
            advertise_host=host,
            node_port=int(port),
            data_path_port=data_path_port(self.store),
            feature_level=FEATURE_LEVEL,
        )

    async def SendProbes(  # type: ignore[override]
        self, request: api.SendProbesRequest, context: Context
    ) -> api.SendProbesResponse:
        await self._obey_rate_limit()
        await self._check_token(request.token)
        if not self._probes.try_acquire(time.monotonic()):
            raise Unavailable(TOO_MANY, kind=ErrorKind.TOO_MANY_JOINS)
        await send_probes(request.probes)
        return api.SendProbesResponse()

    async def JoinCluster(  # type: ignore[override]
        self, request: api.JoinClusterRequest, context: Context
    ) -> api.JoinClusterResponse:
        await self._obey_rate_limit()
        await self._check_token(request.token)
        if not self._joins.try_acquire(time.monotonic()):
            raise Unavailable(TOO_MANY, kind=ErrorKind.TOO_MANY_JOINS)
        passed_on = _PASSED_ON in dict(context.invocation_metadata() or ())
        deadline = time.monotonic() + (0 if passed_on else _LEADER_TIMEOUT_S)
        while True:
            try:
                if self.manager.core.is_leader_ready:
                    return await self._admit_node(request)
                return await self._forward_join(request, passed_on)
            except Unavailable:
                if time.monotonic() > deadline:
                    raise
            # Elections are short, so wait and retry instead of failing the join.
            await self.manager.role_change(0.1)

    async def RenewCertificate(  # type: ignore[override]
        self, request: api.RenewCertificateRequest, context: Context
    ) -> api.RenewCertificateResponse:
        """Certify the key that has signed the request, if it is a node's (docs/design/security.md).

        A replayed request does no harm, because a certificate is useless without its key.
        """
        await self._obey_rate_limit()
        node_id = key_id_of_request(request.csr_pem)
        # This manager may not know yet that the node was removed.
        await self.manager.read(_LEADER_TIMEOUT_S)
        return renew_certificate(self.store, node_id, request.csr_pem)

    async def _obey_rate_limit(self) -> None:
        """Delay calls above the rate limit. If they were refused, a flood could block all joins."""
        async with self._queue:
            while not self._calls.try_acquire(time.monotonic()):  # noqa: ASYNC110 - it takes time
                await asyncio.sleep(self._calls.wait_s(time.monotonic()))

    async def _check_token(self, token: str) -> None:
        """Raise AccessDenied for a wrong token, so that strangers' calls never reach the leader."""
        try:
            _role_of_token(token, self.require_cluster())
        except AccessDenied:
            # This manager may not know yet that the token has been replaced.
            await self.manager.read(_LEADER_TIMEOUT_S)
            _role_of_token(token, self.require_cluster())

    async def _forward_join(
        self, request: api.JoinClusterRequest, passed_on: bool
    ) -> api.JoinClusterResponse:
        member = self.store.member(self.manager.core.leader)
        if passed_on or member is None or self.manager.leading:
            raise Unavailable(self.manager.no_leader_message())
        async with self.open_join_channel(member.join_address) as channel:
            stub = JoinStub(channel)
            try:
                return await stub.JoinCluster(
                    request, timeout=_LEADER_TIMEOUT_S, metadata=((_PASSED_ON, "1"),)
                )
            except grpc.aio.AioRpcError as error:
                if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                    raise Unavailable(
                        error.details() or "", kind=rejection_of(error).kind
                    ) from None
                raise

    async def _admit_node(self, request: api.JoinClusterRequest) -> api.JoinClusterResponse:
        cluster = self.require_cluster()
        role = _role_of_token(request.token, cluster)
        if role == api.NODE_ROLE_MANAGER and request.cannot_manage:
            raise FailedPrecondition(request.cannot_manage)
        node_id = key_id_of_request(request.csr_pem)
        known = self.store.node(node_id)
        if known is None:
            caller = api.Caller(
                kind=api.CALLER_KIND_JOINING_NODE,
                who=f"{NODE_ROLE.name_of(role)}'s join token",
                address=request.address,
                method="JoinCluster",
            )
            await self.commit(caller, "", lambda: self._join_transaction(request, node_id, role))
        elif known.role != role:
            raise _role_mismatch(known)
        issued = renew_certificate(self.store, node_id, request.csr_pem)
        return api.JoinClusterResponse(
            node_id=node_id,
            cluster_id=cluster.id,
            role=role,
            certificate_pem=issued.certificate_pem,
            root_certificate_pem=issued.root_certificate_pem,
            former_roots_pem=issued.former_roots_pem,
            managers=manager_addresses(self.store),
        )

    def _join_transaction(
        self, request: api.JoinClusterRequest, node_id: str, role: api.NodeRole.ValueType
    ) -> api.Transaction:
        # The token may be replaced before this commits, above all by `node rm --stolen`.
        cluster = self.require_cluster()
        _role_of_token(request.token, cluster)
        transaction = node.join(
            self.store,
            node_id,
            role,
            request.description,
            request.availability,
            request.address,
            time.time_ns(),
        )
        transaction.preconditions.append(precondition(cluster))
        return transaction


class CertificatesApi(CertificatesServicer):
    """Renews node certificates. Any manager can sign, because the root key is in the store."""

    def __init__(self, manager: Manager) -> None:
        self._manager = manager

    async def RenewCertificate(  # type: ignore[override]
        self, request: api.RenewCertificateRequest, context: Context
    ) -> api.RenewCertificateResponse:
        await self._manager.read(5.0)
        return renew_certificate(self._manager.store, peer_of(context).node_id, request.csr_pem)


def renew_certificate(view: View, node_id: str, csr_pem: bytes) -> api.RenewCertificateResponse:
    """Issue a certificate for the node's current role. Raise InvalidRequest for a removed node."""
    found: api.Node | None = view.node(node_id)
    cluster = view.cluster()
    if found is None or cluster is None:
        raise InvalidRequest(NODE_REMOVED, ErrorCode.NOT_FOUND)
    if key_id_of_request(csr_pem) != node_id:
        raise AccessDenied("A node must keep its key. To get a new one, leave and join again.")
    certificate_pem = issue_node_certificate(
        KeyPair(cluster.root_certificate_pem, cluster.secrets.root_key_pem),
        csr_pem,
        node_id=node_id,
        cluster_id=cluster.id,
        role=Role.MANAGER if found.role == api.NODE_ROLE_MANAGER else Role.WORKER,
        now=datetime.now(UTC),
        lifetime=timedelta(microseconds=cluster.spec.certificate_expiry_ns / 1e3),
    )
    return api.RenewCertificateResponse(
        role=found.role,
        certificate_pem=certificate_pem + cross_certificates(cluster),
        root_certificate_pem=b"".join(trusted_roots(cluster)),
        former_roots_pem=b"".join(
            r.certificate_pem for r in cluster.former_roots if not r.is_trusted
        ),
    )


def name_relay_socket(caller_host: str) -> str:
    """Return an abstract unix address that passes a caller's IP address through the relay."""
    return f"\0{secrets.token_hex(8)}-{caller_host.removeprefix('::ffff:').encode().hex()}"


def _host_of_caller(context: Context) -> str:
    return bytes.fromhex(context.peer().rpartition("-")[2]).decode()


def _role_mismatch(node: api.Node) -> InvalidRequest:
    """Return the error for a retried join whose token is for a different role."""
    name = "manager" if node.role == api.NODE_ROLE_MANAGER else "worker"
    return FailedPrecondition(
        f"This machine is already in the cluster as {name} {node.id}. Use a {name}'s token, "
        f"or remove it first with `swarmctl node rm {node.id}`."
    )


def _role_of_token(token: str, cluster: api.Cluster) -> api.NodeRole.ValueType:
    if tokens_equal(token, cluster.secrets.manager_token):
        return api.NODE_ROLE_MANAGER
    if tokens_equal(token, cluster.secrets.worker_token):
        return api.NODE_ROLE_WORKER
    raise AccessDenied(
        "The join token is not valid. It may have been replaced. Print the current one on a "
        "manager with `swarmctl join-token worker`."
    )
