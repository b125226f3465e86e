"""Reads each of a project's files once, and reports errors with their source location."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Generator, Iterable
from collections.abc import Mapping as Variables
from contextlib import contextmanager

from swarm.compose.errors import WINDOWS_PATH_REASON, ComposeError, Place, is_windows_path
from swarm.compose.loading import dotenv, raw_env
from swarm.compose.loading.budget import Budget
from swarm.compose.tree import Mapping
from swarm.model.text_files import NotTextError, decode_commented, decode_text

# A secret, a config or a seccomp profile counts each time that it is used.
_READ_BYTES_MAX = 64 << 20


class MissingFileError(ComposeError):
    """A file doesn't exist."""


class FolderError(ComposeError):
    """A file's path leads to a folder."""


_ERROR_BY_CAUSE: dict[type[OSError], type[ComposeError]] = {
    FileNotFoundError: MissingFileError,
    IsADirectoryError: FolderError,
}


class Files:
    """Reads a project's files through `read`, which returns bytes or raises OSError.

    `folder` is the user's working directory. Each method raises ComposeError if its file is
    unreadable or invalid. `asked` is the place in a Compose file that refers to the file.
    """

    def __init__(self, read: Callable[[str], bytes], folder: str) -> None:
        self.budget = Budget()
        # Maps each undefined variable to the place of its first use.
        self.unset: dict[str, Place] = {}
        self._read = read
        self._read_bytes = 0
        self._folder = folder
        # A pipe can be read only once.
        self._content_by_path: dict[str, bytes] = {}
        self._documents_by_path: dict[str, list[Mapping]] = {}
        self._entries_by_path_and_rawness: dict[tuple[str, bool], list[dotenv.Entry]] = {}

    def read_bytes(self, path: str, asked: Place | None = None) -> bytes:
        if path not in self._content_by_path:
            self._content_by_path[path] = self._open_file(path, asked)
        content = self._content_by_path[path]
        if self._read_bytes + len(content) > _READ_BYTES_MAX:
            reason = f"the project's files have more than {_READ_BYTES_MAX >> 20} MiB together"
            remedy = "Put large files into an image or a volume."
            raise ComposeError(asked or Place(self.short_path(path)), f"{reason}. {remedy}")
        self._read_bytes += len(content)
        return content

    def _open_file(self, path: str, asked: Place | None) -> bytes:
        try:
            return self._read(path)
        except OSError as error:
            kind = _ERROR_BY_CAUSE.get(type(error), ComposeError)
            reason = (error.strerror or str(error)).lower()
        except ValueError:
            # Python raises ValueError for impossible paths, such as one with a NUL byte.
            kind, reason = ComposeError, "invalid file name"
        shown = self.short_path(path)
        if kind is MissingFileError and asked and is_windows_path(path):
            # This is no MissingFileError, because an optional file would then be skipped.
            raise ComposeError(asked, f"{shown} {WINDOWS_PATH_REASON}")
        raise kind(asked, f"{shown}: {reason}") if asked else kind(Place(shown), reason)

    def read_text(self, path: str, asked: Place | None = None) -> str:
        with self._locate_text_errors(path) as shown:
            return decode_text(self.read_bytes(path, asked), shown)

    def read_documents(self, path: str, asked: Place | None = None) -> list[Mapping]:
        """Return the YAML documents of a file."""
        # `run --env-file` uses this class too, and needs no library for YAML.
        from swarm.compose.loading import yaml_text

        if path not in self._documents_by_path:
            with self._locate_text_errors(path) as shown:
                text = decode_commented(self.read_bytes(path, asked), shown)
                self._documents_by_path[path] = yaml_text.parse(text, shown)
        return self._documents_by_path[path]

    def read_env_file(
        self,
        path: str,
        variables: Variables[str, str],
        earlier: Variables[str, str],
        asked: Place | None = None,
        *,
        is_raw: bool = False,
    ) -> dict[str, str | None]:
        """Return the values of an env file, as `dotenv.evaluate` does."""
        key, place = (path, is_raw), asked or Place(self.short_path(path))
        if (entries := self._entries_by_path_and_rawness.get(key)) is None:
            entries = list[dotenv.Entry]()
            with self._locate_text_errors(path) as shown:
                text = decode_commented(self.read_bytes(path, asked), shown)
                for entry in (raw_env if is_raw else dotenv).parse(text, shown):
                    self.budget.spend(place, 1)
                    entries.append(entry)
            self._entries_by_path_and_rawness[key] = entries
        else:
            self.budget.spend(place, len(entries), sum(len(one.template) for one in entries))
        found = dotenv.evaluate(entries, variables, self.unset, earlier)
        self.budget.spend(place, 0, sum(len(k) + len(v or "") for k, v in found.items()))
        return found

    def read_variables(
        self, paths: Iterable[str], environment: Variables[str, str], *, is_raw: bool = False
    ) -> dict[str, str]:
        """Return the variables of env files. A name without a value takes the environment's."""
        found: dict[str, str] = {}
        for path in paths:
            try:
                values = self.read_env_file(path, environment, found, is_raw=is_raw)
            except MissingFileError as error:
                raise MissingFileError(error.place, "this env file doesn't exist") from None
            for name, value in values.items():
                if value is not None or name in environment:
                    found[name] = environment[name] if value is None else value
        return found

    def short_path(self, path: str) -> str:
        """Shorten a path for error messages, making it relative if it is under `folder`."""
        if path == "-":
            return "stdin"
        return path.removeprefix(posixpath.join(self._folder, ""))

    @contextmanager
    def _locate_text_errors(self, path: str) -> Generator[str]:
        """Yield the file's name for messages, and turn a NotTextError into a ComposeError."""
        shown = self.short_path(path)
        try:
            yield shown
        except NotTextError as error:
            raise ComposeError(Place(shown, error.line), error.reason) from None
