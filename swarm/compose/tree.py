"""An immutable YAML tree in which every value records its file and line."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias

from swarm.compose.errors import ComposeError, Place

Plain: TypeAlias = str | int | float | bool | None

RESET = "!reset"
OVERRIDE = "!override"
_KEY_LENGTH_SHOWN = 200


@dataclass(frozen=True, slots=True)
class Scalar:
    value: Plain
    place: Place
    tag: str = ""
    # A number as the file spells it, such as "1.10" or "007".
    spelling: str = field(default="", compare=False)
    # A path as the file writes it, such as "./data" or "~/data". `value` is absolute.
    written_path: str = field(default="", compare=False)

    @property
    def text(self) -> str:
        """The value as a string, in the form used for environment variables."""
        if self.value is None:
            return ""
        if isinstance(self.value, bool):
            return "true" if self.value else "false"
        if isinstance(self.value, float) and self.value.is_integer() and abs(self.value) < 1e21:
            # Match Go, which prints 1.0 as "1".
            return str(int(self.value))
        return str(self.value)


@dataclass(frozen=True, slots=True)
class Listing:
    items: tuple[Node, ...]
    place: Place
    tag: str = ""

    def __iter__(self) -> Iterator[Node]:
        return iter(self.items)


@dataclass(frozen=True, slots=True)
class Mapping:
    entries: dict[str, Node]
    place: Place
    tag: str = ""
    # The source location of each key.
    keys: dict[str, Place] = field(default_factory=dict[str, Place])

    def get(self, key: str) -> Node | None:
        return self.entries.get(key)

    def place_of(self, key: str) -> Place:
        """Return the key's location, or that of the mapping if the key is missing."""
        known = self.entries.get(key)
        return self.keys.get(key) or (self.place if known is None else known.place)

    def with_key(self, key: str, value: Node) -> Mapping:
        """Return a copy of the mapping with `key` set to `value`."""
        keys = {key: value.place} | self.keys
        return replace(self, entries=self.entries | {key: value}, keys=keys)

    def without(self, *keys: str) -> Mapping:
        return replace(self, entries={k: v for k, v in self.entries.items() if k not in keys})

    def only(self, *keys: str) -> Mapping:
        return replace(self, entries={k: v for k, v in self.entries.items() if k in keys})


Node: TypeAlias = Scalar | Listing | Mapping


def to_plain(node: Node, dollar: str = "$") -> Any:
    """Convert the tree to plain dicts, lists and scalars.

    Each "$" in a value is replaced with `dollar`. Pass "$$" if the result will be interpolated
    again.
    """
    if isinstance(node, Mapping):
        return {key: to_plain(value, dollar) for key, value in node.entries.items()}
    if isinstance(node, Listing):
        return [to_plain(item, dollar) for item in node.items]
    return node.value.replace("$", dollar) if isinstance(node.value, str) else node.value


def locate_path(node: Node, path: list[str | int]) -> Place:
    """Return the location of the value at `path`, or of its closest existing ancestor."""
    place = node.place
    for step in path:
        if isinstance(node, Mapping) and isinstance(step, str) and step in node.entries:
            place = node.place_of(step)
            node = node.entries[step]
        elif isinstance(node, Listing) and isinstance(step, int) and step < len(node.items):
            node = node.items[step]
            place = node.place
        else:
            break
    return place


def format_path(path: Iterable[str | int]) -> str:
    """Return a text such as "services.web.ports[0]" for a message. Long keys are shortened."""
    steps = (f"[{one}]" if isinstance(one, int) else f".{one[:_KEY_LENGTH_SHOWN]}" for one in path)
    return "".join(steps).removeprefix(".")


def at_path(node: Node, path: tuple[str, ...]) -> Node | None:
    """Return the node at a path of keys, or None if it doesn't exist."""
    found: Node | None = node
    for step in path:
        found = found.get(step) if isinstance(found, Mapping) else None
    return found


def is_null(node: Node) -> bool:
    return isinstance(node, Scalar) and node.value is None


def text_at(node: Node, key: str) -> str:
    """Return the text of a mapping's key, or "" if there is no such scalar."""
    value = node.get(key) if isinstance(node, Mapping) else None
    return value.text if isinstance(value, Scalar) else ""


def map_services(tree: Mapping, change: Callable[[str, Mapping], Mapping]) -> Mapping:
    """Return a file with changed services. `change` gets each name and definition."""
    if not isinstance(services := tree.get("services"), Mapping):
        return tree
    entries = {
        name: change(name, one) if isinstance(one, Mapping) else one
        for name, one in services.entries.items()
    }
    return tree.with_key("services", replace(services, entries=entries))


def as_mapping(node: Node | None, what: str) -> Mapping:
    """Return the node as a mapping, treating null as empty, or raise ComposeError."""
    if isinstance(node, Mapping):
        return node
    if node is None or is_null(node):
        return Mapping({}, node.place if node is not None else Place(""))
    raise ComposeError(node.place, f"{what} must be a mapping")


def as_listing(node: Node | None, what: str) -> Listing:
    """Return the node as a list, treating null as empty, or raise ComposeError."""
    if isinstance(node, Listing):
        return node
    if node is None or is_null(node):
        return Listing((), node.place if node is not None else Place(""))
    raise ComposeError(node.place, f"{what} must be a list")


def as_text(node: Node, what: str) -> str:
    """Return a scalar's text. Raise ComposeError for a list or mapping."""
    if isinstance(node, Scalar):
        return node.text
    raise ComposeError(node.place, f"{what} must be a string")
