"""Reads the external inputs of Compose files, such as `env_file` and secrets."""

from __future__ import annotations

import posixpath
from collections import ChainMap
from collections.abc import Iterable, Sequence
from collections.abc import Mapping as Variables
from dataclasses import replace
from typing import TypeAlias, TypeVar, cast

from swarm.compose.errors import ComposeError, Gap, GapKind, Place
from swarm.compose.loading.interpolation import GAPS_MAX, gaps_of, to_scalar, with_gaps
from swarm.compose.loading.reading import Files, FolderError, MissingFileError
from swarm.compose.loading.references import source_names
from swarm.compose.project import Contents
from swarm.compose.specs.fields import Fields
from swarm.compose.tree import (
    Mapping,
    Node,
    Scalar,
    as_listing,
    as_mapping,
    as_text,
    is_null,
    map_services,
    text_at,
)
from swarm.model.containers.security_options import seccomp_profile_of

# Values of the environment variables used by included Compose files, keyed by (location, name).
Values: TypeAlias = dict[tuple[Place, str], str]
_FILES = ("secrets", "configs")
_GIVEN = {"content", "external"}
_N = TypeVar("_N", bound=Node)


def read_project_variables(
    files: Files, folder: str, env_files: Sequence[str], environment: Variables[str, str]
) -> dict[str, str]:
    """Return the variables of `env_files` or of the folder's `.env`, with the user's on top."""
    try:
        found = files.read_variables(env_files or [posixpath.join(folder, ".env")], environment)
    except (MissingFileError, FolderError):
        # Python's virtual environments are often named .env.
        if env_files:
            raise
        found = {}
    return found | dict(environment)


