"""Find the settings of a project in which a variable isn't set."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from typing import TypeAlias

from swarm.compose.errors import Gap, GapKind
from swarm.compose.loading.interpolation import gaps_of
from swarm.compose.project import Project
from swarm.compose.tree import (
    Listing,
    Mapping,
    Node,
    as_listing,
    as_mapping,
    at_path,
    is_null,
    text_at,
)
from swarm.model.volumes import clean_path

# Maps the keys that lead to a setting to its gaps. A mount has its target as its last key.
Gaps: TypeAlias = dict[tuple[str, ...], list[Gap]]


def find_service_gaps(service: Mapping, project: Project) -> Gaps:
    """Return the gaps of a service, with those of the volumes and networks that it uses."""
    found = [*_walk(service.without("volumes"), ()), *_list_inherited(service, project)]
    for item in as_listing(service.get("volumes"), "volumes"):
        mount = as_mapping(item, "volumes")
        target, source = (text_at(mount, key) for key in ("target", "source"))
        nodes = filter(None, (mount, project.volumes.get(source)))
        found += ((("volumes", clean_path(target)), gap) for n in nodes for gap in list_gaps(n))
    for name in as_mapping(service.get("networks"), "networks").entries or ["default"]:
        if (named := project.networks.get(name)) and (node := named.get("name")):
            found += ((("networks",), gap) for gap in list_gaps(node))
    gaps: Gaps = {}
    for path, gap in dict.fromkeys(found):
        gaps.setdefault(path, []).append(gap)
    return gaps


def name_missing_files(gaps: Gaps) -> str:
    """Return the names of a service's optional env files that are missing, one in each line."""
    missing = (gap for gap in gaps.get(("environment", ""), ()) if gap.kind is GapKind.FILE)
    return "\n".join(sorted(posixpath.basename(gap.key) for gap in missing))


def list_gaps(node: Node) -> list[Gap]:
    return [*dict.fromkeys(gap for _, gap in _walk(node, ()))]


def _walk(node: Node, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Gap]]:
    yield from ((path, gap) for gap in node.place.gaps)
    if isinstance(node, Listing):
        yield from ((path, gap) for item in node for gap in list_gaps(item))
    elif isinstance(node, Mapping):
        for key, value in node.entries.items():
            yield from _walk(value, (*path, key))
        # These variables have no entry, because they have no value or no name.
        for key, place in node.keys.items() if path == ("environment",) else ():
            yield from (((*path, key), gap) for gap in place.gaps)


def _list_inherited(service: Mapping, project: Project) -> Iterator[tuple[tuple[str, ...], Gap]]:
    """Yield the gaps of the build arguments that have no value in the file."""
    for name, node in as_mapping(at_path(service, ("build", "args")), "args").entries.items():
        if is_null(node):
            value = project.environment.get(name)
            gaps = [Gap(node.place, name, name, GapKind.BARE)] if value is None else gaps_of(value)
            yield from ((("build", "args", name), gap) for gap in gaps)
