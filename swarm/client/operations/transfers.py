"""Wait for backups, restores and moves of volumes, and say what they are doing.

`client.transfers.create` starts a transfer. The managers finish it even if nobody waits.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.convergence import QUICK_VERIFY_S, wait_for_services
from swarm.client.operations.service_states import get_existing
from swarm.model.services.modes import is_job
from swarm.model.transfers import describe_transfer
from swarm.model.volumes import is_anonymous_name

# Progress is never stored, so no watch reports it.
_POLL_S = 0.25
_ACTIVITY_BY_PHASE = {
    api.TRANSFER_PHASE_PREPARING: "preparing",
    api.TRANSFER_PHASE_STOPPING: "stopping the tasks",
    api.TRANSFER_PHASE_LAST_PASS: "copying the last changes",
    api.TRANSFER_PHASE_INSTALLING: "putting the data in place",
}


def wait_for_transfer(
    client: Client,
    transfer_id: str,
    on_progress: Callable[[api.TransferView], object] = lambda _: None,
) -> api.TransferView:
    """Wait until a transfer has ended, and return it. Raise SwarmError if it has failed.

    The tasks that it has stopped may not run yet. `wait_for_restart` waits for them.
    """
    (view,) = wait_for_parts(client, [transfer_id], lambda parts: on_progress(parts[0]))
    check_succeeded(view)
    return view


def wait_for_parts(
    client: Client,
    transfer_ids: Sequence[str],
    on_progress: Callable[[Sequence[api.TransferView]], object] = lambda _: None,
) -> Sequence[api.TransferView]:
    """Wait until all parts of a stack's backup or restore have ended, and return them in order.

    A part that has failed raises no error. `on_progress` gets the parts that still run.
    """
    ended_by_id: dict[str, api.TransferView] = {}
    while True:
        # The managers forget a part an hour after its end, while another one may still run.
        awaited = [key for key in transfer_ids if key not in ended_by_id]
        views = client.transfers.list(awaited, with_progress=True)
        if len(views) < len(awaited):
            raise NotFoundError(
                "The managers no longer know this transfer. See `swarmctl volume ls`."
            )
        ended_by_id |= {view.transfer.id: view for view in views if view.transfer.ended_at_ns}
        running = [view for view in views if not view.transfer.ended_at_ns]
        if not running:
            return [ended_by_id[key] for key in transfer_ids]
        on_progress(running)
        time.sleep(_POLL_S)


def check_succeeded(*parts: api.TransferView) -> None:
    """Raise SwarmError if one of the transfers has failed or was cancelled."""
    if failures := [text for view in parts if (text := describe_failure(view))]:
        raise SwarmError("\n".join(failures))


def describe_failure(view: api.TransferView) -> str:
    """Return why a transfer that has ended didn't succeed, or "" if it did."""
    what = describe_transfer(view.transfer)
    if view.transfer.cancelled:
        return f"The {what} was cancelled."
    return view.transfer.error and f"The {what} failed: {view.transfer.error}"


def wait_for_restart(
    client: Client, services: Iterable[str], *, timeout_s: float | None = None
) -> list[str]:
    """Wait until the services of a restore or move run again, and return their names.

    Jobs aren't awaited. `wait_for_services` describes the errors.
    """
    views = get_existing(client, dict.fromkeys(services))
    names = [view.service.name for view in views if not is_job(view.spec)]
    if names:
        wait_for_services(
            client,
            names,
            timeout_s=timeout_s,
            rollback_requested=names,
            scaling=True,
            verify_s=QUICK_VERIFY_S,
        )
    return names


def find_running(client: Client, request: api.CreateTransferRequest) -> list[api.TransferView]:
    """Return the unfinished transfers that have the request's kind, and its stack or volume."""

    def is_named(name: str) -> bool:
        is_prefix = is_anonymous_name(name) and name.startswith(request.volume)
        return is_prefix or name == request.volume

    def fits(view: api.TransferView) -> bool:
        transfer = view.transfer
        if request.stack:
            return transfer.stack == (request.as_name or request.stack)
        names = [*transfer.volumes, *transfer.sources, *transfer.aliases.values()]
        return request.node in ("", view.hostname, transfer.node_id) and any(map(is_named, names))

    running = (view for view in client.transfers.list() if not view.transfer.ended_at_ns)
    return [view for view in running if view.transfer.kind == request.kind and fits(view)]


class DrainMoves:
    """Follows the moves of a drain. Create it before the drain, to ignore earlier failures."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._ended_ids = {v.transfer.id for v in client.transfers.list() if v.transfer.ended_at_ns}

    def poll(self, node_id: str) -> list[api.TransferView]:
        """Return the drain's running move, and those that have ended since the previous call."""
        views = [
            view
            for view in self._client.transfers.list(with_progress=True)
            if view.transfer.by_drain
            and view.transfer.node_id == node_id
            and view.transfer.id not in self._ended_ids
        ]
        self._ended_ids.update(view.transfer.id for view in views if view.transfer.ended_at_ns)
        return views


def describe_activity(view: api.TransferView) -> str:
    """Return what a running transfer does now, such as "uploading". Between two steps it is ""."""
    if view.waits_for:
        return f"waits for {view.waits_for}"
    return _ACTIVITY_BY_PHASE.get(view.transfer.phase, view.progress.activity)
