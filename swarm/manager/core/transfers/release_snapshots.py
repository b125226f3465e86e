"""Record the snapshot with which a release begins, so that its new tasks can start.

See docs/design/snapshots.md.
"""

from __future__ import annotations

from swarm import api
from swarm.manager.core.datasets import rows, snapshots, standbys
from swarm.manager.core.datasets.generations import derive_id
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import Draft, StoreChange, View
from swarm.manager.core.transfers.new_rows import new_transfer
from swarm.manager.core.transfers.outcomes import as_text
from swarm.model.limits import STEP_STALL_S
from swarm.model.messages import copy_with
from swarm.model.snapshots import is_awaited
from swarm.model.transfers import has_ended


class ReleaseSnapshots(Controller):
    """Looks at each awaited snapshot in every pass, because it is awaited only for a moment."""

    def __init__(self) -> None:
        # Maps a dataset's id to the time at which its node has been silent for too long.
        self._deadline_by_id: dict[str, float | None] = {}

    def start(self, view: View) -> None:
        awaiting = (row for row in view.rows(api.Dataset) if is_awaited(row.release_snapshot))
        self._deadline_by_id = dict.fromkeys(row.id for row in awaiting)

    def ingest_change(self, change: StoreChange, _view: View, _now: float) -> None:
        if isinstance(row := change.row, api.Dataset):
            self._deadline_by_id.pop(row.id, None)
            if change.new is not None and is_awaited(row.release_snapshot):
                self._deadline_by_id[row.id] = None

    def next_wakeup(self, ctx: PassContext) -> float | None:
        deadlines = self._deadline_by_id.values()
        return min((at for at in deadlines if at is not None and at > ctx.now), default=None)

    def run_pass(self, ctx: PassContext) -> None:
        for key in self._deadline_by_id:
            dataset = ctx.draft.get(api.Dataset, key)
            if dataset is not None and not ctx.quarantine.contains(api.TABLE_DATASET, key):
                with ctx.quarantine.guard(api.TABLE_DATASET, key):
                    self._reconcile(ctx, dataset)

    def _reconcile(self, ctx: PassContext, dataset: api.Dataset) -> None:
        draft = ctx.draft
        if draft.has_changed(dataset):
            return
        report = snapshots.find_report(draft, dataset.node_id, dataset)
        lack = snapshots.find_lack(draft, dataset)
        if report is not None:
            error = f"On {rows.node_name(draft, dataset)}: {report.error}"
            _record_result(draft, dataset, "" if report.has_release_snapshot else error)
        elif lack is None:
            deadline = self._deadline_by_id[dataset.id] or ctx.now + STEP_STALL_S
            self._deadline_by_id[dataset.id] = deadline
            if ctx.now >= deadline:
                _record_result(draft, dataset, f"{rows.node_name(draft, dataset)} didn't answer.")
        elif lack.kind is snapshots.LackKind.OUTSIDE_POOL and snapshots.asks_for_pool(
            draft, dataset
        ):
            _move_into_pool(ctx, dataset)
        else:
            _record_result(draft, dataset, lack.text)


def _move_into_pool(ctx: PassContext, dataset: api.Dataset) -> None:
    """Start one move for this snapshot, and let the snapshot fail if the move does."""
    draft = ctx.draft
    key = derive_id(draft, f"move for {dataset.release_snapshot.id}")
    if (move := draft.get(api.Transfer, key)) is not None:
        if has_ended(move):
            _record_result(draft, dataset, f"Its data couldn't move into the pool. {move.error}")
    elif standbys.find_replacement(draft, dataset) is None:
        move = new_transfer(api.TRANSFER_KIND_MOVE, dataset, key, ctx.ids.new())
        draft.create(copy_with(move, to_node_id=dataset.node_id, to_pool=True))


def _record_result(draft: Draft, dataset: api.Dataset, error: str) -> None:
    changed = copy_with(dataset)
    snapshot = changed.release_snapshot
    snapshot.state = api.SNAPSHOT_STATE_FAILED if error else api.SNAPSHOT_STATE_TAKEN
    snapshot.error = as_text(error)
    with draft.group(("release snapshot", dataset.id)):
        draft.replace(changed)
        for release in () if error else draft.releases_of(dataset.owner.name):
            if release.number == snapshot.release - 1:
                replaced = copy_with(release)
                replaced.snapshot_ids[dataset.id] = snapshot.id
                draft.replace(replaced)
