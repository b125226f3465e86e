"""Give each dataset in a pool a standby and a lease, and start its failover.

See docs/design/failover.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.datasets.generations import is_confirmed, transfers_of
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.store import Draft, StoreChange, StoreObject, View, is_down
from swarm.manager.core.store.kinds import by_reported_dataset
from swarm.manager.core.transfers.failovers import AGAINST_FAILOVER, AGAINST_LEASE, find_obstacle
from swarm.manager.core.transfers.new_rows import new_failover
from swarm.manager.core.transfers.preconditions import find_unmet_precondition
from swarm.model.failover import WAIT_DEFAULT_S
from swarm.model.messages import copy_with
from swarm.model.nodes.conditions import is_shutting_down, was_shut_down
from swarm.model.stacks.stacks import project_of
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.timers import Wakeups

# Whether a node fits depends on all of its tasks. Looking again is cheaper than tracking those.
_SOON_S, _LATER_S = 5.0, 60.0
# A standby that stops waits for the end of its leases, and so for the other node's heartbeat.
_HEARTBEAT_POLL_S = 0.25
# A standby that has just restarted may not have reported its copy yet.
_RECALL_S = 30.0
# A node that lacked room isn't chosen again for this long, because each try sends much data.
_FULL_S = 3600.0
_RETRY_NS = 10 * NS_PER_SECOND
_DECISIONS_PER_PASS = 20


class StandbyKeeper(Controller):
    """`was_alive_since` takes a node's id and a monotonic time."""

    def __init__(self, was_alive_since: Callable[[str, float], bool]) -> None:
        self._was_alive_since = was_alive_since
        self._due = Wakeups[str, float]()
        # Maps a dataset's id to its standby, and to the time since which that doesn't fit.
        self._absence_by_id: dict[str, tuple[str, float]] = {}
        self._recall_at_by_id: dict[str, float] = {}
        # Maps a dataset's id to the time since which its lease should end.
        self._ending_since_by_id: dict[str, float] = {}
        # Maps a dataset's id and a node's id to the last time at which that standby lacked room.
        self._full_at_by_id: dict[str, dict[str, float]] = {}

    def start(self, view: View) -> None:
        self._mark_datasets(view.rows(api.Dataset))

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        match row := change.row:
            case api.Node():
                # A manager's absence can make the quorum need the others.
                voter_ids = [member.node_id for member in view.voters()]
                old = change.old if isinstance(change.old, api.Node) else None
                is_news = row.id in voter_ids and standbys.is_absent(old) != standbys.is_absent(row)
                for key in voter_ids if is_news else [row.id]:
                    self._mark_datasets([*rows.on_node(view, key), *standbys.on_standby(view, key)])
            case api.ServiceRevision():
                self._mark_datasets(rows.of_owner(view, project_of(row.spec)))
            case api.Service():
                self._mark_datasets(rows.of_service(view, row))
            case api.Cluster() | api.Member():
                self.start(view)
            case _:
                self.retry_row(row, view)

    def retry_row(self, row: StoreObject, view: View) -> None:
        if isinstance(row, api.Dataset):
            self._mark_datasets([row])
        elif isinstance(row, api.Transfer):
            self._mark_datasets(filter(None, [view.get(api.Dataset, row.dataset_id)]))

    def _mark_datasets(self, datasets: Iterable[api.Dataset]) -> None:
        for dataset in datasets:
            if dataset.generation.is_in_pool:
                self._due.set(dataset.id, 0.0)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        at = self._due.earliest()
        return None if at is None else max(at, ctx.now)

    def run_pass(self, ctx: PassContext) -> None:
        for key in list(islice(self._due.pop_due(ctx.now), _DECISIONS_PER_PASS)):
            dataset = ctx.draft.get(api.Dataset, key)
            if dataset is None or not dataset.generation.is_in_pool:
                self._absence_by_id.pop(key, None)
                self._recall_at_by_id.pop(key, None)
                self._full_at_by_id.pop(key, None)
                self._ending_since_by_id.pop(key, None)
            elif ctx.draft.has_changed(dataset):
                self._due.set(key, ctx.now + _SOON_S)
            elif not ctx.quarantine.contains(api.TABLE_DATASET, key):
                with ctx.quarantine.guard(api.TABLE_DATASET, key):
                    self._due.set(key, ctx.now + self._reconcile(ctx, dataset))

    def _reconcile(self, ctx: PassContext, dataset: api.Dataset) -> float:
        """Write the dataset's next change. Return the seconds until the next look."""
        draft, ending_since = ctx.draft, self._ending_since_by_id.pop(dataset.id, ctx.now)
        if is_down(draft.node(dataset.node_id)):
            # The standby may have the only copy, so only a node with a copy can replace it.
            if standbys.find_copy(draft, dataset):
                self._recall_at_by_id.pop(dataset.id, None)
                _start_failover(ctx, dataset)
            elif ctx.now >= self._recall_at_by_id.setdefault(dataset.id, ctx.now + _RECALL_S):
                _recall_former_standby(draft, dataset)
            return _SOON_S
        self._recall_at_by_id.pop(dataset.id, None)
        transfer = standbys.find_replacement(draft, dataset)
        if standbys.is_failing_over(draft, dataset) or not is_confirmed(draft, dataset):
            return _SOON_S
        places = Destinations(draft, ctx.scheduler.nodes, dataset)
        absent_s = self._measure_absence(places, ctx.now)
        changed = copy_with(dataset)
        # A move has made its destination the standby.
        if transfer is None or transfer.to_node_id != dataset.standby_node_id:
            full_ids = self._list_full(draft, dataset, ctx.now)
            standbys.set_standby(changed, _choose_standby(places, absent_s, full_ids))
        changed.lease_id = _choose_lease(ctx, changed)
        # The node may have died together with others. It then keeps its lease, and fails over.
        is_ending = dataset.lease_id not in ("", changed.lease_id)
        if is_ending and not self._was_alive_since(dataset.node_id, ending_since):
            self._ending_since_by_id[dataset.id] = ending_since
            return _HEARTBEAT_POLL_S
        if changed != dataset:
            draft.replace(changed)
        return _LATER_S if absent_s is None and changed == dataset else _SOON_S

    def _list_full(self, view: View, dataset: api.Dataset, now: float) -> list[str]:
        """Return the ids of the nodes that have lately lacked room for the dataset."""
        if standbys.lacks_room(view, dataset):
            self._full_at_by_id.setdefault(dataset.id, {})[dataset.standby_node_id] = now
        times = self._full_at_by_id.get(dataset.id, {})
        return [key for key, at in times.items() if now < at + _FULL_S]

    def _measure_absence(self, places: Destinations, now: float) -> float | None:
        """Return for how many seconds the standby hasn't fitted, or None if it fits.

        A standby that the quorum needs doesn't fit either, because it allows no lease.
        """
        key, standby_id = places.dataset.id, places.dataset.standby_node_id
        is_spare = standby_id and not standbys.holds_quorum(places.view, standby_id)
        if is_spare and not places.why_not_standby(standby_id):
            self._absence_by_id.pop(key, None)
            return None
        if self._absence_by_id.get(key, (None, now))[0] != standby_id:
            self._absence_by_id[key] = (standby_id, now)
        return now - self._absence_by_id[key][1]


