"""Copy protobuf messages. Stored messages are shared, so they are never changed in place."""

from typing import TypeVar

from google.protobuf.message import Message

_M = TypeVar("_M", bound=Message)


def copy_with(message: _M, /, **fields: float | str | bytes) -> _M:
    """Return a deep copy of a message with the given scalar fields replaced."""
    copy = type(message)()
    copy.CopyFrom(message)
    for name, value in fields.items():
        setattr(copy, name, value)
    return copy
