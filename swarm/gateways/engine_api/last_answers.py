"""Lets a proxy finish its refresh if the managers stop answering in the middle of it.

Traefik keeps its routes if it can't list the services. But if a later request for a service's tasks
or their nodes fails, it drops that service's routes until a whole refresh succeeds.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from swarm.client import AmbiguousError, NotFoundError, SwarmError
from swarm.model.docker.json_values import Json

# Nobody asks for a removed service again, so the oldest answers must make room.
ANSWERS_MAX = 5_000


class LastAnswers:
    """The last objects that the managers have returned for each service or node."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._objects_by_key: dict[str, list[Json]] = {}

    def ask(self, key: str, ask_managers: Callable[[], list[Json]]) -> list[Json]:
        """Return the managers' answer, or their last one for this key if they give none."""
        try:
            objects = ask_managers()
        except (NotFoundError, AmbiguousError):
            self._keep(key, [])
            raise
        except SwarmError:
            if last := self._objects_by_key.get(key):
                return last
            raise
        self._keep(key, objects)
        return objects

    def _keep(self, key: str, objects: list[Json]) -> None:
        with self._lock:
            self._objects_by_key.pop(key, None)
            if objects:
                self._objects_by_key[key] = objects
            if len(self._objects_by_key) > ANSWERS_MAX:
                del self._objects_by_key[next(iter(self._objects_by_key))]
