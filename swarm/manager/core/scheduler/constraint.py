"""Parse and evaluate Docker's placement constraints, such as "node.labels.zone == north".

Values are case-insensitive and label names are case-sensitive. `node.ip` accepts an address or a
network. See SwarmKit's manager/constraint/constraint.go. Unlike there, a constraint can have any
character that a label can have, and its value can be in quotes.
"""

import re
from bisect import bisect_left, insort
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
        return self._equals_value(value_of(self.key, node)) == self.equal

    def __str__(self) -> str:
        value = f'"{self.value}"' if _NEEDS_QUOTES.search(self.value) else self.value
        return f"{self.key}{'==' if self.equal else '!='}{value}"

    def _equals_value(self, value: str | None) -> bool:
        if value is None:
            return False
        if self.key == "node.ip":
            return self._contains_address(value)
        return _normalize(self.key, value) == _normalize(self.key, self.value)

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


def _normalize(key: str, value: str) -> str:
    """Return the one spelling of all values that are equal for this key."""
    lower = value.lower()
    return _ARCHITECTURES.get(lower, lower) if key == "node.platform.arch" else lower


class AttributeIndex:
    """Looks up the sorted ids of the nodes that have an attribute value."""

    def __init__(self) -> None:
        self._nodes: dict[str, api.Node] = {}
        self._ids: list[str] = []
        # Holds only the keys that a constraint has asked for.
        self._ids_by_value_by_key: dict[str, dict[str, list[str]]] = {}

    def put_node(self, node: api.Node) -> None:
        """Index a new or changed node."""
        if node.id in self._nodes:
            self.remove_node(node.id)
        self._nodes[node.id] = node
        insort(self._ids, node.id)
        for key, ids_by_value in self._ids_by_value_by_key.items():
            insort(ids_by_value.setdefault(_indexed_value(key, node), []), node.id)

    def remove_node(self, node_id: str) -> None:
        node = self._nodes.pop(node_id)
        del self._ids[bisect_left(self._ids, node_id)]
        for key, ids_by_value in self._ids_by_value_by_key.items():
            value = _indexed_value(key, node)
            ids = ids_by_value[value]
            del ids[bisect_left(ids, node_id)]
            if not ids:
                del ids_by_value[value]

    def find_candidates(self, constraints: Iterable[Constraint]) -> Sequence[str]:
        """Return sorted node ids, among which are all nodes that meet the constraints."""
        narrowed = (
            self._index_for(c.key).get(_normalize(c.key, c.value), ())
            for c in constraints
            if c.equal and c.network is None
        )
        return min(narrowed, key=len, default=self._ids)

    def _index_for(self, key: str) -> dict[str, list[str]]:
        if key not in self._ids_by_value_by_key:
            ids_by_value: dict[str, list[str]] = {}
            for node_id in self._ids:
                value = _indexed_value(key, self._nodes[node_id])
                ids_by_value.setdefault(value, []).append(node_id)
            self._ids_by_value_by_key[key] = ids_by_value
        return self._ids_by_value_by_key[key]


def _indexed_value(key: str, node: api.Node) -> str:
    return _normalize(key, value_of(key, node) or "")
