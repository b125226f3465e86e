"""Object ids in Docker Swarm's format: 25 lower-case base36 characters."""

from collections.abc import Callable
from typing import Protocol

from swarm.model import base36

_LENGTH = 25
_BITS = 128


class Ids(Protocol):
    """A source of object ids. It is passed in so that the manager's logic stays deterministic."""

    def new(self) -> str: ...


class RandomIds:
    """An id generator that draws from the `getrandbits` method of a `random.Random`."""

    def __init__(self, getrandbits: Callable[[int], int]) -> None:
        self._getrandbits = getrandbits

    def new(self) -> str:
        return id_from_number(self._getrandbits(_BITS))


def id_from_number(number: int) -> str:
    """Encode a 128-bit number in base36, padded with zeros to 25 characters."""
    return base36.encode(number, _LENGTH)
