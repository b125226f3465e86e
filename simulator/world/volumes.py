"""The volumes on a simulated machine's disk. They outlive its containers and its node."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field

from simulator.violation import Violation
from swarm import api
from swarm.worker.core.events import StoredGeneration

RETIRED = "a retired generation is never used again"
# A pool has this room unless a fault fills it. Each snapshot takes the same share of it.
POOL_BYTES, SNAPSHOT_BYTES = 50 << 30, 400 << 20
# A step yields the seconds that its next part takes.
Work = Generator[float, None, None]


class StepFailed(Exception):  # noqa: N818
    pass


@dataclass(slots=True, eq=False)
class Volume:
    """A task with write access adds a row at its start and at its end."""

    name: str
    rows: set[str] = field(default_factory=set[str])
    # True for a copy that is unfinished, or that was made while a task wrote to the original.
    is_torn: bool = False
    # A container outside the cluster writes to the volume until this time.
    outside_writer_until: float = 0.0
    # The image whose files were last copied into the volume.
    files_image: str = ""

    def copy_as(self, name: str, *, is_torn: bool = False) -> Volume:
        return Volume(name, {*self.rows}, self.is_torn or is_torn)


@dataclass(slots=True)
class Copy:
    """A snapshot that a standby has received. `taken_at` is the true time of `taken_at_ns`."""

    record: api.StandbyCopy
    taken_at: float = 0.0
    volumes: dict[str, Volume] = field(default_factory=dict[str, Volume])
    is_synced: bool = False
    # Only a scrub finds a bad block, and only a whole new copy gets rid of it.
    has_bad_block: bool = False
    is_whole: bool = False
    dataset: api.Dataset | None = None


@dataclass(frozen=True, slots=True)
class KeptSnapshot:
    """A snapshot with its record. `taken_at` is the true time of `taken_at_ns`."""

    record: api.VolumeBackup
    volumes: Mapping[str, Volume]
    taken_on: str
    # It is empty on a node that has received the snapshot.
    generation_id: str
    taken_at: float

    def matches(self, volumes: Mapping[str, Volume]) -> bool:
        return self.volumes.keys() == volumes.keys() and all(
            self.volumes[name].rows == volume.rows for name, volume in volumes.items()
        )


@dataclass(slots=True)
class Folder:
    """A generation. Without a manifest, it is a transfer's unfinished work."""

    volumes: dict[str, Volume] = field(default_factory=dict[str, Volume])
    manifest: api.Dataset | None = None
    is_complete: bool = False
    # A transfer's folder records the steps that must not be repeated.
    done_step_ids: set[str] = field(default_factory=set[str])
    # The copy that a takeover has made the generation from.
    source: Copy | None = None

    @property
    def is_retired(self) -> bool:
        return self.manifest is not None and self.manifest.generation.is_retired


@dataclass(slots=True, eq=False)
class VolumeStore:
    # Maps a generation's id to its folder.
    folders: dict[str, Folder] = field(default_factory=dict[str, Folder])
    # The runtime's own volumes by name, such as those that Docker Compose has left.
    outside: dict[str, Volume] = field(default_factory=dict[str, Volume])
    has_pool: bool = False
    # Maps a dataset's id to its latest recorded copy.
    copies: dict[str, Copy] = field(default_factory=dict[str, Copy])
    full_volume_by_generation_id: dict[str, str] = field(default_factory=dict[str, str])
    # Maps an id to its snapshot.
    snapshots: dict[str, KeptSnapshot] = field(default_factory=dict[str, KeptSnapshot])
    # The machine has deleted these snapshots, has refused them, or was away for their streams.
    missed_snapshot_ids: set[str] = field(default_factory=set[str])
    # The pool would have this room without its snapshots.
    unused_bytes: int = POOL_BYTES

    @property
    def pool_room_bytes(self) -> int:
        return max(0, self.unused_bytes - SNAPSHOT_BYTES * len(self.snapshots))

    def list_snapshots(self, dataset_id: str = "") -> list[KeptSnapshot]:
        """Return a dataset's snapshots, or all of them, oldest first."""
        own = (one for one in self.snapshots.values() if dataset_id in ("", one.record.dataset_id))
        return sorted(own, key=lambda one: (one.record.taken_at_ns, one.record.id))

    def begin_folder(self, next_id: str) -> Folder:
        """Return the folder that a step writes the next generation to."""
        folder = self.folders.setdefault(next_id, Folder())
        if folder.manifest is not None:
            raise Violation("no step writes to a generation in force", f"one does to {next_id}")
        return folder

    def cut_power(self) -> None:
        for copy in self.copies.values():
            for volume in copy.volumes.values():
                volume.is_torn |= not copy.is_synced

    def volumes_of(self, generation_id: str) -> dict[str, Volume]:
        """Return a generation's volumes by name, or the runtime's own for the id ""."""
        return self.folders.get(generation_id, Folder()).volumes if generation_id else self.outside

    def list_volumes(self) -> Iterator[Volume]:
        """Yield all volumes except those of unfinished work."""
        yield from self.outside.values()
        for folder in self.folders.values():
            yield from folder.volumes.values() if folder.manifest is not None else ()

    def list_generations(self) -> dict[str, StoredGeneration]:
        return {
            key: StoredGeneration(folder.manifest, frozenset(folder.volumes), folder.is_complete)
            for key, folder in self.folders.items()
        }

    def write_manifest(self, manifest: api.Dataset) -> None:
        folder = self.folders.setdefault(manifest.generation.id, Folder())
        if folder.is_retired and not manifest.generation.is_retired:
            raise Violation(RETIRED, f"{manifest.hostname} activates {manifest.generation.id}")
        folder.manifest = manifest

    def complete_generation(self, generation: api.Generation) -> list[Volume]:
        """Take over the volumes of older generations once, and return them."""
        folder, taken = self.folders[generation.id], list[Volume]()
        for name, older_id in () if folder.is_complete else sorted(generation.takes.items()):
            if volume := self.volumes_of(older_id).pop(name, None):
                folder.volumes[name] = volume
                taken.append(volume)
        folder.is_complete = True
        return taken
