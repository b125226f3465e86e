"""Admits a node to a manager's port by its key and by its role in the store.

See docs/design/security.md.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import UTC, datetime

from swarm import api
from swarm.manager.api.calls.authorization import ALLOWED, RAFT_METHODS, peer_of
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.api.peers.raft import check_sender
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.model.calls.rejections import NO_LONGER_A_MANAGER, NODE_REMOVED, ErrorKind
from swarm.model.cluster.ca import split_pem
from swarm.security.certificates import Role, verify_chain
from swarm.security.errors import AccessDenied, SecurityError
from swarm.security.node_keys import NodeBundle

_CATCH_UP_S = 2.0


@dataclass
class NodeAdmission:
    """Checks callers whose node id `roles.authorize` has found to be the digest of their key."""

    manager: Manager
    bundle: Callable[[], NodeBundle]
    # The Raft group that has just let this manager in. Its store doesn't have these members yet.
    first_members: Collection[api.Member] = ()

    async def check_call(self, context: Context, method: str) -> None:
        """Raise an error unless the caller's role in the store allows the method."""
        node_id = peer_of(context).node_id
        if self._is_admitted(node_id, method):
            return
        if method in RAFT_METHODS:
            check_sender(self.manager.store, context)  # This tells a former member to stop.
        try:
            # The node may have joined or been promoted just now.
            await self.manager.read(_CATCH_UP_S)
        except Unavailable:
            if method in RAFT_METHODS and self._may_be_new_manager(node_id, context):
                return
            raise
        if not self._is_admitted(node_id, method):
            if self.manager.store.node(node_id) is None:
                raise AccessDenied(NODE_REMOVED, kind=ErrorKind.NODE_REMOVED)
            raise AccessDenied(NO_LONGER_A_MANAGER, kind=ErrorKind.NO_LONGER_A_MANAGER)

    def watch_call(self, context: Context, method: str) -> Callable[[], bool]:
        """Return a function that says if an admitted call may continue."""
        node_id, manager = peer_of(context).node_id, self.manager
        if not node_id:
            return lambda: True
        if method not in RAFT_METHODS or self._is_admitted(node_id, method):
            return lambda: self._is_admitted(node_id, method)
        # A stranger may send Raft messages only until this manager has a leader that it knows.
        return lambda: (
            manager.store.member(manager.core.leader) is None or self._is_admitted(node_id, method)
        )

    def _is_admitted(self, node_id: str, method: str) -> bool:
        store = self.manager.store
        node = store.node(node_id)
        if node is not None and (
            node.role == api.NODE_ROLE_MANAGER or Role.WORKER in ALLOWED[method]
        ):
            return True
        # A member's vote may be needed even if its node was deleted.
        return method in RAFT_METHODS and any(
            member.node_id == node_id and not (store.member(member.raft_id) or member).removed
            for member in (*store.members(), *self.first_members)
        )

    def _may_be_new_manager(self, node_id: str, context: Context) -> bool:
        """Return True if the caller may have become a manager while this one was down.

        Only its Raft messages can show that. A former root could be in a thief's hands, so the
        caller's certificate must lead to the newest root that this manager knows.
        """
        store, auth_context = self.manager.store, context.auth_context()
        if store.node(node_id) is None and any(m.node_id == node_id for m in store.members()):
            return False
        chain = b"".join(
            (*auth_context["x509_pem_cert"], *auth_context.get("x509_pem_cert_chain", ()))
        )
        # Either the store or the node's own certificate can be the first to have a new root.
        own_root = split_pem(self.bundle().root_pem)[0]
        cluster = store.cluster() or api.Cluster(root_certificate_pem=own_root)
        try:
            for root_pem in {own_root, cluster.root_certificate_pem}:
                verify_chain(chain, root_pem, now=datetime.now(UTC))
        except SecurityError:
            return False
        return True
