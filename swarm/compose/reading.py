"""Files as they are read: how many, which text, which tree, and what is said where one can't be."""

from __future__ import annotations

import errno
from collections.abc import Callable

from swarm.compose import yaml_text
from swarm.compose.errors import ComposeError, Place
from swarm.compose.tree import Mapping

# Files that include two each are without number a few levels down.
_READS_MAX = 500


class Files:
    """`read` gives a file's bytes, or raises OSError; `folder` is where the user is.

    `asked` is the place that names the file: an error is of that line, where there is one.
    """

    def __init__(self, read: Callable[[str], bytes], folder: str) -> None:
        self._read = read
        self._reads = 0
        self._folder = folder
        self._documents: dict[str, list[Mapping]] = {}

    def read_bytes(self, path: str) -> bytes:
        """Raises OSError."""
        self._reads += 1
        if self._reads > _READS_MAX:
            raise ComposeError(
                Place(self.short_path(path)),
                f"more than {_READS_MAX} files are read: include fewer",
            )
        try:
            return self._read(path)
        except ValueError:
            # A name that no file can have.
            raise OSError(errno.EINVAL, "invalid file name") from None

    def read_text(self, path: str, asked: Place | None = None) -> str:
        """Raises ComposeError."""
        try:
            return self.decode_text(path, self.read_bytes(path))
        except OSError as error:
            raise self.read_error(path, error, asked) from None

    def read_documents(self, path: str, asked: Place | None = None) -> list[Mapping]:
        """A compose file's documents; read once. Raises ComposeError."""
        if path not in self._documents:
            text = self.read_text(path, asked)
            self._documents[path] = yaml_text.parse(text, self.short_path(path))
        return self._documents[path]

    def decode_text(self, path: str, content: read_bytes) -> str:
        """Raises ComposeError."""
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
        """As short as it can be said from where the user is."""
        if path == "-":
            return "stdin"
        inside = self._folder.rstrip("/") + "/"
        return path.removeprefix(inside)
