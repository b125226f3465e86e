"""`swarmctl volume`: manages volumes. Each volume lives on the node where a task created it."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, act_on_each
from swarm.cli.framework.pruning import confirm_prune, prune_filter, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.names import label_fields, matches_name, natural_key, passes_filters
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.values import to_map
from swarm.client import Client, InUseError, NotFoundError
from swarm.model.docker.volume import volume_to_json
from swarm.model.rejections import VOLUME_IN_USE
from swarm.model.stacks import ANONYMOUS_LABEL
from swarm.model.units import human_size

FILTERS = ("dangling", "driver", "label", "name", "node")
PRUNE_FILTERS = ("label", "label!")
_TRUE, _FALSE = ("true", "1"), ("false", "0")
# The maximum number of unreachable nodes to list in a warning.
_NAMED_MAX = 10
_COLUMNS = (
    Column("Driver", "DRIVER"),
    Column("Name", "VOLUME NAME"),
    Column("Node", "NODE"),
    Column("Mountpoint", "MOUNTPOINT", default=False),
    Column("Scope", "SCOPE", default=False),
    Column("Labels", "LABELS", default=False),
)


volume = DockerGroup("volume", help="Manage volumes", unsupported=("update",))


@volume.command(
    "create",
    help="Create a volume",
    epilog="The volume takes up no node until a task first mounts it.",
    unsupported=(
        "--availability", "--group", "--limit-bytes", "--required-bytes", "--scope", "--secret",
        "--sharing", "--topology-preferred", "--topology-required", "--type",
    ),
)  # fmt: skip
@click.option(
    "--driver", "-d", type=flags.STRING, default="local", help="Specify volume driver name"
)
@click.option("--label", type=flags.LIST, multiple=True, help="Set metadata for a volume")
@click.option(
    "--opt", "-o", type=flags.metavar("map"), multiple=True, help="Set driver specific options"
)
@click.argument("name", metavar="VOLUME", required=False)
@click.pass_obj
def create(
    session: Session, name: str | None, driver: str, label: Sequence[str], opt: Sequence[str]
) -> None:
    wanted = api.Volume(name=name or "", driver=driver, labels=to_map(label), options=to_map(opt))
    click.echo(create_volume(session.client, wanted).name)


def create_volume(client: Client, wanted: api.Volume) -> api.Volume:
    """Create a volume, generating a name if it has none.

    As in Docker, if the volume already exists, return it.
    """
    if not wanted.name:
        wanted.name = secrets.token_hex(32)
        wanted.labels[ANONYMOUS_LABEL] = ""
        return client.volumes.create(wanted)
    existing = [found for found in client.volumes.list().volumes if found.name == wanted.name]
    if existing and wanted.driver not in ("", existing[0].driver):
        raise CliError(f"volume {wanted.name} already exists with the driver {existing[0].driver}")
    return existing[0] if existing else client.volumes.create(wanted)


@volume.command("ls", aliases=("list",), help="List volumes")
@flags.filter_option()
@flags.format_option()
@flags.quiet_option("Only display volume names")
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:
    filters = flags.parse_filters(filter, FILTERS)
    for value in filters.get("dangling", ()):
        if value not in (*_TRUE, *_FALSE):
            raise CliError(f"invalid filter 'dangling={value}'")
    rows = [
        _to_row(found) for found in all_volumes(session.client) if matches_filters(found, filters)
    ]
    if quiet:
        # Print each volume name only once, because `volume rm NAME` acts on all nodes.
        rows = list({row["Name"]: row for row in rows}.values())
    print_list(rows, _COLUMNS, format=format, quiet=quiet, quiet_field="Name")


@volume.command("inspect", help="Display detailed information on one or more volumes")
@flags.inspect_format_option()
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, names: tuple[str, ...], format: str | None) -> None:
    known = all_volumes(session.client)
    found = [volume_to_json(one) for name in names for one in known if one.name == name]
    there = {one.name for one in known}
    errors = [_no_such(name) for name in names if name not in there]
    print_inspect(found, errors, format=format)


@volume.command("rm", aliases=("remove",), help="Remove one or more volumes from all nodes")
@flags.docker_bool_option("--force", "-f", help="Don't fail if a volume doesn't exist")
@click.option("--node", type=flags.STRING, help="Remove the volumes from this node only")
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: tuple[str, ...], force: bool, node: str | None) -> None:
    known = [
        found
        for found in all_volumes(session.client)
        if node is None or node in (found.hostname, found.node_id)
    ]

    def remove(name: str) -> None:
        named = [found for found in known if found.name == name]
        if named:
            remove_volumes(session.client, named, keep_definition=node is not None)
        elif not force:
            raise _no_such(name)

    act_on_each(dict.fromkeys(names), remove)


@volume.command("prune", help="Remove unused local volumes")
@flags.docker_bool_option("--all", "-a", help="Remove all unused volumes, not just anonymous ones")
@prune_flags
@click.pass_obj
def prune(session: Session, all: bool, filter: tuple[str, ...], force: bool) -> None:
    should_prune = prune_filter(filter, PRUNE_FILTERS)
    which = "all volumes that no service needs" if all else "anonymous volumes of removed services"
    if not (force or confirm_prune(which)):
        return
    gone, errors = prune_volumes(session.client, should_prune, every=all)
    if gone:
        click.echo("Deleted Volumes:")
        for found, _ in gone:
            click.echo(f"{found.name} on {found.hostname}" if found.node_id else found.name)
        click.echo()
    click.echo(f"Total reclaimed space: {human_size(sum(freed for _, freed in gone))}")
    if errors:
        raise CliError("\n".join(errors))


def all_volumes(client: Client) -> list[api.Volume]:
    """Return all volumes, sorted by name and node. Warn on stderr about unreachable nodes."""
    answer = client.volumes.list()
    if answer.missing_nodes:
        names = sorted(answer.missing_nodes, key=natural_key)
        more = [f"{len(names) - _NAMED_MAX} more"] if len(names) > _NAMED_MAX else []
        nodes = ", ".join([*names[:_NAMED_MAX], *more])
        click.echo(
            "Some volumes are missing from this list, because these nodes can't be reached: "
            f"{nodes}",
            err=True,
        )
    return sorted(
        answer.volumes, key=lambda found: (natural_key(found.name), natural_key(found.hostname))
    )


def remove_volumes(
    client: Client, volumes: Sequence[api.Volume], *, keep_definition: bool = False
) -> None:
    """Remove volumes. Raise InUseError if one is in use, and CliError for other failures.

    If any of them is known to be in use, fail before removing anything.
    """
    _, errors = _try_remove(client, volumes, dangling=False)
    if errors:
        # If only the node knows that a container uses the volume, its error arrives as text.
        message = "\n".join(errors)
        raise InUseError(message) if VOLUME_IN_USE in message else CliError(message)
    if not keep_definition:
        _remove_definitions(client, volumes)


def prune_volumes(
    client: Client, should_prune: Callable[[int, Mapping[str, str]], bool], *, every: bool
) -> tuple[list[tuple[api.Volume, int]], list[str]]:
    """Remove unused anonymous volumes. If `every` is True, also remove unused named volumes.

    Return each removed volume with the bytes freed, and an error line for each failure.
    """
    known = all_volumes(client)
    dangling = [
        found
        for found in known
        if found.dangling
        and (every or ANONYMOUS_LABEL in found.labels)
        and should_prune(found.created_at_ns, found.labels)
    ]
    removals, errors = _try_remove(client, dangling, dangling=True)
    freed = {(one.name, one.node_id): one.reclaimed_bytes for one in removals}
    gone = [(one, freed[key]) for one in known if (key := (one.name, one.node_id)) in freed]
    remaining = {one.name for one in known if (one.name, one.node_id) not in freed}
    _remove_definitions(client, [one for one, _ in gone if one.name not in remaining])
    return gone, errors


def _remove_definitions(client: Client, volumes: Sequence[api.Volume]) -> None:
    for definition_id in {found.id for found in volumes if found.id}:
        with suppress(NotFoundError):
            client.volumes.remove_definition(definition_id)


def _try_remove(
    client: Client, volumes: Sequence[api.Volume], *, dangling: bool
) -> tuple[list[api.VolumeRemoval], list[str]]:
    """Remove volumes. Return the successful removals and an error line for each failure."""
    if not volumes:
        return [], []
    places = [api.VolumePlace(name=found.name, node_id=found.node_id) for found in volumes]
    request = api.RemoveVolumesRequest(volumes=places, dangling=dangling)
    removals = client.volumes.remove(request)
    errors = [f"Error response from daemon: {one.refusal}" for one in removals if one.refusal]
    answered = {(removal.node_id, removal.name) for removal in removals}
    errors += [
        f"Node {found.hostname} hasn't confirmed yet that volume {found.name} is removed. "
        "Check with `swarmctl volume ls`."
        for found in volumes
        if (found.node_id, found.name) not in answered
    ]
    return [removal for removal in removals if not removal.refusal], errors


def _no_such(name: str) -> NotFoundError:
    return NotFoundError(f"Error: no such volume: {name}")


def _to_row(found: api.Volume) -> dict[str, object]:
    return {
        "Driver": found.driver,
        "Name": found.name,
        "Node": found.hostname,
        "Mountpoint": found.mountpoint,
        "Scope": "local",
        **label_fields(found.labels),
    }


def matches_filters(found: api.Volume, filters: Mapping[str, Sequence[str]]) -> bool:
    fits: dict[str, Callable[[str], bool]] = {
        "dangling": lambda text: (text in _TRUE) == found.dangling,
        "driver": lambda text: text == found.driver,
        "name": lambda text: matches_name(found.name, text),
        "node": lambda text: text in (found.hostname, found.node_id),
    }
    return passes_filters(filters, fits, found.labels)


@volume.command(
    "abandon",
    help="Let tasks start on another node with an empty volume",
    epilog="The old volume and its data stay on their node. To use them again, add --undo.",
)
@click.option(
    "--node", "nodes", type=flags.STRING, multiple=True, help="Abandon only the volume on this node"
)
@flags.docker_bool_option("--undo", help="Let tasks use the volume again")
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def abandon(session: Session, nodes: tuple[str, ...], undo: bool, name: str) -> None:
    request = api.AbandonVolumeRequest(name=name, nodes=nodes, undo=undo)
    answer = session.client.volumes.abandon(request)
    places = ", ".join(answer.hostnames)
    if undo:
        click.echo(f"Tasks use volume {answer.name} on {places} again.")
    else:
        click.echo(f"Tasks no longer wait for volume {answer.name} on {places}.")
