"""Track the volumes on this node's disk."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.worker.core import effects, events

# Users can create and delete volumes by hand, so the agent scans the disk periodically. It scans
# less often if a scan is slow, as it is with thousands of volumes.
SCAN_S = 5.0
SCAN_MAX_S = 60.0
SCAN_SHARE = 0.005  # Volume scans should take about this fraction of the agent's time.


class Volumes:
    """The volumes on this node's disk, refreshed by one scan at a time.

    `changed` becomes True when the list changes, and the caller resets it.
    """

    def __init__(self) -> None:
        self.changed = False
        self._known: dict[str, api.NodeVolume] = {}
        # Volumes created during the current scan, which the scan may have missed.
        self._made_meanwhile: dict[str, api.NodeVolume] = {}
        self._scan_began: float | None = None
        self._scan_at: float | None = None

    @property
    def known(self) -> list[api.NodeVolume]:
        """The node's volumes, sorted by name."""
        return [self._known[name] for name in sorted(self._known)]

    def next_wakeup(self) -> float | None:
        return self._scan_at if self._scan_began is None else None

    def handle(self, event: events.Event, now: float) -> list[effects.Effect]:
        """Update the volume list from an agent event, and start a scan if one is due."""
        out: list[effects.Effect] = []
        match event:
            case events.Loaded(description=description):
                self._known = {volume.name: volume for volume in description.volumes}
                self._scan_at = now + SCAN_S
            case events.Prepared(volumes=volumes):
                made = {volume.name: volume for volume in volumes}
                self._made_meanwhile |= made
                self._set_known(self._known | made)
            case events.VolumesRemoved():
                self._scan_at = now
            case events.VolumesListed(volumes=volumes):
                self._on_listed(volumes)
                self._end_scan(now, (now - (self._scan_began or now)) / SCAN_SHARE)
            case events.VolumesListFailed(error=error):
                out.append(effects.Warn(f"The runtime can't list its volumes: {error}"))
                self._end_scan(now, SCAN_S)
            case _:
                pass
        if self._scan_began is None and self._scan_at is not None and now >= self._scan_at:
            out.append(self._start_scan(now))
        return out

    def _set_known(self, volumes: dict[str, api.NodeVolume]) -> None:
        self.changed = self.changed or volumes != self._known
        self._known = volumes

    def _on_listed(self, found: Iterable[api.NodeVolume]) -> None:
        self._set_known({volume.name: volume for volume in found} | self._made_meanwhile)

    def _start_scan(self, now: float) -> effects.ListVolumes:
        self._scan_began, self._scan_at = now, None
        self._made_meanwhile = {}
        return effects.ListVolumes()

    def _end_scan(self, now: float, pause_s: float) -> None:
        if self._scan_at is None:
            self._scan_at = now + min(max(SCAN_S, pause_s), SCAN_MAX_S)
        self._scan_began = None
