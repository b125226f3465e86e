"""`swarmctl user` and `swarmctl whoami`: manage users, their rights and their tokens."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, TypeVar

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, docker_command
from swarm.cli.framework.errors import CliError, act_on_each, print_warnings
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command, remove_command
from swarm.cli.output.tables import Column, Columns, print_list, time_ago
from swarm.client import Client
from swarm.client.connection import retry_on_conflict
from swarm.model.cluster.ca import root_by_id
from swarm.model.cluster.users import describe_rights, format_ports, role_name
from swarm.model.docker.json_values import Json
from swarm.model.limits import FORMER_ROOTS_MAX
from swarm.model.networks.domains import ANY_DOMAIN, normalize_name
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.times import fixed_nano

_Item = TypeVar("_Item")

_USER_COLUMNS: Columns[api.User] = (
    Column("ID", "ID", lambda u: u.id, default=False),
    Column("Name", "NAME", lambda u: u.spec.annotations.name),
    Column("Role", "ROLE", lambda u: role_name(u.spec.role)),
    Column("Stacks", "STACKS", lambda u: ",".join(u.spec.stacks)),
    Column("Networks", "NETWORKS", lambda u: ",".join(u.spec.networks)),
    Column("Ports", "PORTS", lambda u: ",".join(map(format_ports, u.spec.ports))),
    Column("Domains", "DOMAINS", lambda u: ",".join(u.spec.domains)),
    Column("HostAccess", "HOST ACCESS", lambda u: u.spec.host_access),
    Column("Tokens", "TOKENS", lambda u: sum(t.expires_at_ns > time.time_ns() for t in u.tokens)),
)
_ROLE_HELP = "Set the role: viewer, deployer or admin"
_HOST_ACCESS_HELP = "Allow bind mounts, devices and privileges, which make the user root"


def _parse_role(text: str) -> api.UserRole.ValueType:
    if text not in ("viewer", "deployer", "admin"):
        raise ValueError("choose viewer, deployer or admin")
    return api.UserRole.Value(f"USER_ROLE_{text.upper()}")


def _parse_ports(text: str) -> api.PortRange:
    found = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    if found is None:
        raise ValueError("write a port or a range, such as 8000-8099")
    return api.PortRange(first=int(found[1]), last=int(found[2] or found[1]))


_ROLE = flags.Value("role", _parse_role)
_PORTS = flags.Value("ports", _parse_ports)
_DOMAIN = flags.Value("domain", normalize_name)
_token_options = flags.option_group(
    click.option(
        "--description", type=flags.STRING, default="", help="Say what the token is used for"
    ),
    click.option(
        "--expiry",
        type=flags.DURATION,
        help="Set how long the token lasts, such as 720h (default 1 year)",
    ),
)

user = DockerGroup("user", help="Manage users and their tokens")
token = DockerGroup("token", help="Manage users' tokens")
user.add_command(token)
user.add_command(inspect_command("user", lambda client, name: _to_json(client.users.get(name))))
user.add_command(remove_command("user", lambda client, name: client.users.remove(name)))


@user.command("create", help="Create a user, and print a first token")
@click.option("--role", type=_ROLE, help=_ROLE_HELP)
@flags.list_option(
    "--stack", "stacks", help="Give the user a stack, or all that match a prefix like 'pr-*'"
)
@flags.list_option(
    "--network", "networks", help="Let the user's services join a network outside their stacks"
)
@flags.list_option(
    "--publish", "ports", type=_PORTS, help="Let them publish a port, or a range of ports"
)
@flags.list_option(
    "--domain", "domains", type=_DOMAIN, help="Let them serve a domain, or '*.example.com'"
)
@flags.docker_bool_option("--host-access", help=_HOST_ACCESS_HELP)
@_token_options
@click.argument("name", metavar="USER")
@click.pass_obj
def create(
    session: Session, name: str, description: str, expiry: int | None, **rights: Any
) -> None:
    spec = api.UserSpec(annotations=api.Annotations(name=name), **rights)
    users = session.client.users
    _print_token(users.create(spec, lifetime_ns=_lifetime_ns(expiry), description=description))
    print_warnings(_find_warnings(session.client, spec))


@user.command("update", help="Change a user's rights, also for the existing tokens")
@click.option("--role", type=_ROLE, help=_ROLE_HELP)
@flags.list_option("--stack-add", help="Give the user a stack")
@flags.list_option("--stack-rm", help="Take a stack away")
@flags.list_option("--network-add", help="Let the user's services join a network")
@flags.list_option("--network-rm", help="Take a network away")
@flags.list_option("--publish-add", type=_PORTS, help="Let them publish a port, or a range")
@flags.list_option("--publish-rm", type=_PORTS, help="Take a port or a range away")
@flags.list_option("--domain-add", type=_DOMAIN, help="Let them serve a domain, or '*.example.com'")
@flags.list_option("--domain-rm", type=_DOMAIN, help="Take a domain away")
@flags.docker_bool_option("--host-access", default=None, help=_HOST_ACCESS_HELP)
@click.argument("reference", metavar="USER")
@click.pass_obj
def update(session: Session, reference: str, **given: Any) -> None:
    role, host_access = given["role"], given["host_access"]

    def attempt() -> tuple[api.UserSpec, api.UserSpec]:
        found = session.client.users.get(reference)
        old = found.spec
        # A new role drops the settings that it can't have.
        kept = old if role in (None, api.USER_ROLE_DEPLOYER) else api.UserSpec()
        stacks = () if role == api.USER_ROLE_ADMIN else old.stacks
        spec = api.UserSpec(
            annotations=old.annotations,
            role=role or old.role,
            stacks=_change_list(stacks, given, "stack"),
            networks=_change_list(kept.networks, given, "network"),
            ports=_change_list(kept.ports, given, "publish"),
            domains=_change_list(kept.domains, given, "domain"),
            host_access=kept.host_access if host_access is None else host_access,
        )
        return old, session.client.users.update(found.id, found.meta.version, spec).spec

    old, spec = retry_on_conflict(attempt)
    click.echo(reference)
    click.echo(f"Rights {'now' if spec != old else 'as before'}: {describe_rights(spec)}", err=True)
    has_more = host_access or given["network_add"] or given["domain_add"]
    warnings = _find_warnings(session.client, spec) if has_more else []
    is_demoted = role == api.USER_ROLE_VIEWER != old.role
    if given["network_rm"] or given["publish_rm"] or host_access is False or is_demoted:
        warnings.append("The user's running services keep what they have, until you update them.")
    if given["domain_rm"]:
        warnings.append("A stack that serves this domain keeps it, until you remove it there.")
    print_warnings(warnings)


@user.command("ls", aliases=("list",), help="List users")
@flags.format_option()
@flags.quiet_option("Only display names")
@click.pass_obj
def ls(session: Session, format: str | None, quiet: bool) -> None:
    users = sorted(session.client.users.list(), key=_name_of)
    print_list(users, _USER_COLUMNS, format=format, quiet=quiet, quiet_field="Name")


@token.command("create", help="Print another token of a user")
@_token_options
@click.argument("reference", metavar="USER")
@click.pass_obj
def create_token(session: Session, reference: str, description: str, expiry: int | None) -> None:
    users, lifetime_ns = session.client.users, _lifetime_ns(expiry)
    _print_token(users.create_token(reference, lifetime_ns=lifetime_ns, description=description))


@token.command(
    "ls", aliases=("list",), help="List your tokens, or as an admin those of all users or one"
)
@flags.format_option()
@flags.quiet_option()
@click.argument("reference", metavar="USER", required=False)
@click.pass_obj
def list_tokens(session: Session, reference: str | None, format: str | None, quiet: bool) -> None:
    users = session.client.users
    own = users.get_caller().user
    if own.spec.role != api.USER_ROLE_ADMIN and reference in (None, own.id, _name_of(own)):
        found = [own]
    else:
        found = sorted(users.list() if reference is None else [users.get(reference)], key=_name_of)
    root_ids = list(root_by_id(session.client.cluster.get().cluster))
    owner_by_id = {one.id: _name_of(owner) for owner in found for one in owner.tokens}
    columns: Columns[api.Token] = (
        Column("ID", "ID", lambda one: one.id),
        Column("User", "USER", lambda one: owner_by_id[one.id]),
        Column("Description", "DESCRIPTION", lambda one: one.description),
        Column("Created", "CREATED", lambda one: time_ago(one.issued_at_ns)),
        Column("CreatedBy", "CREATED BY", lambda one: one.who),
        Column("Expires", "EXPIRES", _describe_expiry),
        Column("Root", "ROOT", lambda one: _describe_root(one, root_ids)),
    )
    tokens = [one for owner in found for one in owner.tokens]
    print_list(tokens, columns, format=format, quiet=quiet)


@token.command("rm", aliases=("remove",), help="Revoke one or more tokens")
@click.argument("references", metavar="ID", nargs=-1, required=True)
@click.pass_obj
def remove_tokens(session: Session, references: Sequence[str]) -> None:
    users = session.client.users
    # The token in use goes last, because no call works after that.
    in_use = users.get_caller().caller.token_id
    act_on_each(sorted(references, key=in_use.startswith), users.remove_token)


@docker_command("whoami", help="Show your user, its rights and its token")
@click.pass_obj
def whoami(session: Session) -> None:
    answer = session.client.users.get_caller()
    click.echo(f"User:    {answer.caller.who}")
    click.echo(f"Rights:  {describe_rights(answer.user.spec)}")
    own = [one for one in answer.user.tokens if one.id == answer.caller.token_id]
    for one in own:
        click.echo(f"Token:   {one.id}")
        click.echo(f"Expires: {_describe_expiry(one)}")
    if not own:
        click.echo("Token:   none, because you use a manager's unix socket")


def _lifetime_ns(expiry: int | None) -> int:
    # For a manager, 0 means the default.
    if expiry == 0:
        raise CliError("A token's expiry must be at least 1h.")
    return expiry or 0


def _print_token(text: str) -> None:
    click.echo("Keep this token secret. It is shown only once. Use it as SWARM_TOKEN:", err=True)
    click.echo(text)


def _change_list(items: Iterable[_Item], given: Mapping[str, Any], noun: str) -> list[_Item]:
    """Apply --NOUN-add and -rm. Raise CliError for a missing item, as its right might remain."""
    kept, added, removed = list(items), given[f"{noun}_add"], given[f"{noun}_rm"]
    for item in removed:
        if item not in kept:
            shown = format_ports(item) if isinstance(item, api.PortRange) else item
            raise CliError(
                f"--{noun}-rm {shown}: The user has no such entry. Copy one from "
                "`swarmctl user ls`."
            )
    kept = [item for item in kept if item not in removed]
    return kept + [item for item in added if item not in kept]


def _find_warnings(client: Client, spec: api.UserSpec) -> list[str]:
    networks = client.networks.list() if spec.networks else ()
    existing = {network.spec.annotations.name for network in networks}
    warnings = [f"There is no network {n} yet." for n in spec.networks if n not in existing]
    name = spec.annotations.name
    if ANY_DOMAIN in spec.domains:
        warnings.append(
            f"{name} may take any domain that nobody has. To limit that, run "
            f"`swarmctl user update --domain-rm '*' --domain-add DOMAIN {name}`."
        )
    if spec.host_access:
        warnings.append(
            f"With host access, {name} can become root on every node. The limit "
            "to stacks then only prevents accidents."
        )
    return warnings


def _name_of(row: api.User) -> str:
    return row.spec.annotations.name


def _describe_expiry(row: api.Token) -> str:
    end = datetime.fromtimestamp(row.expires_at_ns // NS_PER_SECOND, UTC)
    return f"{end:%Y-%m-%d %H:%M} UTC" + (
        " (expired)" if row.expires_at_ns < time.time_ns() else ""
    )


def _describe_root(row: api.Token, root_ids: list[str]) -> str:
    """Say how old the token's root is. `root_ids` are the accepted roots, newest first."""
    if row.root_id not in root_ids:
        return "locked out"
    age = root_ids.index(row.root_id)
    return f"old ({age} of {FORMER_ROOTS_MAX} rotations)" if age else "current"


def _to_json(row: api.User) -> Json:
    tokens = [
        {
            "ID": one.id,
            "Description": one.description,
            "CreatedAt": fixed_nano(one.issued_at_ns),
            "CreatedBy": one.who,
            "ExpiresAt": fixed_nano(one.expires_at_ns),
        }
        for one in row.tokens
    ]
    spec = {
        "Name": _name_of(row),
        "Role": role_name(row.spec.role),
        "Stacks": list(row.spec.stacks),
        "Networks": list(row.spec.networks),
        "Ports": [format_ports(ports) for ports in row.spec.ports],
        "Domains": list(row.spec.domains),
        "HostAccess": row.spec.host_access,
    }
    return {
        "ID": row.id,
        "CreatedAt": fixed_nano(row.meta.created_at_ns),
        "UpdatedAt": fixed_nano(row.meta.updated_at_ns),
        "Spec": spec,
        "Tokens": tokens,
    }
