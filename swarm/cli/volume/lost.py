"""Restores all volumes whose nodes are lost, for `volume restore --lost` and `cluster restore`."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

import click

from swarm import api
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.pruning import require_consent
from swarm.cli.service.plan import EXIT_NOTHING_TO_DO
from swarm.cli.volume import transfers
from swarm.client import Client, SwarmError
from swarm.client.operations.backups import find_lost_stacks, list_lost
from swarm.client.operations.transfer_previews import advise_switching_off, list_warnings
from swarm.client.operations.transfers import check_succeeded
from swarm.model.services.settings import BACKUP, NO_BACKUP
from swarm.model.units import join_names


def restore_lost(client: Client, *, force: bool, plan: bool, quiet: bool) -> int | None:
    """Restore all lost data. A restore that fails doesn't stop the others.

    A stack that has lost all its data returns to its latest whole backup. Any other volume returns
    to its own latest backup.
    """
    lost = list_lost(client)
    if not lost:
        click.echo("No volume is on a node that is down or was removed.")
        return EXIT_NOTHING_TO_DO if plan else None
    places = [_place_of(one) for one in lost if not _is_left_out(one)]
    summary = f"Restore these volumes on other nodes: {join_names(places, len(places))}."
    advice = advise_switching_off(client, (one.hostname for one in lost))
    if not places:
        raise CliError("\n".join(map(_advise_on_left_out, lost)))
    if plan:
        left_out = map(_advise_on_left_out, filter(_is_left_out, lost))
        failing = (one for one in lost if not (one.last_target or one.is_excluded))
        doubts = (f"The cluster knows no backup of {_place_of(one)}." for one in failing)
        return transfers.print_transfer_plan([summary, *doubts, *left_out, advice])
    if force:
        click.echo(advice)
    else:
        loss = "Their services lose what is newer than the backups."
        require_consent(f"{summary} {loss}\n{advice}", "--force")
    recovery = _Recovery(client, lost, quiet)
    recovery.finish_running()
    for stack in find_lost_stacks(client, recovery.lost):
        recovery.restore_stack(stack)
    recovery.restore_groups()
    recovery.check_complete()
    # A service may depend on another one, so none is awaited before all have their data.
    return transfers.show_restart(client, recovery.services, quiet=quiet)


@dataclass
class _Recovery:
    client: Client
    # The data that is still to be restored.
    lost: list[api.Coverage]
    quiet: bool
    services: list[str] = field(default_factory=list[str])
    errors: list[str] = field(default_factory=list[str])

    def finish_running(self) -> None:
        """Wait for the restores that an interrupted command has left running."""
        for view in self.client.transfers.list():
            is_restore = view.transfer.kind == api.TRANSFER_KIND_RESTORE
            if is_restore and view.node_down and not view.transfer.ended_at_ns:
                # If it has failed, its volumes are still lost, and get another attempt.
                ended = transfers.follow_parts(self.client, [view], quiet=self.quiet)
                self._record([one for one in ended if not one.transfer.error])

    def restore_stack(self, stack: str) -> None:
        own = [one for one in self.lost if one.stack == stack and not _is_left_out(one)]
        # The latest backup of a single group shows one instant, and may be newer than the stack's.
        if len({one.last.id or one.name for one in own}) == 1:
            return
        with self._attempt(f"stack {stack}", own):
            listed = self.client.volumes.list_backups(api.ListBackupsRequest(stack=stack))
            if any(one.is_whole for one in listed.stack_backups):
                request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, stack=stack)
                self._restore(request)

    def restore_groups(self) -> None:
        while data := next((one for one in self.lost if not _is_left_out(one)), None):
            self.lost.remove(data)
            request = api.CreateTransferRequest(
                kind=api.TRANSFER_KIND_RESTORE, volume=data.name, node=data.node_id
            )
            with self._attempt(_place_of(data), []):
                self._restore(request)

    def check_complete(self) -> None:
        lines = [_advise_on_left_out(one) for one in self.lost]
        if self.errors:
            again = (
                "Restore each with `swarmctl volume restore VOLUME`, or all with --lost. If a "
                "volume has no backup, `swarmctl volume abandon VOLUME` lets its service start "
                "without it."
            )
            lines = [*self.errors, again, *lines]
        if lines:
            raise CliError("\n".join(["Some volumes weren't restored.", *lines]))

    @contextmanager
    def _attempt(self, subject: str, data: Sequence[api.Coverage]) -> Generator[None]:
        """Note an error of the block, and then make no other attempt for `data`."""
        try:
            yield
        except SwarmError as error:
            self.errors.append(f"{subject}: {error.reason}")
            self.lost = [one for one in self.lost if one not in data]

    def _restore(self, request: api.CreateTransferRequest) -> None:
        parts = self.client.transfers.create_set(request)
        click.echo(transfers.describe_restore(parts))
        print_warnings(list_warnings(parts))
        parts = transfers.follow_parts(self.client, parts, quiet=self.quiet)
        check_succeeded(*parts)
        self._record(parts)

    def _record(self, parts: Sequence[api.TransferView]) -> None:
        for view in parts:
            restored = {(name, view.transfer.node_id) for name in view.transfer.volumes}
            self.lost = [one for one in self.lost if (one.name, one.node_id) not in restored]
            self.services += view.services
            click.echo(transfers.describe_result(view))


def _is_left_out(data: api.Coverage) -> bool:
    return data.is_excluded and not data.last_target


def _place_of(data: api.Coverage) -> str:
    return f"{data.alias or data.name} of {data.hostname}"


def _advise_on_left_out(data: api.Coverage) -> str:
    return (
        f"{_place_of(data)} has no backup, because {data.service_name} has the label "
        f"{BACKUP.label}={NO_BACKUP}. To start the service without this data, run "
        f"`swarmctl volume abandon {data.alias}`."
    )
