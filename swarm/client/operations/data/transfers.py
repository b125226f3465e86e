"""Wait for backups, restores and moves of volumes, and say what they are doing.

`client.transfers.create` starts transfers. The managers finish them even if nobody waits.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.services import stack_name
from swarm.client.operations.waiting.convergence import QUICK_VERIFY_S, wait_for_services
from swarm.model.failover import TAKEOVER_WAIT_S
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job
from swarm.model.services.updates import awaited_to_complete
from swarm.model.stacks.stacks import stack_of
from swarm.model.transfers import describe_transfer, has_ended, is_backup, is_move
from swarm.model.volumes import is_named_by

# Progress is never stored, so no watch reports it.
_POLL_S = 0.25
# A snapshot's restore takes 0.2 s, so a pause is at most a tenth of the time so far.
_FIRST_POLL_S, _POLL_SHARE = 0.02, 0.1
_ACTIVITY_BY_PHASE = {
    api.TRANSFER_PHASE_PREPARING: "preparing",
    api.TRANSFER_PHASE_STOPPING: "stopping the tasks",
    api.TRANSFER_PHASE_LAST_PASS: "copying the last changes",
    api.TRANSFER_PHASE_TAKEOVER: "the standby takes over",
}


def wait_for_transfers(
    client: Client,
    started: Sequence[api.TransferView],
    on_progress: Callable[[Sequence[api.TransferView]], object] = lambda _: None,
) -> Sequence[api.TransferView]:
    """Wait until the transfers have ended, and return them in order, even if they have failed.

    `on_progress` gets those that still run. The tasks that a transfer has stopped may not run yet.
    """
    ids = [view.transfer.id for view in started]
    ended_by_id: dict[str, api.TransferView] = {}
    since = time.monotonic()
    # The managers forget a transfer an hour after its end, while another one may still run.
    while awaited := [key for key in ids if key not in ended_by_id]:
        views = _get_transfers(client, awaited)
        ended_by_id |= {view.transfer.id: view for view in views if _is_finished(view)}
        if running := [view for view in views if not _is_finished(view)]:
            on_progress(running)
            time.sleep(min(_POLL_S, max(_FIRST_POLL_S, _POLL_SHARE * (time.monotonic() - since))))
    return [ended_by_id[key] for key in ids]


def _is_finished(view: api.TransferView) -> bool:
    """Return True if the transfer has ended, and its node has put the new data in place."""
    return has_ended(view.transfer) and not view.progress.activity


def _get_transfers(client: Client, ids: Sequence[str]) -> Sequence[api.TransferView]:
    views = client.transfers.list(ids, with_progress=True)
    if len(views) < len(ids):
        raise NotFoundError("The managers no longer know the result. See `swarmctl volume ls`.")
    return views


def upload_archive(client: Client, view: api.TransferView, archive: Iterable[bytes]) -> None:
    """Wait until an import is ready for its tar archive, and send that in chunks."""
    while view.transfer.phase < api.TRANSFER_PHASE_COPYING:
        time.sleep(_POLL_S)
        (view,) = _get_transfers(client, [view.transfer.id])
    check_succeeded([view])
    client.transfers.send_archive(view.transfer.id, archive)


def check_succeeded(views: Iterable[api.TransferView]) -> None:
    """Raise SwarmError if one of the transfers has failed or was cancelled."""
    if failures := [text for view in views if (text := describe_failure(view))]:
        raise SwarmError("\n".join(dict.fromkeys(failures)))


def describe_failure(view: api.TransferView) -> str:
    """Return why a transfer that has ended didn't succeed, or "" if it did."""
    what = describe_transfer(view.transfer)
    if view.transfer.cancelled:
        return f"The {what} was cancelled."
    return view.transfer.error and f"The {what} failed: {view.transfer.error}"


def wait_for_restart(
    client: Client, ended: Iterable[api.TransferView], *, timeout_s: float | None = None
) -> list[str]:
    """Wait until the services that the transfers have stopped run again, and return their names.

    `wait_for_services` describes the errors.
    """
    stopping = list_stopping(ended)
    services = client.services.list() if stopping else ()
    names = sorted({name for view in stopping for name in _list_restarting(view, services)})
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


def list_stopping(ended: Iterable[api.TransferView]) -> list[api.TransferView]:
    """Return the transfers that have moved or replaced data, and have stopped tasks for that."""
    return [view for view in ended if not (is_backup(view.transfer) or view.transfer.error)]


def find_stacks(client: Client, view: api.TransferView) -> list[str]:
    """Return the stack that owns a transfer's data, and those whose services use the data."""
    owner = view.transfer.owner
    users = client.services.get_existing(view.services)
    return sorted({owner.name if owner.is_stack else "", *map(stack_name, users)} - {""})


def _list_restarting(view: api.TransferView, services: Sequence[api.ServiceView]) -> set[str]:
    """Return the services that must run or complete after a transfer."""
    owner, names = view.transfer.owner, set[str]()
    # On a stack's replaced data, the jobs run again that its services wait for.
    is_replaced = owner.is_stack and not (owner.service or is_move(view.transfer))
    for one in services:
        name, spec = one.service.name, one.spec
        if name in view.services and not is_job(spec):
            names.add(name)
        is_member = stack_of(spec.annotations.labels) == owner.name and not is_container(spec)
        if is_replaced and is_member and (jobs := awaited_to_complete([spec])):
            names |= {name, *jobs}
    return names & {one.service.name for one in services}


def find_running(client: Client, name: str) -> list[api.TransferView]:
    """Return the unfinished transfers of a stack, of a service without a stack, or of a volume."""
    running = [view for view in client.transfers.list() if not has_ended(view.transfer)]
    owned = [view for view in running if view.transfer.owner.name == name]
    return owned or [
        view
        for view in running
        if any(is_named_by(one.name, name) for one in view.transfer.volumes)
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
    if view.transfer.kind == api.TRANSFER_KIND_FAILOVER and not has_ended(view.transfer):
        if view.transfer.lease_id:
            return f"waits for {view.hostname} to return"
        return f"waits {TAKEOVER_WAIT_S:g} s, and then takes over"
    return _ACTIVITY_BY_PHASE.get(view.transfer.phase, view.progress.activity)
