"""Wait for backups, restores and moves of volumes, and say what they are doing.

`client.transfers.create` starts a transfer. The managers finish it even if nobody waits.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.convergence import QUICK_VERIFY_S, wait_for_services
from swarm.client.operations.service_states import get_existing
from swarm.model.modes import is_job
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
    while True:
        views = client.transfers.list([transfer_id], with_progress=True)
        if not views:
            raise NotFoundError(
                "The managers no longer know this transfer. See `swarmctl volume ls`."
            )
        if views[0].transfer.ended_at_ns:
            check_succeeded(views[0])
            return views[0]
        on_progress(views[0])
        time.sleep(_POLL_S)


def check_succeeded(view: api.TransferView) -> None:
    """Raise SwarmError if the transfer has failed or was cancelled."""
    if view.transfer.cancelled:
        raise SwarmError(f"The {describe_transfer(view.transfer)} was cancelled.")
    if view.transfer.error:
        raise SwarmError(f"The {describe_transfer(view.transfer)} failed: {view.transfer.error}")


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
    """Return the unfinished transfers that have the request's kind, volume and node."""

    def is_named(name: str) -> bool:
        is_prefix = is_anonymous_name(name) and name.startswith(request.volume)
        return is_prefix or name == request.volume

    return [
        view
        for view in client.transfers.list()
        if (transfer := view.transfer).kind == request.kind
        and not transfer.ended_at_ns
        and request.node in ("", view.hostname, transfer.node_id)
        and any(map(is_named, [*transfer.volumes, *transfer.sources, *transfer.aliases.values()]))
    ]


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
