"""Decide when this node sends copies, and track those that it has (docs/design/failover.md)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from swarm import api
from swarm.model.failover import COPY_LAG_MAX_S, COPY_PERIOD_S
from swarm.model.limits import DATA_REPORT_BYTES_MAX, TRANSFER_ERROR_MAX
from swarm.model.messages import copy_with
from swarm.model.volumes import describe_volume, list_created
from swarm.worker.core import effects, events
from swarm.worker.core.data.leases import Leases
from swarm.worker.core.retries import Retries

_TOO_SLOW = "The changes are too large for the link or the disks."


@dataclass(slots=True)
class _Sender:
    """The copies of one generation to one standby."""

    generation_id: str
    standby_id: str
    # The standby has every write from before this time. A new sender assumes that it has all.
    copied_at: float
    due_at: float = 0.0
    started_at: float = 0.0
    # The latest copy had this lease and these volumes. A failover needs the present ones.
    lease_id: str = ""
    created_count: int = 0
    last_error: str = ""
    # It is set while the copies don't keep up. The managers store it, and end the lease.
    error: str = ""


class Copies:
    """`changed` becomes True when the report may have changed, and the caller resets it."""

    def __init__(self, leases: Leases, retries: Retries) -> None:
        self.changed = False
        # Maps a dataset's id to its copy. If the node has only sent snapshots, it has only that id.
        self.stored: dict[str, api.StandbyCopy] = {}
        self._leases = leases
        self._retries = retries
        # Both map a dataset's id to its row. A stored row outlives the managers' memory of it.
        self._assigned_rows: dict[str, api.Dataset] = {}
        self._stored_rows: dict[str, api.Dataset] = {}
        self._sender_by_dataset: dict[str, _Sender] = {}
        # Maps a dataset's id to the sender whose SendCopy hasn't ended.
        self._running: dict[str, _Sender] = {}
        self._obsolete_ids: list[str] = []
        self._deleting_ids: set[str] = set()
        self._damaged_file_by_generation_id: Mapping[str, str] = {}
        self._full_volume_by_generation_id: Mapping[str, str] = {}

    @property
    def busy_ids(self) -> set[str]:
        """The generations that a running copy reads."""
        return {sender.generation_id for sender in self._running.values()}

    def next_wakeup(self) -> float | None:
        busy_ids = {*self._running, *self._deleting_ids}
        idle = (one for key, one in self._sender_by_dataset.items() if key not in busy_ids)
        current = (one for one in self._sender_by_dataset.values() if not one.error)
        behind_at = (one.copied_at + COPY_LAG_MAX_S for one in current)
        times = (*(one.due_at for one in idle), *behind_at, self._retries.next_wakeup())
        return min((at for at in times if at is not None), default=None)

    def load_rows(self, rows: Iterable[api.Dataset]) -> None:
        self._stored_rows = {row.id: row for row in rows}

    def find_row(self, dataset_id: str) -> api.Dataset | None:
        """Return the row that a new copy of the dataset must be stored with."""
        return self._assigned_rows.get(dataset_id) or self._stored_rows.get(dataset_id)

    def assign(self, assigned: api.DataAssignments) -> None:
        rows = {row.id: row for row in assigned.standby_datasets}
        self.changed |= rows.keys() != self._assigned_rows.keys()
        self._assigned_rows = rows
        self._obsolete_ids = list(assigned.obsolete_copy_ids)

    def handle(self, event: events.Event, now: float) -> list[effects.Effect]:
        self._retries.end_pauses(now)
        match event:
            case events.CopySent(dataset_id, error):
                sender = self._running.pop(dataset_id)
                sender.last_error = error[:TRANSFER_ERROR_MAX]
                sender.copied_at = sender.copied_at if error else sender.started_at
            case events.CopyStored(copy):
                self.stored[copy.label.dataset_id], self.changed = copy, True
                if not copy.label.generation_id:
                    self._stored_rows.pop(copy.label.dataset_id, None)
                elif row := self.find_row(copy.label.dataset_id):
                    self._stored_rows[row.id] = row
            case events.PoolScrubbed(file_by_generation_id):
                self._damaged_file_by_generation_id, self.changed = file_by_generation_id, True
            case events.VolumesFilled(name_by_generation_id):
                self._full_volume_by_generation_id, self.changed = name_by_generation_id, True
            case events.CopiesDeleted(dataset_id, error):
                self._deleting_ids.remove(dataset_id)
                if error:
                    self._retries.note_failure(dataset_id, now)
                    return [effects.Warn(f"The node can't delete a standby's copy: {error}")]
                self._retries.note_success(dataset_id)
                del self.stored[dataset_id]
                self._stored_rows.pop(dataset_id, None)
                self.changed = True
            case _:
                pass
        return []

    def reconcile(self, active: Mapping[str, api.Dataset], now: float) -> list[effects.Effect]:
        """Start the copies and deletions that are due. `active` has the complete generations."""
        pairs = self._leases.pairs
        own = {key: pair for key, pair in pairs.items() if pair.generation_id in active}
        out = self._end_senders(own) + self._judge_lags(now)
        for key, pair in own.items():
            if key not in self._running and key not in self._deleting_ids:
                out += self._send_if_due(pair, active[pair.generation_id], now)
        for key in self._obsolete_ids:
            is_busy = key in (*self._running, *self._deleting_ids) or self._retries.is_paused(key)
            if key in self.stored and not is_busy:
                self._deleting_ids.add(key)
                out.append(effects.DeleteCopies(key))
        return out

    def _end_senders(self, own: Mapping[str, api.StandbyPair]) -> list[effects.Effect]:
        out: list[effects.Effect] = []
        for key, sender in list(self._sender_by_dataset.items()):
            pair = own.get(key, api.StandbyPair())
            if (pair.generation_id, pair.standby.node_id) != (
                sender.generation_id,
                sender.standby_id,
            ):
                del self._sender_by_dataset[key]
                self.changed |= bool(sender.error)
                out += [effects.CancelCopy(key)] if key in self._running else []
        return out

    def _judge_lags(self, now: float) -> list[effects.Effect]:
        out: list[effects.Effect] = []
        for sender in self._sender_by_dataset.values():
            known = sender.error
            if now < sender.copied_at + COPY_LAG_MAX_S:
                sender.error = ""
            elif known in ("", _TOO_SLOW):  # Each further text would be a Raft write.
                sender.error = sender.last_error or _TOO_SLOW
            self.changed |= sender.error != known
            if sender.error and sender.error != known:
                out.append(effects.Warn(f"The standby's copy is behind: {sender.error}"))
        return out

    def _send_if_due(
        self, pair: api.StandbyPair, dataset: api.Dataset, now: float
    ) -> list[effects.Effect]:
        key, fresh = pair.dataset_id, _Sender(pair.generation_id, pair.standby.node_id, now)
        sender = self._sender_by_dataset.setdefault(key, fresh)
        label = self._leases.label_copy(key, pair.generation_id)
        created = list_created(dataset)
        is_new = label.lease_id != sender.lease_id or len(created) > sender.created_count
        if now < sender.due_at and not is_new:
            return []
        sender.started_at, sender.due_at = now, now + COPY_PERIOD_S
        sender.lease_id, sender.created_count = label.lease_id, len(created)
        self._running[key] = sender
        if key not in self.stored:
            self.stored[key] = api.StandbyCopy(label=api.CopyLabel(dataset_id=key))
            self.changed = True
        return [
            effects.SendCopy(api.CopyStep(label=label, to=pair.standby, created_volumes=created))
        ]

    def send_all_again(self) -> None:
        """Make a new copy of each dataset due, also of those that are being copied."""
        for sender in self._sender_by_dataset.values():
            sender.due_at = 0.0

    @property
    def is_handing_over(self) -> bool:
        """True during a move, and until the copies after `send_all_again` have ended."""
        pairs, senders = self._leases.pairs, self._sender_by_dataset.items()
        return any(
            pairs[key].is_moving or key in self._running or not one.due_at for key, one in senders
        )

    def add_to_report(self, report: api.DataReport) -> None:
        for _, copy in sorted(self.stored.items()):
            report.copies.append(copy_with(copy, taken_at_ns=0))
        senders = self._sender_by_dataset.items()
        report.copy_errors.update({key: one.error for key, one in senders if one.error})
        report.damaged_files.update(self._damaged_file_by_generation_id)
        report.full_volumes.update(self._full_volume_by_generation_id)
        room_bytes = DATA_REPORT_BYTES_MAX - report.ByteSize()
        for key, row in sorted(self._stored_rows.items()):
            if key not in self._assigned_rows and (room_bytes := room_bytes - row.ByteSize()) > 0:
                report.copied_datasets.append(row)

    def why_no_takeover(self, step: api.VolumeStep) -> str:
        """Return why the node's copy must not become the step's generation, or "" (rule 5)."""
        wanted = step.take_over.label
        copy = self.stored.get(wanted.dataset_id, api.StandbyCopy())
        if copy.is_damaged and not step.take_over.accepts_damage:
            return "The standby's copy is damaged."
        if not step.take_over.awaits_lease:
            return ""
        if copy.label.generation_id != wanted.generation_id:
            return "The standby has no complete copy."
        if not wanted.lease_id:
            return ""
        if copy.label.lease_id != wanted.lease_id:
            return "The old node wasn't ready for a failover, so its tasks may still answer."
        missing = (one.name for one in step.volumes if one.created and one.name not in copy.volumes)
        return next((f"The standby's copy lacks {describe_volume(name)}." for name in missing), "")
