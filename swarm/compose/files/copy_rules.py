"""Decide whether a deployment may copy a project's changes into volumes that have files.

A node has compared each volume with the project. This module turns its answers into refusals and
warnings. Paths are short, such as "./data". See docs/design/deployments.md.
"""

from __future__ import annotations

import posixpath
import stat
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.compose.files.disk import Disk
from swarm.compose.files.project_files import ProjectFiles
from swarm.compose.files.sent_files import Listing
from swarm.compose.specs.sent_patterns import NEVER_SEND_KEY, SEND_KEY, suggest_line
from swarm.compose.stack import Stack
from swarm.model.images.file_trees import Entry
from swarm.model.quoting import join_words, quote_word
from swarm.model.stacks.path_patterns import is_covered
from swarm.model.text import join_names
from swarm.model.volumes import is_inside

_NAMED_MAX = 20
# From this many ignored paths with one name, such as __pycache__, a pattern stands for all.
_NAMESAKES_MIN = 3

_Paths = api.CompareFilesResponse.Paths


@dataclass(frozen=True, slots=True)
class FileChoices:
    """The values of `--keep` and `--overwrite`, which are relative to the project's folder."""

    kept: Sequence[str] = ()
    overwritten: Sequence[str] = ()
    # An error adds the flags to this command, if there is one.
    command: str = ""

    def suggest(self, flag: str, paths: Iterable[str]) -> str:
        """Return the end of a sentence that tells the user how to pass a flag for these paths."""
        words = join_words(word for path in paths for word in (flag, path))
        return f"run `{self.command} {words}`" if self.command else f"deploy with `{words}`"


def build_comparison(
    stack: Stack, path: str, listing: Listing, choices: FileChoices
) -> api.CompareFilesRequest:
    """Return the first message of a comparison. The caller fills in the volume."""
    short = stack.short_path(path)
    # The listing lacks these paths, which must not pass for a removal.
    databases = (listing.move(name, short) for name in listing.databases)
    return api.CompareFilesRequest(
        folder=posixpath.dirname(short) if listing.is_file else short,
        kept_patterns=stack.spell_patterns(choices.kept),
        overwritten_patterns=stack.spell_patterns(choices.overwritten),
        unsent_patterns=[*stack.spell_patterns(stack.unsent_patterns), *databases],
    )


