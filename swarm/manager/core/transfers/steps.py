"""The steps that agents carry out for a transfer. They follow from its row, and aren't stored."""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_involved_node, by_repository
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.expiry import discard_steps
from swarm.manager.core.transfers.outcomes import list_status_rows, status_in
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.coverage import is_current, target_of_last
from swarm.manager.core.volumes.groups import (
    Group,
    find_lead_writer,
    find_mount,
    find_users,
    group_of,
)
from swarm.manager.core.volumes.policy import is_excluded, policy_of
from swarm.model.services import settings
from swarm.model.stacks.stacks import anonymous_volume_labels
from swarm.model.transfers import barrier_report_id, find_result, has_ended, is_copy
from swarm.model.units import NS_PER_HOUR
from swarm.model.volumes import binds_folder

_CHECK_PERIOD_NS = 7 * 24 * NS_PER_HOUR
# These steps only let a peer connect. They end when they are withdrawn, so nobody waits for them.
_STANDING_ACTIONS = ("receive", "serve_repository")

NodeStep = tuple[str, api.VolumeStep]


def steps_of(view: View, transfer: api.Transfer) -> list[NodeStep]:
    """Return the steps of the transfer's phase, each with the id of its node."""
    steps = _Steps(view, transfer)
    return list(steps.build_for_copy() if is_copy(transfer) else steps.build())


def steps_of_node(view: View, node_id: str) -> api.VolumeSteps:
    """Return all that a node has to do now. The result holds secrets."""
    transfers = sorted(view.find(api.Transfer, by_involved_node, node_id), key=lambda row: row.id)
    steps = [step for row in transfers for at, step in steps_of(view, row) if at == node_id]
    return api.VolumeSteps(
        steps=[*steps, *discard_steps(view, node_id)],
        transfer_ids=[row.id for row in transfers if not has_ended(row)],
    )


def is_standing(step: api.VolumeStep) -> bool:
    return step.WhichOneof("action") in _STANDING_ACTIONS


def collect_results(view: View, transfer: api.Transfer) -> list[api.StepResult] | None:
    """Return the results of the phase's steps, or None while one of them is missing."""
    awaited = [one for one in steps_of(view, transfer) if not is_standing(one[1])]
    reported = (find_result(view.node(node_id), step.id) for node_id, step in awaited)
    results = list(filter(None, reported))
    return results if len(results) == len(awaited) else None


def find_awaited(view: View, backup: api.Transfer) -> api.BackupBarrier:
    """Return the stage that a backup's step waits for. Without a report, that is FIRST_PASS."""
    key = barrier_report_id(_step_id(backup, "back_up"))
    return (find_result(view.node(backup.node_id), key) or api.StepResult()).awaited


def _step_id(transfer: api.Transfer, action: str) -> str:
    return f"{transfer.id}.{transfer.phase}.{action}"


def open_as_owner(view: View, target: api.BackupTarget, name: str) -> api.Repository:
    """Return how a manager opens one of the target's repositories, with the user's password."""
    repository = api.Repository(
        target_name=target.name,
        name=name,
        password=target.secrets.password,
        environment=target.secrets.environment,
    )
    if target.node_id:
        repository.node.CopyFrom(_address_of(view, target.node_id))
    else:
        repository.s3_location = target.location
    return repository


def _address_of(view: View, node_id: str) -> api.VolumePeerAddress:
    node = view.node(node_id) or api.Node(id=node_id)
    address = node.description.images.address
    return api.VolumePeerAddress(node_id=node_id, address=address, hostname=hostname_of(node))


