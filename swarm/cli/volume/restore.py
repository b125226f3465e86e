"""`swarmctl volume restore`: brings back a backup, or data that a restore or a move has kept."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.pruning import require_consent
from swarm.cli.framework.session import Session
from swarm.cli.volume import transfers
from swarm.cli.volume.backups import from_flag
from swarm.cli.volume.lost import restore_lost
from swarm.model.transfers import name_volumes


@docker_command(
    "restore",
    usage="[OPTIONS] VOLUME [BACKUP]",
    help="Restore a volume from its latest backup, or from BACKUP",
    epilog="The tasks stop only after the download. The data that is replaced is kept, and "
    "`volume ls --kept` lists it. If the volume's node is down, another node gets the volume.",
)
@click.option(
    "--as", "as_name", type=flags.STRING, help="Restore into the volume with this name instead"
)
@from_flag
@click.option("--to", type=flags.NODE, help="Restore on this node (default: the volume's node)")
@click.option("--kept", type=flags.STRING, help="Restore this ID from `volume ls --kept` instead")
@flags.docker_bool_option("--lost", help="Restore all volumes whose nodes are down or were removed")
@flags.docker_bool_option("--force", "-f", help="Don't ask before present data is replaced")
@transfers.transfer_flags
@click.argument("name", metavar="VOLUME", required=False)
@click.argument("backup_id", metavar="BACKUP", required=False)
@click.pass_obj
def restore(
    session: Session,
    name: str | None,
    backup_id: str | None,
    as_name: str | None,
    origin: str | None,
    to: str | None,
    kept: str | None,
    lost: bool,
    force: bool,
    node: str | None,
    cancel: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    if lost:
        if any((name, as_name, origin, to, kept, node, cancel, detach)):
            raise CliError("--lost can be used only with --force, --plan and --quiet", EXIT_USAGE)
        return restore_lost(session.client, force=force, plan=plan, quiet=quiet)
    if not (name or kept):
        raise CliError("Name the volume to restore. `swarmctl volume ls` lists them.", EXIT_USAGE)
    if kept and (backup_id or origin):
        raise CliError("--kept can't be used with a backup or --from", EXIT_USAGE)
    client = session.client
    request = api.CreateTransferRequest(
        kind=api.TRANSFER_KIND_RESTORE,
        volume=name or "",
        node=node or "",
        to_node=to or "",
        origin=origin or "",
        backup_id=backup_id or "",
        as_name=as_name or "",
        kept_id=kept or "",
    )
    if cancel:
        return transfers.cancel_transfers(client, request, plan=plan)
    view = transfers.preview_transfer(client, request)
    lines = _list_effects(view)
    if plan:
        return transfers.print_transfer_plan(lines)
    if view.replaced and not force:
        require_consent("\n".join(lines), "--force")
    elif not quiet:
        click.echo("\n".join(lines))
    # A newer backup may have been made while the user was reading.
    request.backup_id = view.transfer.backup.id
    return transfers.run_transfer(client, request, detach=detach, quiet=quiet)


def _list_effects(view: api.TransferView) -> list[str]:
    lines = [transfers.describe_restore(view)]
    if view.replaced:
        lines.append(
            f"This replaces the present data of {name_volumes(view.replaced, view.transfer)}, "
            f"which stays on {view.hostname}."
        )
        if view.node_down:
            lines += transfers.describe_services(view, f"start on {view.to_hostname}")
            lines.append(transfers.advise_switching_off([view.hostname]))
        else:
            lines += transfers.describe_services(view, "stop while the data is replaced")
    return [*lines, *filter(None, [view.transfer.warning])]
