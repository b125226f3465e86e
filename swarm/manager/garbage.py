"""Keeps the store's rows out of Python's cyclic garbage collection.

A full collection over 100,000 tasks blocks the event loop for 0.1 s. Rows contain no cycles, so we
exclude them with `gc.freeze`. The price is that a few cycles that are already garbage at that
moment are never freed.
"""

import gc
from collections.abc import Generator
from contextlib import contextmanager

# Call `gc.freeze` again each time this many rows have been added to the store.
_ROWS_MAX = 5_000


@contextmanager
def gc_paused() -> Generator[None]:
    """Disable garbage collection inside the block, and call `gc.freeze` afterwards."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def freeze_heap() -> None:
    """Exclude all existing objects from future garbage collections."""
    gc.collect(1)
    gc.freeze()


class NewRows:
    """Calls `gc.freeze` periodically as the store grows, to keep garbage collections short."""

    def __init__(self) -> None:
        self._count = 0

    def count_rows(self, count: int) -> None:
        self._count += count
        if self._count >= _ROWS_MAX:
            self._count = 0
            freeze_heap()
