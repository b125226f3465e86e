"""Index nodes by attribute, so that placement constraints don't have to scan every node.

An attribute is indexed when a constraint first uses it, and is kept up to date from then on.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm import api
from swarm.manager.core.scheduler.constraint import Constraint, value_of


class AttributeIndex:
    """Maps attribute values to the nodes that have them, identified by `NodeInfo.number`."""

    def __init__(self) -> None:
        self._nodes: dict[int, api.Node] = {}
        self._numbers: dict[str, dict[str | None, set[int]]] = {}

    def put_node(self, number: int, node: api.Node) -> None:
        """Index a new or changed node."""
        old = self._nodes.get(number)
        self._nodes[number] = node
        for key, numbers in self._numbers.items():
            new_value = value_of(key, node)
            if old is not None and (old_value := value_of(key, old)) != new_value:
                _discard_number(numbers, old_value, number)
            numbers.setdefault(new_value, set()).add(number)

    def remove_node(self, number: int) -> None:
        node = self._nodes.pop(number)
        for key, numbers in self._numbers.items():
            _discard_number(numbers, value_of(key, node), number)

    def find_matching(self, constraints: Sequence[Constraint]) -> Iterable[int]:
        """Return the numbers of the nodes that meet all constraints, in arbitrary order."""
        if not constraints:
            return self._nodes.keys()
        found: set[int] | None = None
        for constraint in constraints:
            numbers = self._index_for(constraint.key)
            allowed = [of for value, of in numbers.items() if constraint.allows_value(value)]
            union = set[int]().union(*allowed)
            found = union if found is None else found & union
        return found or ()

    def _index_for(self, key: str) -> dict[str | None, set[int]]:
        numbers = self._numbers.get(key)
        if numbers is None:
            numbers = self._numbers[key] = {}
            for number, node in self._nodes.items():
                numbers.setdefault(value_of(key, node), set()).add(number)
        return numbers


def _discard_number(numbers: dict[str | None, set[int]], value: str | None, number: int) -> None:
    having = numbers[value]
    having.discard(number)
    if not having:
        del numbers[value]
