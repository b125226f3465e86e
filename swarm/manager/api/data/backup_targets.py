"""Control API methods for backup targets, and for the backups in them."""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

import grpc.aio

from swarm import api
from swarm.api.v1.volume_pb2_grpc import VolumeNodeStub
from swarm.host.background import cooperative_iter
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import (
    READ_TIMEOUT_S,
    ControlRequests,
    on_leader,
    slow_on_leader,
)
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.data import backup_targets, data_references, restores, series
from swarm.manager.core.controlapi.ownership import stack_of_owner
from swarm.manager.core.datasets.coverage import (
    find_awaited,
    judge_gaps,
    judge_state_coverage,
    judge_volumes,
)
from swarm.manager.core.datasets.rows import list_users, of_owner
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.requests import rights
from swarm.manager.core.requests.requests import RequestIds
from swarm.manager.core.requests.rights.callers import is_admin
from swarm.manager.core.store import is_down, redacted
from swarm.manager.core.transfers.steps import open_as_owner
from swarm.manager.image_nodes import ImageNodes
from swarm.model.limits import REPOSITORY_WORK_S_MAX
from swarm.model.stacks.stacks import owns_stack
from swarm.model.transfers import PROBE_REPOSITORY

_DATASETS_PER_TURN = 50


@dataclass
class BackupTargetMethods(ControlRequests):
    image_nodes: ImageNodes
    node_volumes: NodeVolumes

    @slow_on_leader
    async def CreateBackupTarget(
        self, request: api.CreateBackupTargetRequest, caller: api.Caller
    ) -> api.CreateBackupTargetResponse:
        key = RequestIds(request.request_id).new()
        if not self.is_done(request.request_id):
            await self.manager.read(READ_TIMEOUT_S)
            probed = backup_targets.new_target(self.store, request, key)
            await self._probe_target(probed)
            seed = await asyncio.to_thread(backup_targets.derive_key_seed, probed)

            def build() -> api.Transaction:
                target = backup_targets.new_target(self.store, request, key)
                target.secrets.key_seed = seed
                return backup_targets.store_target(self.store, target, caller.who)

            await self.commit(caller, request.request_id, build)
        created = self.written_object(api.BackupTarget, key)
        return api.CreateBackupTargetResponse(backup_target=created)

    @slow_on_leader
    async def UpdateBackupTarget(
        self, request: api.UpdateBackupTargetRequest, caller: api.Caller
    ) -> api.UpdateBackupTargetResponse:
        await self.manager.read(READ_TIMEOUT_S)
        old = resolve.find_object(self.store, api.BackupTarget, request.reference)
        new = backup_targets.with_settings(old, request)
        if request.environment:
            await self._probe_target(new)

        def build() -> api.Transaction:
            present = objects.require(self.store, api.BackupTarget, old.id)
            target = backup_targets.with_settings(present, request)
            return backup_targets.store_target(self.store, target, caller.who)

        await self.commit(caller, request.request_id, build)
        answer = api.UpdateBackupTargetResponse(
            backup_target=self.written_object(api.BackupTarget, old.id)
        )
        if not new.is_default:
            answer.warnings.extend(
                backup_targets.warn_of_ended_backups(self.store, old, is_removed=False)
            )
        return answer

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
        old_by_id = {row.id: row for row in self.store.rows(api.BackupTarget)}
        key = await self.remove_object(api.BackupTarget, request, caller)
        answer = api.RemoveBackupTargetResponse(backup_target_id=key)
        if (old := old_by_id.get(key)) is not None:
            answer.warnings.extend(
                backup_targets.warn_of_ended_backups(self.store, old, is_removed=True)
            )
        return answer

    async def ListCoverage(
        self, request: api.ListCoverageRequest, context: CallContext
    ) -> api.ListCoverageResponse:
        await self.read(context)
        store, now_ns = self.store, time.time_ns()
        found = [judge_state_coverage(store, now_ns)]
        async for dataset in cooperative_iter(store.rows(api.Dataset), _DATASETS_PER_TURN):
            judged = judge_volumes(store, dataset, now_ns) if dataset.node_id else {}
            used = (one.name for one in dataset.volumes if judged and any(list_users(store, one)))
            awaited = find_awaited(store, dataset)
            for name in used:
                found.append(judged[name])
                if awaited is not None:
                    found[-1].awaited.CopyFrom(awaited)
        async for service in cooperative_iter(store.services(), _DATASETS_PER_TURN):
            found += judge_gaps(store, service)
        shown = (one for one in found if self._may_see(context, one.owner))
        return api.ListCoverageResponse(coverage=sorted(shown, key=lambda one: one.name))

    async def ListBackups(
        self, request: api.ListBackupsRequest, context: CallContext
    ) -> api.ListBackupsResponse:
        answer = api.ListBackupsResponse()
        await self.read(context)
        if request.with_snapshots and not request.target:
            snapshots, answer.errors[:] = await self._list_snapshots(request.name)
            answer.snapshots.extend(one for one in snapshots if self._may_see(context, one.owner))
            if not restores.has_target(self.store):
                return answer
        try:
            _, repository, found = await self._read_own(request, context)
        except InvalidRequest as error:
            if not answer.snapshots:
                raise
            answer.errors.append(error.message)
            return answer
        living = series.list_living_series(self.store, repository)
        for backup in found:
            backup.has_series_ended = backup.series not in living
        answer.backups.extend(found)
        return answer

    async def ReadBackup(
        self, request: api.ReadBackupRequest, context: CallContext
    ) -> AsyncIterator[api.ReadBackupResponse]:
        await self.read(context)
        found = [one for one in await self.find_saved(request) if self._may_see(context, one.owner)]
        backup, dump = restores.find_file(self.store, request, found)
        yield api.ReadBackupResponse(source=backup)
        # The standby comes last. If it reads the snapshot, production doesn't feel that.
        reader_id = backup.node_ids[-1] if backup.is_snapshot else ""
        try:
            if reader_id:
                dump.dataset_id = backup.dataset_id
                async with aclosing(self.node_volumes.dump_snapshot(reader_id, dump)) as pieces:
                    async for piece in pieces:
                        yield piece
                return
            origin = restores.find_origin(self.store, request.name, request.target)
            dump.repository.CopyFrom(open_as_owner(self.store, *origin))
            async with self.image_nodes.local_channel() as channel:
                async for piece in VolumeNodeStub(channel).DumpBackup(dump):
                    yield piece
        except grpc.aio.AioRpcError as error:
            name = self.store.node_name(reader_id) if reader_id else self.manager.hostname
            raise FailedPrecondition(f"On {name}: {error.details()}") from None

    async def find_saved(
        self, request: api.CreateTransferRequest | api.ReadBackupRequest
    ) -> list[api.VolumeBackup]:
        """Return the backups and snapshots that a request chooses from, oldest first.

        A snapshot needs no target, so it can be had while the target is down.
        """
        snapshots: list[api.VolumeBackup] = []
        has_target = restores.has_target(self.store)
        if not request.target and (request.backup_id or request.at_ns or not has_target):
            snapshots, errors = await self._list_snapshots(request.name)
            if restores.names_snapshot(request, snapshots):
                return snapshots
            if errors and not (has_target and request.backup_id):
                raise FailedPrecondition(f"{errors[0]} Try again, or name a backup by its ID.")
            if snapshots and not has_target:
                return snapshots
        try:
            origin = restores.find_origin(self.store, request.name, request.target)
            backups = await self._read_repository(*origin)
        except InvalidRequest as error:
            if not (snapshots and request.at_ns):
                raise
            if restores.has_nearest(self.store, request.name, request.at_ns, snapshots):
                return snapshots
            raise FailedPrecondition(
                f"{error.message.rstrip('.')}. A backup may be nearer to that time than any "
                "snapshot. Try again, or name a snapshot by its ID."
            ) from None
        return sorted([*backups, *snapshots], key=lambda one: one.taken_at_ns)

    async def _list_snapshots(self, name: str) -> tuple[list[api.VolumeBackup], list[str]]:
        datasets = of_owner(self.store, data_references.find_repository(self.store, name))
        return await self.node_volumes.list_snapshots(self.store, datasets)

    async def PruneBackups(
        self, request: api.PruneBackupsRequest, context: CallContext
    ) -> api.PruneBackupsResponse:
        target, repository, found = await self._read_own(request, context)
        await self.read(context)  # A backup may have begun a series meanwhile.
        pruned = series.choose_pruned(self.store, request, (target, repository), found)
        if pruned and not request.dry_run:
            await self._read_repository(target, repository, forget_ids=[one.id for one in pruned])
        return api.PruneBackupsResponse(backups=pruned)

    def _may_see(self, context: CallContext, owner: api.DatasetOwner) -> bool:
        user = rights.user_of(self.store, context.caller)
        return is_admin(user) or owns_stack(user, stack_of_owner(owner))

    async def _read_own(
        self,
        request: api.ListBackupsRequest | api.PruneBackupsRequest,
        context: CallContext,
    ) -> tuple[api.BackupTarget, str, list[api.VolumeBackup]]:
        """Return the target and repository that a request means, and the caller's backups there."""
        await self.read(context)
        target, repository = restores.find_origin(self.store, request.name, request.target)
        found = await self._read_repository(target, repository)
        return target, repository, [one for one in found if self._may_see(context, one.owner)]

    async def _probe_target(self, target: api.BackupTarget) -> None:
        """Raise InvalidRequest unless the target's address, keys and password work."""
        await self._read_repository(target, PROBE_REPOSITORY, create=not self.store.is_test_restore)

    async def _read_repository(
        self,
        target: api.BackupTarget,
        name: str,
        *,
        create: bool = False,
        forget_ids: Sequence[str] = (),
    ) -> list[api.VolumeBackup]:
        node = self.store.node(target.node_id)
        if target.node_id and (node is None or is_down(node)):
            raise FailedPrecondition(
                f"The target {target.name} is on {target.location}, which is down or was removed."
            )
        request = api.ReadRepositoryRequest(
            repository=open_as_owner(self.store, target, name), create=create, forget_ids=forget_ids
        )
        try:
            async with self.image_nodes.local_channel() as channel:
                read = VolumeNodeStub(channel).ReadRepository
                answer = await read(request, timeout=REPOSITORY_WORK_S_MAX)
        except grpc.aio.AioRpcError as error:
            raise FailedPrecondition(f"On {self.manager.hostname}: {error.details()}") from None
        return list(answer.backups)
