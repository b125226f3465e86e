"""Limits the size that a project has once everything in it is expanded.

Anchors, `extends`, `include`, env files and variables all repeat values, so a small file could
otherwise exhaust the memory. Each of them counts its values before anything works on them.
"""

from __future__ import annotations

from swarm.compose.errors import ComposeError, Place
from swarm.compose.tree import Listing, Mapping, Node

# Managers take 100,000 entries in one deployment. This leaves room for overridden and unused ones.
VALUES_MAX = 250_000
CHARACTERS_MAX = 16 << 20
# The specification needs ten levels. Each level costs a few frames of Python's stack.
DEPTH_MAX = 64
_REMEDY = "Repeat less with anchors, extends, include and env_file, or split the project."


class Budget:
    """Counts values and their characters. Each method raises ComposeError past a limit."""

    def __init__(self) -> None:
        self._values = 0
        self._characters = 0

    def spend(self, place: Place, values: int, characters: int = 0) -> None:
        self._values += values
        self._characters += characters
        if self._values > VALUES_MAX:
            raise ComposeError(place, f"the project has more than {VALUES_MAX} values. {_REMEDY}")
        if self._characters > CHARACTERS_MAX:
            size = f"{CHARACTERS_MAX >> 20} MiB"
            raise ComposeError(place, f"the project's values have more than {size}. {_REMEDY}")

    def spend_tree(self, place: Place, node: Node, depth: int = 0) -> None:
        """Count a node with all that it contains. `depth` is the number of its ancestors."""
        check_depth(place, depth)
        if isinstance(node, Mapping):
            self.spend(place, 1, sum(map(len, node.entries)))
            for value in node.entries.values():
                self.spend_tree(place, value, depth + 1)
        elif isinstance(node, Listing):
            self.spend(place, 1)
            for item in node.items:
                self.spend_tree(place, item, depth + 1)
        else:
            self.spend(place, 1, len(node.value if isinstance(node.value, str) else node.spelling))


def check_depth(place: Place, depth: int) -> None:
    if depth > DEPTH_MAX:
        raise ComposeError(place, f"values are nested more than {DEPTH_MAX} levels deep")
