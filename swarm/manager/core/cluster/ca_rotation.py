"""Replaces the cluster's root certificate in two steps (docs/design/security.md).

1. A request stores a new root and new join tokens. Nodes trust the old and the new root, and renew
   their certificates (`controlapi/cluster/ca.py`).
2. When all managers, and all workers that aren't down, have renewed, the reconciler ends the
   rotation. Nodes then trust only the new root.
"""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import Draft, View
from swarm.model.cluster import ca
from swarm.model.messages import copy_with


class CaRotation(Controller):
    def run_pass(self, ctx: PassContext) -> None:
        end_rotation(ctx.draft.base, ctx.draft)


def end_rotation(view: View, draft: Draft) -> None:
    """Add step 2 to `draft` if no node in the store needs an old root anymore."""
    cluster = view.cluster()
    if cluster is None or not ca.is_rotating(cluster) or any(find_awaited(view, cluster)):
        return
    ended = copy_with(cluster)
    for root in ended.former_roots:
        root.is_trusted = False
    draft.replace(ended)


def find_awaited(view: View, cluster: api.Cluster) -> Iterator[api.Node]:
    """Yield the nodes that must renew their certificates before the rotation can end."""
    return ca.nodes_to_wait_for(ca.trusted_root_ids(cluster), view.nodes(), manager_ids(view))


def manager_ids(view: View) -> list[str]:
    """Return the ids of the nodes in the Raft group, including learners."""
    return sorted({member.node_id for member in view.current_members()})
