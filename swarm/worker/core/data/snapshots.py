"""Decide when this node takes and deletes snapshots (docs/design/snapshots.md)."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence

from swarm import api
from swarm.model.limits import TRANSFER_ERROR_MAX
from swarm.model.snapshots import SNAPSHOT_ID_LENGTH, SNAPSHOT_PERIOD_NS, is_awaited
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.volumes import list_created
from swarm.worker.core import effects, events
from swarm.worker.core.data.pool_room import PoolRoom
from swarm.worker.core.data.retention import Worth, list_expired, list_giving_way
from swarm.worker.core.retries import Retries

_PERIOD_S = SNAPSHOT_PERIOD_NS / NS_PER_SECOND
# A failed snapshot is tried again, and expired ones are looked for, after this long.
_AGAIN_S = 300.0
_DELETION = "deletion"
_NO_ROOM = "Its disk is almost full."


class Snapshots:
    """`changed` becomes True when the report may have changed, and the caller resets it."""

    def __init__(self, retries: Retries) -> None:
        self.changed = False
        self._retries = retries
        self._room = PoolRoom()
        # Maps a dataset's id to its snapshots, oldest first. It is None until they are listed.
        self._stored: Mapping[str, Sequence[api.VolumeBackup]] | None = None
        self._duties: dict[str, api.SnapshotDuty] = {}
        self._obsolete_ids: Collection[str] = ()
        # Running steps clone these snapshots.
        self._cloned_ids: Collection[str] = ()
        self._active: Mapping[str, api.Dataset] = {}
        # The next five map a dataset's id.
        self._taking: dict[str, effects.TakeSnapshot] = {}
        self._due_at: dict[str, float] = {}
        # A crash can hide changes, so only a snapshot of this agent shows that there are none.
        self._last_taken_id: dict[str, str] = {}
        # If a release's snapshot gives way, a second one could have the release's writes.
        self._last_release_id: dict[str, str] = {}
        self._failed: dict[str, api.SnapshotReport] = {}
        # The number of running deletions, and whether one of them pauses the writers.
        self._deleting_count, self._is_pausing = 0, False
        # So many snapshots give way next. It doubles, because we can't tell how much each frees.
        self._batch_size = 1
        self._look_at: float | None = None
        self._reported: tuple[list[api.SnapshotReport], bool] = ([], False)

    @property
    def busy_ids(self) -> set[str]:
        """The generations that are being read."""
        return {one.generation_id for one in self._taking.values()}

    def next_wakeup(self) -> float | None:
        times = (self._look_at, self._retries.next_wakeup())
        return min((at for at in times if at is not None), default=None)

    def wants_kept(self, dataset_id: str) -> bool:
        """Return True if the node takes the dataset's snapshots as its standby."""
        return dataset_id in self._duties and self._stored is not None and not self._room.is_full

    def list_spare(self) -> list[api.VolumeBackup]:
        """Return the snapshots that give way even to an image or a download, in that order."""
        ordered = list_giving_way(self._stored or {}, self._duties)
        return [one for worth, one in ordered if worth <= Worth.NEWEST]

    def assign(self, assigned: api.DataAssignments) -> None:
        self._duties = {duty.dataset_id: duty for duty in assigned.snapshots}
        self._obsolete_ids = set(assigned.obsolete_snapshot_ids)
        self._cloned_ids = {step.clone.snapshot_id for step in assigned.steps}
        self._look_at = 0.0

    def handle(self, event: events.Event, now: float) -> list[effects.Effect]:
        if (retry_at := self._retries.next_wakeup()) is not None and retry_at <= now:
            self._retries.end_pauses(now)
            self._look_at = 0.0
        if not isinstance(event, events.SnapshotEvent):
            return []
        self._look_at = 0.0
        match event:
            case events.SnapshotsListed(stored):
                self._stored = stored
            case events.PoolMeasured(room):
                self._room.ingest_sample(room, now)
            case events.SnapshotEnded(dataset_id, error):
                return self._end_snapshot(self._taking.pop(dataset_id).snapshot, error, now)
            case events.SnapshotsDeleted(error):
                self._deleting_count -= 1
                self._is_pausing &= self._deleting_count > 0
                if error:
                    self._retries.note_failure(_DELETION, now)
                    return [effects.Warn(f"The node can't delete a snapshot: {error}")]
                self._retries.note_success(_DELETION)
        return []

    def _end_snapshot(
        self, snapshot: api.VolumeBackup, error: str, now: float
    ) -> list[effects.Effect]:
        key = snapshot.dataset_id
        self._due_at[key] = now + (_AGAIN_S if error else _PERIOD_S)
        if self._has(key, snapshot.id):
            self._last_taken_id[key] = snapshot.id
        if error and snapshot.before_release:
            self._note_failure(key, snapshot.id, error)
        return [effects.Warn(f"The node can't take a snapshot: {error}")] if error else []

    def _note_failure(self, dataset_id: str, snapshot_id: str, error: str) -> None:
        self._failed[dataset_id] = api.SnapshotReport(
            dataset_id=dataset_id, release_snapshot_id=snapshot_id, error=error[:TRANSFER_ERROR_MAX]
        )

    def _has(self, dataset_id: str, snapshot_id: str) -> bool:
        return any(one.id == snapshot_id for one in (self._stored or {}).get(dataset_id, ()))

    def reconcile(
        self, active: Mapping[str, api.Dataset], now: float, now_ns: int
    ) -> list[effects.Effect]:
        """Start what is due. `active` maps the ids of the complete generations to their rows."""
        is_due = self._look_at is not None and self._look_at <= now
        if not is_due and active is self._active:
            return []
        self._active, self._look_at = active, None
        if self._stored is None:
            return []
        pooled = (row for row in active.values() if row.generation.is_in_pool)
        own = {row.id: row for row in pooled if row.id in self._duties}
        for by_id in (self._due_at, self._last_taken_id, self._last_release_id, self._failed):
            for key in by_id.keys() - own.keys():
                del by_id[key]
        out: list[effects.Effect] = [*self._delete_if_due(self._stored, now, now_ns)]
        for dataset in own.values():
            out += self._take_if_due(dataset, now, now_ns)
        times = [at for at in self._due_at.values() if at > now]
        self._look_at = min(times + [now + _AGAIN_S] * bool(own or self._stored), default=None)
        reported = (list(self._list_reports(self._stored)), self._room.is_full)
        self.changed |= reported != self._reported
        self._reported = reported
        return out

    def _take_if_due(
        self, dataset: api.Dataset, now: float, now_ns: int
    ) -> list[effects.TakeSnapshot]:
        key, duty = dataset.id, self._duties[dataset.id]
        if key not in self._due_at:
            last = (self._stored or {}).get(key, ())[-1:]
            since_ns = max([dataset.generation.created_at_ns, *(one.taken_at_ns for one in last)])
            self._due_at[key] = now + _PERIOD_S - max(0, now_ns - since_ns) / NS_PER_SECOND
        if key in self._taking:
            return []
        asked, snapshot = duty.release_snapshot, api.VolumeBackup(dataset_id=key)
        if self._has(key, asked.id):
            self._last_release_id[key] = asked.id
        if is_awaited(asked) and self._find_result(duty) is None:
            if self._room.is_full or self._last_release_id.get(key) == asked.id:
                self._note_failure(key, asked.id, _NO_ROOM)
                return []
            snapshot.id, snapshot.before_release = asked.id, asked.release
            snapshot.release = asked.release - 1
            source_id = asked.replaced_generation_id or dataset.generation.id
            take = effects.TakeSnapshot(snapshot, source_id)
        # Hourly ones take turns, so that a release never waits behind many.
        elif now >= self._due_at[key] and not (self._taking or self._room.is_full):
            digest = hashlib.sha256(f"{dataset.generation.id} {now_ns}".encode()).hexdigest()
            snapshot.id, snapshot.release = digest[:SNAPSHOT_ID_LENGTH], duty.release
            last_id = self._last_taken_id.get(key, "")
            take = effects.TakeSnapshot(snapshot, dataset.generation.id, last_id)
        else:
            return []
        self._taking[key] = take
        return [take]

    def _find_result(self, duty: api.SnapshotDuty) -> api.SnapshotReport | None:
        """Return what the node knows of the release's snapshot, or None if it has yet to try."""
        key, asked = duty.dataset_id, duty.release_snapshot
        report = api.SnapshotReport(dataset_id=key, release_snapshot_id=asked.id)
        failed = self._failed.get(key)
        if failed is not None and failed.release_snapshot_id == asked.id:
            return failed
        report.has_release_snapshot = self._has(key, asked.id)
        return report if report.has_release_snapshot or not is_awaited(asked) else None

    def _delete_if_due(
        self, stored: Mapping[str, Sequence[api.VolumeBackup]], now: float, now_ns: int
    ) -> list[effects.DeleteSnapshots]:
        must_pause = self._room.is_running_out(now) and not self._is_pausing
        if (self._deleting_count and not must_pause) or self._retries.is_paused(_DELETION):
            return []
        giving_way = self._choose_giving_way(stored, now)
        obsolete_ids = [key for key in stored if key in self._obsolete_ids]
        keys = obsolete_ids or stored
        unneeded = (one for key in keys for one in self._list_unneeded(key, stored[key], now_ns))
        chosen = giving_way or [one for one in unneeded if one.id not in self._cloned_ids]
        if not chosen and not (must_pause and self._deleting_count):
            return []
        self._deleting_count += 1
        self._is_pausing |= must_pause
        pooled = (row for row in self._active.values() if row.generation.is_in_pool and must_pause)
        paused = tuple(name for row in pooled for name in list_created(row))
        frees_space = bool(giving_way) or must_pause
        are_obsolete = bool(obsolete_ids) and not giving_way
        return [effects.DeleteSnapshots(chosen, frees_space, paused, are_obsolete)]

    def _choose_giving_way(
        self, stored: Mapping[str, Sequence[api.VolumeBackup]], now: float
    ) -> list[api.VolumeBackup]:
        ordered = list_giving_way(stored, self._duties) if self._room.is_short(now) else []
        if ordered and self._room.is_critical(now):
            # A running deletion may still free enough to spare those that a rollback needs.
            most = Worth.NEWEST if self._deleting_count else max(ordered[0][0], Worth.NEWEST)
            return [one for worth, one in ordered if worth <= most]
        batch = [one for worth, one in ordered if worth is Worth.ORDINARY][: self._batch_size]
        self._batch_size = 2 * len(batch) or 1
        return batch

    def _list_unneeded(
        self, key: str, snapshots: Sequence[api.VolumeBackup], now_ns: int
    ) -> Sequence[api.VolumeBackup]:
        if key in self._obsolete_ids:
            return snapshots
        # Without its duty, the node doesn't know which ones a rollback needs.
        if (duty := self._duties.get(key)) is None:
            return ()
        asked = duty.release_snapshot
        is_late = asked.state == api.SNAPSHOT_STATE_FAILED
        late = [one for one in snapshots if one.id == asked.id and is_late]
        return late or list_expired(snapshots, duty, now_ns)

    def _list_reports(self, stored_ids: Collection[str]) -> Iterator[api.SnapshotReport]:
        for key in sorted({*stored_ids, *self._duties}):
            duty = self._duties.get(key, api.SnapshotDuty())
            if duty.release_snapshot.id and (result := self._find_result(duty)) is not None:
                yield result
            elif key in stored_ids:
                yield api.SnapshotReport(dataset_id=key)

    def add_to_report(self, report: api.DataReport) -> None:
        report.snapshots.extend(self._reported[0])
        report.lacks_snapshot_room = self._reported[1]