@dataclass(frozen=True)
class _Steps:
    view: View
    transfer: api.Transfer

    def build(self) -> Iterator[NodeStep]:
        transfer = self.transfer
        is_move = transfer.kind == api.TRANSFER_KIND_MOVE
        match transfer.phase:
            case api.TRANSFER_PHASE_PREPARING if is_move:
                yield self._step(transfer.to_node_id, fetch_images=self._fetch_images())
            case api.TRANSFER_PHASE_COPYING | api.TRANSFER_PHASE_LAST_PASS if is_move:
                to = _address_of(self.view, transfer.to_node_id)
                send = api.SendStep(to=to, is_last=transfer.phase == api.TRANSFER_PHASE_LAST_PASS)
                receive = api.ReceiveStep(peer_node_id=transfer.node_id, is_last=send.is_last)
                yield self._step(transfer.node_id, send=send)
                yield self._step(transfer.to_node_id, receive=receive)
            case api.TRANSFER_PHASE_PREPARING | api.TRANSFER_PHASE_COPYING:
                target = self.view.get(api.BackupTarget, transfer.target_id)
                yield from self._use_repository(target) if target is not None else ()
            case api.TRANSFER_PHASE_INSTALLING if transfer.revert_reason:
                yield self._step(transfer.to_node_id, revert=api.RevertStep())
            case api.TRANSFER_PHASE_INSTALLING:
                install = api.InstallStep(
                    labels=self._labels, kept_id=transfer.kept_id, sources=transfer.sources
                )
                yield self._step(transfer.to_node_id, install=install)
            case api.TRANSFER_PHASE_RETIRING:
                yield self._step(transfer.node_id, retire=api.RetireStep())
            case api.TRANSFER_PHASE_DELETING:
                yield self._step(transfer.node_id, delete_retired=api.DeleteRetiredStep())
            case _:
                pass

    def build_for_copy(self) -> Iterator[NodeStep]:
        node_id, phase = self.transfer.node_id, self.transfer.phase
        if phase in (api.TRANSFER_PHASE_COPYING, api.TRANSFER_PHASE_LAST_PASS):
            is_last = phase == api.TRANSFER_PHASE_LAST_PASS
            yield self._step(node_id, copy=api.CopyStep(is_last=is_last))
        elif phase == api.TRANSFER_PHASE_INSTALLING:
            _, step = self._step(node_id, install=api.InstallStep(labels=[api.VolumeLabels()]))
            del step.volumes[0]  # The original stays as it is.
            yield node_id, step

    def _step(self, node_id: str, **action: Any) -> NodeStep:
        transfer = self.transfer
        key = _step_id(transfer, next(iter(action)))
        step = api.VolumeStep(id=key, transfer_id=transfer.id, volumes=transfer.volumes, **action)
        return node_id, step

    @cached_property
    def _group(self) -> Group:
        return group_of(self.view, self.transfer.volumes, self.transfer.node_id)

    def _use_repository(self, target: api.BackupTarget) -> Iterator[NodeStep]:
        transfer = self.transfer
        repository = open_as_owner(self.view, target, transfer.repository)
        if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
            yield self._step(
                transfer.node_id, back_up_state=self._back_up_state(target, repository)
            )
            return
        # Every cluster derives the same key from the same password, so keys don't pile up.
        key = hmac.digest(target.secrets.key_seed, transfer.repository.encode(), "sha256").hex()
        if transfer.phase == api.TRANSFER_PHASE_PREPARING:
            prepare = api.PrepareRepositoryStep(repository=repository, key=key)
            prepare.use = api.REPOSITORY_USE_RESTORE
            if transfer.kind == api.TRANSFER_KIND_BACKUP:
                prepare.use, prepare.last_backup_id = api.REPOSITORY_USE_BACKUP, self._last_id
            elif self.view.is_test_restore or self._has_made_repository:
                prepare.use = api.REPOSITORY_USE_READ
            yield self._step(transfer.manager_node_id, prepare_repository=prepare)
            return
        repository.password = key
        user_id = transfer.to_node_id or transfer.node_id
        if transfer.kind == api.TRANSFER_KIND_BACKUP:
            yield self._step(user_id, back_up=self._back_up(target, repository))
        else:
            download = api.DownloadStep(
                repository=repository,
                backup=transfer.backup,
                sources=transfer.sources,
                labels=self._labels,
            )
            yield self._step(user_id, download=download)
        if target.node_id:
            serve = api.ServeRepositoryStep(
                target_name=target.name, repository=transfer.repository, peer_node_id=user_id
            )
            yield self._step(target.node_id, serve_repository=serve)

    def _back_up(self, target: api.BackupTarget, repository: api.Repository) -> api.BackUpStep:
        view, transfer, group = self.view, self.transfer, self._group
        replica = group.lead
        spec = replica.spec if replica is not None else api.ServiceSpec()
        task_ids = (
            task.id
            for task in find_users(view, transfer.volumes, transfer.node_id)
            if replica is not None
            and task.service_id == replica.service.id
            and task.status.state == task.desired_state == api.TASK_STATE_RUNNING
        )
        return api.BackUpStep(
            repository=repository,
            series=transfer.backup.series,
            keep=self._keep_in(target, spec) if replica is not None else {},
            max_pause_ns=settings.SNAPSHOT_MAX_PAUSE.value_in(spec) or self._writers_pause_ns,
            before=settings.SNAPSHOT_BEFORE.value_in(spec),
            after=settings.SNAPSHOT_AFTER.value_in(spec),
            task_id=next(task_ids, ""),
            check=self._needs_check,
            check_all=self._is_damaged,
            part=transfer.backup.part if transfer.set_id else None,
            whole_set_id=self._statuses[0].whole_set_id,
            barrier=transfer.barrier if transfer.HasField("barrier") else None,
        )

    @property
    def _writers_pause_ns(self) -> int:
        """The longest pause that the volumes' own services allow.

        A service with photos needs no pause, but a database in the same group does.
        """
        view, transfer = self.view, self.transfer
        rows = (records.get_record(view, name, transfer.node_id) for name in transfer.volumes)
        specs = (find_lead_writer(view, row) for row in rows if row is not None)
        wanted = (spec for spec in specs if spec is not None and not is_excluded(spec))
        return max(map(settings.SNAPSHOT_MAX_PAUSE.value_in, wanted), default=0)

    def _back_up_state(
        self, target: api.BackupTarget, repository: api.Repository
    ) -> api.BackUpStateStep:
        return api.BackUpStateStep(
            repository=repository,
            series=self.transfer.backup.series,
            keep=self._keep_in(target, api.ServiceSpec()),
            check=self._needs_check,
            check_all=self._is_damaged,
            last_backup_id=self._last_id,
        )

    def _keep_in(self, target: api.BackupTarget, spec: api.ServiceSpec) -> dict[str, int]:
        """Return the rules for what to keep. Backups in a target that isn't planned all stay."""
        policy = policy_of(self.view, spec)
        return policy.keep if policy and policy.target_name == target.name else {}

    @cached_property
    def _statuses(self) -> list[api.BackupStatus]:
        rows = list_status_rows(self.view, self.transfer)
        return [status_in(row) for row in rows] or [api.BackupStatus()]

    @property
    def _is_damaged(self) -> bool:
        return any(status.damage for status in self._statuses)

    @property
    def _needs_check(self) -> bool:
        age_ns = self.transfer.meta.created_at_ns - self._statuses[0].checked_at_ns
        return self._is_damaged or age_ns > _CHECK_PERIOD_NS

    @property
    def _has_made_repository(self) -> bool:
        """True if the key must open a restore's repository, unless a worker has swapped that."""
        names = {*self.transfer.sources, *self.transfer.volumes}
        statuses = (row.backup for name in names for row in records.records_named(self.view, name))
        places = by_repository(self.transfer)
        return any((status.target_id, status.repository) in places for status in statuses)

    @property
    def _last_id(self) -> str:
        """The id of a backup that the repository must still have, or ""."""
        for status in self._statuses:
            target = target_of_last(self.view, status) or api.BackupTarget()
            is_here = (target.id, status.repository) in by_repository(self.transfer)
            if is_here and is_current(self.view, status):
                return status.last.id
        return ""

    def _fetch_images(self) -> api.FetchImagesStep:
        replicas = self._group.replicas
        images = {one.spec.task.container.image: one.service.registry_auth for one in replicas}
        return api.FetchImagesStep(images=images)

    @property
    def _labels(self) -> list[api.VolumeLabels]:
        return [*map(self._labels_of, self.transfer.volumes)]

    def _labels_of(self, name: str) -> api.VolumeLabels:
        """Return the labels and options that the volume would get if a task created it."""
        for record in records.records_named(self.view, name):
            if record.service_id:
                labels = anonymous_volume_labels(record.service_id, record.slot)
                return api.VolumeLabels(labels=labels)
        node = self.view.node(self.transfer.to_node_id) or api.Node()
        mount = find_mount(self.view, self._group.replicas, name, node)
        # Other options may have a password, and a volume that moves has none.
        is_restore = self.transfer.kind == api.TRANSFER_KIND_RESTORE
        options = (
            mount.volume_options if is_restore and binds_folder(mount.volume_options) else None
        )
        return api.VolumeLabels(labels=mount.volume_labels, options=options)
