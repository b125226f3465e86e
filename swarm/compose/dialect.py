"""The two dialects of the Compose format: `docker compose` and `docker stack deploy`."""

from enum import Enum, auto


class Dialect(Enum):
    """Selects whether a file is interpreted as by `docker compose` or by `docker stack deploy`.

    The two differ in the default restart policy, in whether `depends_on` is enforced, in whether an
    unhealthy container is stopped, in whether $NAME in a variable's default is text, and in how
    a command is split into words.
    """

    COMPOSE = auto()
    STACK = auto()
