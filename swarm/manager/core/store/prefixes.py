"""A sorted list of ids, used to look up objects by id prefix."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator

# With more pending changes than this, a full sort is faster than inserting ids one by one.
_PENDING_MAX = 256


class SortedIds:
    """Ids that are sorted lazily on lookup, so that writes take constant time."""

    def __init__(self) -> None:
        self._sorted: list[str] | None = None
        self._changed: dict[str, bool] = {}

    def record_change(self, key: str, present: bool) -> None:
        """Record that an id was added or removed."""
        if self._sorted is None:
            return
        self._changed[key] = present
        if len(self._changed) > _PENDING_MAX:
            self._sorted = None
            self._changed.clear()

    def with_prefix(self, prefix: str, keys: Iterable[str]) -> Iterator[str]:
        """Yield the ids that start with `prefix`, in order. `keys` must be all current ids."""
        if self._sorted is None:
            self._sorted = sorted(keys)
        ordered = self._merge_changes(self._sorted)
        for position in range(bisect_left(ordered, prefix), len(ordered)):
            if not ordered[position].startswith(prefix):
                return
            yield ordered[position]

    def _merge_changes(self, ordered: list[str]) -> list[str]:
        for key, present in self._changed.items():
            position = bisect_left(ordered, key)
            there = position < len(ordered) and ordered[position] == key
            if present and not there:
                insort(ordered, key)
            elif there and not present:
                del ordered[position]
        self._changed.clear()
        return ordered
