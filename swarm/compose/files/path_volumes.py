"""Names the volumes that store a project's paths, and recognizes them in the cluster."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm import api
from swarm.compose.stack import Stack
from swarm.model.quoting import escape_dollars, quote_path
from swarm.model.stacks.project_files import (
    ADOPTED_LABEL,
    FOLLOWS_LABEL,
    IMPORTED_LABEL,
    IMPORTING_LABEL,
    PATH_LABEL,
    hash_path,
    name_file_suffix,
)
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import is_named_volume

_NOT_IN_A_NAME = re.compile(r"[^a-zA-Z0-9_.-]+")
# A volume's name has up to 200 characters, which include the stack's name and perhaps a hash.
_PATH_LENGTH_MAX = 110
_KEPT_LABELS = (IMPORTED_LABEL, FOLLOWS_LABEL, ADOPTED_LABEL)


class PathVolume(NamedTuple):
    """A volume that holds everything at and below one path, or the part of it at `subpath`."""

    name: str
    labels: Mapping[str, str]
    subpath: str = ""


class PathVolumes:
    """A stack's volumes, by short paths such as "./data", "~/data" or "/srv/data"."""

    def __init__(
        self, stack: Stack, deployed: Iterable[api.ServiceSpec], volumes: Iterable[api.Volume]
    ) -> None:
        self._stack = stack.name
        self._declared = {mount.source for mount in _list_named(stack.services)}
        # A node that is down doesn't report its volumes' labels, but the services still have them.
        found = [(mount.source, mount.volume_labels) for mount in _list_named(deployed)]
        found += [(volume.name, volume.labels) for volume in volumes]
        self._labels_by_name: dict[str, dict[str, str]] = {}
        for name, labels in found:
            self._labels_by_name[name] = dict(labels) | self._labels_by_name.get(name, {})
        self._name_by_path = {
            labels[PATH_LABEL]: name
            for name, labels in self._labels_by_name.items()
            if PATH_LABEL in labels and labels.get(STACK_LABEL) == stack.name
        }
        uses = stack.absolute_paths | stack.relative_paths
        self._written_by_name: dict[str, set[str]] = {}
        for short in (stack.spell_path(p, use.anchor) for p, use in uses.items() if use.writer):
            self._written_by_name.setdefault(self._name_plainly(short), set()).add(short)
        mounted = {str(one) for path in uses for one in (path, *PurePosixPath(path).parents)}
        self._unmounted_by_ending = {
            _strip_parents(path): path
            for path in self._name_by_path
            if stack.full_path(path) not in mounted
        }
        # This has the volumes that a path has found only by their names.
        self._guessed_path_by_name: dict[str, str] = {}

    @property
    def paths(self) -> list[str]:
        return list(self._name_by_path)

    def has(self, path: str) -> bool:
        return bool(self._find_name(path))

    def is_imported(self, path: str) -> bool:
        """Return True if a user has filled the path's volume, with `--import` or by its name."""
        labels = self._labels_by_name.get(self._find_name(path))
        is_named = labels is not None and PATH_LABEL not in labels and not path.startswith(".")
        return is_named or IMPORTED_LABEL in (labels or ())

    def find(self, path: str) -> PathVolume | None:
        """Return the path's volume if it exists. Raise ValueError if the file declares it too."""
        if not (name := self._find_name(path)):
            return None
        self._check_undeclared(name)
        labels = self._labels_by_name[name]
        if path not in self._name_by_path:
            self._guessed_path_by_name[name] = path
        kept = {key: value for key, value in labels.items() if key in _KEPT_LABELS}
        return self._claim(path, name, kept if PATH_LABEL in labels else {ADOPTED_LABEL: "true"})

    def _find_name(self, path: str) -> str:
        """Return the name of the path's volume, or "" if it has none.

        A copy, a restore and `volume create` give a volume no labels. Its name then decides.
        """
        names = (self._name_file(path), self._name_uniquely(path), self._name_plainly(path))
        return self._name_by_path.get(path) or next(filter(self._is_unclaimed, names), "")

    def _is_unclaimed(self, name: str) -> bool:
        labels = self._labels_by_name.get(name)
        return not (labels is None or STACK_LABEL in labels or name in self._declared)

    def is_partly_imported(self, name: str) -> bool:
        return IMPORTING_LABEL in self._labels_by_name[name]

    def add(self, path: str, labels: Mapping[str, str], *, is_file: bool = False) -> PathVolume:
        """Return a new volume for the path, or raise ValueError if another may have its data."""
        if is_file:
            return self._claim(path, self._name_file(path), labels)
        if path not in self._name_by_path and IMPORTED_LABEL not in labels:
            self._check_new(path)
        return self._claim(path, self.choose_name(path), labels)

    def choose_name(self, path: str) -> str:
        """Return the name that a folder's volume has or would get.

        The name ends with a hash unless its words show the whole path, and belong to no other one.
        """
        if path in self._name_by_path:
            return self._name_by_path[path]
        name = self._name_plainly(path)
        has_namesake = self._written_by_name.get(name, set()) - {path}
        if has_namesake or self._is_taken(name) or not _is_readable(path):
            return self._name_uniquely(path)
        return name

    def _is_taken(self, name: str) -> bool:
        return name in self._labels_by_name or name in self._declared

    def _check_new(self, path: str) -> None:
        """Raise ValueError if an existing volume may have the path's data."""
        name, flag = self._name_plainly(path), f"--import {quote_path(path)}"
        if other := self._guessed_path_by_name.get(name):
            raise ValueError(
                f"and {other} both fit the volume {name}, whose labels don't say which it stores. "
                "Deploy once with only the path whose data it has, and then add the other."
            )
        if old := self._unmounted_by_ending.get(_strip_parents(path)):
            raise ValueError(
                f"would start empty, but the volume {self._name_by_path[old]} has the data of "
                f"{old}. To keep that data, write the path as {escape_dollars(old)}. To get a new "
                f"volume, pass {flag}."
            )
        is_of_path = name in self._name_by_path.values()
        if self._is_taken(name) and _is_readable(path) and not is_of_path:
            raise ValueError(
                f"would be stored in the volume {name}, but that name is taken. Rename one of "
                f"them, or pass {flag} to get a volume with another name."
            )

    def _claim(self, path: str, name: str, labels: Mapping[str, str]) -> PathVolume:
        own = {**labels, STACK_LABEL: self._stack, PATH_LABEL: path}
        self._labels_by_name[name] = self._labels_by_name.get(name, {}) | own
        self._name_by_path[path] = name
        is_file = name == self._name_file(path)
        return PathVolume(name, own, posixpath.basename(path) if is_file else "")

    def _check_undeclared(self, name: str) -> None:
        if name in self._declared:
            raise ValueError(
                f"is stored in the volume {name}, which the file declares too. Mount it in only "
                "one way, or rename the declared volume."
            )

    def _name_plainly(self, path: str) -> str:
        """Return the name without a hash. Existing volumes have it, so it must never change."""
        words = _NOT_IN_A_NAME.sub("_", _spell(path))[-_PATH_LENGTH_MAX:]
        return f"{self._stack}_{words or 'project' + '-parent' * path.count('..')}"

    def _name_uniquely(self, path: str) -> str:
        # The hash leaves out the stack, because `backup restore --as` changes only the prefix.
        return f"{self._name_plainly(path)}-{hash_path('', path)}"

    def _name_file(self, path: str) -> str:
        """Return the name for a single file. A label wouldn't survive a copy or a restore."""
        return self._name_plainly(path) + name_file_suffix(path)


def _spell(path: str) -> str:
    return re.sub("^~", "home", re.sub("^/", "host/", path)).lstrip("./")


def _is_readable(path: str) -> bool:
    """Return True if a volume's name can show all of the path, with "_" for each slash."""
    words = _spell(path).replace("/", "_")
    return len(words) <= _PATH_LENGTH_MAX and not _NOT_IN_A_NAME.search(words)


def _strip_parents(path: str) -> str:
    """Return the part of a path that stays the same if the Compose file moves up or down."""
    return re.sub(r"^(\.\.?/)+", "", path)


def _list_named(specs: Iterable[api.ServiceSpec]) -> list[api.Mount]:
    return [m for spec in specs for m in spec.task.container.mounts if is_named_volume(m)]