class Environment:
    """Resolves a Compose project's references to environment variables and other files.

    Included Compose files have their own environment, so their variables are saved in `values`.
    """

    def __init__(self, files: Files, variables: Variables[str, str], values: Values) -> None:
        self._files = files
        self._variables = variables
        self._values = values

    def resolve_included(self, tree: Mapping) -> Mapping:
        """Resolve the variables in an included Compose file, using that file's environment."""
        for section in _FILES:
            for node in as_mapping(tree.get(section), section).entries.values():
                named = node.get("environment") if isinstance(node, Mapping) else None
                if isinstance(named, Scalar) and named.text in self._variables:
                    self._values[named.place, named.text] = self._variables[named.text]
        return map_services(tree, lambda _, service: self._with_variables(service))

    def resolve_service(self, service: Mapping) -> Mapping:
        """Inline a service's `env_file` and `label_file`, and resolve bare variable names.

        Raise ComposeError if a file is unreadable or invalid.
        """
        own = as_mapping(service.get("environment"), "environment")
        inherited, nameless = self._read_env_files(service, own)
        # An env file's name without a value sets nothing. Only its key's place tells of it.
        bare = {name: one.place for name, one in inherited.items() if one.value is None}
        entries: dict[str, Node] = {n: one for n, one in inherited.items() if n not in bare}
        for name, value in own.entries.items():
            if not is_null(value):
                entries[name] = value
            elif name:
                # If the variable isn't set, the value stays null, which removes the image's.
                entries[name] = self._inherit(name, value.place)
            else:
                bare[name] = value.place
        if nameless:
            place = bare.get("", own.place)
            bare[""] = replace(place, gaps=(*place.gaps, *nameless))
        bare = {name: place for name, place in bare.items() if not name or name not in entries}
        result = service.without("env_file", "label_file", "profiles")
        if entries or bare or "environment" in service.entries:
            mapping = Mapping(entries, own.place, "", own.keys | bare)
            result = result.with_key("environment", mapping)
        return self._with_labels(service, result)

    def _read_env_files(
        self, service: Mapping, own: Mapping
    ) -> tuple[dict[str, Scalar], list[Gap]]:
        """Return the entries of a service's env files, and the gaps of the files themselves."""
        entries: dict[str, Scalar] = {}
        nameless: list[Gap] = []
        known = ChainMap(cast("dict[str, str]", self._variables), _scalar_texts(own.entries))
        earlier: dict[str, str] = {}
        for item in as_listing(service.get("env_file"), "env_file"):
            found, gaps = self._env_file(as_mapping(item, "env_file"), known, earlier)
            if gaps:
                # Another file might have had other values, and other names too.
                self._files.budget.spend(item.place, len(entries))
                entries = {name: _add_gaps(value, gaps) for name, value in entries.items()}
                earlier = _scalar_texts(entries)
                nameless += gaps
            entries |= {n: v for n, v in found.items() if v.value is not None or n not in entries}
            earlier |= _scalar_texts(found)
        return entries, nameless

    def _inherit(self, name: str, place: Place) -> Scalar:
        """Return the value of a bare name, which is null if its variable isn't set."""
        if name in self._variables:
            return to_scalar(self._variables[name], place)
        return _add_gaps(Scalar(None, place), [Gap(place, name, name, GapKind.BARE)])

    def find_content_gaps(self, node: Mapping) -> tuple[Gap, ...]:
        """Return the gaps of the variable from which a secret or config takes its content."""
        named = node.get("environment")
        return gaps_of(self._look_up(named)) if isinstance(named, Scalar) else ()

    def _look_up(self, named: Scalar) -> str | None:
        return self._values.get((named.place, named.text), self._variables.get(named.text))

    def read_contents(
        self, sections: Variables[str, dict[str, Mapping]], services: Variables[str, Mapping]
    ) -> Contents:
        """Read the contents of the project's secrets and configs.

        An unreadable secret or config raises ComposeError if a service uses it. Otherwise it is
        removed from `sections`.
        """
        found: Contents = {}
        for section in _FILES:
            needed = {n for service in services.values() for n in source_names(service, section)}
            for name, node in [*sections[section].items()]:
                try:
                    content = self._read_content(node)
                except ComposeError:
                    if name in needed:
                        raise
                    del sections[section][name]
                    continue
                if content is not None:
                    found[section, name] = content
                elif name not in needed and not _GIVEN & node.entries.keys():
                    del sections[section][name]
        return found

    def read_seccomp_profiles(self, services: Iterable[Mapping], folder: str) -> Contents:
        """Read the seccomp profiles named in `security_opt`. Raise ComposeError if a read fails."""
        found: Contents = {}
        for service in services:
            for option in as_listing(service.get("security_opt"), "security_opt"):
                if name := seccomp_profile_of(as_text(option, "security_opt")):
                    path = posixpath.normpath(posixpath.join(folder, name))
                    found["seccomp", name] = self._files.read_text(path, option.place).encode()
        return found

    def _read_content(self, node: Mapping) -> bytes | None:
        file, named = node.get("file"), node.get("environment")
        if file is not None:
            return self._files.read_bytes(as_text(file, "file"), file.place)
        if isinstance(named, Scalar):
            known = self._look_up(named)
            return None if known is None else known.encode()
        return None

    def _with_variables(self, service: Mapping) -> Mapping:
        written = service.get("environment")
        if not isinstance(written, Mapping):
            return service
        entries: dict[str, Node] = {}
        for name, value in written.entries.items():
            known = self._variables.get(name) if is_null(value) else None
            entries[name] = value if known is None else to_scalar(known, value.place)
        return service.with_key("environment", replace(written, entries=entries))

    def _env_file(
        self, item: Mapping, known: Variables[str, str], earlier: Variables[str, str]
    ) -> tuple[dict[str, Scalar], tuple[Gap, ...]]:
        """Read an `env_file`, expanding references to variables that are already defined.

        Also return the gaps of the whole file, which may be missing or have one in its path.
        """
        path_node = item.entries["path"]
        path = as_text(path_node, "env_file.path")
        place, is_raw = Place(self._files.short_path(path)), text_at(item, "format") == "raw"
        try:
            found = self._files.read_env_file(path, known, earlier, path_node.place, is_raw=is_raw)
        except MissingFileError:
            if Fields(item, "env_file").boolean("required") is False:
                return {}, (Gap(path_node.place, place.file, kind=GapKind.FILE),)
            raise ComposeError(
                path_node.place,
                f"env file {place.file} not found. Create it, or give it required: false.",
            ) from None
        return {
            name: self._inherit(name, place) if value is None else to_scalar(value, place)
            for name, value in found.items()
        }, path_node.place.gaps

    def _with_labels(self, service: Mapping, result: Mapping) -> Mapping:
        entries: dict[str, Node] = {}
        earlier: dict[str, str] = {}
        for item in as_listing(service.get("label_file"), "label_file"):
            path = as_text(item, "label_file")
            found = self._files.read_env_file(path, {}, earlier, item.place)
            values = {name: value for name, value in found.items() if value is not None}
            earlier |= values
            entries |= {name: to_scalar(value, item.place) for name, value in values.items()}
        if not entries:
            return result
        own = as_mapping(service.get("labels"), "labels")
        return result.with_key("labels", replace(own, entries=entries | own.entries))


def _add_gaps(node: _N, gaps: Iterable[Gap]) -> _N:
    return replace(node, place=replace(node.place, gaps=(*node.place.gaps, *gaps)[:GAPS_MAX]))


def _scalar_texts(entries: Variables[str, Node]) -> dict[str, str]:
    return {
        name: with_gaps(node.text, node.place.gaps)
        for name, node in entries.items()
        if isinstance(node, Scalar) and node.value is not None
    }
