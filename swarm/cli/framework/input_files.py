"""Reads the text files and the piped text that a command takes."""

from __future__ import annotations

import sys
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from swarm.cli.framework.errors import CliError
from swarm.compose.errors import ComposeError
from swarm.host import regular_file
from swarm.model.text_files import NotTextError, decode_text


def read_text(path: str, noun: str) -> str:
    """Return the text of a file or a named pipe, or raise CliError. `noun` says what it holds."""
    with _as_cli_error(f"the {noun} {path}"), Path(path).open("rb") as file:
        return decode_text(regular_file.read_all(file), path)


def read_stdin() -> str:
    """Return all that is piped into the command, or raise CliError."""
    with _as_cli_error("stdin"):
        return decode_text(regular_file.read_all(sys.stdin.buffer), "stdin")


def read_stdin_line() -> str:
    """Return a key or a token from stdin, without waiting for the end of the input."""
    with _as_cli_error("stdin"):
        line = sys.stdin.buffer.readline(regular_file.BYTES_MAX)
        return decode_text(line.removesuffix(b"\n"), "stdin").strip()


def read_env_files(
    paths: Sequence[str], environment: Mapping[str, str], *, is_raw: bool = False
) -> dict[str, str]:
    """Return the variables of files that are written like `.env`, or literally if `is_raw`.

    Raise CliError if a file is invalid, or if it uses a variable that isn't set.
    """
    if not paths:
        return {}
    # Most commands read no env file, so they don't load its parsers.
    from swarm.compose.loading.dotenv import require_whole
    from swarm.compose.loading.reading import Files

    try:
        found = Files(regular_file.read, "").read_variables(paths, environment, is_raw=is_raw)
        require_whole(found)
    except ComposeError as error:
        raise CliError(str(error)) from None
    return found


@contextmanager
def _as_cli_error(name: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise CliError(f"cannot read {name}: {error.strerror}") from None
    except NotTextError as error:
        raise CliError(str(error)) from None
