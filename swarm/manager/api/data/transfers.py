"""Control API methods for backing up, restoring and moving volumes."""

import time
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import READ_TIMEOUT_S, on_leader, slow_on_leader
from swarm.manager.api.data.backup_targets import BackupTargetMethods
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import transfers
from swarm.manager.core.datasets import rows
from swarm.manager.core.orchestrator.updates.depends_on import runs_to_completion
from swarm.manager.core.requests.requests import RequestIds
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import View, is_down
from swarm.manager.core.transfers.concurrency_limits import waits_for
from swarm.manager.core.transfers.outcomes import as_text
from swarm.manager.image_nodes import Upload
from swarm.model.services.containers import is_one_off
from swarm.model.services.tasks import is_terminal
from swarm.model.transfers import has_ended, is_move, is_running, used_node_ids

# A row takes at most this many of a request's ids: its own, a generation's and a dataset's.
_IDS_PER_ROW = 3


@dataclass
class TransferMethods(BackupTargetMethods):
    # The backups that the latest dry run of a restore has chosen, by its name, its target and their
    # ids. A backup never changes, so the restore itself needn't read the repository again. If one
    # is gone by then, its download fails before any task stops.
    _previewed: dict[tuple[str, str, str], api.VolumeBackup] = field(
        init=False, default_factory=dict[tuple[str, str, str], api.VolumeBackup]
    )

    @slow_on_leader
    async def CreateTransfer(
        self, request: api.CreateTransferRequest, caller: api.Caller
    ) -> api.CreateTransferResponse:
        answer = api.CreateTransferResponse()
        if not self.is_done(request.request_id):
            await self.manager.read(READ_TIMEOUT_S)
            found: Sequence[api.VolumeBackup] = ()
            if request.kind == api.TRANSFER_KIND_RESTORE and not request.for_preview:
                found = await self._find_sources(request)

            def build() -> api.Transaction:
                ids = RequestIds(request.request_id)
                planned, answer.warnings[:] = transfers.plan_transfers(
                    self.store, request, ids, found
                )
                return transfers.store_transfers(self.store, planned, caller.who)

            if request.dry_run:
                self.check_dry_run(caller, transaction := build())
                planned = (
                    one.create.transfer for one in transaction.changes if one.HasField("create")
                )
                answer.transfers.extend(to_transfer_view(self.store, row) for row in planned)
                if found:
                    self._note_preview(request, answer.transfers)
                await self._add_copy_ages(answer.transfers)
                return answer
            await self.commit(caller, request.request_id, build)
        created = find_created(self.store, request.request_id)
        answer.transfers.extend(to_transfer_view(self.store, row) for row in created)
        return answer

    async def _find_sources(self, request: api.CreateTransferRequest) -> list[api.VolumeBackup]:
        key = (request.name, request.target, request.backup_id)
        if not request.dry_run and key in self._previewed:
            return [self._previewed.pop(key)]
        return await self.find_saved(request)

    def _note_preview(
        self, request: api.CreateTransferRequest, views: Sequence[api.TransferView]
    ) -> None:
        chosen = (view.transfer.backup for view in views if not view.transfer.backup.is_snapshot)
        self._previewed = {(request.name, request.target, one.id): one for one in chosen}

    async def SendArchive(
        self, request_iterator: AsyncIterator[api.SendArchiveRequest], context: CallContext
    ) -> api.SendArchiveResponse:
        first = await anext(request_iterator, api.SendArchiveRequest())
        await self.read(context)
        transfer = objects.require(self.store, api.Transfer, first.transfer_id)

        async def requests() -> AsyncIterator[api.SendArchiveRequest]:
            yield first
            async for request in request_iterator:
                yield api.SendArchiveRequest(data=request.data)

        async with self.node_volumes.connect(transfer.to_node_id) as agent:
            upload = Upload(requests())
            call = agent.WriteArchive(upload)
            with upload.watch_call(call):
                return await call

    async def ListTransfers(
        self, request: api.ListTransfersRequest, context: CallContext
    ) -> api.ListTransfersResponse:
        await self.read(context)
        store = self.store
        named = filter(None, (store.get(api.Transfer, key) for key in request.ids))
        rows = sorted(named if request.ids else store.rows(api.Transfer), key=_age_order)
        views = [to_transfer_view(store, row) for row in rows]
        if request.with_progress:
            busy = [view for view in views if _keeps_nodes_busy(view.transfer)]
            await self._add_progress(busy, is_awaited=bool(request.ids))
        return api.ListTransfersResponse(transfers=views)

    @on_leader
    async def CancelTransfer(
        self, request: api.CancelTransferRequest, caller: api.Caller
    ) -> api.CancelTransferResponse:
        await self.commit(
            caller, request.request_id, lambda: transfers.cancel(self.store, request.id, caller.who)
        )
        return api.CancelTransferResponse()

    async def _add_copy_ages(self, views: Sequence[api.TransferView]) -> None:
        failovers = [view for view in views if view.transfer.kind == api.TRANSFER_KIND_FAILOVER]
        datasets = [dataset_of(self.store, view.transfer) for view in failovers]
        ages_ns = await self.node_volumes.find_copy_ages(self.store, datasets)
        for view in (view for view in failovers if view.transfer.dataset_id in ages_ns):
            view.copy_age_ns = ages_ns[view.transfer.dataset_id]
            down_at_ns = (self.store.node(view.transfer.node_id) or api.Node()).status.changed_at_ns
            copied_at_ns = time.time_ns() - view.copy_age_ns
            view.uncopied_ns = max(0, down_at_ns - copied_at_ns) if down_at_ns else view.copy_age_ns

    async def _add_progress(self, views: list[api.TransferView], *, is_awaited: bool) -> None:
        node_ids = {node_id for view in views for node_id in used_node_ids(view.transfer)}
        by_node = await self.node_volumes.ask_progress(node_ids)
        for view in views:
            # The sender comes last, because it knows more than the receiver.
            for node_id in reversed(used_node_ids(view.transfer)):
                if node_id in by_node:
                    _copy_progress(view, by_node[node_id])
            if is_awaited and has_ended(view.transfer) and view.transfer.to_node_id not in by_node:
                _note_silence(self.store, view)


