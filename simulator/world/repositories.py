"""The repositories in the backup targets. They outlive the cluster, and its copies share them."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from simulator.violation import Violation
from simulator.world.containers import Volume
from swarm import api


@dataclass(slots=True)
class Snapshot:
    backup: api.VolumeBackup
    volume_by_name: dict[str, Volume]
    # The true times between which the tasks were paused.
    paused_at: float = 0.0
    resumed_at: float = 0.0


@dataclass(slots=True)
class Repositories:
    # Maps a target's name and a repository's name to the snapshots, oldest first.
    _listed: dict[tuple[str, str], list[Snapshot]] = field(
        default_factory=lambda: defaultdict(list)
    )
    # Every snapshot that was ever uploaded, even if it has expired.
    history: list[Snapshot] = field(default_factory=list[Snapshot])

    def list_snapshots(self, target_name: str, name: str) -> list[Snapshot]:
        return self._listed[target_name, name]

    def list_all(self) -> list[Snapshot]:
        return [one for listed in self._listed.values() for one in listed]

    def find(self, repository: api.Repository, backup_id: str) -> Snapshot | None:
        listed = self.list_snapshots(repository.target_name, repository.name)
        return next((one for one in listed if one.backup.id == backup_id), None)

    def upload(self, step: api.BackUpStep, snapshot: Snapshot) -> None:
        """Add a snapshot, and expire older ones as the rule `last` would."""
        self.history.append(snapshot)
        backup = snapshot.backup
        backup.id = f"b{len(self.history)}."
        listed = self.list_snapshots(step.repository.target_name, step.repository.name)
        listed.append(snapshot)
        same = [
            one
            for one in listed
            if one.backup.series == backup.series
            and one.backup.HasField("part") == bool(step.part.set_id)
        ]
        for old in same[: -step.keep["last"]] if step.keep.get("last") else ():
            if not step.whole_set_id or old.backup.part.set_id != step.whole_set_id:
                listed.remove(old)
        if self.is_whole(backup.part.set_id):
            self._check_instant(backup.part.set_id)

    def is_whole(self, set_id: str) -> bool:
        """Return True if all parts of the set were uploaded, and claim the common instant."""
        parts = [one.backup.part for one in self._list_together(set_id)]
        return bool(parts) and len({part.number for part in parts}) == parts[0].count

    def _list_together(self, set_id: str) -> list[Snapshot]:
        parts = (one for one in self.history if one.backup.part.is_together)
        return [one for one in parts if one.backup.part.set_id == set_id]

    def _check_instant(self, set_id: str) -> None:
        parts = self._list_together(set_id)
        first = min(parts, key=lambda one: one.resumed_at)
        last = max(parts, key=lambda one: one.paused_at)
        if first.backup.part.count > 1 and first.resumed_at < last.paused_at:
            raise Violation(
                "a whole backup shows one instant",
                f"{first.backup.hostname} resumed before {last.backup.hostname} paused",
            )
