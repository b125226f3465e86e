"""Control API methods that replace the cluster's root (docs/design/security.md)."""

import time
from datetime import UTC, datetime

from swarm import api
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.api.calls.requests import READ_TIMEOUT_S, ControlRequests, on_leader
from swarm.manager.core.controlapi.cluster import stolen
from swarm.manager.core.controlapi.cluster.ca import begin_rotation, is_leaving
from swarm.manager.core.dispatcher.sessions import manager_addresses
from swarm.manager.core.store import View
from swarm.model.cluster import ca
from swarm.model.cluster.ca import NewRoot
from swarm.security.certificates import KeyPair, create_root, cross_sign
from swarm.security.key_lock import generate_unlock_key
from swarm.security.tokens import generate_token


class CaMethods(ControlRequests):
    @on_leader
    async def RotateRoot(
        self, request: api.RotateRootRequest, caller: api.Caller
    ) -> api.RotateRootResponse:
        def build() -> api.Transaction:
            return begin_rotation(
                self.store, create_next_root, caller.who, time.time_ns(), force=request.force
            )

        await self.commit(caller, request.request_id, build)
        return api.RotateRootResponse()

    @on_leader
    async def RemoveStolenNode(
        self, request: api.RemoveStolenNodeRequest, caller: api.Caller
    ) -> api.RemoveStolenNodeResponse:
        def build() -> api.Transaction:
            reachable = self.manager.reachable_members() or frozenset[int]()
            keys = stolen.NewKeys(create_next_root, generate_token, generate_unlock_key())
            return stolen.next_step(
                self.store, request, reachable, keys, caller.who, time.time_ns()
            )

        await self.manager.read(READ_TIMEOUT_S)
        node_id = request.reference = stolen.find_node_id(self.store, request.reference)
        if self.store.node(node_id) is not None and not is_leaving(self.store, node_id):
            await self.commit(caller, request.request_id, build)
        record = stolen.find_record(self.store, node_id)
        exposure = record and stolen.find_exposure(self.store, record, time.time_ns())
        return api.RemoveStolenNodeResponse(node_id=node_id, removed=record, exposure=exposure)


def create_next_root(cluster: api.Cluster) -> NewRoot:
    now = datetime.now(UTC)
    old = KeyPair(cluster.root_certificate_pem, cluster.secrets.root_key_pem)
    new = create_root(cluster.id, now=now)
    return NewRoot(
        certificate_pem=new.certificate_pem,
        cross_certificate_pem=cross_sign(old, new.certificate_pem, now=now),
        key_pem=new.key_pem,
        worker_token=generate_token(new.certificate_pem),
        manager_token=generate_token(new.certificate_pem),
    )


def offer_token_update(view: View, context: Context) -> None:
    """Send a client the managers' addresses, and the newest root if it has named a former one.

    Until a rotation has ended, the client needs its old root for managers that haven't renewed.
    """
    cluster = view.cluster()
    named_id = dict(context.invocation_metadata() or ()).get(ca.ROOT_HEADER)
    if cluster is None or not named_id:
        return
    addresses = ",".join(manager.address for manager in manager_addresses(view))
    trailers = [(ca.MANAGERS_TRAILER, addresses.encode())]
    if not ca.is_rotating(cluster) and named_id in [*ca.root_by_id(cluster)][1:]:
        trailers.append((ca.NEW_ROOT_TRAILER, cluster.root_certificate_pem))
    context.set_trailing_metadata(tuple(trailers))
