"""Say what a backup, a restore or a move will do, for swarmctl and the dashboard."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.model.services.settings import BACKUP_FOLDERS
from swarm.model.transfers import name_volumes
from swarm.model.units import join_names


def list_restore_effects(parts: Sequence[api.TransferView]) -> list[str]:
    """Say which data a restore replaces, and what happens to the services."""
    replacing = [view for view in parts if view.replaced]
    lines = [
        f"This replaces the present data of {name_volumes(view.replaced, view.transfer)}. "
        f"The old data is kept on {view.hostname}."
        for view in replacing
    ]
    for view in (view for view in replacing if view.node_down):
        lines += describe_services([view], f"start on {view.to_hostname}")
    running = (view for view in replacing if not view.node_down)
    return lines + describe_services(running, "stop while the data is replaced")


def list_restore_warnings(client: Client, parts: Sequence[api.TransferView]) -> list[str]:
    hostnames = [view.hostname for view in parts if view.replaced and view.node_down]
    advice = [advise_switching_off(client, hostnames)] if hostnames else []
    return [*advice, *list_warnings(parts)]


def describe_release(client: Client, request: api.CreateTransferRequest, number: int) -> list[str]:
    """Say which release ran at the backup, and how to return to it if another one runs now."""
    if not number:
        return []
    text = f"Release {number} of {request.stack} ran when the backup was taken."
    # A rollback gives a new number to the services of an earlier release.
    origin_by_number: dict[int, int] = {}
    with suppress(NotFoundError):
        for view in client.stacks.history(request.stack):
            source = view.release.rollback_to or view.release.number
            origin_by_number[view.release.number] = origin_by_number.get(source, source)
    if request.as_name or number not in origin_by_number:
        return [text]
    current = max(origin_by_number)
    if origin_by_number[number] != origin_by_number[current]:
        text += (
            f" Release {current} runs now. To return to the old one too, run "
            f"`swarmctl stack rollback --to {number} {request.stack}`."
        )
    return [text]


def describe_undo(parts: Sequence[api.TransferView]) -> list[str]:
    """Name the command that undoes a stack's restore, if the restore keeps data for that."""
    if not any(view.replaced and view.kept_id for view in parts):
        return []
    text = f"To undo the restore, run `swarmctl stack restore --undo {parts[0].transfer.stack}`."
    if hostnames := sorted({view.hostname for view in parts if view.node_down}):
        text += f" That won't bring back the data of {join_names(hostnames)}."
    return [text]


def describe_services(parts: Iterable[api.TransferView], what_happens: str) -> list[str]:
    """Return the line of a plan that names the transfers' services, if they have any."""
    names = sorted({name for view in parts for name in view.services})
    return [f"These services {what_happens}: {', '.join(names)}"] if names else []


def advise_switching_off(client: Client, hostnames: Iterable[str]) -> str:
    if client.cluster.get().cluster.is_test_restore:
        return "The living cluster's nodes keep their volumes, and can keep running."
    return (
        f"Switch {join_names(sorted(set(hostnames)))} off first. If a machine is only cut off, its "
        "containers keep running, and the restored volumes won't get their writes."
    )


def list_warnings(parts: Iterable[api.TransferView]) -> list[str]:
    return list(dict.fromkeys(filter(None, (view.transfer.warning for view in parts))))


def describe_left_out(parts: Iterable[api.TransferView]) -> list[str]:
    return advise_on_folders(path for view in parts for path in view.left_out)


def advise_on_folders(paths: Iterable[str]) -> list[str]:
    """Return a line that names the writable folders that backups leave out, if there are any."""
    found = sorted(set(paths))
    text = (
        f"These folders aren't backed up: {', '.join(found)}. To include one, give its service "
        f"the label {BACKUP_FOLDERS.label}={min(found, default='')}."
    )
    return [text] if found else []
