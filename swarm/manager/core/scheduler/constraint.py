"""Parse and evaluate Docker's placement constraints, such as "node.labels.zone == north".

Values are case-insensitive and label names are case-sensitive. `node.ip` accepts an address or a
network. See SwarmKit's manager/constraint/constraint.go. Unlike there, a constraint can have any
character that a label can have, and its value can be in quotes.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from swarm import api

_NODE_LABEL = "node.labels."
_ENGINE_LABEL = "engine.labels."
_PLAIN_KEYS = (
    "node.id",
    "node.hostname",
    "node.ip",
    "node.role",
    "node.platform.os",
    "node.platform.arch",
)
_QUOTED = re.compile(r"""(["'])(.*)\1""", re.DOTALL)
# Without quotes, such a value comes from an unset variable, a typo or two joined constraints.
_NEEDS_QUOTES = re.compile(r"^$|^=|[=!]=")
# Docker accepts two names for an architecture, such as x86_64 (uname) and amd64 (Go).
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class InvalidConstraint(ValueError):  # noqa: N818  # named like InvalidRequest
    """A placement constraint can't be parsed."""


@dataclass(frozen=True, slots=True)
class Constraint:
    key: str
    # True for ==, False for !=.
    equal: bool
    value: str
    # The parsed value of a `node.ip` constraint.
    network: IPv4Network | IPv6Network | None = None

    def matches(self, node: api.Node) -> bool:
        return self.allows_value(value_of(self.key, node))

    def allows_value(self, value: str | None) -> bool:
        """Return True if an attribute value meets the constraint. None means it is unset."""
        return self._equals_value(value) == self.equal

    def __str__(self) -> str:
        value = f'"{self.value}"' if _NEEDS_QUOTES.search(self.value) else self.value
        return f"{self.key}{'==' if self.equal else '!='}{value}"

    def _equals_value(self, value: str | None) -> bool:
        if value is None:
            return False
        if self.key == "node.ip":
            return self._contains_address(value)
        if self.key == "node.platform.arch":
            return _go_architecture(value) == _go_architecture(self.value)
        return value.lower() == self.value.lower()

    def _contains_address(self, address: str) -> bool:
        try:
            return self.network is not None and ip_address(address) in self.network
        except ValueError:
            return False  # The node's address is a hostname, not an IP address.


def parse(expression: str) -> Constraint:
    """Parse KEY==VALUE or KEY!=VALUE. Raise InvalidConstraint if it is malformed."""
    position, equal = _find_operator(expression)
    key = _known_key(expression[:position].strip(), expression)
    value = _parse_value(expression[position + 2 :].strip(), expression)
    network = _parse_network(value, expression) if key == "node.ip" else None
    if key == "node.role" and value.lower() not in ("manager", "worker"):
        raise InvalidConstraint(f"constraint '{expression}': node.role must be manager or worker")
    return Constraint(key, equal, value, network)


def parse_all(expressions: Iterable[str]) -> list[Constraint]:
    return [parse(expression) for expression in expressions]


def matches(constraints: Iterable[Constraint], node: api.Node) -> bool:
    """Return True if the node meets all constraints."""
    return all(constraint.matches(node) for constraint in constraints)


def label_key(key: str) -> str:
    """Lowercase the "node.labels." or "engine.labels." prefix of a key, and return the key.

    Return "" if the key doesn't name a node or engine label.
    """
    for prefix in (_NODE_LABEL, _ENGINE_LABEL):
        if key.lower().startswith(prefix) and len(key) > len(prefix):
            return prefix + key[len(prefix) :]
    return ""


def _find_operator(expression: str) -> tuple[int, bool]:
    found = [
        (position, operator == "==")
        for operator in ("==", "!=")
        if (position := expression.find(operator)) >= 0
    ]
    if not found:
        raise InvalidConstraint(
            f"constraint '{expression}': expected KEY==VALUE or KEY!=VALUE, such as "
            "node.role==worker"
        )
    return min(found)


def _known_key(key: str, expression: str) -> str:
    if label := label_key(key):
        return label
    if key.lower() in _PLAIN_KEYS:
        return key.lower()
    raise InvalidConstraint(
        f"constraint '{expression}': unknown key '{key}'. Use {', '.join(_PLAIN_KEYS)}, "
        "node.labels.NAME or engine.labels.NAME."
    )


def _parse_value(text: str, expression: str) -> str:
    if quoted := _QUOTED.fullmatch(text):
        return quoted[2]
    if _NEEDS_QUOTES.search(text):
        raise InvalidConstraint(
            f"constraint '{expression}': value '{text}' is invalid. If you mean exactly this "
            f'value, write "{text}" with the quotes.'
        )
    return text


def _parse_network(value: str, expression: str) -> IPv4Network | IPv6Network:
    try:
        return ip_network(value, strict=False)
    except ValueError:
        raise InvalidConstraint(
            f"constraint '{expression}': '{value}' is not an address or a network such as "
            "10.0.0.0/8"
        ) from None


def value_of(key: str, node: api.Node) -> str | None:
    """Return the node attribute that a constraint key refers to, or None if it is unset."""
    if key.startswith(_NODE_LABEL):
        return node.spec.annotations.labels.get(key[len(_NODE_LABEL) :])
    if key.startswith(_ENGINE_LABEL):
        return node.description.engine.labels.get(key[len(_ENGINE_LABEL) :])
    match key:
        case "node.id":
            return node.id
        case "node.hostname":
            return node.description.hostname
        case "node.ip":
            return node.status.address
        case "node.role":
            return "manager" if node.role == api.NODE_ROLE_MANAGER else "worker"
        case "node.platform.os":
            return node.description.platform.os
        case _:
            return node.description.platform.architecture


def _go_architecture(name: str) -> str:
    return _ARCHITECTURES.get(name.lower(), name.lower())


class AttributeIndex:
    """An index for looking up nodes by attribute value. Nodes are identified by their number."""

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
