"""Remembers the services that clients have just read, so that their update needs no second read.

An update names the version that its client has read, and the managers refuse it if the spec has
changed since. So a remembered service of that version is as good as a new reading.
"""

from __future__ import annotations

import threading
from collections import OrderedDict

from swarm import api

_BYTES_MAX = 4 << 20


class ShownServices:
    """Holds the last version of each service, up to a total size. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # A message would keep the whole answer in memory that it is a part of.
        self._data_by_id = OrderedDict[str, bytes]()
        self._size_bytes = 0

    def record_service(self, view: api.ServiceView) -> None:
        data = view.SerializeToString()
        with self._lock:
            self._size_bytes += len(data) - len(self._data_by_id.pop(view.service.id, b""))
            self._data_by_id[view.service.id] = data
            while self._size_bytes > _BYTES_MAX:
                self._size_bytes -= len(self._data_by_id.popitem(last=False)[1])

    def find_service(self, service_id: str, version: int) -> api.ServiceView | None:
        """Return the service if it was shown with exactly this version."""
        with self._lock:
            view = api.ServiceView.FromString(self._data_by_id.get(service_id, b""))
        # The managers don't check the version 0.
        return view if version and view.service.meta.version == version else None
