"""Finds and loads the Compose files that a command refers to."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from swarm.cli import regular_file
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import LIST, STRING

if TYPE_CHECKING:
    from swarm.compose.loader import Loader
    from swarm.compose.project import Note, Project
    from swarm.compose.stack import Stack

Command = Callable[..., Any]


def file_flags(*names: str) -> Callable[[Command], Command]:
    """Declare --profile, --env-file and a flag for Compose files, spelled as in `names`."""

    def decorate(command: Command) -> Command:
        for option in (
            click.option(
                "--profile",
                "profiles",
                type=LIST,
                multiple=True,
                help="Specify a profile to enable",
            ),
            click.option(
                "--env-file",
                "env_files",
                type=STRING,
                multiple=True,
                help="Specify an alternate environment file",
            ),
            click.option(
                *names,
                "files",
                type=LIST,
                multiple=True,
                help='Path to a Compose file, or "-" to read from stdin',
            ),
        ):
            command = option(command)
        return command

    return decorate


def read_project(
    files: Sequence[str],
    environment: Mapping[str, str],
    *,
    env_files: Sequence[str] = (),
    profiles: Iterable[str] = (),
    project_folder: str = "",
    name: str = "",
    services: Sequence[str] = (),
) -> Project:
    """Load a Compose project. `services` limits it to those services and their dependencies."""
    with _as_cli_error():
        return _new_loader(environment).load(
            files,
            name=name,
            env_files=env_files,
            profiles=profiles,
            project_folder=project_folder,
            services=services,
        )


def read_name(
    files: Sequence[str],
    environment: Mapping[str, str],
    *,
    env_files: Sequence[str] = (),
    project_folder: str = "",
) -> str:
    """Return the project's name, or "" if neither the files nor their folder provide one."""
    with _as_cli_error():
        loader = _new_loader(environment)
        return loader.project_name(files, env_files=env_files, project_folder=project_folder)


def read_stack(project: Project, name: str) -> Stack:
    """Convert a project to a stack. Raise CliError if the name or the project is invalid."""
    from swarm.compose.stack import check_stack_name, stack_of

    try:
        check_stack_name(name)
    except ValueError as error:
        raise CliError(str(error)) from None
    with _as_cli_error():
        return stack_of(project, name)


def print_notes(notes: Iterable[Note]) -> None:
    """Print each distinct note on stderr."""
    for line in dict.fromkeys(map(str, notes)):
        click.echo(line, err=True)


def find_files(environment: Mapping[str, str], env_files: Sequence[str]) -> list[str]:
    """Return the files in COMPOSE_FILE, or search this folder and its parents as Docker does."""
    from swarm.compose.loader import DEFAULT_FILES, OVERRIDE_FILES

    with _as_cli_error():
        variables = _new_loader(environment).read_variables(str(Path.cwd()), env_files)
    named = variables.get("COMPOSE_FILE", "")
    if named:
        return named.split(variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep)
    for folder in (Path.cwd(), *Path.cwd().parents):
        files = [folder / name for name in DEFAULT_FILES if (folder / name).is_file()]
        if files:
            overrides = [folder / name for name in OVERRIDE_FILES if (folder / name).is_file()]
            return [str(path) for path in (files[0], *overrides[:1])]
    raise CliError("No Compose file in this folder. Choose one with -f.")


def _new_loader(environment: Mapping[str, str]) -> Loader:
    from swarm.compose.loader import Loader

    return Loader(_read_file, environment, str(Path.cwd()), str(Path.home()))


@contextmanager
def _as_cli_error() -> Generator[None]:
    """Convert errors in Compose files to CliError."""
    from swarm.compose.errors import ComposeError, NoSuchServiceError

    try:
        yield
    except (ComposeError, NoSuchServiceError) as error:
        raise CliError(str(error)) from None


def _read_file(path: str) -> bytes:
    return regular_file.read_all(sys.stdin.buffer) if path == "-" else regular_file.read(path)
