"""The result of loading and merging a set of Compose files."""

from __future__ import annotations

from collections.abc import Mapping as Variables
from dataclasses import dataclass, field
from typing import TypeAlias

from swarm.compose.dialect import Dialect
from swarm.compose.errors import Place
from swarm.compose.tree import Mapping

# The contents of secrets, configs and seccomp profiles, keyed by section and name.
Contents: TypeAlias = dict[tuple[str, str], bytes]


@dataclass(frozen=True, slots=True)
class Note:
    """A warning that a Compose setting was ignored or that a default was used."""

    place: Place
    text: str

    def __str__(self) -> str:
        return f"{self.place}: {self.text}"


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
    dialect: Dialect
    contents: Contents = field(default_factory=dict[tuple[str, str], bytes])
    notes: tuple[Note, ...] = ()
    # The services that were left out, but are no orphans. `stack deploy --prune` spares none.
    unselected: tuple[str, ...] = ()
