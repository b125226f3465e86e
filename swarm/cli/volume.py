"""`swarmctl volume`: manages volumes. Each volume lives on the node where a task created it."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, act_on_each, print_warnings
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.tables import Column, label_fields, print_list
from swarm.cli.service.values import to_map
from swarm.client import NotFoundError
from swarm.client.operations.volumes import (
    create_volume,
    list_volumes,
    prune_volumes,
    remove_volumes,
)
from swarm.model.docker.volume import volume_to_json
from swarm.model.units import human_size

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
@flags.list_option("--label", help="Set metadata for a volume")
@flags.list_option("--opt", "-o", type=flags.metavar("map"), help="Set driver specific options")
@click.argument("name", metavar="VOLUME", required=False)
@click.pass_obj
def create(
    session: Session, name: str | None, driver: str, label: Sequence[str], opt: Sequence[str]
) -> None:
    wanted = api.Volume(name=name or "", driver=driver, labels=to_map(label), options=to_map(opt))
    made = create_volume(session.client, wanted)
    has_labels = wanted.labels.items() <= made.labels.items()
    if not has_labels or (opt and dict(made.options) != dict(wanted.options)):
        print_warnings([f"Volume {made.name} already exists, and keeps its options and labels."])
    click.echo(made.name)


@volume.command("ls", aliases=("list",), help="List volumes")
@flags.filter_option()
@flags.format_option()
@flags.quiet_option("Only display volume names")
@click.pass_obj
def ls(session: Session, filter: tuple[str, ...], format: str | None, quiet: bool) -> None:
    rows = [_to_row(found) for found in _list_volumes(session, filter)]
    if quiet:
        # Print each volume name only once, because `volume rm NAME` acts on all nodes.
        rows = list({row["Name"]: row for row in rows}.values())
    print_list(rows, _COLUMNS, format=format, quiet=quiet, quiet_field="Name")


@volume.command("inspect", help="Display detailed information on one or more volumes")
@flags.inspect_format_option()
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, names: tuple[str, ...], format: str | None) -> None:
    known = _list_volumes(session)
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
        for found in _list_volumes(session)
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
    filters = prune_filters(session, filter, "volume prune")
    which = "all volumes that no service needs" if all else "anonymous volumes of removed services"
    if not (force or confirm_prune(which)):
        return
    gone, errors, warnings = prune_volumes(session.client, filters, every=all)
    _print_warnings(warnings)
    if gone:
        click.echo("Deleted Volumes:")
        for found, _ in gone:
            click.echo(f"{found.name} on {found.hostname}" if found.node_id else found.name)
        click.echo()
    click.echo(f"Total reclaimed space: {human_size(sum(freed for _, freed in gone))}")
    if errors:
        raise CliError("\n".join(errors))


def _list_volumes(session: Session, filter: Sequence[str] = ()) -> list[api.Volume]:
    volumes, warnings = list_volumes(session.client, flags.parse_filters(filter))
    _print_warnings(warnings)
    return volumes


def _print_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        click.echo(warning, err=True)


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


@volume.command(
    "abandon",
    help="Let tasks start on another node with an empty volume",
    epilog="The old volume and its data stay on their node. To use them again, add --undo.",
)
@flags.list_option(
    "--node", "nodes", type=flags.STRING, help="Abandon only the volume on this node"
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
