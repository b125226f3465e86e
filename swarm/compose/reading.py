"""Reads and caches a Compose project's files, and reports errors with their source location."""

from __future__ import annotations

import errno
from collections.abc import Callable

from swarm.compose import yaml_text
from swarm.compose.errors import ComposeError, Place
from swarm.compose.tree import Mapping

# Cap the number of file reads, because nested includes can multiply exponentially.
_READS_MAX = 500


class Files:
    """Reads a project's files through `read`, which returns bytes or raises OSError.

    `folder` is the user's working directory. Errors are reported at `asked`, the location in the
    Compose file that refers to the file being read.
    """

    def __init__(self, read: Callable[[str], bytes], folder: str) -> None:
        self._read = read
        self._reads = 0
        self._folder = folder
        self._documents: dict[str, list[Mapping]] = {}

    def read_bytes(self, path: str) -> bytes:
        """Read a file, or raise OSError. Raise ComposeError if the project reads too many files."""
        self._reads += 1
        if self._reads > _READS_MAX:
            raise ComposeError(
                Place(self.short_path(path)),
                f"more than {_READS_MAX} files are read: include fewer",
            )
        try:
            return self._read(path)
        except ValueError:
            # Python raises ValueError for impossible paths, such as one with a NUL byte.
            raise OSError(errno.EINVAL, "invalid file name") from None

    def read_text(self, path: str, asked: Place | None = None) -> str:
        """Read a UTF-8 file, or raise ComposeError."""
        try:
            return self.decode_text(path, self.read_bytes(path))
        except OSError as error:
            raise self.read_error(path, error, asked) from None

    def read_documents(self, path: str, asked: Place | None = None) -> list[Mapping]:
        """Parse and cache the YAML documents of a file, or raise ComposeError."""
        if path not in self._documents:
            text = self.read_text(path, asked)
            self._documents[path] = yaml_text.parse(text, self.short_path(path))
        return self._documents[path]

    def decode_text(self, path: str, content: bytes) -> str:
        """Decode UTF-8, or raise ComposeError with the line of the first invalid byte."""
        try:
            return content.decode()
        except UnicodeDecodeError as error:
            line = content.count(b"\n", 0, error.start) + 1
            raise ComposeError(Place(self.short_path(path), line), "this is not UTF-8") from None

    def read_error(self, path: str, error: OSError, asked: Place | None = None) -> ComposeError:
        reason = (error.strerror or str(error)).lower()
        if asked is None:
            return ComposeError(Place(self.short_path(path)), reason)
        return ComposeError(asked, f"{self.short_path(path)}: {reason}")

    def short_path(self, path: str) -> str:
        """Shorten a path for error messages, making it relative if it is under `folder`."""
        if path == "-":
            return "stdin"
        inside = self._folder.rstrip("/") + "/"
        return path.removeprefix(inside)
