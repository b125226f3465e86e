"""Decide if a task may use its volumes, and track those that are outside the cluster."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.model.quoting import quote_word
from swarm.model.volumes import describe_volume, short_volume_name
from swarm.worker.core import effects, events
from swarm.worker.runtime.driver import RuntimeRefused, RunVolume

# Users can create and delete volumes by hand, so the agent scans the disk periodically. It scans
# less often if a scan is slow, as it is with thousands of volumes.
SCAN_S = 5.0
SCAN_MAX_S = 60.0
SCAN_SHARE = 0.005  # Volume scans should take about this fraction of the agent's time.
_NAMES_MAX = 1_000  # More names might not fit into the node's description.


@dataclass(slots=True)
class UsableData:
    """The generations on which tasks may be prepared and started. All tasks share this object."""

    dataset_by_generation: Mapping[str, api.Dataset] = field(default_factory=dict[str, api.Dataset])
    # Says why a generation isn't usable, unless it will be in a moment.
    obstacle_by_generation: Mapping[str, str] = field(default_factory=dict[str, str])
    # The router must be able to silence the tasks of these generations.
    leased_ids: Collection[str] = frozenset()

    def find_obstacle(self, task: api.Task, *, is_routed: bool) -> str | None:
        """Return None if the task may use its volumes, and else a reason, which may be empty."""
        for key in filter(None, (volume.generation_id for volume in task.volumes)):
            if key not in self.dataset_by_generation:
                return self.obstacle_by_generation.get(key, "")
            if key in self.leased_ids and not is_routed:
                return ""  # The managers are about to remove the standby.
        return None

    def list_proved(self, revision_id: str) -> set[str]:
        """Return the ids of the generations whose data a service's revision has worked with."""
        datasets = self.dataset_by_generation.items()
        return {key for key, row in datasets if revision_id in row.generation.proved_revision_ids}

    def describe_volume(self, volume: api.TaskVolume) -> RunVolume:
        dataset = self.dataset_by_generation.get(volume.generation_id, api.Dataset())
        row = next((one for one in dataset.volumes if one.name == volume.name), api.DatasetVolume())
        return RunVolume(
            volume.name,
            volume.target,
            volume.generation_id,
            row.device,
            row.created,
            dataset.owner.name,
        )


def check_missing(volume: RunVolume, outside: Collection[str], node_id: str) -> None:
    """Raise RuntimeRefused if a volume that has no folder must not be created empty."""
    name = short_volume_name(volume.name)
    if volume.must_exist:
        raise RuntimeRefused(
            f"The {describe_volume(name)} had data on this node, but is missing. Restore it with "
            f"`swarmctl backup restore {volume.owner}`, or start empty with "
            f"`swarmctl volume abandon {quote_word(name)}`.",
            "mounts",
        )
    if volume.name in outside:
        raise RuntimeRefused(
            f"This node has a volume {name} with files that isn't part of the cluster. Copy it in "
            f"with `swarmctl volume create --from {node_id}:{name} {name}`, or use another name.",
            "mounts",
        )


class OutsideVolumes:
    """The names of the runtime's own volumes that have files, refreshed by one scan at a time.

    `changed` becomes True when the list changes, and the caller resets it.
    """

    def __init__(self) -> None:
        self.changed = False
        self.names: Sequence[str] = []
        self._scan_began: float | None = None
        self._scan_at: float | None = None

    def next_wakeup(self) -> float | None:
        return self._scan_at if self._scan_began is None else None

    def handle(self, event: events.Event, now: float) -> list[effects.Effect]:
        """Update the names from an agent event, and start a scan if one is due."""
        out: list[effects.Effect] = []
        match event:
            case events.Loaded(description=description):
                self.names = sorted(description.outside_volumes)[:_NAMES_MAX]
                self._scan_at = now + SCAN_S
            case events.VolumesRemoved():
                self._scan_at = now
            case events.VolumesListed(names):
                known, self.names = self.names, sorted(names)[:_NAMES_MAX]
                self.changed |= known != self.names
                self._end_scan(now, (now - (self._scan_began or now)) / SCAN_SHARE)
            case events.VolumesListFailed(error=error):
                out.append(effects.Warn(f"The runtime can't list its volumes: {error}"))
                self._end_scan(now, SCAN_S)
            case _:
                pass
        if self._scan_began is None and self._scan_at is not None and now >= self._scan_at:
            self._scan_began, self._scan_at = now, None
            out.append(effects.ListVolumes())
        return out

    def _end_scan(self, now: float, pause_s: float) -> None:
        if self._scan_at is None:
            self._scan_at = now + min(max(SCAN_S, pause_s), SCAN_MAX_S)
        self._scan_began = None
