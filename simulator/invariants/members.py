"""Checks how managers join and leave, and that a recovered cluster replaces the old one."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.violation import Violation
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.store import StoreChange

_JOINS = "a joining manager votes only once it has the log"


class MemberInvariants:
    def __init__(self) -> None:
        # The Raft ids of the managers that have ever held a log entry or a snapshot.
        self._informed_ids: set[int] = set()

    def on_turn(self, host: ManagerHost) -> None:
        if (
            host.raft_id not in self._informed_ids
            and host.live_core.consensus.node.raft.log.last_index()
        ):
            self._informed_ids.add(host.raft_id)

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for member in (change.new for change in changes if isinstance(change.new, api.Member)):
            if not (member.learner or member.removed or member.raft_id in self._informed_ids):
                raise Violation(_JOINS, f"{member.node_id} has nothing yet")


def check_incarnation(recovery: Sequence[StoreChange]) -> None:
    for old, new in ((change.old, change.new) for change in recovery):
        if (
            isinstance(old, api.Cluster)
            and isinstance(new, api.Cluster)
            and new.incarnation > old.incarnation
        ):
            return
    raise Violation("a recovery raises the incarnation", "agents can't tell the two clusters apart")
