"""The exception that the simulator raises when it finds a bug."""

from __future__ import annotations


class Violation(Exception):  # noqa: N818
    """An invariant was violated. `invariant` names it, and `detail` describes what happened."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant
        self.detail = detail