def _choose_standby(places: Destinations, absent_s: float | None, full_ids: list[str]) -> str:
    """Return the id of the dataset's standby, or "". An unfit one stays until another fits."""
    view, dataset = places.view, places.dataset
    present = view.node(dataset.standby_node_id)
    if standbys.why_no_standby(view, dataset):
        return ""
    if present is None or standbys.why_no_pool(present) or not places.is_allowed(present):
        return places.choose_standby()
    has_copy = standbys.find_copy(view, dataset) is not None
    # A new standby needs a whole copy. A node that reboots after a move needs only the changes.
    is_awaited = has_copy or is_shutting_down(present) or was_shut_down(present)
    is_gone = absent_s is not None and (absent_s >= WAIT_DEFAULT_S or not is_awaited)
    if is_gone or standbys.lacks_room(view, dataset):
        return places.choose_standby(full_ids) or present.id
    return present.id


def _choose_lease(ctx: PassContext, dataset: api.Dataset) -> str:
    """Return the id of the dataset's lease, or "" if that would silence tasks for nothing."""
    # A shutdown stops the tasks anyway. If the machine stays away, the lease permits a failover.
    if is_shutting_down(ctx.draft.node(dataset.node_id) or api.Node()):
        return dataset.lease_id
    if find_obstacle(ctx.draft, ctx.scheduler.nodes, dataset, AGAINST_LEASE):
        return ""
    return dataset.lease_id or ctx.ids.new()


def _recall_former_standby(draft: Draft, dataset: api.Dataset) -> None:
    """Let a user take a former standby's copy, because its successor has none."""
    if standbys.find_replacement(draft, dataset):
        return
    for node in draft.find(api.Node, by_reported_dataset, dataset.id):
        if node.id != dataset.node_id and standbys.find_copy_on(node, dataset):
            standbys.set_standby(changed := copy_with(dataset), node.id)
            draft.replace(changed)
            return


def _start_failover(ctx: PassContext, dataset: api.Dataset) -> None:
    draft, nodes = ctx.draft, ctx.scheduler.nodes
    for row in transfers_of(draft, dataset.id):
        is_recent = row.error and 0 <= ctx.now_ns - row.ended_at_ns < _RETRY_NS
        if row.kind == api.TRANSFER_KIND_FAILOVER and is_recent:
            return
    if standbys.find_replacement(draft, dataset):
        return
    if find_obstacle(draft, nodes, dataset, AGAINST_FAILOVER):
        return
    failover = new_failover(dataset, ctx.ids.new(), ctx.ids.new())
    failover.lease_id = dataset.lease_id
    if not find_unmet_precondition(draft, nodes, failover):
        draft.create(failover)
