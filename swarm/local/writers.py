"""Background clients that write during the failover demo and record each success."""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass

from swarm import api
from swarm.client import Client, SwarmError

# The interval between a client's writes. If a write takes longer than this, the next one starts
# immediately.
_INTERVAL_S = 0.2


@dataclass(frozen=True, slots=True)
class Write:
    """A service creation that the cluster acknowledged. Times come from `time.monotonic`."""

    name: str
    began: float
    acknowledged: float


class Writers:
    """Threads that keep creating services between `start` and `stop`."""

    def __init__(self, client: Client, prefix: str, image: str, count: int = 2) -> None:
        self._prefix = prefix
        self._image = image
        self._writes: list[Write] = []
        self._changed = threading.Condition()
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._write_loop, args=(client.clone(), number), daemon=True)
            for number in range(count)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> list[Write]:
        """Stop the threads and return all acknowledged writes."""
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        return list(self._writes)

    def first_after(self, moment: float, timeout_s: float) -> Write | None:
        """Wait for the first acknowledged write that began after `moment`.

        Return None on timeout.
        """

        def found() -> Write | None:
            later = [write for write in self._writes if write.began >= moment]
            return min(later, key=lambda write: write.acknowledged, default=None)

        with self._changed:
            self._changed.wait_for(lambda: found() is not None, timeout_s)
            return found()

    def _write_loop(self, client: Client, number: int) -> None:
        count = 0
        with client:
            while not self._stopping.is_set():
                count += 1
                name = f"{self._prefix}-{number}-{count}"
                began = time.monotonic()
                try:
                    client.services.create(self._make_spec(name))
                except SwarmError:
                    continue  # The cluster is allowed to lose an unacknowledged write.
                ended = time.monotonic()
                with self._changed:
                    self._writes.append(Write(name, began, ended))
                    self._changed.notify_all()
                self._stopping.wait(began + _INTERVAL_S - ended)

    def _make_spec(self, name: str) -> api.ServiceSpec:
        spec = api.ServiceSpec(annotations=api.Annotations(name=name))
        spec.task.container.image = self._image
        spec.replicated.replicas = 0
        return spec


def find_lost(client: Client, writes: list[Write]) -> list[str]:
    """Return the names of services that are missing although their creation was acknowledged."""
    services = client.services.list()
    known = {view.service.name for view in services}
    return [write.name for write in writes if write.name not in known]


def remove_all(client: Client, prefix: str) -> None:
    services = client.services.list()
    for view in services:
        if view.service.name.startswith(f"{prefix}-"):
            client.services.remove(view.service.id)
