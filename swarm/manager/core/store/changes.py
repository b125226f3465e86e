"""What an applied entry did."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice

from swarm import api
from swarm.manager.core.store.objects import StoreObject
from swarm.model.limits import CHANGES_KEPT_BYTES_MAX, ROW_OVERHEAD_BYTES

# Revisions that a watch can resume from, unless their rows take more than CHANGES_KEPT_BYTES_MAX.
VERSIONS_KEPT_MAX = 10_000


@dataclass(frozen=True, slots=True)
class StoreChange:
    """One row as it was and as it is. None: it was not there, or is not any more."""

    revision: int
    table: api.Table.ValueType
    old: StoreObject | None
    new: StoreObject | None
    # When the entry was proposed, by the leader's clock; 0 in a draft.
    at_ns: int = 0


@dataclass(frozen=True, slots=True)
class Applied:
    """What an entry did: a verdict per transaction, and the changes in order."""

    verdicts: Sequence[api.Verdict]
    changes: Sequence[StoreChange]


class RecentChanges:
    """The changes of the newest revisions, for watches that resume. Bounded by number and bytes."""

    def __init__(self, bytes_max: int = CHANGES_KEPT_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        # The changes of each revision, with their size.
        self._versions: deque[tuple[Sequence[StoreChange], int]] = deque()

    def add(self, changes: Sequence[StoreChange]) -> None:
        """Add those of the next revision."""
        # The old rows are the new ones of earlier changes.
        size = sum([change.new.ByteSize() for change in changes if change.new is not None])
        size += len(changes) * ROW_OVERHEAD_BYTES
        self._versions.append((changes, size))
        self._bytes += size
        while len(self._versions) > VERSIONS_KEPT_MAX or self._bytes > self._bytes_max:
            self._bytes -= self._versions.popleft()[1]

    def newest_changes(self, revisions: int) -> list[StoreChange] | None:
        """Return the changes of so many revisions, oldest first; None if fewer are kept."""
        if not 0 <= revisions <= len(self._versions):
            return None
        rest = islice(self._versions, len(self._versions) - revisions, None)
        return [change for changes, _ in rest for change in changes]

    def all_changes(self) -> list[StoreChange]:
        """Return all that are kept, oldest first."""
        return [change for changes, _ in self._versions for change in changes]
