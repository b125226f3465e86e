"""The variables of a template. A lookup costs the same however many there are."""

from __future__ import annotations

from typing import Any


class Scope:
    """A stack of declarations, in which a later one hides an earlier one with the same name."""

    def __init__(self, data: Any = None) -> None:
        self._names = ["$"]
        self._values_by_name: dict[str, list[Any]] = {"$": [data]}

    def __len__(self) -> int:
        return len(self._names)

    def __contains__(self, name: str) -> bool:
        return bool(self._values_by_name.get(name))

    def __getitem__(self, name: str) -> Any:
        return self._values_by_name[name][-1]

    def declare(self, name: str, value: Any = None) -> None:
        self._names.append(name)
        self._values_by_name.setdefault(name, []).append(value)

    def assign(self, name: str, value: Any) -> None:
        if name in self:
            self._values_by_name[name][-1] = value

    def truncate(self, length: int) -> None:
        """Forget all declarations except the first `length`."""
        while len(self._names) > length:
            self._values_by_name[self._names.pop()].pop()
