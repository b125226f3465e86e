"""No stored object can crash the reconciler, and every object can be removed."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store.objects import wrap
from tests.support.hostile.extreme_messages import Transactions

REMOVED = (api.TABLE_SERVICE, api.TABLE_NODE, api.TABLE_SECRET, api.TABLE_CONFIG, api.TABLE_IMAGE)


def think(cluster, changes=(), turns=15):
    """Run a limited number of passes, since some generated services never converge."""
    for _ in range(turns):
        output = cluster.handle(changes)
        changes = []
        for transactions in output.proposals:
            applied = cluster.apply(transactions, cluster.term)
            cluster.reconciler.proposal_done(transactions, applied.results, cluster.store)
            changes += applied.changes
        if not changes and output.next_wakeup != cluster.now:
            cluster.now += 1


@pytest.mark.parametrize("seed", range(10))
def test_any_stored_state_is_reconciled_and_removable(new_cluster, seed):
    cluster = new_cluster(seed, changes=20, slots=20)
    cluster.expects_failures = True
    cluster.add_node("a")
    some, sessions = Transactions(seed, cluster.store), Sessions()
    for _ in range(25):
        applied = cluster.apply([some.transaction()])
        sessions.apply_changes(applied.changes, cluster.store, cluster.now)
        sessions.flush(cluster.store, cluster.now)
        think(cluster, applied.changes, turns=2)
    for node in list(cluster.store.nodes()):
        cluster.reconciler.record_heartbeat(api.NodeHeartbeat(node_id=node.id), cluster.now)
    if cluster.store.cluster() is None:
        cluster.apply([api.Transaction(changes=[api.Change(create=wrap(api.Cluster(id="c")))])])
    cluster.fail_over()
    think(cluster)

    for table in REMOVED:
        for key in list(cluster.store._rows[table]):
            changes = [api.Change(delete=api.Deletion(table=table, id=key))]
            applied = cluster.apply([api.Transaction(changes=changes)])
            think(cluster, applied.changes, turns=1)
    think(cluster, turns=200)
    left = {table: len(cluster.store._rows[table]) for table in REMOVED}
    assert left == dict.fromkeys(REMOVED, 0)
    assert not list(cluster.store.tasks())
    cluster.store.check()
