"""`swarmctl backup restore`: returns a stack's data to a backup, or starts a copy of the stack."""

from __future__ import annotations

from typing import Any

import click

from swarm import api
from swarm.cli.backup.group import at_flag, check_choice, target_flag
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.session import Session
from swarm.cli.volume import transfers
from swarm.client import Client
from swarm.client.operations.data.transfer_previews import Preview, preview_transfers
from swarm.client.operations.services import services_of
from swarm.model.cluster.features import ISOLATED_COPY_LEVEL, level_of_cluster
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import EMPTY_STACK_NAME
from swarm.model.volumes import name_in_copy

_ISOLATED = "The copy can't reach anything outside of itself."
_OUTBOUND = "The copy has the real secrets, and can send mail or write to outside databases."


@docker_command(
    "restore",
    help="Return a stack's volumes to its latest backup, or to a backup or snapshot",
    epilog="BACKUP is an ID from `backup ls`. Without a backup target, you get the latest "
    "snapshot. The services stop only after the download. The data that is replaced is kept, so "
    "you can undo this. If its node is down, another node gets the volumes. You can also name a "
    "service that has no stack, or one of the volumes.",
)
@click.option(
    "--as", "as_name", type=flags.STRING, help="Start a copy of the stack with this name instead"
)
@flags.docker_bool_option(
    "--allow-outbound", help="Let the copy reach the outside, where it acts with the real secrets"
)
@flags.list_option("--volume", "volumes", help="Restore only this volume")
@click.option(
    "--to",
    "to_node",
    type=flags.NODE,
    default="",
    help="Restore on this node (default: the data's node)",
)
@at_flag
@target_flag
@transfers.force_flag
@transfers.transfer_flags
@click.argument("name", metavar="STACK")
@click.argument("backup_id", metavar="BACKUP", default="")
@click.pass_obj
def restore(
    session: Session,
    name: str,
    as_name: str | None,
    allow_outbound: bool,
    force: bool,
    detach: bool,
    quiet: bool,
    plan: bool,
    **fields: Any,
) -> int | None:
    if not name:
        raise CliError(EMPTY_STACK_NAME)
    # An unset variable in a script must not turn a copy into a restore of the original.
    if as_name == "":
        raise CliError("--as needs the name of a stack", EXIT_USAGE)
    if as_name and detach:
        raise CliError("--as can't be used with --detach", EXIT_USAGE)
    if allow_outbound and not as_name:
        raise CliError("--allow-outbound needs --as", EXIT_USAGE)
    client = session.client
    if as_name and not allow_outbound:
        _check_isolation(client)
    kind = api.TRANSFER_KIND_RESTORE
    request = api.CreateTransferRequest(kind=kind, name=name, as_name=as_name or "", **fields)
    check_choice(request)
    preview = preview_transfers(client, request)
    if as_name:
        copy = copy_with(_copy_of(preview), allow_outbound=allow_outbound)
        preview.warnings.extend(client.stacks.copy(copy_with(copy, dry_run=True)))
        preview.lines.append(_OUTBOUND if allow_outbound else _ISOLATED)
    if plan:
        return transfers.print_transfer_plan(preview.lines, preview.warnings)
    transfers.confirm_preview(preview, force=force, quiet=quiet)
    if as_name:
        return _start_copy(client, preview, allow_outbound=allow_outbound, quiet=quiet)
    transfers.run_transfers(
        client, preview.request, detach=detach, quiet=quiet, shown_warnings=preview.warnings
    )
    for stack in {
        view.transfer.owner.name for view in preview.views if view.transfer.owner.is_stack
    }:
        if not services_of(client, stack):
            deploy = f"swarmctl stack deploy {stack}"
            click.echo(f"Stack {stack} has no services. Run `{deploy}` in its project's folder.")
    return None


def _check_isolation(client: Client) -> None:
    """Raise CliError if an older leader might start the copy with a way out."""
    if level_of_cluster(client.cluster.get().cluster) < ISOLATED_COPY_LEVEL:
        raise CliError(
            "This cluster can't isolate a copy yet, so the copy could send real mail. Upgrade it "
            "with `swarmctl cluster upgrade`, or add --allow-outbound."
        )


def _copy_of(preview: Preview) -> api.CopyStackRequest:
    backups = (view.transfer.backup for view in preview.views)
    newest = max(backups, key=lambda one: one.taken_at_ns)
    return api.CopyStackRequest(
        stack=newest.owner.name, release=newest.release, as_name=preview.request.as_name
    )


def _start_copy(client: Client, preview: Preview, *, allow_outbound: bool, quiet: bool) -> None:
    """Restore the copy's volumes, and then deploy its services and wait for them."""
    started, name = client.transfers.create(preview.request).transfers, preview.request.as_name
    display = DeploymentDisplay(client, name, quiet=quiet)
    finished = transfers.finish_or_cancel(client, started, quiet=quiet)
    transfers.print_results(finished, preview.warnings)
    warnings = client.stacks.copy(copy_with(_copy_of(preview), allow_outbound=allow_outbound))
    print_warnings(text for text in warnings if text not in preview.warnings)
    views = services_of(client, name)
    created = api.StackChange(table=api.TABLE_SERVICE, action=api.STACK_ACTION_CREATED)
    changes = [copy_with(created, name=view.service.name) for view in views]
    display.print_changes(changes)
    display.wait([view.spec for view in views], changes, None)
    click.echo(f"Stack {name} runs. To delete it, run `swarmctl compose -p {name} down --volumes`.")
    original, copied = _copy_of(preview).stack, [view.service.name for view in views]
    # The copy has no ports or domains, so only the original shows where it listens.
    port_by_service = {
        name_in_copy(view.service.name, original, name): _find_port(view.spec)
        for view in services_of(client, original)
    }
    listening = [service for service in copied if port_by_service.get(service)]
    for service in listening:
        command = f"swarmctl port-forward {service} :{port_by_service[service]}"
        click.echo(f"To reach {service} from this machine, run `{command}`.")
    if copied and not listening:
        click.echo(f"To look inside, run a command such as `swarmctl exec {copied[0]} ls /`.")


def _find_port(spec: api.ServiceSpec) -> int:
    """Return the container's TCP port behind a domain or a published port, or 0."""
    published = (one.target_port for one in spec.endpoint.ports if one.protocol == api.PROTOCOL_TCP)
    return next(filter(None, (*(domain.port for domain in spec.domains), *published)), 0)
