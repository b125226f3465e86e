"""Raise the cluster's feature level once all nodes are upgraded (docs/design/upgrades.md)."""

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.model.cluster.features import FEATURE_LEVEL, level_of_cluster, needs_upgrade
from swarm.model.messages import copy_with


class FeatureLevel(Controller):
    """A node that is down counts too, because it may return with its data and its old software."""

    def __init__(self) -> None:
        self._old_node_ids: set[str] = set()

    def load_row(self, row: StoreObject, _view: View, _now: float) -> None:
        if isinstance(row, api.Node) and needs_upgrade(row):
            self._old_node_ids.add(row.id)

    def ingest_change(self, change: StoreChange, view: View, now: float) -> None:
        if change.table == api.TABLE_NODE:
            self._old_node_ids.discard(change.row.id)
            if change.new is not None:
                self.load_row(change.new, view, now)

    def run_pass(self, ctx: PassContext) -> None:
        cluster = None if self._old_node_ids else ctx.draft.cluster()
        if cluster is None or level_of_cluster(cluster) >= FEATURE_LEVEL:
            return
        # The set only saves this walk. It may lack a node in quarantine, or one from this pass.
        if not any(map(needs_upgrade, ctx.draft.nodes())):
            ctx.draft.replace(copy_with(cluster, feature_level=FEATURE_LEVEL))
