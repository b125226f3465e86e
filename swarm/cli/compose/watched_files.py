"""Find out which files under a path of `develop.watch` have changed.

Changes are detected by polling, because file system notifications aren't available on all shared
folders and operating systems.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.cli.framework.errors import CliError
from swarm.client.operations.builds import load_ignore
from swarm.compose.stack import Build
from swarm.compose.workflow import WatchRule
from swarm.images.dockerignore import BadPattern, Ignore

# Changes to Git's metadata and to editors' settings and temporary files are ignored.
_ALWAYS_IGNORED = (
    "**/.git",
    "**/.idea",
    "**/*~",
    "**/.*.sw?",
    "**/.#*",
    "**/#*#",
    "**/*___jb_*___",
)


class WatchedFiles:
    """The files that one watch rule covers, minus those excluded by the rule or .dockerignore."""

    def __init__(self, rule: WatchRule, build: Build | None) -> None:
        """Run the initial scan. Raise CliError if a pattern is invalid."""
        self.rule = rule
        self.root = Path(rule.path)
        try:
            self._ignore = Ignore("\n".join([*_ALWAYS_IGNORED, *rule.ignore]))
            self._include = Ignore("\n".join(rule.include or ["**"]))
        except BadPattern as error:
            raise CliError(f"{rule.place}: {str(error).partition(': ')[2]}") from None
        self._context, self._dockerignore = self.root, Ignore("")
        if build is not None:
            self._context = Path(build.context)
            dockerfile = self._context / (build.dockerfile or "Dockerfile")
            self._dockerignore = load_ignore(self._context, dockerfile)
        self.stamp_by_path = dict(self._scan(self.root))

    def find_changes(self) -> set[Path]:
        """Return the files that were created, changed or deleted since the last scan."""
        before, self.stamp_by_path = self.stamp_by_path, dict(self._scan(self.root))
        return {path for path, _ in before.items() ^ self.stamp_by_path.items()}

    def target_of(self, path: Path) -> Path:
        """Return the path in the container that a local file is synced to."""
        target = Path("/", self.rule.target)
        if path == self.root:
            return target / path.name if self.rule.target.endswith("/") else target
        return target / path.relative_to(self.root)

    def _scan(self, path: Path) -> Iterator[tuple[Path, tuple[int, int, int]]]:
        with suppress(OSError):  # A file may be deleted during the scan.
            if path.is_dir() and (path == self.root or not path.is_symlink()):
                for child in path.iterdir():
                    if not self._is_ignored(child):
                        yield from self._scan(child)
            elif path == self.root or self._include.matches(os.path.relpath(path, self.root)):
                status = path.lstat()
                yield path, (status.st_ctime_ns, status.st_mtime_ns, status.st_size)

    def _is_ignored(self, path: Path) -> bool:
        return any(
            ignore.matches(name) and not (ignore.may_include_below(name) and path.is_dir())
            for base, ignore in ((self.root, self._ignore), (self._context, self._dockerignore))
            if path.is_relative_to(base)
            for name in [path.relative_to(base).as_posix()]
        )
