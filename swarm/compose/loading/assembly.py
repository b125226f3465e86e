"""Combines Compose files, with all that they include and extend, into one valid tree.

A file may hold only a part of a definition. So the defaults and the schema apply to the merged
result, and never to a single file.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Hashable, Sequence
from collections.abc import Mapping as Variables
from dataclasses import replace
from functools import reduce

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading import schema
from swarm.compose.loading.environment import Environment, Values, read_project_variables
from swarm.compose.loading.forms import to_canonical, with_defaults
from swarm.compose.loading.interpolation import Interpolator
from swarm.compose.loading.merging import SECTIONS, SERVICE_PATH, merge, strip_tags, without_repeats
from swarm.compose.loading.port_ranges import expand_port_ranges
from swarm.compose.loading.reading import Files, MissingFileError
from swarm.compose.specs.sent_patterns import add_included_patterns
from swarm.compose.tree import Mapping, Scalar, as_listing, as_mapping, as_text, map_services

_INCLUDE_DEPTH_MAX = 30
# Nested includes can multiply, although each file is almost empty.
_INCLUDES_MAX = 1_000
_EXTENDS_MAX = 100


class Assembler:
    """Assembles one project. `home` replaces ~ in its paths."""

    def __init__(self, files: Files, home: str) -> None:
        self.included_values: Values = {}
        self._files = files
        self._home = home
        self._includes = 0
        self._base_by_path_and_variables: dict[tuple[str, Hashable], Mapping] = {}

    def assemble(
        self, paths: Sequence[str], folder: str, variables: Variables[str, str]
    ) -> Mapping:
        """Merge the files in order, or raise ComposeError. Relative paths start at `folder`."""
        if not any(map(self._files.read_documents, paths)):
            raise ComposeError(Place(self._files.short_path(paths[0])), "the file is empty")
        tree = self._merge_files(paths, folder, variables, ())
        schema.check(tree)
        return without_repeats(expand_port_ranges(tree, self._files.budget))

    def _merge_files(
        self,
        paths: Sequence[str],
        folder: str,
        variables: Variables[str, str],
        including: tuple[str, ...],
        asked: Place | None = None,
    ) -> Mapping:
        def load_base(path: str, asked: Place) -> Mapping:
            bases, key = self._base_by_path_and_variables, (path, frozenset(variables.items()))
            if key not in bases:
                bases[key] = self._load_file(path, posixpath.dirname(path), variables, asked)
            return bases[key]

        trees: list[Mapping] = []
        for path in paths:
            if path in including:
                chain = " includes ".join(self._files.short_path(p) for p in (*including, path))
                place = asked or Place(self._files.short_path(path))
                raise ComposeError(place, f"files include each other in a circle: {chain}")
            tree = self._load_file(path, folder, variables, asked)
            tree = self._add_included(tree, folder, variables, (*including, path))
            trees.append(_Extender(self._files, path, tree, load_base).apply_extends())
        return with_defaults(strip_tags(reduce(merge, trees)), folder, self._home)

    def _load_file(
        self, path: str, folder: str, variables: Variables[str, str], asked: Place | None
    ) -> Mapping:
        """Interpolate one file and rewrite its short forms. It keeps !reset and !override."""
        trees: list[Mapping] = []
        place = Place(self._files.short_path(path))
        for document in self._files.read_documents(path, asked):
            _reject_version_1(document)
            known = Interpolator(variables, self._files.unset).expand_tree(document)
            assert isinstance(known, Mapping), "a file is a mapping"
            self._files.budget.spend_tree(asked or place, known)
            trees.append(to_canonical(known, folder, self._home))
        return reduce(merge, trees, Mapping({}, place))

    def _add_included(
        self, tree: Mapping, top: str, variables: Variables[str, str], including: tuple[str, ...]
    ) -> Mapping:
        """Add the included definitions. The file overrides them, as an override file would."""
        if not as_listing(tree.get("include"), "include").items:
            return tree.without("include")
        # The result no longer has this key, so the schema must see it here.
        own = strip_tags(tree.only("include"))
        schema.check(own)
        tree, sections = tree.without("include"), list[Mapping]()
        for item in as_listing(own.get("include"), "include"):
            included, folder = self._load_include(as_mapping(item, "include"), variables, including)
            tree = add_included_patterns(tree, included, posixpath.relpath(folder, top))
            schema.check(included.without(*SECTIONS))
            sections.append(included.only(*SECTIONS))
        # As in Docker, an earlier include overrides a later one.
        return reduce(merge, [*reversed(sections), tree])

    def _load_include(
        self, entry: Mapping, variables: Variables[str, str], including: tuple[str, ...]
    ) -> tuple[Mapping, str]:
        """Return an included project and its folder."""
        self._includes += 1
        if self._includes > _INCLUDES_MAX:
            reason = f"files are included more than {_INCLUDES_MAX} times. Include each file once."
            raise ComposeError(entry.place, reason)
        if len(including) > _INCLUDE_DEPTH_MAX:
            reason = f"includes are nested more than {_INCLUDE_DEPTH_MAX} levels deep"
            raise ComposeError(entry.place, f"{reason}. Include the files from the first one.")
        paths, env_files = (
            [as_text(one, f"include.{key}") for one in as_listing(entry.get(key), key)]
            for key in ("path", "env_file")
        )
        if not paths:
            raise ComposeError(entry.place, "include needs a path")
        own = entry.get("project_directory")
        folder = as_text(own, "project_directory") if own else posixpath.dirname(paths[0])
        try:
            inner = read_project_variables(self._files, folder, env_files, variables)
        except MissingFileError as error:
            raise ComposeError(entry.place_of("env_file"), str(error)) from None
        included = self._merge_files(paths, folder, inner, including, entry.place)
        environment = Environment(self._files, inner, self.included_values)
        return environment.resolve_included(included), folder


class _Extender:
    """Resolves `extends` in the file at `path`. `load_base` returns another file's tree."""

    def __init__(
        self, files: Files, path: str, tree: Mapping, load_base: Callable[[str, Place], Mapping]
    ) -> None:
        self._files = files
        self._path = path
        self._load_base = load_base
        self._tree_by_path = {path: tree}
        self._service_by_path_and_name: dict[tuple[str, str], Mapping] = {}

    def apply_extends(self) -> Mapping:
        return map_services(
            self._tree_by_path[self._path],
            lambda name, service: self._resolve_service(self._path, name, service, ()),
        )

    def _resolve_service(
        self, path: str, name: str, service: Mapping, chain: tuple[tuple[str, str], ...]
    ) -> Mapping:
        extends, key = service.get("extends"), (path, name)
        if not isinstance(extends, Mapping):
            return service
        if key in self._service_by_path_and_name:
            return self._service_by_path_and_name[key]
        place = service.place_of("extends")
        if key in chain:
            names = " extends ".join(step[1] for step in (*chain, key))
            raise ComposeError(place, f"services extend each other in a circle: {names}")
        if len(chain) == _EXTENDS_MAX:
            reason = f"too many services extend each other (more than {_EXTENDS_MAX})"
            raise ComposeError(place, reason)
        # The result no longer has this key, so the schema must see it here.
        own = strip_tags(service.only("extends"))
        schema.check(Mapping({"services": Mapping({name: own}, place)}, place))
        # The base's own tags were meant for the services that it overrides.
        base = strip_tags(
            self._resolve_service(*self._find_base(path, name, strip_tags(extends)), (*chain, key))
        )
        self._files.budget.spend_tree(place, base)
        merged = replace(merge(base, service.without("extends"), SERVICE_PATH), tag=service.tag)
        self._service_by_path_and_name[key] = merged
        return merged

    def _find_base(self, path: str, name: str, extends: Mapping) -> tuple[str, str, Mapping]:
        """Return the file, the name and the definition of the service that `extends` names."""
        base_name, file = as_text(extends.entries["service"], "service"), extends.get("file")
        if isinstance(file, Scalar) and file.text:
            path = file.text
            if path not in self._tree_by_path:
                self._tree_by_path[path] = self._load_base(path, file.place)
        base = as_mapping(self._tree_by_path[path].get("services"), "services").get(base_name)
        if not isinstance(base, Mapping):
            where = f" in {self._files.short_path(path)}" if file is not None else ""
            reason = f"service {name} extends {base_name}, which doesn't exist{where}"
            raise ComposeError(extends.place, reason)
        return path, base_name, base


def _reject_version_1(tree: Mapping) -> None:
    services = [n for n in tree.entries.values() if isinstance(n, Mapping)]
    known = {*SECTIONS, "include", "name", "version", "models", "jobs"}
    if known & tree.entries.keys() or len(services) < len(tree.entries):
        return
    if all(key.startswith("x-") for key in tree.entries):
        return
    if any("image" in s.entries or "build" in s.entries for s in services):
        raise ComposeError(
            tree.place,
            "version 1 files are not supported. Put the services under a key `services`.",
        )
