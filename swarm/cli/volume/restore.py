"""`swarmctl volume restore`: brings back a backup, or data that a restore or a move has kept."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.pruning import require_consent
from swarm.cli.framework.session import Session
from swarm.cli.volume import transfers
from swarm.cli.volume.backups import from_flag
from swarm.cli.volume.lost import restore_lost
from swarm.client import Client
from swarm.client.operations.transfer_previews import list_restore_effects, list_restore_warnings

force_flag = flags.docker_bool_option(
    "--force", "-f", help="Don't ask before present data is replaced"
)


@docker_command(
    "restore",
    usage="[OPTIONS] VOLUME [BACKUP]",
    help="Restore a volume from its latest backup, or from BACKUP",
    epilog="The tasks stop only after the download. The data that is replaced is kept, and "
    "`volume ls --kept` lists it. If the volume's node is down, another node gets the volume. "
    "VOLUME can also be a folder that the label swarm.backup.folders names.",
)
@click.option(
    "--as", "as_name", type=flags.STRING, help="Restore into the volume with this name instead"
)
@from_flag
@click.option("--to", type=flags.NODE, help="Restore on this node (default: the volume's node)")
@click.option("--kept", type=flags.STRING, help="Restore this ID from `volume ls --kept` instead")
@flags.docker_bool_option("--lost", help="Restore all volumes whose nodes are down or were removed")
@force_flag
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
    if code := confirm_restore(client, [view], force=force, quiet=quiet, plan=plan):
        return code
    # A newer backup may have been made while the user was reading.
    request.backup_id = view.transfer.backup.id
    return transfers.run_transfer(client, request, detach=detach, quiet=quiet)


def confirm_restore(
    client: Client,
    parts: Sequence[api.TransferView],
    notes: Sequence[str] = (),
    *,
    force: bool,
    quiet: bool,
    plan: bool,
) -> int | None:
    """Show a restore's preview, and raise CliError unless the user agrees to replace data.

    With `plan`, return the exit code instead of asking.
    """
    lines = [transfers.describe_restore(parts), *list_restore_effects(parts), *notes]
    warnings = list_restore_warnings(client, parts)
    if plan:
        return transfers.print_transfer_plan([*lines, *warnings])
    if any(view.replaced for view in parts) and not force:
        require_consent("\n".join([*lines, *warnings]), "--force")
        return None
    if not quiet:
        click.echo("\n".join(lines))
    print_warnings(warnings)
    return None
