"""Control API methods for backup targets, and for backing up, restoring and moving volumes."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import grpc.aio

from swarm import api
from swarm.api.v1.volume_pb2_grpc import VolumeNodeStub
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.callers import CallContext
from swarm.manager.api.requests import READ_TIMEOUT_S, ControlRequests, on_leader
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.requests import RequestIds
from swarm.manager.core.store import View, is_down, redacted
from swarm.manager.core.transfers.steps import open_as_owner
from swarm.manager.core.transfers.turns import waits_for
from swarm.manager.core.validate import backup_targets, objects, transfers
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of
from swarm.manager.core.volumes.groups import group_of
from swarm.manager.image_nodes import ImageNodes
from swarm.model.messages import copy_with
from swarm.model.transfers import PROBE_REPOSITORY, has_ended, is_copy, is_running, used_node_ids
from swarm.model.volumes import is_anonymous_name

# The agent gives up on a repository sooner. This limit applies only if the agent hangs.
_READ_S = 55.0
# Builds a transfer's row from the store, the request and a new id.
_Builder = Callable[[View, api.CreateTransferRequest, str], api.Transfer]


@dataclass
class TransferMethods(ControlRequests):
    node_volumes: NodeVolumes
    image_nodes: ImageNodes

    @on_leader
    async def CreateBackupTarget(
        self, request: api.CreateBackupTargetRequest, caller: api.Caller
    ) -> api.CreateBackupTargetResponse:
        key = RequestIds(request.request_id).new()
        if not self.is_done(request.request_id):
            await self.manager.read(READ_TIMEOUT_S)
            target = backup_targets.new_target(self.store, request, key)
            await self._read_repository(target, PROBE_REPOSITORY, create=True)
            seed = await asyncio.to_thread(backup_targets.derive_key_seed, target)
            target.secrets.key_seed = seed
            await self.commit(
                caller, request.request_id, lambda: objects.create(target, caller.who)
            )
        created = self.written_object(api.BackupTarget, key)
        return api.CreateBackupTargetResponse(backup_target=created)

    async def ListBackupTargets(
        self, request: api.ListBackupTargetsRequest, context: CallContext
    ) -> api.ListBackupTargetsResponse:
        await self.read(context)
        rows = map(redacted, self.store.rows(api.BackupTarget))
        return api.ListBackupTargetsResponse(backup_targets=rows)

    @on_leader
    async def RemoveBackupTarget(
        self, request: api.RemoveBackupTargetRequest, caller: api.Caller
    ) -> api.RemoveBackupTargetResponse:
        key = await self.remove_object(api.BackupTarget, request, caller)
        return api.RemoveBackupTargetResponse(backup_target_id=key)

    async def ListBackups(
        self, request: api.ListBackupsRequest, context: CallContext
    ) -> api.ListBackupsResponse:
        await self.read(context)
        subject = transfers.Subject(self.store, request.volume, request.node)
        target, repository = subject.find_origin(request.origin)
        found = await self._read_repository(target, repository)
        backups = [one for one in found if not request.volume or subject.source_in(one)]
        for backup in backups:
            backup.volumes[:] = [alias_of(self.store, name) for name in backup.volumes]
        return api.ListBackupsResponse(backups=backups, origin=f"{target.name}/{repository}")

    @on_leader
    async def CreateTransfer(
        self, request: api.CreateTransferRequest, caller: api.Caller
    ) -> api.CreateTransferResponse:
        key = RequestIds(request.request_id).new()
        if not self.is_done(request.request_id):
            await self.manager.read(READ_TIMEOUT_S)
            build = await self._prepare_builder(request)
            if request.dry_run:
                planned = build(self.store, request, key)
                self.check_dry_run(caller, objects.create(planned, caller.who))
                return api.CreateTransferResponse(transfer=_view_of(self.store, planned))
            await self.commit(
                caller,
                request.request_id,
                lambda: objects.create(build(self.store, request, key), caller.who),
            )
        created = self.written_object(api.Transfer, key)
        return api.CreateTransferResponse(transfer=_view_of(self.store, created))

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
        if request.kind == api.TRANSFER_KIND_BACKUP:
            return transfers.new_backup
        if request.kind == api.TRANSFER_KIND_MOVE:
            return transfers.new_move
        if request.kind == api.TRANSFER_KIND_COPY:
            return transfers.new_copy
        if request.kind != api.TRANSFER_KIND_RESTORE:
            raise FailedPrecondition("This manager doesn't know that kind of transfer.")
        if request.kept_id:
            answers = await self.node_volumes.list()
            kept = [folder for answer in answers.values() for folder in answer.kept]
            return partial(transfers.new_restore_of_kept, found=kept)
        subject = transfers.Subject(self.store, request.volume, request.node)
        found = await self._read_repository(*subject.find_origin(request.origin))
        return partial(transfers.new_restore, found=found)

    async def _read_repository(
        self, target: api.BackupTarget, name: str, *, create: bool = False
    ) -> list[api.VolumeBackup]:
        node = self.store.node(target.node_id)
        if target.node_id and (node is None or is_down(node)):
            raise FailedPrecondition(
                f"The target {target.name} is on {target.location}, which is down or was removed."
            )
        repository = open_as_owner(self.store, target, name)
        request = api.ReadRepositoryRequest(repository=repository, create=create)
        try:
            async with self.image_nodes.local_channel() as channel:
                answer = await VolumeNodeStub(channel).ReadRepository(request, timeout=_READ_S)
        except grpc.aio.AioRpcError as error:
            raise FailedPrecondition(f"On {self.manager.hostname}: {error.details()}") from None
        return list(answer.backups)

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
    )
