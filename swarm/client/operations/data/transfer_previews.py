"""Say what transfers will do, for swarmctl and the dashboard."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.data.backups import require_snapshots
from swarm.model.failover import describe_seconds
from swarm.model.messages import copy_with
from swarm.model.text import join_names, truncate_id
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.time.times import format_local_time
from swarm.model.transfers import describe_backup, is_backup, name_saved, name_volumes
from swarm.model.volumes import describe_owner


class Preview(NamedTuple):
    """The result of a dry run. Send `request` to start what the user has seen."""

    request: api.CreateTransferRequest
    views: list[api.TransferView]
    lines: list[str]
    warnings: list[str]


def preview_transfers(client: Client, request: api.CreateTransferRequest) -> Preview:
    """Ask the managers what the request would do. Raise SwarmError if they would refuse it."""
    if request.at_ns:
        require_snapshots(client)
    answer = client.transfers.create(copy_with(request, dry_run=True, replace_silent=True))
    views = list(answer.transfers)
    lines = [line for view in views for line in _describe_plan(view)]
    silent = [view.hostname for view in views if view.transfer.replaces_silent]
    warnings = [*answer.warnings, *_warn_of_silent(client, silent), *list_warnings(views)]
    # The user hasn't agreed to replace the data of a node that goes down after this preview.
    request = copy_with(request, replace_silent=bool(silent))
    if request.kind == api.TRANSFER_KIND_RESTORE and len(views) == 1:
        # A newer backup may be made while the user reads the preview.
        request.backup_id, request.at_ns = views[0].transfer.backup.id, 0
        lines += _describe_release(client, views[0].transfer)
    return Preview(request, views, lines, warnings)


def describe_data(transfer: api.Transfer) -> str:
    """Return a text such as "shop_db and shop_uploads of stack shop"."""
    if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
        return "the cluster's state and images"
    names = name_volumes(one.name for one in transfer.volumes) or "the data"
    return f"{names} of {describe_owner(transfer.owner)}"


def describe_source(backup: api.VolumeBackup) -> str:
    """Return a text such as "snapshot 0123456789ab of 2027-01-05 14:05:00 CET"."""
    return (
        f"{name_saved(backup)} {truncate_id(backup.id)} of {format_local_time(backup.taken_at_ns)}"
    )


def _describe_plan(view: api.TransferView) -> Iterator[str]:
    transfer, data = view.transfer, describe_data(view.transfer)
    to, effect = view.to_hostname or "another node", "stop while the data is replaced"
    if is_backup(transfer):
        effect = "are paused for a moment"
        yield f"Back up {data} to {view.target_name}."
    elif transfer.kind == api.TRANSFER_KIND_MOVE:
        effect = "stop while the last changes are copied"
        yield f"Move {data} from {view.hostname} to {to}."
    elif transfer.kind == api.TRANSFER_KIND_FAILOVER:
        age = (
            f"{describe_seconds(view.copy_age_ns)} old"
            if view.HasField("copy_age_ns")
            else "of unknown age"
        )
        yield f"Continue {data} with the copy on {to}, which is {age}."
        if transfer.accepts_damage:
            yield "That copy is damaged, so the services can't read at least one of its files."
        yield from _describe_loss(view)
    else:
        yield _describe_replacement(view)
        if transfer.generation_id:
            yield f"The present data stays on {view.hostname}, but the services won't see it."
    if view.services:
        effect = f"start on {to}" if view.is_lost else effect
        yield f"These services {effect}: {', '.join(view.services)}"


def _describe_loss(view: api.TransferView) -> Iterator[str]:
    """Say which writes a failover gives up. After a long outage, the copy's age says little."""
    if view.HasField("copy_age_ns"):
        span = describe_seconds(max(view.uncopied_ns, NS_PER_SECOND))
        yield f"You lose the writes of the last {span} before {view.hostname} was found down."
    yield f"Later writes stay on {view.hostname}, but the services won't see them."


def _describe_replacement(view: api.TransferView) -> str:
    transfer, data = view.transfer, describe_data(view.transfer)
    if transfer.kind == api.TRANSFER_KIND_RESET:
        return f"Let {data} start empty."
    if transfer.kind == api.TRANSFER_KIND_RETURN:
        source = f"the older data {truncate_id(transfer.sources[0])}"
    else:
        backup = transfer.backup
        which = f"{truncate_id(backup.id)}, taken {format_local_time(backup.taken_at_ns)}"
        source = f"{describe_backup(backup, time.time_ns())} ({which})"
    return f"Restore {data} on {view.to_hostname} from {source}."


def _describe_release(client: Client, restore: api.Transfer) -> list[str]:
    """Say which release ran at the backup, and how to return to it if another one runs now."""
    stack, number = restore.backup.owner.name, restore.backup.release
    if not number:
        return []
    text = f"Release {number} of {stack} ran when the {name_saved(restore.backup)} was taken."
    # A rollback gives a new number to the services of an earlier release.
    origin_by_number: dict[int, int] = {}
    current = 0
    with suppress(NotFoundError):
        for view in client.stacks.history(stack):
            current = view.release.number if view.is_serving else current
            source = view.release.rollback_to or view.release.number
            origin_by_number[view.release.number] = origin_by_number.get(source, source)
    if restore.owner.name != stack or number not in origin_by_number:
        return [text]
    current = current or max(origin_by_number)
    if origin_by_number[number] != origin_by_number[current]:
        text += (
            f" Release {current} runs now. To return to the old one too, run "
            f"`swarmctl stack rollback --to {number} {stack}`."
        )
    return [text]


def _warn_of_silent(client: Client, hostnames: list[str]) -> list[str]:
    if not hostnames:
        return []
    if client.cluster.get().cluster.is_test_restore:
        return ["The living cluster's nodes keep their volumes, and can keep running."]
    names = join_names(sorted(set(hostnames)))
    advice = (
        f"Switch {names} off first. A node that is down may only be cut off. Its containers then "
        "keep running, and the new volumes won't get their writes."
    )
    return [advice]


def list_warnings(views: Iterable[api.TransferView]) -> list[str]:
    """Return what the user should know about the transfers that haven't failed."""
    sound = [view for view in views if not view.transfer.error]
    return list(dict.fromkeys(filter(None, (view.transfer.warning for view in sound))))
