"""Control API methods for backing up, restoring and moving volumes."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import filterfalse

from swarm import api
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.backup_targets import BackupTargetMethods
from swarm.manager.api.callers import CallContext
from swarm.manager.api.requests import READ_TIMEOUT_S, on_leader, slow_on_leader
from swarm.manager.core.controlapi import objects, stack_backups, stack_restores, transfers
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.requests.requests import RequestIds
from swarm.manager.core.store import Ids, View, is_down
from swarm.manager.core.transfers.concurrency_limits import parts_of, waits_for
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of
from swarm.manager.core.volumes.groups import Group, group_of
from swarm.manager.core.volumes.policy import is_excluded, left_out_folders
from swarm.model.messages import copy_with
from swarm.model.transfers import (
    has_ended,
    is_copy,
    is_in_place,
    is_running,
    kept_id_of,
    used_node_ids,
)
from swarm.model.volumes import is_anonymous_name

# Builds the rows of a request from the store, the request and new ids.
_Builder = Callable[[View, api.CreateTransferRequest, Ids], Sequence[api.Transfer]]
_NEW_ROW_BY_KIND = {
    api.TRANSFER_KIND_BACKUP: transfers.new_backup,
    api.TRANSFER_KIND_STATE_BACKUP: transfers.new_state_backup,
    api.TRANSFER_KIND_MOVE: transfers.new_move,
    api.TRANSFER_KIND_COPY: transfers.new_copy,
}


@dataclass
class TransferMethods(BackupTargetMethods):
    node_volumes: NodeVolumes

    @slow_on_leader
    async def CreateTransfer(
        self, request: api.CreateTransferRequest, caller: api.Caller
    ) -> api.CreateTransferResponse:
        if not self.is_done(request.request_id):
            await self.manager.read(READ_TIMEOUT_S)
            build = await self._prepare_builder(request)

            def build_rows() -> Sequence[api.Transfer]:
                return build(self.store, request, RequestIds(request.request_id))

            if request.dry_run:
                planned = build_rows()
                self.check_dry_run(caller, objects.create_all(planned, caller.who))
                return self._describe_parts(planned)
            await self.commit(
                caller, request.request_id, lambda: objects.create_all(build_rows(), caller.who)
            )
        return self._describe_parts(parts_of(self.store, RequestIds(request.request_id).new()))

    def _describe_parts(self, rows: Sequence[api.Transfer]) -> api.CreateTransferResponse:
        ordered = sorted(rows, key=lambda row: row.id != row.set_id) or [api.Transfer()]
        views = [_view_of(self.store, row) for row in ordered]
        return api.CreateTransferResponse(transfer=views[0], parts=views)

    async def ListTransfers(
        self, request: api.ListTransfersRequest, context: CallContext
    ) -> api.ListTransfersResponse:
        await self.read(context)
        store = self.store
        named = filter(None, (store.get(api.Transfer, key) for key in request.ids))
        rows = sorted(named if request.ids else store.rows(api.Transfer), key=_age_order)
        views = [_view_of(store, row) for row in rows]
        if request.with_progress:
            await self._add_progress([view for view in views if is_running(view.transfer)])
        return api.ListTransfersResponse(transfers=views)

    @on_leader
    async def CancelTransfer(
        self, request: api.CancelTransferRequest, caller: api.Caller
    ) -> api.CancelTransferResponse:
        await self.commit(
            caller, request.request_id, lambda: transfers.cancel(self.store, request.id, caller.who)
        )
        return api.CancelTransferResponse()

    async def _prepare_builder(self, request: api.CreateTransferRequest) -> _Builder:
        """Ask the nodes or the repository for what the request refers to."""
        is_restore = request.kind == api.TRANSFER_KIND_RESTORE
        if request.stack and request.kind == api.TRANSFER_KIND_BACKUP:
            return stack_backups.new_stack_backup
        if request.stack and is_restore and request.undo:
            return partial(stack_restores.new_stack_undo, found=await self._list_kept())
        if request.stack and is_restore:
            found = await self._read_stack(request.stack, request.origin)
            return partial(stack_restores.new_stack_restore, found=found)
        if request.stack or not (is_restore or request.kind in _NEW_ROW_BY_KIND):
            raise FailedPrecondition("This manager doesn't know that kind of transfer.")
        if not is_restore:
            new_row = _NEW_ROW_BY_KIND[request.kind]
        elif request.kept_id:
            new_row = partial(transfers.new_restore_of_kept, found=await self._list_kept())
        else:
            subject = transfers.Subject(self.store, request.volume, request.node)
            listed = await self._read_repository(*subject.find_origin(request.origin))
            new_row = partial(transfers.new_restore, found=listed)
        return lambda view, request, ids: [new_row(view, request, ids.new())]

    async def _list_kept(self) -> list[api.KeptFolder]:
        return [one for answer in (await self.node_volumes.list()).values() for one in answer.kept]

    async def _add_progress(self, views: list[api.TransferView]) -> None:
        node_ids = {node_id for view in views for node_id in used_node_ids(view.transfer)}
        by_node = await self.node_volumes.ask_progress(node_ids)
        for view in views:
            # The sender comes last, because it knows more than the receiver.
            for node_id in reversed(used_node_ids(view.transfer)):
                for progress in by_node.get(node_id, ()):
                    if progress.transfer_id == view.transfer.id:
                        view.progress.CopyFrom(progress)


def _age_order(transfer: api.Transfer) -> tuple[int, str]:
    return transfer.meta.created_at_ns, transfer.id


def _view_of(view: View, transfer: api.Transfer) -> api.TransferView:
    node_id, name = transfer.node_id, next(iter(transfer.volumes), "")
    has_arrived = has_ended(transfer) and transfer.to_node_id and not transfer.error
    group = group_of(view, transfer.volumes, transfer.to_node_id if has_arrived else node_id)
    is_restore = transfer.kind == api.TRANSFER_KIND_RESTORE
    writers = sorted(row.name for row in filter(None, map(view.service, transfer.writer_ids)))
    shown = copy_with(transfer)
    shown.aliases.update(
        {one: alias_of(view, one) for one in filter(is_anonymous_name, shown.volumes)}
    )
    return api.TransferView(
        transfer=shown,
        hostname=records.node_name(view, name, node_id) if node_id else "",
        to_hostname=view.node_name(transfer.to_node_id) if transfer.to_node_id else "",
        target_name=(view.get(api.BackupTarget, transfer.target_id) or api.BackupTarget()).name,
        services=writers if is_copy(transfer) else group.service_names,
        replaced=[
            one for one in transfer.volumes if is_restore and records.get_record(view, one, node_id)
        ],
        node_down=bool(node_id) and is_down(view.node(node_id)),
        waits_for=waits_for(view, transfer),
        left_out=_list_left_out(view, transfer, group),
        kept_id=kept_id_of(transfer.id, node_id) if is_restore and is_in_place(transfer) else "",
    )


def _list_left_out(view: View, transfer: api.Transfer, group: Group) -> list[str]:
    """Return the folders that a backup lacks. A set's first part names those of the stack."""
    if transfer.kind != api.TRANSFER_KIND_BACKUP or transfer.backup.part.number > 1:
        return []
    services = view.services_of_stack(transfer.stack) or [one.service for one in group.replicas]
    specs = filterfalse(is_excluded, (view.current_spec(service.id) for service in services))
    return sorted({path for spec in specs for path in left_out_folders(spec)})
