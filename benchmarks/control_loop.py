"""A leader's store and reconciler in one process, without Raft, disk or network.

The clock is frozen, and each pass of the loop is measured in CPU time.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from swarm import api
from swarm.manager.core.consensus.raft import Role, Status
from swarm.manager.core.leader.reconciler import Reconciler
from swarm.manager.core.store import Draft, RandomIds, Store, StoreChange
from swarm.manager.garbage import NewRows

_NOW_NS = 1_800_000_000_000_000_000
_TERM = 1
_BATCH = 400

_Result = TypeVar("_Result")


def node_of(number: int) -> api.Node:
    """Return a node with 32 CPUs and 64 GiB, labelled with a zone, rack and disk type."""
    labels = {"zone": f"z{number % 5}", "rack": f"r{number % 4}", "disk": f"d{number % 3}"}
    return api.Node(
        id=f"node{number}",
        spec=api.NodeSpec(
            annotations=api.Annotations(labels=labels), availability=api.NODE_AVAILABILITY_ACTIVE
        ),
        description=api.NodeDescription(
            hostname=f"node{number}",
            platform=api.Platform(os="linux", architecture="x86_64"),
            resources=api.Resources(nano_cpus=32_000_000_000, memory_bytes=64 << 30),
        ),
        status=api.NodeStatus(state=api.NODE_STATE_READY),
    )


class ControlLoop:
    """Runs the leader's control loop for a cluster of `nodes` fake nodes."""

    def __init__(self, nodes: int) -> None:
        self.store = Store()
        self._index = 0
        self._draws = random.Random(1)
        self._now = 1_000.0
        self._new_rows = NewRows()
        # CPU seconds spent on each reconciler pass and on applying each log entry.
        self.reconciled: list[float] = []
        self.applied: list[float] = []
        self.create_rows([api.Cluster(id="cluster", spec=api.ClusterSpec(task_history_limit=5))])
        for start in range(0, nodes, _BATCH):
            self.create_rows([node_of(n) for n in range(start, min(nodes, start + _BATCH))])
        ids = RandomIds(self._draws.getrandbits)
        self._reconciler = Reconciler(ids, _raft_status)
        self._reconciler.start(self.store, self._now)
        for node in self.store.nodes():
            self._reconciler.record_heartbeat(api.NodeHeartbeat(node_id=node.id), self._now)
        self.run_until_idle([])

    def create_rows(
        self, rows: Sequence[api.Cluster | api.Node | api.Service | api.ServiceRevision]
    ) -> None:
        """Insert initial rows into the store without notifying the reconciler."""
        draft = Draft(self.store)
        for row in rows:
            draft.create(row)
        self.apply_entry(draft.transactions("user"))

    def create_service(self, service_id: str, spec: api.ServiceSpec) -> None:
        """Create a service and run the reconciler until it is idle."""
        draft = Draft(self.store)
        with draft.group("service"):
            draft.create(api.Service(id=service_id, name=service_id, revision=1, task_revision=1))
            draft.create(
                api.ServiceRevision(
                    id=f"{service_id}.1", service_id=service_id, revision=1, spec=spec, who="user"
                )
            )
        self.run_until_idle(self.apply_entry(draft.transactions("user")))

    def apply_entry(self, transactions: Sequence[api.Transaction]) -> list[StoreChange]:
        """Apply the transactions to the store as one log entry."""
        self._index += 1
        payload = api.LogPayload(proposed_at_ns=_NOW_NS, transactions=transactions)
        applied, taken = _time_cpu(lambda: self.store.apply(self._index, _TERM, payload))
        self.applied.append(taken)
        self._results = applied.results
        self._new_rows.count_rows(len(applied.changes))
        return list(applied.changes)

    def run_until_idle(self, changes: Sequence[StoreChange]) -> None:
        """Run the reconciler until it is idle, applying each proposal immediately."""
        while True:
            output, taken = _time_cpu(
                lambda changes=changes: self._reconciler.handle(
                    changes, self.store, self._now, _NOW_NS
                )
            )
            self.reconciled.append(taken)
            for number, piece in enumerate(output.proposals):
                changes = self.apply_entry(piece)
                self._reconciler.proposal_done(piece, self._results, self.store)
                if number + 1 < len(output.proposals):
                    self._reconciler.handle(changes, self.store, self._now, _NOW_NS)
            if not output.proposals:
                changes = []
                if output.next_wakeup != self._now:
                    return


def _time_cpu(work: Callable[[], _Result]) -> tuple[_Result, float]:
    started = time.process_time()
    result = work()
    return result, time.process_time() - started


def _raft_status() -> Status:
    return Status(1, Role.LEADER, _TERM, 1, 1, 0, 9, 9, 9, api.ConfState(voters=[1]), {})
