"""Decides which files `.dockerignore` excludes from a build context.

The last pattern that matches a file or one of its parent folders wins, and `!` includes the file
again. Source: moby patternmatcher.
"""

from __future__ import annotations

import posixpath
import tarfile
from itertools import compress

from swarm.images.archives import UnusableArchive, read_file
from swarm.images.path_patterns import BadPattern, PathPatterns
from swarm.model.limits import DOCKERIGNORE_BYTES_MAX
from swarm.model.text_files import NotTextError, check_text, decode_commented

IGNORE_FILE = ".dockerignore"


class IgnoreError(ValueError):
    """A .dockerignore is invalid. The message starts with the file's name."""


class Ignore:
    def __init__(self, content: bytes = b"", name: str = IGNORE_FILE) -> None:
        """Parse the content of the file `name`, or raise IgnoreError."""
        lines = _read_lines(content, name)
        patterns = [
            posixpath.normpath(line.removeprefix("!").strip()).lstrip("/") for _, line in lines
        ]
        try:
            self._patterns = PathPatterns(patterns)
        except BadPattern as error:
            number, line = lines[error.index]
            raise IgnoreError(f"{name}:{number}: {error}: {line:.200}") from None
        self._is_negated = [line.startswith("!") for _, line in lines]
        self._exceptions = PathPatterns(compress(patterns, self._is_negated))

    def may_include_below(self, folder: str) -> bool:
        """Return True if a pattern with `!` could match a path in this ignored folder."""
        return self._exceptions.may_match_below(folder)

    def matches(self, path: str) -> bool:
        """Return True if `path`, relative to the build context, is ignored."""
        index = self._patterns.find_last(path)
        return index is not None and not self._is_negated[index]


def check_uploaded_ignore(context: tarfile.TarFile, dockerfile: str) -> None:
    """Raise UnusableArchive if the client that has packed a context has misread its ignore file.

    With Docker's API, the client leaves out the ignored files, except for this one and the
    Dockerfile. No client reads UTF-16, and some take a byte order mark for a part of the pattern.
    """
    content = read_file(context, IGNORE_FILE, DOCKERIGNORE_BYTES_MAX) or b""
    if b"\0" in content:
        raise UnusableArchive(str(NotTextError(IGNORE_FILE, 1)))
    plain_lines = {line.strip() for line in content.split(b"\n")}
    try:
        if all(line.encode() in plain_lines for _, line in _read_lines(content, IGNORE_FILE)):
            return
        ignore = Ignore(content)
    except IgnoreError as error:
        raise UnusableArchive(str(error)) from None
    for name in (posixpath.normpath(member.name) for member in context if not member.isdir()):
        if name not in (IGNORE_FILE, posixpath.normpath(dockerfile)) and ignore.matches(name):
            raise UnusableArchive(
                f"your client has sent {name!r:.200}, although {IGNORE_FILE} excludes it. "
                f"Save {IGNORE_FILE} as UTF-8 without a byte order mark."
            )


def _read_lines(content: bytes, name: str) -> list[tuple[int, str]]:
    """Return the number and the text of each line that has a pattern."""
    if len(content) > DOCKERIGNORE_BYTES_MAX:
        raise IgnoreError(
            f"{name} is larger than {DOCKERIGNORE_BYTES_MAX} bytes. Name folders instead of files."
        )
    try:
        return [
            (number, check_text(line, name, number).strip())
            for number, line in enumerate(decode_commented(content, name).split("\n"), start=1)
            if line.strip() and not line.startswith("#")
        ]
    except NotTextError as error:
        raise IgnoreError(str(error)) from None
