"""`swarmctl context`: saves connection settings and switches between clusters."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

import click

from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import EXIT_USAGE, CliError, act_on_each
from swarm.cli.framework.flags import STRING, docker_bool_option, format_option, quiet_option
from swarm.cli.framework.input_files import read_stdin
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.cli.service.values import comma_separated
from swarm.client import contexts
from swarm.client.endpoints import default_endpoint, parse_endpoints
from swarm.client.tokens import cluster_id_of, is_ending, read_token
from swarm.host.whole_files import open_atomic
from swarm.model.limits import TOKEN_BYTES_MAX

_ABOUT_DEFAULT = "Current SWARM_HOST based configuration"
_TABLE = (
    "table {{.Name}}{{if .Current}} *{{end}}\t{{.Description}}\t{{.DockerEndpoint}}\t{{.Error}}"
)


context = DockerGroup(
    "context", help="Manage contexts", unsupported=("export", "import", "inspect", "update")
)


@context.command(
    "create",
    help="Create a context",
    epilog="An existing context gets the new token if its own has less than two weeks left.",
    unsupported=("--from",),
)
@click.option("--description", type=STRING, help="Description of the context")
@click.option(
    "--docker",
    "endpoint",
    type=STRING,
    help='Set the managers, as in "host=n1,host=ssh://n2" (default: the token\'s)',
)
@docker_bool_option("--token-stdin", help="Take the user's token from stdin")
@click.argument("name", metavar="CONTEXT")
@click.pass_obj
def create(
    session: Session, name: str, description: str | None, endpoint: str | None, token_stdin: bool
) -> None:
    hosts: list[str] = []
    for field in comma_separated(endpoint or ""):
        key, _, value = field.partition("=")
        if key != "host":
            raise CliError(
                f"{key}: unrecognized config key. Use host, and give a token with --token-stdin.",
                EXIT_USAGE,
            )
        hosts.append(value)
    if not (parse_endpoints(hosts) or token_stdin):
        raise CliError(
            'No cluster is given. Add --token-stdin or --docker "host=HOST:PORT".', EXIT_USAGE
        )
    token = _ask_for_token() if token_stdin else ""
    _create_context(
        session.environment, contexts.Context(name, description or "", (*hosts,), token)
    )
    click.echo(name)
    click.echo(f'Successfully created context "{name}"', err=True)


def _ask_for_token() -> str:
    if sys.stdin.isatty():
        token: str = click.prompt("Token", hide_input=True, err=True)
    else:
        token = read_stdin()[:TOKEN_BYTES_MAX]
    read_token(token, "stdin")
    return token.strip()


@context.command("ls", aliases=("list",), help="List contexts")
@format_option()
@quiet_option("Only show context names")
@click.pass_obj
def ls(session: Session, format: str | None, quiet: bool) -> None:
    environment = session.environment
    default = environment.get("SWARM_HOST") or default_endpoint(environment).name
    found = [contexts.Context(contexts.DEFAULT, _ABOUT_DEFAULT, (default,), "")]
    found += (contexts.load(environment, name) for name in contexts.list_names(environment))
    chosen = session.context or contexts.current_name(environment)
    columns: Columns[contexts.Context] = (
        Column("Name", "NAME", lambda one: one.name),
        Column("Current", "", lambda one: one.name == chosen, default=False),
        Column("Description", "DESCRIPTION", lambda one: one.description),
        Column("DockerEndpoint", "ENDPOINT", _join_hosts),
        Column("Error", "ERROR", lambda _: ""),
    )
    form = format if format or quiet else _TABLE
    print_list(found, columns, format=form, quiet=quiet, quiet_field="Name")


def _join_hosts(known: contexts.Context) -> str:
    hosts = known.hosts or read_token(known.token, f"context {known.name}").manager_addresses
    return ",".join(hosts)


@context.command("rm", aliases=("remove",), help="Remove one or more contexts")
@docker_bool_option("--force", "-f", help="Force the removal of a context in use")
@click.argument("names", metavar="CONTEXT", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: tuple[str, ...], force: bool) -> None:
    act_on_each(names, lambda name: _remove_context(session.environment, name, force=force))


@context.command("show", help="Print the name of the current context")
@click.pass_obj
def show(session: Session) -> None:
    click.echo(session.context or contexts.current_name(session.environment))


@context.command("use", help="Set the current context")
@click.argument("name", metavar="CONTEXT")
@click.pass_obj
def use(session: Session, name: str) -> None:
    use_context(session.environment, name)
    click.echo(name)
    click.echo(f'Current context is now "{name}"', err=True)


def _create_context(environment: Mapping[str, str], new: contexts.Context) -> None:
    name = new.name
    if name == contexts.DEFAULT:
        raise CliError('"default" is a reserved context name')
    if not re.fullmatch(contexts.NAME_PATTERN, name):
        raise CliError(
            f'context name "{name}" is invalid, names are validated against regexp '
            f'"^{contexts.NAME_PATTERN}$"'
        )
    if name in contexts.list_names(environment):
        old = contexts.load(environment, name)
        if not (old.token and new.token and _is_renewal(old, new)):
            raise CliError(f'context "{name}" already exists')
        new = contexts.Context(
            name, new.description or old.description, new.hosts or old.hosts, new.token
        )
    save_context(environment, new)


def _is_renewal(old: contexts.Context, new: contexts.Context) -> bool:
    """Return True if the new token is of the same cluster, and the old one is about to end."""
    before, after = (read_token(one.token, f"context {one.name}") for one in (old, new))
    return is_ending(before) and cluster_id_of(before) == cluster_id_of(after)


def save_context(environment: Mapping[str, str], new: contexts.Context) -> None:
    """Create or replace a context."""
    folder = contexts.contexts_dir(environment) / new.name
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if new.token:
        write_atomically(folder / contexts.TOKEN_FILE, new.token.encode(), 0o600)
    meta = {"description": new.description, "hosts": list(new.hosts)}
    write_atomically(folder / contexts.META_FILE, json.dumps(meta).encode(), 0o600)


def use_context(environment: Mapping[str, str], name: str) -> None:
    """Make `name` the current context. Raise SwarmError if it doesn't exist."""
    current = contexts.current_file(environment)
    if name == contexts.DEFAULT:
        current.unlink(missing_ok=True)
        return
    contexts.load(environment, name)
    write_atomically(current, name.encode(), 0o600)
    for variable in ("SWARM_HOST", "SWARM_TOKEN", "SWARM_CONTEXT"):
        if environment.get(variable) and name != contexts.current_name(environment):
            click.echo(
                f"Warning: {variable} overrides the active context. Unset it, or use --context.",
                err=True,
            )
            break


def _remove_context(environment: Mapping[str, str], name: str, *, force: bool) -> None:
    """Delete a saved context. Deleting the current context requires `force`."""
    if name == contexts.DEFAULT:
        raise CliError('context "default" cannot be removed')
    if name not in contexts.list_names(environment):
        raise CliError(f'context "{name}" does not exist', 0 if force else 1)
    if name == contexts.current_name(environment):
        if not force:
            raise CliError(f'context "{name}" is in use, set -f flag to force remove')
        use_context(environment, contexts.DEFAULT)
    shutil.rmtree(contexts.contexts_dir(environment) / name)


def write_atomically(path: Path, content: bytes, mode: int) -> None:
    """Replace a file atomically. The new file gets the permissions in `mode`."""
    try:
        with open_atomic(path, mode) as file:
            file.write(content)
    except OSError as error:
        raise CliError(f"cannot write {path}: {error.strerror}") from error
