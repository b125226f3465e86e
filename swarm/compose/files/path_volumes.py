"""Names the volumes that store a project's paths, and recognizes them in the cluster."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarm import api
from swarm.compose.stack import Stack
from swarm.model.quoting import quote_path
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
        kept = {key: value for key, value in labels.items() if key in _KEPT_LABELS}
        return self._claim(path, name, kept if PATH_LABEL in labels else {ADOPTED_LABEL: "true"})

    def _find_name(self, path: str) -> str:
        """Return the name of the path's volume, or "" if it has none.

        A copy, a restore and `volume create` give a volume no labels. Its name then decides.
        """
        names = (self._name_file(path), self._name_uniquely(path), self.name_after(path))
        return self._name_by_path.get(path) or next(filter(self._is_unclaimed, names), "")

    def _is_unclaimed(self, name: str) -> bool:
        labels = self._labels_by_name.get(name)
        return not (labels is None or STACK_LABEL in labels or name in self._declared)

    def is_partly_imported(self, name: str) -> bool:
        return IMPORTING_LABEL in self._labels_by_name[name]

    def add(self, path: str, labels: Mapping[str, str], *, is_file: bool = False) -> PathVolume:
        """Return a new volume for the path, or raise ValueError if its name is taken."""
        if is_file:
            return self._claim(path, self._name_file(path), labels)
        name = self._name_by_path.get(path, self.name_after(path))
        if path not in self._name_by_path and name in {*self._labels_by_name, *self._declared}:
            if IMPORTED_LABEL not in labels:
                raise ValueError(
                    f"would be stored in the volume {name}, but that name is taken. Rename one of "
                    f"them, or pass --import {quote_path(path)} to get a volume with another name."
                )
            name = self._name_uniquely(path)
        return self._claim(path, name, labels)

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

    def name_after(self, path: str) -> str:
        spelled = re.sub("^~", "home", re.sub("^/", "host/", path))
        words = _NOT_IN_A_NAME.sub("_", spelled.lstrip("./"))[-_PATH_LENGTH_MAX:]
        return f"{self._stack}_{words or 'project' + '-parent' * path.count('..')}"

    def _name_uniquely(self, path: str) -> str:
        # The hash leaves out the stack, because `backup restore --as` changes only the prefix.
        return f"{self.name_after(path)}-{hash_path('', path)}"

    def _name_file(self, path: str) -> str:
        """Return the name for a single file. A label wouldn't survive a copy or a restore."""
        return self.name_after(path) + name_file_suffix(path)


def _list_named(specs: Iterable[api.ServiceSpec]) -> list[api.Mount]:
    return [m for spec in specs for m in spec.task.container.mounts if is_named_volume(m)]
