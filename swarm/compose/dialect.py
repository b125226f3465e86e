"""The two ways in which Docker reads the same file."""

from enum import Enum, auto


class Dialect(Enum):
    """Says whose rules apply if `docker compose` and `docker stack deploy` disagree.

    They differ in the default restart policy, in `depends_on`, in a `$` within a variable's
    default, and in how they split a command into words.
    """

    COMPOSE = auto()
    STACK = auto()
