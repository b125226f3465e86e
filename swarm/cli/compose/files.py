"""Finds and loads the Compose files that a command refers to."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import click

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING, list_option, option_group
from swarm.cli.framework.session import Session
from swarm.cli.service.values import comma_separated
from swarm.client import SwarmError
from swarm.client.operations.services import services_of, stack_name
from swarm.client.operations.stacks.stacks import (
    as_swarm_error,
    new_loader,
    read_project,
    read_stack,
)
from swarm.client.operations.waiting.service_states import ServiceState, read_states
from swarm.compose.project import Note, Project, format_notes
from swarm.compose.stack import Stack
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, short_name

Command = Callable[..., Any]


class NoComposeFileError(CliError):
    """Neither a flag nor the folder gives a Compose file."""


def file_flags(*names: str) -> Callable[[Command], Command]:
    """Add --profile, --env-file and an option for choosing Compose files.

    `names` gives that option's long and short names.
    """
    about = 'Path to a Compose file, or "-" to read from stdin'
    return option_group(
        list_option(*names, "files", help=about),
        list_option("--profile", "profiles", help="Specify a profile to enable"),
        list_option(
            "--env-file", "env_files", type=STRING, help="Specify an alternate environment file"
        ),
    )


def print_notes(notes: Iterable[Note]) -> None:
    """Print the warnings about a Compose file on stderr, with one line for each kind."""
    for line in format_notes(notes):
        click.echo(line, err=True)


def find_env_files(environment: Mapping[str, str], given: Sequence[str]) -> tuple[str, ...]:
    """Return the values of --env-file, or else the files in COMPOSE_ENV_FILES."""
    return tuple(given or filter(None, environment.get("COMPOSE_ENV_FILES", "").split(",")))


def find_files(session: Session, env_files: Sequence[str], flag: str = "-f") -> list[str]:
    """Find the Compose files via COMPOSE_FILE, or in the working directory and its parents."""
    from swarm.compose.loader import DEFAULT_FILES, OVERRIDE_FILES

    with as_swarm_error():
        loader = new_loader(session.environment, session.read_file)
        variables = loader.read_variables(str(Path.cwd()), env_files)
    named = variables.get("COMPOSE_FILE", "")
    if named:
        return named.split(variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep)
    for folder in (Path.cwd(), *Path.cwd().parents):
        files = [folder / name for name in DEFAULT_FILES if (folder / name).is_file()]
        if files:
            overrides = [folder / name for name in OVERRIDE_FILES if (folder / name).is_file()]
            return [str(path) for path in (files[0], *overrides[:1])]
    raise NoComposeFileError(f"No Compose file in this folder. Choose one with {flag}.")


def read_given_project(session: Session, flags: Mapping[str, Any], name: str = "") -> Project:
    """Load the files of --compose-file, or else those that `swarmctl compose` would find."""
    try:
        files = [file for text in flags["files"] for file in comma_separated(text)]
    except ValueError as error:
        raise CliError(f"--compose-file: {error}") from None
    environment = session.environment
    env_files = find_env_files(environment, flags["env_files"])
    files = files or find_files(session, env_files, "-c")
    options = {"name": name, "env_files": env_files, "profiles": flags["profiles"]}
    return read_project(files, environment, session.read_file, **options)


@dataclass(frozen=True)
class ComposeOptions:
    """The options given between `compose` and its subcommand."""

    session: Session
    files: tuple[str, ...]
    env_files: tuple[str, ...]
    profiles: tuple[str, ...]
    project_name: str | None
    project_directory: str | None

    def __post_init__(self) -> None:
        # With an unset variable, `-p "$NAME" down` must not remove the folder's project.
        if self.project_name == "":
            raise CliError("The project name is empty. Give -p a name, or leave it out.")

    def load_project(self, services: Sequence[str] = ()) -> Project:
        """Load the project. `services` limits it to those services and their dependencies."""
        project = read_project(
            self._file_paths(),
            self.session.environment,
            read=self.session.read_file,
            env_files=self.env_files,
            profiles=self.profiles,
            project_folder=self.project_directory or "",
            name=self.project_name or "",
            services=services,
        )
        _check_named(project.name)
        return project

    def load_stack(self, services: Sequence[str] = ()) -> Stack:
        project = self.load_project(services)
        return read_stack(project, project.name)

    @cached_property
    def name(self) -> str:
        """The project name, from -p, COMPOSE_PROJECT_NAME, the Compose file or the folder."""
        named = self.project_name or self.session.environment.get("COMPOSE_PROJECT_NAME", "")
        if named:
            return named
        loader = new_loader(self.session.environment, read=self.session.read_file)
        folder = self.project_directory or ""
        with as_swarm_error():
            files = self._file_paths()
            named = loader.project_name(files, env_files=self.env_files, project_folder=folder)
        return _check_named(named)

    @property
    def ignores_files(self) -> bool:
        """True for -p without -f. The current folder's file may then be another project's."""
        return bool(self.project_name) and not self.files

    @cached_property
    def _active_by_service(self) -> dict[str, bool] | None:
        """Whether each service of the file has an active profile, or None without a valid file."""
        try:
            return self._list_services()
        except SwarmError:  # A project can be started and shown even if its file is gone.
            return None

    def _list_services(self) -> dict[str, bool] | None:
        if self.ignores_files:
            return None
        with as_swarm_error():
            return new_loader(self.session.environment, read=self.session.read_file).list_services(
                self._file_paths(),
                name=self.name,
                env_files=self.env_files,
                project_folder=self.project_directory or "",
                profiles=self.profiles,
            )

    def check_readable(self) -> None:
        """Raise CliError if there is a Compose file, but it doesn't say which services it has.

        The project may have the services of other files too, which a command must then spare.
        """
        if self._active_by_service is not None:
            return
        try:
            self._list_services()
        except NoComposeFileError:
            return
        except SwarmError as error:
            raise CliError(
                f"{error.message}\nNothing was changed. To choose all services of the project "
                f"without a file, use `swarmctl compose -p {self.name}`."
            ) from None

    def is_active(self, view: api.ServiceView) -> bool:
        """Return False for an orphan, and for a service whose profile isn't active."""
        known = self._active_by_service
        return known is None or known.get(short_name(self.name, _name_origin(view)), False)

    def is_orphan(self, view: api.ServiceView) -> bool:
        """Return True if the file no longer has the service."""
        known = self._active_by_service
        return known is not None and short_name(self.name, _name_origin(view)) not in known

    def select_states(self, names: Sequence[str], *, one_offs: bool = False) -> list[ServiceState]:
        """Return the services that a command such as `stop` changes: the named or the active."""
        if not names:
            self.check_readable()
        found = self.find_services(names, one_offs=one_offs)
        return read_states(
            self.session.client, found if names else [*filter(self.is_active, found)]
        )

    def find_services(
        self, names: Sequence[str], *, one_offs: bool = False
    ) -> list[api.ServiceView]:
        """Return the project's deployed services, optionally filtered by `names`.

        With `one_offs`, also return the one-off containers that `compose run` created from these
        services. Raise CliError if a named service is neither deployed nor defined in the Compose
        files.
        """
        found = [
            (_name_origin(view), view)
            for view in services_of(self.session.client, self.name)
            if one_offs or ONE_OFF_OF_LABEL not in view.spec.annotations.labels
        ]
        wanted = {f"{self.name}_{name}" for name in names}
        for missing in sorted(wanted - {name for name, _ in found}):
            self._check_declared(short_name(self.name, missing))
        return [view for name, view in found if not wanted or name in wanted]

    def require_services(self, names: Sequence[str]) -> list[api.ServiceView]:
        """Return the deployed services that match `names`. Raise CliError if there are none."""
        found = self.find_services(names)
        if names and not found:
            hints = self.suggest_stack(self.name, names[0])
            raise CliError("\n".join([f'service "{names[0]}" is not running', *hints]))
        if not found:
            raise CliError(f"nothing found in stack: {self.name}")
        return found

    def require_states(self, names: Sequence[str]) -> list[ServiceState]:
        return read_states(self.session.client, self.require_services(names))

    def suggest_stack(self, project: str, service: str) -> Iterator[str]:
        """Yield advice if the project isn't deployed, but another stack has this service.

        `stack deploy` takes any name, while `compose` defaults to the folder's name.
        """
        if self.project_name:
            return
        views = self.session.client.services.list()
        stack_by_service = {view.service.name: stack_name(view) for view in views}
        others = [one for name, one in stack_by_service.items() if name == f"{one}_{service}"]
        if others and project not in stack_by_service.values():
            yield (
                f"This project is named {project}, and isn't deployed. If you mean the stack "
                f"{min(others)}, use `swarmctl compose -p {min(others)}`."
            )

    def _check_declared(self, service: str) -> None:
        try:
            self.load_project([service])
        except SwarmError:
            raise CliError(f"no such service: {service}") from None

    def _file_paths(self) -> Sequence[str]:
        return self.files or find_files(self.session, self.env_files)


def _name_origin(view: api.ServiceView) -> str:
    """Return a service's name, or the name of the service that a one-off container is based on."""
    return view.spec.annotations.labels.get(ONE_OFF_OF_LABEL, view.service.name)


def _check_named(project: str) -> str:
    if not project:
        raise CliError("The folder's name can't be used as a project name. Choose a name with -p.")
    return project
