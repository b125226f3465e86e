"""Validate the request that begins a rotation of the root. `ca_rotation.py` ends it."""

from collections.abc import Callable

from swarm import api
from swarm.manager.core.cluster.ca_rotation import manager_ids
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster.cluster import require_cluster
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import hostname_of
from swarm.model.cluster import ca
from swarm.model.limits import FORMER_ROOTS_MAX
from swarm.model.messages import copy_with
from swarm.model.text import join_names

CreateRoot = Callable[[api.Cluster], ca.NewRoot]


def begin_rotation(
    view: View, create_root: CreateRoot, who: str, now_ns: int, *, force: bool
) -> api.Transaction:
    """Build the transaction that stores a new root, or raise InvalidRequest if it isn't safe."""
    check_oldest_root(view, now_ns, "swarm ca --rotate --force", force=force)
    return objects.replace(with_new_root(view, create_root), who)


def with_new_root(view: View, create_root: CreateRoot) -> api.Cluster:
    """Return the cluster's row with a new root. Raise InvalidRequest if a manager is leaving."""
    if leaving := find_leaving_managers(view):
        raise FailedPrecondition(
            f"Manager {join_names(leaving)} was demoted, but would still receive the new key. Try "
            "again when `swarmctl node ls` shows it as a worker."
        )
    old = require_cluster(view)
    root, new = create_root(old), copy_with(old)
    new.root_certificate_pem = root.certificate_pem
    new.secrets.root_key_pem = root.key_pem
    new.secrets.worker_token, new.secrets.manager_token = root.worker_token, root.manager_token
    replaced = api.FormerRoot(
        certificate_pem=old.root_certificate_pem,
        cross_certificate_pem=root.cross_certificate_pem,
        is_trusted=True,
    )
    new.former_roots.insert(0, replaced)
    del new.former_roots[FORMER_ROOTS_MAX:]
    return new


def find_leaving_managers(view: View) -> list[str]:
    node_ids = {*manager_ids(view), *(n.id for n in view.nodes() if n.role != n.spec.role)}
    return sorted(view.node_name(node_id) for node_id in node_ids if is_leaving(view, node_id))


def is_leaving(view: View, node_id: str) -> bool:
    """Return True if the node was demoted or removed, but may still receive Raft's entries.

    Until its role has changed, an earlier request to join the Raft group may yet be committed.
    """
    node = view.node(node_id) or api.Node()
    is_manager = node.role == api.NODE_ROLE_MANAGER or node_id in manager_ids(view)
    return is_manager and node.spec.role != api.NODE_ROLE_MANAGER


def check_oldest_root(
    view: View, now_ns: int, forced_command: str, *, force: bool, except_node_id: str = ""
) -> None:
    """Raise InvalidRequest if another rotation would lock out a node or a token.

    `force` allows that for tokens, and for workers that are down.
    """
    former_roots = require_cluster(view).former_roots
    if len(former_roots) < FORMER_ROOTS_MAX:
        return
    oldest_id = ca.root_id_of(former_roots[-1].certificate_pem)
    nodes = [n for n in view.nodes() if ca.issuer_of(n) == oldest_id and n.id != except_node_id]
    if needed := list(map(hostname_of, ca.nodes_to_wait_for((), nodes, manager_ids(view)))):
        raise FailedPrecondition(
            f"Node {join_names(needed)} has missed {FORMER_ROOTS_MAX} rotations, and another one "
            "would lock it out. Start that node, or remove it."
        )
    tokens = [
        f"token {token.id} of {user.spec.annotations.name}"
        for user in view.rows(api.User)
        for token in user.tokens
        if token.root_id == oldest_id and token.expires_at_ns > now_ns
    ]
    if (nodes or tokens) and not force:
        names = [*(f"node {hostname_of(node)}" for node in nodes), *tokens]
        steps = ["start each node"] * bool(nodes) + ["replace each token"] * bool(tokens)
        raise FailedPrecondition(
            f"Managers accept only the last {FORMER_ROOTS_MAX} former roots, so a new root would "
            f"lock out {join_names(names, 20)}. To accept that and continue now, run "
            f"`swarmctl {forced_command}`. To avoid it, first {' and '.join(steps)}."
        )
