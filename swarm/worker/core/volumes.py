"""The volumes on this node's disk: what managers are told of them, and which are to be deleted."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm import api
from swarm.worker.core import effects as do
from swarm.worker.core import events as ev
from swarm.worker.core.journal import Journal

# Volumes may come and go by hand, so the disk is looked at now and then: less often if a look takes
# long, as with thousands of volumes.
SCAN_S = 5.0
SCAN_MAX_S = 60.0
SCAN_SHARE = 0.005  # of an agent's time

# A kind of rows in the agent's database: managers say only once that a service was removed.
REMOVED_SERVICE = "removed_service"


class Volumes:
    """One look at the disk is under way at a time. `changed` is for the caller to reset."""

    def __init__(self, journal: Journal) -> None:
        self.changed = False
        self._journal = journal
        self._known: dict[str, api.NodeVolume] = {}
        # Made since the look under way began, which may have missed them.
        self._made_meanwhile: dict[str, api.NodeVolume] = {}
        # In the order of their removal. Some of their anonymous volumes may still be there.
        self._removed_services: dict[str, None] = {}
        self._scan_began: float | None = None
        self._scan_at: float | None = None

    @property
    def known(self) -> list[api.NodeVolume]:
        """By name."""
        return [self._known[name] for name in sorted(self._known)]

    def next_wakeup(self) -> float | None:
        return self._scan_at if self._scan_began is None else None

    def services_removed(self, service_ids: Sequence[str], now: float) -> None:
        """Delete the anonymous volumes of these services once no container has them."""
        for service_id in service_ids:
            self._removed_services[service_id] = None
            self._journal.put(REMOVED_SERVICE, service_id, b"")
            self._scan_at = now

    def handle(self, event: ev.Event, now: float) -> list[do.Effect]:
        """Learn from any event of the agent, and return the look that is due, if one is."""
        out: list[do.Effect] = []
        match event:
            case ev.Loaded(description=description, rows=rows):
                self._known = {volume.name: volume for volume in description.volumes}
                removed = [row.key for row in rows if row.kind == REMOVED_SERVICE]
                self._removed_services = dict.fromkeys(removed)
                self._scan_at = now if removed else now + SCAN_S
            case ev.Prepared(volumes=volumes):
                made = {volume.name: volume for volume in volumes}
                self._made_meanwhile |= made
                self._set_known(self._known | made)
            case ev.Removed() if self._removed_services:
                self._scan_at = now
            case ev.VolumesRemoved():
                self._scan_at = now
            case ev.VolumesListed(volumes=volumes):
                self._on_listed(volumes)
                self._end_scan(now, (now - (self._scan_began or now)) / SCAN_SHARE)
            case ev.VolumesListFailed(error=error):
                out.append(do.Warn(f"The runtime can't list its volumes: {error}"))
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

    def _start_scan(self, now: float) -> do.ListVolumes:
        self._scan_began, self._scan_at = now, None
        self._made_meanwhile = {}
        removed = self._removed_services
        return do.ListVolumes([v.name for v in self.known if v.service_id in removed])

    def _end_scan(self, now: float, pause_s: float) -> None:
        if self._scan_at is None:
            self._scan_at = now + min(max(SCAN_S, pause_s), SCAN_MAX_S)
        self._scan_began = None
