"""`swarmctl login` and `logout`: manage registry credentials in Docker's config file."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING, docker_bool_option
from swarm.cli.framework.input_files import read_stdin
from swarm.cli.framework.session import Session
from swarm.client import SwarmError
from swarm.client.registry_logins import RegistryLogins
from swarm.images.registry_client import RegistryError, check_login
from swarm.model.images.login import Login
from swarm.model.images.reference import server_of

_SWARMD_TIMEOUT_S = 5.0


@docker_command(
    "login", help="Authenticate to a registry.\nDefaults to Docker Hub if no server is specified."
)
@click.option("--username", "-u", type=STRING, help="Username")
@click.option("--password", "-p", type=STRING, help="Password or Personal Access Token (PAT)")
@docker_bool_option(
    "--password-stdin", help="Take the Password or Personal Access Token (PAT) from stdin"
)
@click.argument("server", required=False)
@click.pass_obj
def login(
    session: Session,
    server: str | None,
    username: str | None,
    password: str | None,
    password_stdin: bool,
) -> None:
    if password is not None and password_stdin:
        raise CliError("--password and --password-stdin are mutually exclusive")
    if password_stdin and not username:
        raise CliError("Must provide --username with --password-stdin")
    if password is not None:
        warning = "WARNING! Using --password via the CLI is insecure. Use --password-stdin."
        click.echo(warning, err=True)
    if password_stdin:
        password = read_stdin().rstrip("\r\n")
    logins = RegistryLogins(session.environment)
    key = server_of(server or "")
    known = None if username or password else logins.get(key)
    if known is not None and known.password:
        click.echo("Authenticating with existing credentials...")
        _check_login(session, key, known)
    else:
        given = _prompt_login(username, password)
        _check_login(session, key, given)
        if logins.store(key, given):
            _warn_of_plain_text(logins)
    click.echo("Login Succeeded")


@docker_command(
    "logout", help="Log out from a registry.\nIf no server is specified, the default is Docker Hub."
)
@click.argument("server", required=False)
@click.pass_obj
def logout(session: Session, server: str | None) -> None:
    key = server_of(server or "")
    if RegistryLogins(session.environment).erase(key):
        click.echo(f"Removing login credentials for {key}")
    else:
        click.echo(f"Not logged in to {key}")


def _check_login(session: Session, server: str, given: Login) -> None:
    def list_insecure() -> Sequence[str]:
        try:
            return session.client.daemon.probe(_SWARMD_TIMEOUT_S).insecure_registries
        except SwarmError:
            return ()  # A login needs no swarmd.

    try:
        check_login(server, given, list_insecure)
    except RegistryError as error:
        raise CliError(str(error)) from None


def _prompt_login(username: str | None, password: str | None) -> Login:
    if not (username and password):
        if not sys.stdin.isatty():
            raise CliError(
                "Cannot perform an interactive login from a non TTY device. "
                "Use --username and --password-stdin."
            )
        username = username or click.prompt("Username", prompt_suffix=": ")
        password = password or click.prompt("Password", prompt_suffix=": ", hide_input=True)
    return Login(username or "", password or "")


def _warn_of_plain_text(logins: RegistryLogins) -> None:
    click.echo(
        f"WARNING! Your credentials are stored unencrypted in '{logins.path}'.\n"
        "Configure a credential helper to remove this warning. See\n"
        "https://docs.docker.com/go/credential-store/\n",
        err=True,
    )
