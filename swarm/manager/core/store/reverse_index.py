"""A many-to-many relation that can be looked up from both sides."""

from collections.abc import Collection, Hashable, Iterable
from typing import Generic, TypeVar

_V = TypeVar("_V", bound=Hashable)


class ReverseIndex(Generic[_V]):
    """Maps ids to values and values back to ids, in insertion order."""

    def __init__(self) -> None:
        self.values_by_id: dict[str, tuple[_V, ...]] = {}
        self.ids_by_value: dict[_V, dict[str, None]] = {}

    def set_values(self, owner_id: str, values: Iterable[_V]) -> None:
        self.remove_id(owner_id)
        self.values_by_id[owner_id] = tuple(dict.fromkeys(values))
        for value in self.values_by_id[owner_id]:
            self.ids_by_value.setdefault(value, {})[owner_id] = None

    def remove_id(self, owner_id: str) -> None:
        for value in self.values_by_id.pop(owner_id, ()):
            ids = self.ids_by_value[value]
            del ids[owner_id]
            if not ids:
                del self.ids_by_value[value]

    def ids_with(self, value: _V) -> Collection[str]:
        return self.ids_by_value.get(value, ())
