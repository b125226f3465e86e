"""`swarmctl volume generation` and `abandon`: say which data the tasks use."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError, act_on_each
from swarm.cli.framework.pruning import require_consent
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list, time_ago
from swarm.cli.volume import transfers
from swarm.client import Client
from swarm.client.operations.data.transfer_previews import preview_transfers
from swarm.client.operations.data.volumes import find_generation, remove_generation
from swarm.model.quantities import human_size
from swarm.model.text import join_names, truncate_id
from swarm.model.transfers import name_volumes
from swarm.model.volumes import describe_owner


def _name_state(found: api.GenerationView) -> str:
    return api.GenerationState.Name(found.state).removeprefix("GENERATION_STATE_").lower()


_COLUMNS: Columns[api.GenerationView] = (
    Column("ID", "ID", lambda g: g.id, truncate_id),
    Column("Owner", "OWNER", lambda g: describe_owner(g.owner)),
    Column("Node", "NODE", lambda g: g.hostname),
    Column("State", "STATE", _name_state),
    Column("CreatedSince", "CREATED", lambda g: time_ago(g.created_at_ns)),
    Column(
        "WrittenSince", "LAST WRITE", lambda g: time_ago(g.written_at_ns) if g.written_at_ns else ""
    ),
    Column("Size", "SIZE", lambda g: human_size(g.size_bytes, 3) if g.size_bytes else ""),
    Column("Origin", "ORIGIN", lambda g: g.origin),
    Column("Volumes", "VOLUMES", lambda g: name_volumes(g.volumes)),
)

generation = DockerGroup("generation", help="Manage the present and older states of your data")


@generation.command(
    "ls",
    aliases=("list",),
    help="List the generations of a stack's data, or of all data",
    epilog="A restore keeps the data that it replaces as an older generation. If the data's node "
    "was down, that generation appears when the node returns.",
)
@flags.format_option()
@flags.no_trunc_option()
@flags.quiet_option()
@click.argument("name", metavar="STACK", default="")
@click.pass_obj
def ls(session: Session, name: str, format: str | None, no_trunc: bool, quiet: bool) -> None:
    found = session.client.volumes.list_generations(name)
    print_list(found, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc)


@generation.command(
    "use",
    help="Return to the data of an older generation, or choose between forked ones",
    epilog="The present data is kept as an older generation.",
)
@transfers.force_flag
@transfers.transfer_flags
@click.argument("reference", metavar="ID")
@click.pass_obj
def use(session: Session, reference: str, node: str, **options: bool) -> int | None:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RETURN, name=reference, node=node)
    return _replace_data(session.client, request, **options)


@generation.command("rm", aliases=("remove",), help="Delete one or more older generations")
@flags.docker_bool_option("--force", "-f", help="Do not prompt for confirmation")
@transfers.node_flag
@click.argument("references", metavar="ID", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, references: Sequence[str], force: bool, node: str) -> None:
    known = session.client.volumes.list_generations()

    def remove(reference: str) -> None:
        found = find_generation(known, reference, node)
        if not force:
            remove_generation(session.client, found, dry_run=True)
            data = f"{describe_owner(found.owner)} ({name_volumes(found.volumes)})"
            require_consent(f"This deletes a generation of {data} on {found.hostname}.", "--force")
        remove_generation(session.client, found)

    act_on_each(dict.fromkeys(references), remove)


@docker_command(
    "abandon",
    help="Let volumes start empty",
    epilog="The data stays on its node as an older generation. If that node is lost, all volumes "
    "that the stack has there start empty. VOLUME can also be the path of a node's folder.",
)
@click.option(
    "--service", type=flags.STRING, help="Only let this service's next change leave the data behind"
)
@transfers.force_flag
@transfers.transfer_flags
@click.argument("names", metavar="VOLUME", nargs=-1, required=True)
@click.pass_obj
def abandon(
    session: Session, names: Sequence[str], service: str | None, node: str, **options: bool
) -> int | None:
    if service is None:
        request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESET, volumes=names, node=node)
        return _replace_data(session.client, request, **options)
    if node or options["plan"]:
        raise CliError("--service can't be used with --node or --plan", EXIT_USAGE)
    session.client.volumes.leave(service, names)
    click.echo(f"Your next change may start {service} without {join_names(names)}.")
    return None


def _replace_data(
    client: Client,
    request: api.CreateTransferRequest,
    *,
    force: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    preview = preview_transfers(client, request)
    if plan:
        return transfers.print_transfer_plan(preview.lines, preview.warnings)
    transfers.confirm_preview(preview, force=force, quiet=quiet)
    return transfers.run_transfers(
        client, preview.request, detach=detach, quiet=quiet, shown_warnings=preview.warnings
    )
