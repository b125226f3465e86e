"""Copy and merge protobuf messages. Stored messages are shared, so only copies may be changed."""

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


def apply_edits(target: _M, before: _M, after: _M) -> None:
    """Make the changes that lead from `before` to `after` in `target`, and keep its other fields.

    This is the three-way merge of `kubectl apply`. A list that has changed is replaced as a whole.
    """
    for field in target.DESCRIPTOR.fields:
        name = field.name
        own, old, new = (getattr(message, name) for message in (target, before, after))
        if field.has_presence and not after.HasField(name):
            if before.HasField(name):
                target.ClearField(name)
        elif old == new and not (field.has_presence and not before.HasField(name)):
            continue
        elif field.message_type is not None and field.message_type.GetOptions().map_entry:
            for key in set(old).difference(new).intersection(own):
                del own[key]
            own.update({key: value for key, value in new.items() if old.get(key) != value})
        elif field.is_repeated:
            del own[:]
            own.extend(new)
        elif field.message_type is not None:
            own.SetInParent()
            apply_edits(own, old, new)
        else:
            setattr(target, name, new)
