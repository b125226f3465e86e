"""`swarmctl volume`: manages volumes. Each volume lives on the node where a task created it."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.errors import EXIT_USAGE, CliError, act_on_each, print_warnings, try_each
from swarm.cli.framework.pruning import confirm_prune, prune_filters, prune_flags, require_consent
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.output.tables import Column, Columns, label_columns, print_list, time_ago
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import EXIT_CHANGES, EXIT_NOTHING_TO_DO
from swarm.cli.service.values import to_map
from swarm.client import InUseError, NotFoundError
from swarm.client.operations.data.volumes import (
    check_removable,
    create_volume,
    list_volumes,
    prune_volumes,
    remove_volumes,
    select_volumes,
)
from swarm.model.docker.volume import volume_to_json
from swarm.model.failover import describe_standby
from swarm.model.quantities import human_size

_COLUMNS: Columns[api.Volume] = (
    Column("Driver", "DRIVER", lambda v: v.driver),
    Column("Name", "VOLUME NAME", lambda v: v.name),
    Column("Node", "NODE", lambda v: v.hostname),
    Column("Standby", "STANDBY", describe_standby),
    Column("LastBackup", "LAST BACKUP", lambda v: _describe_last_backup(v.coverage)),
    Column("Status", "STATUS", lambda v: v.status),
    Column("Mountpoint", "MOUNTPOINT", lambda v: v.mountpoint, default=False),
    Column("Scope", "SCOPE", lambda _: "local", default=False),
    *label_columns(lambda v: v.labels),
)

volume = DockerGroup(
    "volume",
    help="Manage volumes",
    lazy=(
        LazyCommand("abandon", "volume.generations:abandon"),
        LazyCommand("cancel", "volume.move:cancel"),
        LazyCommand("cp", "container.contents:volume_cp"),
        LazyCommand("generation", "volume.generations:generation"),
        LazyCommand("move", "volume.move:move"),
    ),
    unsupported=("update",),
)


@volume.command(
    "create",
    help="Create a volume",
    epilog="An empty volume takes up no node until a task first mounts it. With --from, the copy "
    "is made on the node that has the data. Services that write to the original are left scaled "
    "to 0, so that you can give them the copy.",
    unsupported=(
        "--availability", "--group", "--limit-bytes", "--required-bytes", "--scope", "--secret",
        "--sharing", "--topology-preferred", "--topology-required", "--type",
    ),
)  # fmt: skip
@click.option(
    "--driver", "-d", type=flags.STRING, default="local", help="Specify volume driver name"
)
@click.option(
    "--from",
    "source",
    type=flags.STRING,
    help="Copy [NODE:]VOLUME, GENERATION/VOLUME, NODE:/FOLDER, or - for a tar archive",
)
@click.option("--node", type=flags.NODE, help="Store the data from --from on this node")
@flags.list_option("--label", help="Set metadata for a volume")
@flags.list_option("--opt", "-o", type=flags.metavar("map"), help="Set driver specific options")
@click.argument("name", metavar="VOLUME", required=False)
@click.pass_obj
def create(
    session: Session,
    name: str | None,
    driver: str,
    source: str | None,
    node: str | None,
    label: Sequence[str],
    opt: Sequence[str],
) -> None:
    if source is not None:
        from swarm.cli.volume.create_from import create_from

        if not (source and name):
            raise CliError("--from needs a source, and a name for the new volume", EXIT_USAGE)
        if driver != "local" or label or opt:
            raise CliError("--from can't be used with --driver, --label or --opt", EXIT_USAGE)
        create_from(session.client, source, name, node or "")
        click.echo(name)
        return
    if node:
        raise CliError("--node can only be used with --from", EXIT_USAGE)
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
    volumes = _list_volumes(session, filter)
    if quiet:
        # Print each volume name only once, because `volume rm NAME` acts on all nodes.
        volumes = list({found.name: found for found in volumes}.values())
    print_list(volumes, _COLUMNS, format=format, quiet=quiet, quiet_field="Name")
    if not (quiet or format):
        problems = (text for one in volumes for text in (one.standby.problem, one.coverage.problem))
        print_warnings(dict.fromkeys(text for text in problems if text))


@volume.command("inspect", help="Display detailed information on one or more volumes")
@flags.inspect_format_option()
@click.option("--node", type=flags.NODE, help="Show only the volumes on this node")
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, names: tuple[str, ...], format: str | None, node: str | None) -> None:
    known = [one for one in _list_volumes(session) if _is_on(one, node)]
    found = [volume_to_json(one) for name in names for one in select_volumes(known, name)]
    errors = [_no_such(name) for name in names if not select_volumes(known, name)]
    print_inspect(found, errors, format=format)


@volume.command("rm", aliases=("remove",), help="Remove one or more volumes from all nodes")
@flags.docker_bool_option(
    "--force", "-f", help="Don't ask, and don't fail if a volume doesn't exist"
)
@click.option("--node", type=flags.NODE, help="Remove the volumes from this node only")
@plan_flag
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def rm(
    session: Session, names: tuple[str, ...], force: bool, node: str | None, plan: bool
) -> int | None:
    client = session.client
    known = [found for found in _list_volumes(session) if _is_on(found, node)]

    def find(name: str) -> list[api.Volume]:
        named = select_volumes(known, name)
        if not (named or force):
            raise _no_such(name)
        return named

    def remove(name: str) -> None:
        named = find(name)
        print_warnings(
            f"The data of {_place_of(found)} stays on that machine, because the node was removed."
            for found in named
            if found.node_removed
        )
        if not force and any(found.node_id for found in named):
            with _advise_if_in_use():
                check_removable(client, named)
            reachable = [found for found in named if not found.node_removed]
            what = "the data in" if reachable else "the cluster's record of"
            require_consent(f"This deletes {what} {_format_list(reachable or named)}.", "--force")
        with _advise_if_in_use():
            remove_volumes(client, named, keep_definition=node is not None)

    if plan:
        try_each(dict.fromkeys(names), lambda name: check_removable(client, find(name)))
        going = (found for name in dict.fromkeys(names) for found in find(name))
        return _print_removals([f"volume {_place_of(found)}" for found in going])
    act_on_each(dict.fromkeys(names), remove)
    return None


@contextmanager
def _advise_if_in_use() -> Generator[None]:
    try:
        yield
    except InUseError as error:
        raise InUseError(
            f"{error.message}. Remove the service or container that mounts it, or deploy that "
            "service without it."
        ) from None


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
        return _print_removals([f"volume {_place_of(found)}" for found in unused])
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


def _print_removals(descriptions: Sequence[str]) -> int:
    """Print the plan of a removal, and return the exit code."""
    for description in descriptions:
        click.echo(f"remove {description}")
    click.echo(f"Plan: {len(descriptions)} to remove. Nothing was changed.")
    return EXIT_CHANGES if descriptions else EXIT_NOTHING_TO_DO


def _list_volumes(session: Session, filter: Sequence[str] = ()) -> list[api.Volume]:
    volumes, warnings = list_volumes(session.client, flags.parse_filters(filter))
    _print_warnings(warnings)
    return volumes


def _print_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        click.echo(warning, err=True)


def _no_such(name: str) -> NotFoundError:
    return NotFoundError.with_prefix(f"no such volume: {name}")


def _describe_last_backup(coverage: api.Coverage) -> str:
    if not coverage.last_target:
        if coverage.planned_target or coverage.problem:
            return "none" if coverage.problem else "none yet"
        return "left out" if coverage.is_excluded else ""
    last = f"{coverage.last_target}, {time_ago(coverage.last.taken_at_ns)}"
    if coverage.problem:
        return f"{last} (see the warning)"
    return last if coverage.is_recent else f"{last} (old or unreachable)"
