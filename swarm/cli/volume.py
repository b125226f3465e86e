"""`swarmctl volume`: manages volumes. Each volume lives on the node where a task created it."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, act_on_each, print_warnings, try_each
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags, require_consent
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.tables import Column, label_fields, print_list
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import EXIT_CHANGES, EXIT_NOTHING_TO_DO, ask_to_abandon, print_plan
from swarm.cli.service.values import to_map
from swarm.client import Client, NotFoundError
from swarm.client.operations.volumes import (
    check_removable,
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
    Column("Status", "STATUS"),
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
@click.option("--node", type=flags.STRING, help="Show the volumes on this node, even if abandoned")
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, names: tuple[str, ...], format: str | None, node: str | None) -> None:
    known = [one for one in _list_volumes(session) if _is_on(one, node)]
    active = {one.name for one in known if not one.status}
    known = [one for one in known if not (one.status and one.name in active)]
    found = [volume_to_json(one) for name in names for one in known if one.name == name]
    there = {one.name for one in known}
    errors = [_no_such(name) for name in names if name not in there]
    print_inspect(found, errors, format=format)


@volume.command("rm", aliases=("remove",), help="Remove one or more volumes from all nodes")
@flags.docker_bool_option(
    "--force", "-f", help="Don't ask, and don't fail if a volume doesn't exist"
)
@click.option("--node", type=flags.STRING, help="Remove the volumes from this node only")
@plan_flag
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def rm(
    session: Session, names: tuple[str, ...], force: bool, node: str | None, plan: bool
) -> int | None:
    client = session.client
    known = [
        found for found in _list_volumes(session) if found.name in names and _is_on(found, node)
    ]

    def find(name: str) -> list[api.Volume]:
        named = [found for found in known if found.name == name]
        if not (named or force):
            raise _no_such(name)
        return named

    def remove(name: str) -> None:
        named = find(name)
        if not force and any(found.node_id for found in named):
            check_removable(client, named)
            require_consent(f"This deletes the data in {_format_list(named)}.", "--force")
        remove_volumes(client, named, keep_definition=node is not None)

    if plan:
        try_each(dict.fromkeys(names), lambda name: check_removable(client, find(name)))
        return _print_removals(known)
    act_on_each(dict.fromkeys(names), remove)
    return None


@volume.command("prune", help="Remove unused local volumes")
@flags.docker_bool_option("--all", "-a", help="Remove all unused volumes, not just anonymous ones")
@prune_flags
@plan_flag
@click.pass_obj
def prune(
    session: Session, all: bool, filter: tuple[str, ...], force: bool, plan: bool
) -> int | None:
    filters = prune_filters(session, filter, "volume prune")
    unused: list[api.Volume] = []

    def confirm(found: Sequence[api.Volume]) -> bool:
        unused.extend(found)
        return not plan and (
            force or not found or confirm_prune(f"the data in {_format_list(found)}")
        )

    gone, errors, warnings = prune_volumes(session.client, filters, every=all, confirm=confirm)
    _print_warnings(warnings)
    if plan:
        return _print_removals(unused)
    if gone:
        click.echo("Deleted Volumes:")
        for found, _ in gone:
            click.echo(_place_of(found))
        click.echo()
    click.echo(f"Total reclaimed space: {human_size(sum(freed for _, freed in gone))}")
    if errors:
        raise CliError("\n".join(errors))
    return None


def _is_on(found: api.Volume, node: str | None) -> bool:
    return node is None or node in (found.hostname, found.node_id)


def _place_of(found: api.Volume) -> str:
    return f"{found.name} on {found.hostname}" if found.node_id else found.name


def _format_list(volumes: Sequence[api.Volume]) -> str:
    return ", ".join(f"volume {_place_of(found)}" for found in volumes)


def _print_removals(volumes: Sequence[api.Volume]) -> int:
    """Print the plan for removing the volumes, and return the exit code."""
    for found in volumes:
        click.echo(f"remove volume {_place_of(found)}")
    click.echo(f"Plan: {len(volumes)} to remove. Nothing was changed.")
    return EXIT_CHANGES if volumes else EXIT_NOTHING_TO_DO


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
        "Status": found.status,
        "Mountpoint": found.mountpoint,
        "Scope": "local",
        **label_fields(found.labels),
    }


_choice_flags = flags.option_group(
    flags.docker_bool_option("--force", "-f", help="Don't ask before data is abandoned"),
    plan_flag,
    click.argument("names", metavar="VOLUME", nargs=-1, required=True),
)


@volume.command(
    "abandon",
    help="Let tasks start on another node with an empty volume",
    epilog="The data stays on its node. VOLUME can also be the path of a bind-mounted folder.",
)
@flags.list_option(
    "--node", "nodes", type=flags.STRING, help="Abandon only the volume on this node"
)
@flags.docker_bool_option("--undo", help="Let tasks use the volume again")
@_choice_flags
@click.pass_obj
def abandon(
    session: Session,
    nodes: Sequence[str],
    undo: bool,
    force: bool,
    plan: bool,
    names: Sequence[str],
) -> int | None:
    action = api.VOLUME_ACTION_UNDO if undo else api.VOLUME_ACTION_ABANDON
    request = api.ChooseVolumesRequest(names=names, nodes=nodes, action=action, force=force)
    return _send_choice(session.client, request, plan)


@volume.command(
    "choose",
    help="Say which node's volume has the right data",
    epilog="Volumes of the same name on other nodes are abandoned. No data is deleted.",
)
@flags.list_option("--node", "nodes", type=flags.STRING, help="Use the volume on this node")
@_choice_flags
@click.pass_obj
def choose(
    session: Session, nodes: Sequence[str], force: bool, plan: bool, names: Sequence[str]
) -> int | None:
    action = api.VOLUME_ACTION_CHOOSE
    request = api.ChooseVolumesRequest(names=names, nodes=nodes, action=action, force=force)
    return _send_choice(session.client, request, plan)


def _send_choice(client: Client, request: api.ChooseVolumesRequest, plan: bool) -> int | None:
    change = api.PlannedChange(choose_volumes=request)
    if plan:
        return print_plan(client.cluster.plan([change]), None, can_check_index=False)
    request.force = request.force or ask_to_abandon(client, change, "--force")
    for one in client.volumes.choose(request):
        click.echo(f"{'Abandoned' if one.abandoned else 'Tasks can use'} {one.description}.")
    return None
