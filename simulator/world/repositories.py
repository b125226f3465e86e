"""The repositories in the backup targets. They outlive the cluster, and its copies share them."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from simulator.world.volumes import Volume
from swarm import api


@dataclass(slots=True)
class Snapshot:
    backup: api.VolumeBackup
    volume_by_name: dict[str, Volume]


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
        same = [one for one in listed if one.backup.series == backup.series]
        for old in same[: -step.keep["last"]] if step.keep.get("last") else ():
            listed.remove(old)
