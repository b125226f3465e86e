"""Reads and caches a Compose project's files, and reports errors with their source location."""

from __future__ import annotations

from collections.abc import Callable

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading import yaml_text
from swarm.compose.tree import Mapping

# Cap the number of file reads, because nested includes can multiply exponentially.
_READS_MAX = 500


class MissingFileError(ComposeError):
    """A file doesn't exist."""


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

    def read_bytes(self, path: str, asked: Place | None = None) -> bytes:
        """Read a file, or raise ComposeError."""
        self._reads += 1
        shown = self.short_path(path)
        if self._reads > _READS_MAX:
            raise ComposeError(
                Place(shown), f"more than {_READS_MAX} files are read: include fewer"
            )
        try:
            return self._read(path)
        except OSError as error:
            kind = MissingFileError if isinstance(error, FileNotFoundError) else ComposeError
            reason = (error.strerror or str(error)).lower()
        except ValueError:
            # Python raises ValueError for impossible paths, such as one with a NUL byte.
            kind, reason = ComposeError, "invalid file name"
        raise kind(asked, f"{shown}: {reason}") if asked else kind(Place(shown), reason)

    def read_text(self, path: str, asked: Place | None = None) -> str:
        """Read a UTF-8 file, or raise ComposeError."""
        content = self.read_bytes(path, asked)
        try:
            return content.decode()
        except UnicodeDecodeError as error:
            line = content.count(b"\n", 0, error.start) + 1
            raise ComposeError(Place(self.short_path(path), line), "this is not UTF-8") from None

    def read_documents(self, path: str, asked: Place | None = None) -> list[Mapping]:
        """Parse and cache the YAML documents of a file, or raise ComposeError."""
        if path not in self._documents:
            text = self.read_text(path, asked)
            self._documents[path] = yaml_text.parse(text, self.short_path(path))
        return self._documents[path]

    def short_path(self, path: str) -> str:
        """Shorten a path for error messages, making it relative if it is under `folder`."""
        if path == "-":
            return "stdin"
        inside = self._folder.rstrip("/") + "/"
        return path.removeprefix(inside)
