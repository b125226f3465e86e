"""Delivers store changes to watchers in order, and disconnects watchers that fall behind."""

import asyncio
from collections.abc import Sequence

from swarm.manager.core.effects import Changed
from swarm.manager.core.store import StoreChange

# Limit the unread changes per watcher to bound memory use. A watcher that falls further behind is
# disconnected and must list the objects again.
_BEHIND_MAX = 50_000


class Watch:
    def __init__(self) -> None:
        self._changes: asyncio.Queue[Sequence[StoreChange] | None] = asyncio.Queue()
        self.behind = 0

    async def next(self) -> Sequence[StoreChange] | None:
        """Wait for the next changes. Return None if the watch missed changes and has ended."""
        changes = await self._changes.get()
        self.behind -= len(changes or ())
        return changes

    def add_changes(self, changes: Sequence[StoreChange]) -> None:
        self.behind += len(changes)
        self._changes.put_nowait(changes)

    def cut_off(self) -> None:
        while not self._changes.empty():
            self._changes.get_nowait()
        self.behind = 0
        self._changes.put_nowait(None)


class Watches:
    def __init__(self) -> None:
        self._watches: set[Watch] = set()

    def open(self) -> Watch:
        """Start watching for changes. The caller must close the watch."""
        watch = Watch()
        self._watches.add(watch)
        return watch

    def close(self, watch: Watch) -> None:
        self._watches.discard(watch)

    def publish(self, effect: Changed) -> None:
        for watch in list(self._watches):
            if effect.replaced or watch.behind > _BEHIND_MAX:
                watch.cut_off()
                self._watches.discard(watch)
            else:
                watch.add_changes(effect.changes)