def _note_silence(store: View, view: api.TransferView) -> None:
    """Keep a command from reporting success before the node has put the new data in place."""
    if is_down(store.node(view.transfer.to_node_id)):
        view.transfer.error = f"{view.to_hostname} is down. It finishes the work when it returns."
    else:
        view.progress.activity = f"waiting for {view.to_hostname}"


def _copy_progress(view: api.TransferView, answer: api.NodeProgressResponse) -> None:
    if not has_ended(view.transfer):
        for progress in answer.transfers:
            if progress.transfer_id == view.transfer.id and progress.activity.isprintable():
                view.progress.CopyFrom(progress)
    elif error := answer.pending_generations.get(view.transfer.next_id):
        reason = as_text(error).rstrip(".")
        view.transfer.error = f"On {view.to_hostname}, {reason}. The node keeps trying."
    elif view.transfer.next_id in answer.pending_generations:
        view.progress.activity = "putting the data in place"


def _keeps_nodes_busy(transfer: api.Transfer) -> bool:
    """Return True if the transfer runs, or if a node may still be activating its generation."""
    if has_ended(transfer):
        return bool(transfer.to_node_id) and not transfer.error
    return is_running(transfer)


def _age_order(transfer: api.Transfer) -> tuple[int, str]:
    return transfer.meta.created_at_ns, transfer.id


def find_created(view: View, request_id: str) -> Iterator[api.Transfer]:
    """Yield the rows that a request has created, perhaps in an earlier attempt."""
    ids, misses = RequestIds(request_id), 0
    while misses < _IDS_PER_ROW:
        row = view.get(api.Transfer, ids.new())
        misses = 0 if row is not None else misses + 1
        if row is not None:
            yield row


def _is_finished_job(view: View, replica: rows.Replica) -> bool:
    """Return True for a job or a migration that has nothing left to run."""
    if not runs_to_completion(view, replica.service):
        return False
    return all(map(is_terminal, view.tasks_of_service(replica.service.id)))


def to_transfer_view(view: View, transfer: api.Transfer) -> api.TransferView:
    dataset = dataset_of(view, transfer)
    is_there = transfer.node_id == dataset.node_id or view.node(transfer.node_id) is None
    is_lost = bool(transfer.node_id) and is_down(view.node(transfer.node_id))
    # If the node is lost, these are the services that start elsewhere. No one-off container does.
    users = [r for r in rows.list_replicas(view, dataset) if not (is_lost and is_one_off(r.spec))]
    if is_move(transfer):
        users = [one for one in users if not _is_finished_job(view, one)]
    return api.TransferView(
        transfer=transfer,
        hostname=rows.node_name(view, dataset) if is_there else view.node_name(transfer.node_id),
        to_hostname=view.node_name(transfer.to_node_id) if transfer.to_node_id else "",
        target_name=(view.get(api.BackupTarget, transfer.target_id) or api.BackupTarget()).name,
        services=dict.fromkeys(one.service.name for one in users),
        writers=sorted(row.name for row in filter(None, map(view.service, transfer.writer_ids))),
        waits_for=waits_for(view, transfer),
        is_lost=is_lost,
    )
