"""Incremental table digests, used to check that two managers hold the same data.

The digests also detect a message that was mutated after it was stored.
"""

from hashlib import blake2b

from swarm import api
from swarm.manager.core.store.kinds import TABLES, StoreObject

_MASK = (1 << 64) - 1


def digest_of(obj: StoreObject) -> int:
    data = obj.SerializeToString(deterministic=True)
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big")


class Digests:
    """A checksum per table. Row hashes are summed modulo 2**64, so their order doesn't matter."""

    def __init__(self, check_mutation: bool) -> None:
        self._check_mutation = check_mutation
        self._sums: dict[int, int] = dict.fromkeys(TABLES, 0)
        self._digest_by_id: dict[int, dict[str, int]] = {table: {} for table in TABLES}

    def table_digest(self, table: api.Table.ValueType) -> int:
        return self._sums[table]

    def swap_row(
        self, table: api.Table.ValueType, key: str, old: StoreObject | None, new: StoreObject | None
    ) -> None:
        digests = self._digest_by_id[table]
        change = 0
        if old is not None:
            if self._check_mutation:
                self.check_unchanged(table, key, old)
            change -= digests.pop(key) if new is None else digests[key]
        if new is not None:
            digest = digests[key] = digest_of(new)
            change += digest
        self._sums[table] = (self._sums[table] + change) & _MASK

    def check_unchanged(self, table: api.Table.ValueType, key: str, obj: StoreObject) -> None:
        assert digest_of(obj) == self._digest_by_id[table][key], (
            f"{type(obj).__name__} {key} was mutated while it was in the store"
        )
