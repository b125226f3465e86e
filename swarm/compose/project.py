"""The result of loading and merging a set of Compose files."""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Mapping as Variables
from dataclasses import dataclass
from typing import TypeAlias

from swarm.compose.errors import Gap, Place
from swarm.compose.tree import Mapping
from swarm.model.text import join_names

# The contents of secrets, configs and seccomp profiles, keyed by section and name.
Contents: TypeAlias = dict[tuple[str, str], bytes]
# More line numbers would push a note's text off the screen.
_LINES_SHOWN = 8
# The cluster knows a mounted path relative to one of these, so that all colleagues mean the same.
IN_PROJECT, IN_HOME, ON_NODE = ".", "~", "/"
UNSET_NOTE = "These variables aren't set, so they are empty"


@dataclass(frozen=True, slots=True)
class Note:
    """A warning about a Compose file that its user should act on.

    Notes with the same text are printed as one line, so the text should name no service.
    """

    place: Place
    text: str
    # The variable, key or option that the note is about. The line ends with a list of these.
    item: str = ""

    def __str__(self) -> str:
        return format_notes([self])[0]


def format_notes(notes: Iterable[Note]) -> list[str]:
    """Return one line for each text, such as "compose.yaml:4,9: These keys are ignored: uts"."""
    return [": ".join(filter(None, pair)) for pair in merge_notes(notes)]


def merge_notes(notes: Iterable[Note]) -> list[tuple[str, str]]:
    """Return the two parts of each line of `format_notes`, which are the places and the text."""
    notes_by_text: dict[str, list[Note]] = {}
    for note in notes:
        notes_by_text.setdefault(note.text, []).append(note)
    merged: list[tuple[str, str]] = []
    for text, same in notes_by_text.items():
        places = _format_places([note.place for note in same])
        items = ", ".join(dict.fromkeys(note.item for note in same if note.item))
        merged.append((places, f"{text}: {items}" if items else text))
    return merged


def _format_places(places: list[Place]) -> str:
    parts: list[str] = []
    for file in dict.fromkeys(place.file for place in places):
        numbers = sorted({place.line for place in places if place.file == file and place.line})
        listed = join_names([str(number) for number in numbers], _LINES_SHOWN, ",")
        parts.append(f"{file}:{listed}" if listed else file)
    return ", ".join(parts)


@dataclass(frozen=True, slots=True)
class MountedPath:
    """How the services mount a path."""

    place: Place
    # A service that mounts the path without `ro`, or "" if there is none.
    writer: str
    # The path in that service's container.
    target: str = ""
    anchor: str = IN_PROJECT
    # True if the lines of a service say that an absolute path is a node's.
    is_on_node: bool = False


@dataclass(frozen=True, slots=True)
class Project:
    """A loaded Compose project, with its services, networks, volumes, secrets and configs."""

    # The project name, or "" if none was given and none could be derived from the folder.
    name: str
    folder: str
    # The whole merged file, as `compose config` prints it.
    tree: Mapping
    services: dict[str, Mapping]
    volumes: dict[str, Mapping]
    networks: dict[str, Mapping]
    secrets: dict[str, Mapping]
    configs: dict[str, Mapping]
    environment: Variables[str, str]
    # The Compose files that were merged, relative to `folder`. Standard input isn't listed.
    files: tuple[str, ...]
    contents: Contents
    # The gaps of the variables that secrets and configs are made of, with the keys of `contents`.
    content_gaps: dict[tuple[str, str], tuple[Gap, ...]]
    notes: tuple[Note, ...]
    # The keys are absolute. The services that were left out count too.
    relative_paths: dict[str, MountedPath]
    # The same for the paths that the file starts with / or ~.
    absolute_paths: dict[str, MountedPath]
    home: str
    # The services that were left out, but are no orphans.
    unselected: tuple[str, ...]
    # All services of the file. A build can need the image of one that was left out.
    all_services: dict[str, Mapping]
