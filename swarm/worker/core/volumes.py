"""Track this node's volumes, and delete anonymous volumes belonging to removed services."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.core.journal import Journal

# Users can create and delete volumes by hand, so the agent scans the disk periodically. It scans
# less often if a scan is slow, as it is with thousands of volumes.
SCAN_S = 5.0
SCAN_MAX_S = 60.0
SCAN_SHARE = 0.005  # Volume scans should take about this fraction of the agent's time.

# Managers report a removed service only once, so the agent records the removal on disk.
REMOVED_SERVICE = "removed_service"


class Volumes:
    """The volumes on this node's disk, refreshed by one scan at a time.

    `changed` becomes True when the list changes, and the caller resets it.
    """

    def __init__(self, journal: Journal) -> None:
        self.changed = False
        self._journal = journal
        self._known: dict[str, api.NodeVolume] = {}
        # Volumes created during the current scan, which the scan may have missed.
        self._made_meanwhile: dict[str, api.NodeVolume] = {}
        # The IDs of removed services that may still have anonymous volumes, oldest first.
        self._removed_services: dict[str, None] = {}
        self._scan_began: float | None = None
        self._scan_at: float | None = None

    @property
    def known(self) -> list[api.NodeVolume]:
        """The node's volumes, sorted by name."""
        return [self._known[name] for name in sorted(self._known)]

    def next_wakeup(self) -> float | None:
        return self._scan_at if self._scan_began is None else None

    def services_removed(self, service_ids: Sequence[str], now: float) -> None:
        """Delete the anonymous volumes of these services once no container uses them."""
        for service_id in service_ids:
            self._removed_services[service_id] = None
            self._journal.put(REMOVED_SERVICE, service_id, b"")
            self._scan_at = now

    def handle(self, event: events.Event, now: float) -> list[effects.Effect]:
        """Update the volume list from an agent event, and start a scan if one is due."""
        out: list[effects.Effect] = []
        match event:
            case events.Loaded(description=description, rows=rows):
                self._known = {volume.name: volume for volume in description.volumes}
                removed = [row.key for row in rows if row.kind == REMOVED_SERVICE]
                self._removed_services = dict.fromkeys(removed)
                self._scan_at = now if removed else now + SCAN_S
            case events.Prepared(volumes=volumes):
                made = {volume.name: volume for volume in volumes}
                self._made_meanwhile |= made
                self._set_known(self._known | made)
            case events.Removed() if self._removed_services:
                self._scan_at = now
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
        owners = {volume.service_id for volume in self._known.values()}
        for service_id in [key for key in self._removed_services if key not in owners]:
            del self._removed_services[service_id]
            self._journal.delete(REMOVED_SERVICE, service_id)

    def _start_scan(self, now: float) -> effects.ListVolumes:
        self._scan_began, self._scan_at = now, None
        self._made_meanwhile = {}
        removed = self._removed_services
        return effects.ListVolumes([v.name for v in self.known if v.service_id in removed])

    def _end_scan(self, now: float, pause_s: float) -> None:
        if self._scan_at is None:
            self._scan_at = now + min(max(SCAN_S, pause_s), SCAN_MAX_S)
        self._scan_began = None
