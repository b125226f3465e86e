"""Decide which generations this node activates, retires and deletes (docs/design/data.md)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping

from swarm import api
from swarm.model.limits import DATA_REPORT_BYTES_MAX
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.core.retries import Retries
from swarm.worker.core.tasks.task import TaskStateMachine

_RETIRED = (
    "its volumes were replaced or moved to another node. Wait for that node, or choose data with "
    "`swarmctl volume generation ls`"
)
# A list's entry has a tag and a length before it.
_ENTRY_OVERHEAD_BYTES = 8
_LISTING = ""

_Change = effects.StoreManifest | effects.DeleteGeneration


class Generations:
    """Makes the generations on the disk follow the managers' assignments.

    Each generation has at most one change in flight. The disk is listed again after every change.
    """

    def __init__(self, node_id: str, retries: Retries) -> None:
        # This is None until the disk has been compared with assignments.
        self.report: api.DataReport | None = None
        # These map a generation's id to its dataset. Tasks may use only the active ones.
        self.in_force: dict[str, api.Dataset] = {}
        self.active: dict[str, api.Dataset] = {}
        # Maps a generation's id to the reason why it doesn't become active.
        self.obstacles: dict[str, str] = {}
        self._node_id = node_id
        self._retries = retries
        self._assigned: api.DataAssignments | None = None
        self._incarnation = 0
        self._saving: api.DataAssignments | None = None
        self._saved: api.DataAssignments | None = None
        self._stored: Mapping[str, events.StoredGeneration] = {}
        self._changing_ids: set[str] = set()
        self._error_by_id: dict[str, str] = {}
        self._needs_listing = False
        self._is_listing = False
        # True if nothing is left to decide before the next assignments or listing.
        self._is_settled = False

    @property
    def is_saved(self) -> bool:
        """True if the version of the latest assignments is on disk.

        Before that, a lagging manager could send older assignments to the next agent.
        """
        return self._assigned is not None and self._saved is self._assigned

    @property
    def pending(self) -> dict[str, str]:
        """The value of `NodeProgressResponse.pending_generations`."""
        working_ids = self._assigned.working_ids if self._assigned else ()
        keys = (key for key in (*working_ids, *self.in_force) if key not in self.active)
        return {key: self.obstacles.get(key, "") for key in keys}

    def next_wakeup(self) -> float | None:
        return self._retries.next_wakeup()

    def assign(self, assigned: api.DataAssignments | None, incarnation: int) -> None:
        """Replace the assignments. With None, every generation stays as it is."""
        self._assigned, self._incarnation = assigned, incarnation
        self.in_force = {row.generation.id: row for row in assigned.datasets} if assigned else {}
        self._refresh()

    def _refresh(self) -> None:
        self.active = {key: row for key, row in self.in_force.items() if self._is_active(row)}
        retired = {key: _RETIRED for key in self.in_force if self._is_retired(key)}
        self.obstacles = self._error_by_id | retired
        self._is_settled = False

    def begin_save(self) -> None:
        self._saving = self._assigned

    def handle(self, event: events.Event, now: float) -> list[effects.Effect]:
        self._retries.end_pauses(now)
        match event:
            case events.Loaded(generations=found):
                self._stored = found
            case events.Saved():
                self._saved = self._saving
            case events.GenerationsListed(found):
                self._stored, self._is_listing = found, False
                self._refresh()
                self._retries.note_success(_LISTING)
            case events.GenerationsListFailed(error):
                self._is_listing, self._needs_listing = False, True
                self._retries.note_failure(_LISTING, now)
                return [effects.Warn(f"The node can't list its volumes: {error}")]
            case events.GenerationChanged(generation_id, error):
                return self._end_change(generation_id, error, now)
            case events.StepEnded() | events.VolumesRemoved():
                self._needs_listing, self._is_settled = True, False
            case _:
                pass
        return []

    def _end_change(self, generation_id: str, error: str, now: float) -> list[effects.Effect]:
        self._changing_ids.remove(generation_id)
        self._needs_listing = True
        if not error:
            self._error_by_id.pop(generation_id, None)
            self._retries.note_success(generation_id)
            return []
        self._error_by_id[generation_id] = f"its volumes can't be put in place: {error}"
        self._retries.note_failure(generation_id, now)
        return [effects.Warn(f"Generation {generation_id}: {error.rstrip('.')}. Trying again.")]

    def reconcile(
        self, machines: Collection[TaskStateMachine], busy_ids: Collection[str]
    ) -> list[effects.Effect]:
        """Return the changes that may begin now. Running steps use the folders `busy_ids`."""
        if self._is_settled or self._is_listing or self._retries.is_paused(_LISTING):
            return []
        if self._needs_listing:
            self._needs_listing, self._is_listing = False, True
            return [effects.ListGenerations()]
        wanted = list(self._find_changes())
        out: list[effects.Effect] = []
        for change in wanted:
            key = change.generation_id
            is_busy = key in self._changing_ids or self._retries.is_paused(key)
            if not is_busy and self._may_begin(change, machines, busy_ids):
                self._changing_ids.add(key)
                out.append(change)
        if self.is_saved and not self._changing_ids:
            self.report = self._build_report()
            self._is_settled = not wanted
        return out

    def is_removable(
        self, key: str, machines: Iterable[TaskStateMachine], busy_ids: Collection[str]
    ) -> bool:
        if self._assigned is None or key in (*self.in_force, *self._assigned.working_ids):
            return False
        return self._may_begin(effects.DeleteGeneration(key), machines, busy_ids)

    def _find_changes(self) -> Iterator[_Change]:
        assigned = self._assigned if self.is_saved else None
        for key in sorted({*self._stored, *(self.in_force if assigned else ())}):
            stored = self._get_stored(key)
            manifest, row = stored.manifest, self.in_force.get(key)
            if assigned and row is not None and row != manifest and not self._is_retired(key):
                yield effects.StoreManifest(row)
            elif manifest is not None and not stored.is_complete:
                yield effects.StoreManifest(manifest)  # A crash has interrupted the activation.
            elif assigned is None or row is not None:
                continue
            elif self._is_unneeded(key, stored, assigned):
                yield effects.DeleteGeneration(key)
            elif manifest is not None and self._is_withdrawn(manifest):
                retired = copy_with(manifest)
                retired.generation.is_retired = True
                yield effects.StoreManifest(retired)

    def _is_unneeded(
        self, key: str, stored: events.StoredGeneration, assigned: api.DataAssignments
    ) -> bool:
        if stored.manifest is None:
            return key not in assigned.working_ids
        return key in assigned.obsolete_ids or (self._is_retired(key) and not stored.volumes)

    def _is_withdrawn(self, manifest: api.Dataset) -> bool:
        """Return True if the managers know the generation, so that its absence means something."""
        is_known = _owner_of(manifest) == (self._node_id, self._incarnation)
        return is_known and not manifest.generation.is_retired

    def _may_begin(
        self, change: _Change, machines: Iterable[TaskStateMachine], busy_ids: Collection[str]
    ) -> bool:
        """Return False if the change would move or delete folders that are in use."""
        key = change.generation_id
        if isinstance(change, effects.DeleteGeneration):
            # A generation that isn't complete yet may still move folders into or out of this one.
            rows = [one.manifest for one in self._stored.values() if not one.is_complete]
            rows += [row for row in self.in_force.values() if not self._is_active(row)]
            if (manifest := self._get_stored(key).manifest) is None:
                return key not in busy_ids and not (any(rows) and self._changing_ids)
            if any(row and (row.id == manifest.id or key in _list_sources(row)) for row in rows):
                return False
            touched = {key}
        elif self._get_stored(key).is_complete:
            return True
        else:
            touched = _list_sources(change.manifest)
            sources = (self._stored[one] for one in touched if one in self._stored)
            if key in busy_ids or any(one.manifest and not one.is_complete for one in sources):
                return False
        return touched.isdisjoint([*busy_ids, *self._changing_ids]) and not any(
            machine.needs_machine and machine.may_use(touched) for machine in machines
        )

    def _get_stored(self, key: str) -> events.StoredGeneration:
        return self._stored.get(key, events.StoredGeneration())

    def _is_retired(self, key: str) -> bool:
        manifest = self._get_stored(key).manifest
        return manifest is not None and manifest.generation.is_retired

    def _is_active(self, row: api.Dataset) -> bool:
        key = row.generation.id
        manifest, _, is_complete = self._get_stored(key)
        if manifest is None or manifest.generation.is_retired:
            return False
        return is_complete and _owner_of(manifest) == _owner_of(row)

    def _build_report(self) -> api.DataReport:
        rows: list[api.Dataset] = []
        for key, (manifest, names, is_complete) in sorted(self._stored.items()):
            if manifest is not None and manifest.generation.is_retired:
                rows.append(row := copy_with(manifest))
                del row.volumes[:]
                row.volumes.extend(one for one in manifest.volumes if one.name in names)
            elif manifest is not None and key not in self.in_force:
                rows.append(row := copy_with(manifest))
                # The managers may have died before they heard that a task had created a volume.
                for volume in row.volumes:
                    volume.created |= is_complete and volume.name in names
        rows.sort(key=lambda row: (row.generation.is_retired, -row.generation.created_at_ns))
        report = api.DataReport(incarnation=self._incarnation)
        report.pooled_ids.extend(k for k, row in self.in_force.items() if row.generation.is_in_pool)
        room_bytes = DATA_REPORT_BYTES_MAX - report.ByteSize()
        for row in rows:
            if (size_bytes := row.ByteSize() + _ENTRY_OVERHEAD_BYTES) <= room_bytes:
                room_bytes -= size_bytes
                report.generations.append(row)
        return report


def list_ancestor_ids(generation: api.Generation) -> list[str]:
    """Return the ids of the generations that this one descends from, newest first."""
    ids = (ancestor.partition(".")[0] for ancestor in reversed(generation.ancestors))
    return [key for key in dict.fromkeys(ids) if key != generation.id]


def _list_sources(row: api.Dataset) -> set[str]:
    """Return the older generations whose folders the completion of this one may change."""
    generation = row.generation
    return {*generation.takes.values(), *list_ancestor_ids(generation)} - {generation.id}


def _owner_of(row: api.Dataset) -> tuple[str, int]:
    """Return the node and the cluster's incarnation for which the row is in force."""
    return row.node_id, row.generation.incarnation
