"""Generate random protobuf messages and store transactions with extreme values."""

from __future__ import annotations

from random import Random
from typing import Any, TypeVar, cast

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.store import Store, StoreObject
from swarm.manager.core.store.kinds import TABLES
from swarm.manager.core.store.objects import revision_id, wrap
from swarm.model.cluster.features import FEATURE_LEVEL

_M = TypeVar("_M", bound=Message)

_BITS = {
    FieldDescriptor.CPPTYPE_INT32: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.CPPTYPE_UINT64: (0, (1 << 64) - 1),
}
# The list is short on purpose, so that ids and names of random objects collide.
_TEXTS = ("", "a", "b", "c", "a.1", "b.2", ".", "a.x", "1", "2", "ä\x00", "sha256:a", "x@sha256:a")
_SUBNETS = ("10.0.0.0/8", "10.0.1.0/24", "10.0.1.2/24", "10.0.1.2/33", "0.0.0.0/0", "::/0")
_FLOATS = (0.0, -1.0, 0.5, float("inf"), float("-inf"), float("nan"), 3e38)


class ExtremeMessages:
    def __init__(self, rng: Random) -> None:
        self._rng = rng

    def fill(self, message: _M, depth: int = 0) -> _M:
        """Set a random subset of the message's fields, including those of nested messages."""
        chance = 0.6 if depth < 2 else 0.3
        for field in cast("list[FieldDescriptor]", message.DESCRIPTOR.fields):
            if self._rng.random() < chance and depth < 7:
                self._set(message, field, depth)
        return message

    def number(self, low: int, high: int) -> int:
        usual = (0, 1, 2, 3, 64, 192, 512, 640, 800, high, low, high - 1, -1)
        return self._rng.choice([n for n in usual if low <= n <= high])

    def text(self) -> str:
        return self._rng.choice(_TEXTS)

    def _set(self, message: Message, field: FieldDescriptor, depth: int) -> None:
        name, rng = field.name, self._rng
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            value = field.message_type.fields_by_name["value"]
            if value.message_type is None:
                getattr(message, name)[self.text()] = self._scalar(value)
        elif field.message_type is not None:
            if field.is_repeated:
                for _ in range(rng.randrange(3)):
                    self.fill(getattr(message, name).add(), depth + 1)
            else:
                getattr(message, name).SetInParent()
                self.fill(getattr(message, name), depth + 1)
        elif field.is_repeated:
            getattr(message, name).extend(self._scalar(field) for _ in range(rng.randrange(3)))
        else:
            setattr(message, name, self._scalar(field))

    def _scalar(self, field: FieldDescriptor) -> Any:
        kind = field.cpp_type
        if kind in _BITS:
            return self.number(*_BITS[cast("Any", kind)])
        if field.enum_type is not None:
            known = [value.number for value in field.enum_type.values]
            return self._rng.choice([*known, 99, -1, (1 << 31) - 1])
        if field.name in ("subnet", "address"):
            return self._rng.choice(_SUBNETS + _TEXTS)
        if kind == FieldDescriptor.CPPTYPE_BOOL:
            return self._rng.random() < 0.5
        if kind in (FieldDescriptor.CPPTYPE_FLOAT, FieldDescriptor.CPPTYPE_DOUBLE):
            return self._rng.choice(_FLOATS)
        return self.text() if field.type == FieldDescriptor.TYPE_STRING else self.text().encode()


class Transactions:
    """Generates random transactions that refer to stored rows, so that many are accepted."""

    def __init__(self, seed: int, store: Store) -> None:
        self.rng = Random(seed)
        self.messages = ExtremeMessages(self.rng)
        self.store = store

    def payload(self) -> api.LogPayload:
        payload = self.messages.fill(api.LogPayload())
        payload.only_in_term = self.rng.choice((0, 0, 0, payload.only_in_term))
        del payload.transactions[:]
        payload.transactions.extend(self.transaction() for _ in range(self.rng.randrange(1, 4)))
        return payload

    def transaction(self) -> api.Transaction:
        made = api.Transaction(request_id=self.rng.choice(("", "", "", "r1", "r2")))
        if self.rng.random() < 0.1:
            self.messages.fill(made)
        made.changes.extend(self.change() for _ in range(self.rng.choice((1, 1, 1, 2, 3))))
        for change in made.changes:
            for wrapped in (change.create, change.replace):
                if wrapped.HasField("cluster"):
                    # A higher feature level would make the manager stop, which is intended
                    # behaviour.
                    wrapped.cluster.feature_level = FEATURE_LEVEL
        return made

    def change(self) -> api.Change:
        change = api.Change()
        rows, chance = self.rows(), self.rng.random()
        if chance < 0.2:
            return self.messages.fill(change)
        if chance < 0.5 or not rows:
            field = self.rng.choice(api.Object.DESCRIPTOR.fields)
            new = self.messages.fill(getattr(change.create, field.name))
            self.name(new)
            change.create.SetInParent()
            getattr(change.create, field.name).CopyFrom(new)
            return change
        table, row = self.rng.choice(rows)
        change.expected_version = row.meta.version
        if chance < 0.65:
            change.delete.CopyFrom(api.Deletion(table=table, id=row.id))  # type: ignore[arg-type]
        else:
            change.replace.CopyFrom(wrap(row))
            new = getattr(change.replace, str(change.replace.WhichOneof("kind")))
            self.messages.fill(new)
            new.id = row.id
        return change

    def name(self, row: Any) -> None:
        """Give the row the id that the store expects for it, in most cases."""
        if isinstance(row, api.ServiceRevision) and self.rng.random() < 0.9:
            row.id = revision_id(row.service_id, row.revision)
        elif isinstance(row, api.Member) and self.rng.random() < 0.9:
            row.id = str(row.raft_id)

    def rows(self) -> list[tuple[int, StoreObject]]:
        return [(table, row) for table in TABLES for row in self.store._rows[table].values()]


def described(size: int, number: int = 0) -> api.AgentMessage:
    message = api.AgentMessage()
    message.description.hostname = f"h{number}"
    message.description.engine.labels["x"] = "x" * size
    return message