class CopyReport:
    """Collects the answers about all volumes, so that one attempt names all that is needed."""

    def __init__(self, stack: Stack, disk: Disk, files: ProjectFiles, choices: FileChoices) -> None:
        self._stack, self._disk, self._files, self._choices = stack, disk, files, choices
        self._conflicts, self._kept, self._remaining = _Paths(), _Paths(), _Paths()
        self._ignored: list[str] = []
        # The files and folders that Git's rules name, each with the mounted path above it.
        self._ignored_tops: dict[str, str] = {}
        self._new: list[str] = []
        self._download = ""

    def add(self, path: str, volume: str, answer: api.CompareFilesResponse) -> None:
        listing, top = self._files.listing_by_path[path], self._stack.short_path(path)
        for total, found in (
            (self._conflicts, answer.conflicts),
            (self._kept, answer.kept),
            (self._remaining, answer.remaining),
        ):
            total.MergeFrom(_Paths(names=(listing.move(name, top) for name in found.names)))
            total.count += found.count
        for name in answer.conflicts.names[: not self._download]:
            self._download = quote_word(f"{volume}:{name}")
        asked, added = self._stack.spell_patterns(self._stack.sent_patterns), set(answer.added)
        mount_points = self._files.data_by_path.keys() - {path}
        for position, entry in _list_written(listing, answer):
            short = listing.move(entry.path, top)
            is_mount_point = listing.move(entry.path, path) in mount_points
            if entry.is_tracked or is_mount_point or is_covered(short, asked):
                continue
            ignored = self._disk.find_ignored(listing.locate(entry))
            if ignored and entry.path not in answer.overwritten.names:
                self._ignored.append(short)
                is_below = is_inside(ignored, listing.real_path)
                name = posixpath.relpath(
                    ignored if is_below else listing.real_path, listing.real_path
                )
                self._ignored_tops[listing.move(name, top)] = top
            elif position in added:
                self._new.append(short)

    def list_errors(self) -> Iterator[str]:
        stack, choices, names = self._stack, self._choices, self._conflicts.names
        if names:
            never = suggest_line(NEVER_SEND_KEY, stack.unsent_patterns, names)
            yield (
                f"Both a container and your project have changed {_name_paths(self._conflicts)}. "
                f"To read the volume's version, run `swarmctl volume cp {self._download} .` in "
                "another folder.\n"
                f"  To keep the volume's version, {choices.suggest('--keep', names)}.\n"
                f"  To replace it with yours, {choices.suggest('--overwrite', names)}.\n"
                f"  If yours is only test data, {never}."
            )
        if self._ignored:
            patterns = [*self._suggest_patterns()]
            send = suggest_line(SEND_KEY, stack.sent_patterns, patterns)
            never = suggest_line(NEVER_SEND_KEY, stack.unsent_patterns, patterns)
            yield (
                f"Git ignores {join_names(self._ignored, _NAMED_MAX)}, which would reach a volume."
                f"\n  For built files and settings that the cluster needs, {send}."
                f"\n  For data that belongs to this machine, {never}."
            )

    def list_warnings(self) -> Iterator[str]:
        # The typed command may have a --keep, which would win over --overwrite.
        choices = FileChoices()
        if self._kept.count:
            yield (
                f"Your version of {_name_paths(self._kept)} isn't applied, because you have kept "
                f"the volume's. To apply it, {choices.suggest('--overwrite', self._kept.names)}."
            )
        if self._remaining.count:
            names = self._remaining.names
            yield (
                f"Your project lacks {_name_paths(self._remaining)}, which Git can't bring back, "
                f"so the volume keeps it. To delete it, {choices.suggest('--overwrite', names)}."
            )
        if self._new:
            yield f"These new files aren't in Git, and are copied: {', '.join(self._new)}"

    def _suggest_patterns(self) -> Iterable[str]:
        # A * needs a folder between the mounted path and the name.
        pattern_by_path = {
            path: f"{top}/*/{posixpath.basename(path)}"
            if top not in (path, posixpath.dirname(path))
            else path
            for path, top in self._ignored_tops.items()
        }
        counts = Counter(pattern_by_path.values())
        return dict.fromkeys(
            pattern if counts[pattern] >= _NAMESAKES_MIN else path
            for path, pattern in pattern_by_path.items()
        )


def refuse_withheld(
    top: str, listing: Listing, answer: api.CompareFilesResponse, kept: Collection[str]
) -> str:
    """Return the error for the edits that only a deployment would give a one-off command, or "".

    `kept` has the patterns of `--keep`.
    """
    names = [entry.path for _, entry in _list_written(listing, answer)]
    names += (*answer.conflicts.names, *answer.removed.names)
    paths = sorted(listing.move(name, top) for name in names)
    edited = join_names([path for path in paths if not is_covered(path, kept)], _NAMED_MAX)
    return edited and (
        f"The command would run without your version of {edited}, because running services use "
        f"{top} too. Deploy your edits first with `swarmctl compose up -d`. To use the deployed "
        f"files, put `--keep {quote_word(top)}` before the service's name."
    )


def describe_withheld(top: str, listing: Listing, answer: api.CompareFilesResponse) -> str:
    """Return a one-off command's warning for the edits that no deployment applies, or ""."""
    names = (*answer.kept.names, *answer.remaining.names)
    edited = join_names(sorted(listing.move(name, top) for name in names), _NAMED_MAX)
    return edited and f"Your version of {edited} isn't applied. The command gets the volume's."


def describe_skipped(folder: str, paths: _Paths) -> str:
    """Return the warning for the changes that a node has left out of a volume."""
    names = _Paths(names=(posixpath.join(folder, one) for one in paths.names), count=paths.count)
    return (
        f"The volume keeps its version of {_name_paths(names)}, because a container has changed "
        f"it or {NEVER_SEND_KEY} lists it. So this release's version isn't applied."
    )


def _list_written(
    listing: Listing, answer: api.CompareFilesResponse
) -> Iterator[tuple[int, Entry]]:
    """Yield the position and the entry of each file or link that a copy would write."""
    written: Collection[int] = set(answer.written)
    for position, entry in enumerate(listing.entries):
        if position in written and not stat.S_ISDIR(entry.mode):
            yield position, entry


def _name_paths(paths: _Paths) -> str:
    shown = paths.names[:_NAMED_MAX]
    more = paths.count - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more > 0 else "")
