"""Choose the backups and restores that the page reports on. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.client.operations.data.transfer_results import describe_result
from swarm.client.operations.data.transfers import describe_activity, describe_failure
from swarm.model.docker.json_values import Json
from swarm.model.stacks.stacks import owns_stack, stack_of_name
from swarm.model.time.durations import NS_PER_MS
from swarm.model.transfers import describe_transfer, has_ended

_KINDS = (api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE)


def list_transfer_rows(views: Iterable[api.TransferView], user: api.User) -> list[Json]:
    """Return the latest backup and the latest restore of each dataset, newest first.

    `views` are oldest first. Other people's transfers arrive without their errors, so they are
    left out.
    """
    view_by_key: dict[tuple[int, bytes, tuple[str, ...]], api.TransferView] = {}
    for view in views:
        transfer = view.transfer
        is_own = user.spec.role == api.USER_ROLE_ADMIN or owns_stack(user, _stack_of(transfer))
        if transfer.kind in _KINDS and is_own:
            volumes = tuple(volume.name for volume in transfer.volumes)
            key = transfer.kind, transfer.owner.SerializeToString(), volumes
            view_by_key.pop(key, None)
            view_by_key[key] = view
    return [_transfer_row(view) for view in reversed(view_by_key.values())]


def _stack_of(transfer: api.Transfer) -> str:
    owner = transfer.owner
    return owner.name if owner.is_stack else stack_of_name(owner.name)


def _transfer_row(view: api.TransferView) -> Json:
    transfer, what = view.transfer, describe_transfer(view.transfer)
    if not has_ended(transfer):
        activity = describe_activity(view)
        level, text = "busy", f"The {what} is under way{f' ({activity})' if activity else ''}."
    elif failure := describe_failure(view):
        level, text = "bad", failure
    elif transfer.HasField("rollback"):
        level, text = "good", f"The {what} has returned its data."
    else:
        level = "busy" if transfer.warning else "good"
        text = f"{describe_result(view)} {transfer.warning}".rstrip()
    return {
        "id": transfer.id,
        "stack": _stack_of(transfer),
        "volumes": [volume.name for volume in transfer.volumes],
        "endedAt": transfer.ended_at_ns // NS_PER_MS if has_ended(transfer) else 0,
        "level": level,
        "text": text,
    }
