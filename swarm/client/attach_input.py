"""The queue between the thread that reads a user's stdin and the call `Attach`."""

from __future__ import annotations

import queue
from collections.abc import Iterator

from swarm import api

# A pipe holds this much.
STDIN_READ_BYTES = 64 << 10
# Reading pauses when this many items wait. They fit into one request together.
_WAITING_MAX = 16


class InputQueue(queue.Queue[bytes | api.AttachInput | None]):
    """Holds data for stdin and other messages until they are sent. None ends the input."""

    def __init__(self) -> None:
        super().__init__(_WAITING_MAX)

    def iter_messages(self) -> Iterator[api.AttachInput]:
        """Yield the messages. Waiting data is joined, as a message costs more than its bytes."""
        parts: list[bytes] = []
        while True:
            item = self.get()
            if isinstance(item, bytes):
                parts.append(item)
                if len(parts) < _WAITING_MAX and not self.empty():
                    continue
            if parts:
                yield api.AttachInput(stdin=b"".join(parts))
                parts.clear()
            if item is None:
                return
            if isinstance(item, api.AttachInput):
                yield item
