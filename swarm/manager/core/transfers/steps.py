"""The steps that agents carry out for a transfer. They follow from its row, and aren't stored."""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from swarm import api
from swarm.manager.core.datasets import rows, snapshots, standbys
from swarm.manager.core.datasets.coverage import is_current, target_of_last
from swarm.manager.core.datasets.generations import is_confirmed
from swarm.manager.core.datasets.policy import policy_of, specs_of_owner, specs_of_volume
from swarm.manager.core.datasets.reports import list_obsolete
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_involved_node
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.outcomes import find_status
from swarm.model.messages import copy_with
from swarm.model.nodes.conditions import is_shutting_down
from swarm.model.services.settings import SNAPSHOT_AFTER, SNAPSHOT_BEFORE, SNAPSHOT_MAX_PAUSE
from swarm.model.services.tasks import runs_as_desired
from swarm.model.stacks.project_files import list_files_images
from swarm.model.time.durations import NS_PER_HOUR
from swarm.model.transfers import (
    ARCHIVE_SOURCE,
    STATE_REPOSITORY,
    find_result,
    is_move,
    moves_by_copy,
)
from swarm.model.volumes import is_folder, list_created

_CHECK_PERIOD_NS = 7 * 24 * NS_PER_HOUR
# These steps only let a peer connect. They end when they are withdrawn, so nobody waits for them.
_STANDING_ACTIONS = ("receive", "serve_repository")
_MANAGERS_FIELDS = (
    "backup", "forks", "standby_node_id", "lease_id", "failovers", "last_images",
    "release_snapshot", "last_environments",
)  # fmt: skip

NodeStep = tuple[str, api.VolumeStep]


def steps_of(view: View, transfer: api.Transfer) -> list[NodeStep]:
    """Return the steps of the transfer's phase, each with the id of its node."""
    return list(_Steps(view, transfer).build())


def assignments_of_node(view: View, node_id: str) -> api.DataAssignments:
    """Return a node's generations, and all that it has to do now. The result holds secrets."""
    assigned = api.DataAssignments(obsolete_ids=list_obsolete(view, node_id))
    for dataset in sorted(rows.on_node(view, node_id), key=lambda row: row.id):
        if is_confirmed(view, dataset):
            assigned.datasets.append(_trim_for_node(dataset))
    guarded = standbys.on_standby(view, node_id)
    for dataset in sorted((*rows.on_node(view, node_id), *guarded), key=lambda row: row.id):
        if dataset.standby_node_id and is_confirmed(view, dataset):
            assigned.pairs.append(_build_pair(view, dataset))
    for dataset in guarded:
        if is_confirmed(view, dataset):
            assigned.standby_datasets.append(_trim_for_node(dataset))
    assigned.obsolete_copy_ids.extend(standbys.list_obsolete_copies(view, node_id))
    assigned.snapshots.extend(snapshots.list_duties(view, node_id))
    assigned.obsolete_snapshot_ids.extend(snapshots.list_obsolete(view, node_id))
    for row in sorted(view.find(api.Transfer, by_involved_node, node_id), key=lambda row: row.id):
        assigned.steps.extend(step for at, step in steps_of(view, row) if at == node_id)
        assigned.working_ids.extend(
            [row.id, row.next_id] if row.to_node_id == node_id else [row.id]
        )
    return assigned


def _trim_for_node(dataset: api.Dataset) -> api.Dataset:
    trimmed = copy_with(dataset)
    for field in _MANAGERS_FIELDS:
        trimmed.ClearField(field)
    return trimmed


def _build_pair(view: View, dataset: api.Dataset) -> api.StandbyPair:
    transfer = standbys.find_replacement(view, dataset) or api.Transfer()
    return api.StandbyPair(
        dataset_id=dataset.id,
        generation_id=dataset.generation.id,
        owner=dataset.owner,
        node_id=dataset.node_id,
        standby=_address_of(view, dataset.standby_node_id),
        lease_id=dataset.lease_id,
        is_failing_over=standbys.is_failing_over(view, dataset),
        is_moving=transfer.kind == api.TRANSFER_KIND_MOVE,
    )


def images_of_dataset(view: View, dataset: api.Dataset) -> dict[str, str]:
    """Map the images that the dataset's services need to their secret registry credentials."""
    replicas = rows.list_lasting(view, dataset)
    images = {
        one.spec.task.container.image: view.registry_auth(one.service.id, one.spec)
        for one in replicas
    }
    files = (name for one in replicas for name in list_files_images(one.spec.task.container))
    return images | dict.fromkeys(files, "")


def is_standing(step: api.VolumeStep) -> bool:
    return step.WhichOneof("action") in _STANDING_ACTIONS


def has_results(view: View, transfer: api.Transfer) -> bool:
    """Return True once each step of the phase has a result."""
    awaited = (one for one in steps_of(view, transfer) if not is_standing(one[1]))
    return all(find_result(view.node(node_id), step.id) for node_id, step in awaited)


def must_have_key(view: View, restore: api.Transfer) -> bool:
    """Return True if no manager may add the derived key to a restore's repository.

    A test restore writes nothing. A repository that this cluster has used lacks the key only if a
    worker has swapped it.
    """
    datasets = rows.of_owner(view, restore.repository)
    return view.is_test_restore or any(
        row.backup.target_id == restore.target_id for row in datasets
    )


def open_as_owner(view: View, target: api.BackupTarget, name: str) -> api.Repository:
    """Return how a manager opens one of the target's repositories, with the user's password."""
    repository = api.Repository(
        target_name=target.name,
        name=name,
        password=target.secrets.password,
        environment=target.secrets.environment,
        key_hint=_find_key_ids(view, target, name).of_password,
    )
    if target.node_id:
        repository.node.CopyFrom(_address_of(view, target.node_id))
    else:
        repository.s3_location = target.location
    return repository


def _find_key_ids(view: View, target: api.BackupTarget, repository: str) -> api.KeyIds:
    """Return the key files that the latest backup into a repository has found there."""
    if repository == STATE_REPOSITORY:
        return target.state_backup.key_ids
    statuses = (row.backup for row in rows.of_owner(view, repository))
    here = (one for one in statuses if one.target_id == target.id)
    return max(here, key=lambda one: one.last.taken_at_ns, default=api.BackupStatus()).key_ids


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
        kind, is_last = transfer.kind, transfer.phase == api.TRANSFER_PHASE_LAST_PASS
        is_copying = is_last or transfer.phase == api.TRANSFER_PHASE_COPYING
        is_preparing = transfer.phase == api.TRANSFER_PHASE_PREPARING
        if transfer.target_id and (is_copying or is_preparing):
            target = self.view.get(api.BackupTarget, transfer.target_id)
            yield from self._use_repository(target) if target is not None else ()
        elif transfer.backup.is_snapshot:
            yield from self._use_snapshot()
        elif is_preparing:
            fetch = api.FetchImagesStep(images=images_of_dataset(self.view, self._dataset))
            node_id, step = self._step(transfer.to_node_id, fetch_images=fetch)
            if moves_by_copy(transfer, self._dataset):
                # The tasks still run, and the next phase replaces a damaged copy.
                step.scrubbed_dataset_id = transfer.dataset_id
            yield node_id, step
        elif transfer.phase == api.TRANSFER_PHASE_TAKEOVER:
            take_over = api.TakeOverStep(label=self._label, awaits_lease=transfer.replaces_silent)
            take_over.accepts_damage = transfer.accepts_damage
            take_over.wait_ns = standbys.find_wait_ns(self.view, self._dataset, transfer)
            yield self._step(transfer.to_node_id, take_over=take_over)
        elif not (is_copying and transfer.to_node_id):
            return
        elif moves_by_copy(transfer, self._dataset):
            to = _address_of(self.view, transfer.to_node_id)
            copy = api.CopyStep(label=self._label, to=to, is_last=is_last)
            copy.created_volumes.extend(list_created(self._dataset))
            # A machine that shuts down can't wait for the older ones.
            is_leaving = is_shutting_down(self.view.node(transfer.node_id) or api.Node())
            copy.with_all_snapshots = not (is_last or is_leaving)
            yield self._step(transfer.node_id, copy=copy)
        elif kind == api.TRANSFER_KIND_MOVE:
            send = api.SendStep(to=_address_of(self.view, transfer.to_node_id), is_last=is_last)
            receive = api.ReceiveStep(peer_node_id=transfer.node_id, is_last=is_last)
            yield self._step(transfer.node_id, send=send)
            yield self._step(transfer.to_node_id, receive=receive)
        elif kind != api.TRANSFER_KIND_IMPORT:
            check = api.CheckStep(source_id=next(iter(transfer.sources), ""))
            yield self._step(transfer.to_node_id, check=check)
        elif not (is_last and transfer.sources[0] == ARCHIVE_SOURCE):
            yield self._step(transfer.to_node_id, import_files=self._import_files(is_last=is_last))

    def _step(self, node_id: str, **action: Any) -> NodeStep:
        transfer, dataset = self.transfer, self._dataset
        key = f"{transfer.id}.{transfer.phase}.{next(iter(action))}"
        step = api.VolumeStep(id=key, transfer_id=transfer.id, **action)
        if node_id == transfer.node_id == dataset.node_id and is_confirmed(self.view, dataset):
            step.generation_id = transfer.generation_id
        if node_id == transfer.to_node_id:
            step.next_id, step.to_pool = transfer.next_id, transfer.to_pool
        if is_move(transfer):
            # A new volume may join the dataset until its tasks are stopped.
            moved = (volume for volume in dataset.volumes if not volume.device)
            step.volumes.extend(api.DatasetVolume(name=v.name, created=v.created) for v in moved)
        else:
            step.volumes.extend(transfer.volumes)
        return node_id, step

    @cached_property
    def _dataset(self) -> api.Dataset:
        return dataset_of(self.view, self.transfer)

    @cached_property
    def _status(self) -> api.BackupStatus:
        return find_status(self.view, self.transfer)

    def _use_snapshot(self) -> Iterator[NodeStep]:
        transfer, snapshot = self.transfer, self.transfer.backup
        source = self.view.get(api.Dataset, snapshot.dataset_id) or api.Dataset()
        if transfer.phase == api.TRANSFER_PHASE_PREPARING:
            copy = api.CopyStep(to=_address_of(self.view, transfer.to_node_id))
            copy.label.dataset_id, copy.label.generation_id = source.id, source.generation.id
            copy.created_volumes.extend(list_created(source))
            node_id, step = self._step(transfer.target_node_id, copy=copy)
            step.generation_id = source.generation.id
            step.ClearField("volumes")  # They have the preview's names.
            yield node_id, step
        elif transfer.phase == api.TRANSFER_PHASE_COPYING:
            clone = api.CloneStep(
                dataset_id=snapshot.dataset_id, snapshot_id=snapshot.id, sources=transfer.sources
            )
            clone.generation_id = "" if snapshot.id else source.generation.id
            node_id, step = self._step(transfer.to_node_id, clone=clone)
            if node_id == source.node_id and not snapshot.id:
                step.generation_id = source.generation.id
            yield node_id, step

    def _import_files(self, *, is_last: bool) -> api.ImportStep:
        source = self.transfer.sources[0]
        volume = rows.find_volume(self._dataset, source) if self.transfer.generation_id else None
        if volume is not None and is_folder(volume.device):
            return api.ImportStep(source=volume.device, is_last=is_last)
        return api.ImportStep(source=source, is_in_dataset=volume is not None, is_last=is_last)

    @property
    def _label(self) -> api.CopyLabel:
        row = self.transfer
        return api.CopyLabel(
            dataset_id=row.dataset_id, generation_id=row.generation_id, lease_id=row.lease_id
        )

    def _use_repository(self, target: api.BackupTarget) -> Iterator[NodeStep]:
        transfer = self.transfer
        repository = open_as_owner(self.view, target, transfer.repository)
        key_hint = (
            transfer.key_ids.of_key or _find_key_ids(self.view, target, transfer.repository).of_key
        )
        if transfer.kind == api.TRANSFER_KIND_STATE_BACKUP:
            back_up = api.BackUpStateStep(repository=repository, series=transfer.backup.series)
            back_up.key_hint = key_hint
            self._add_upkeep(back_up, target, [])
            yield self._step(transfer.node_id, back_up_state=back_up)
            return
        # Every cluster derives the same key from the same password, so keys don't pile up.
        key = hmac.digest(target.secrets.key_seed, transfer.repository.encode(), "sha256").hex()
        if transfer.phase == api.TRANSFER_PHASE_PREPARING:
            prepare = api.PrepareRepositoryStep(repository=repository, key=key, key_hint=key_hint)
            prepare.use = api.REPOSITORY_USE_RESTORE
            if transfer.kind == api.TRANSFER_KIND_BACKUP:
                prepare.use, prepare.last_backup_id = api.REPOSITORY_USE_BACKUP, self._last_id
            elif must_have_key(self.view, transfer):
                prepare.use = api.REPOSITORY_USE_READ
            yield self._step(transfer.manager_node_id, prepare_repository=prepare)
            return
        repository.password, repository.key_hint = key, key_hint
        user_id = transfer.to_node_id or transfer.node_id
        if transfer.kind == api.TRANSFER_KIND_BACKUP:
            yield self._step(user_id, back_up=self._back_up(target, repository))
        else:
            download = api.DownloadStep(
                repository=repository, backup=transfer.backup, sources=transfer.sources
            )
            yield self._step(user_id, download=download)
        if target.node_id:
            serve = api.ServeRepositoryStep(
                target_name=target.name, repository=transfer.repository, peer_node_id=user_id
            )
            yield self._step(target.node_id, serve_repository=serve)

    def _back_up(self, target: api.BackupTarget, repository: api.Repository) -> api.BackUpStep:
        step = api.BackUpStep(repository=repository, backup=self.transfer.backup)
        self._add_upkeep(step, target, specs_of_owner(self.view, self._dataset))
        step.has_last_backup = bool(step.last_backup_id) and not self.transfer.damage
        step.is_repository_new = self.transfer.is_repository_new
        step.commands.extend(self._list_commands())
        # Photos need no pause, even if the stack's database does.
        for saved in self.transfer.volumes:
            volume = rows.find_volume(self._dataset, saved.name) or saved
            specs = specs_of_volume(self.view, volume) or [api.ServiceSpec()]
            pause_ns = max(map(SNAPSHOT_MAX_PAUSE.value_in, specs))
            step.max_pause_ns = max(step.max_pause_ns, pause_ns)
            step.live_volumes.extend([] if pause_ns else [volume.name])
        return step

    def _list_commands(self) -> Iterator[api.SnapshotCommands]:
        tasks = rows.find_tasks(self.view, self._dataset)
        running = list(filter(runs_as_desired, tasks))
        replicas = rows.list_replicas(self.view, self._dataset)
        for service, spec, _ in {one.service.id: one for one in replicas}.values():
            before, after = SNAPSHOT_BEFORE.value_in(spec), SNAPSHOT_AFTER.value_in(spec)
            if before or after:
                task_id = next((task.id for task in running if task.service_id == service.id), "")
                yield api.SnapshotCommands(
                    service_name=service.name, task_id=task_id, before=before, after=after
                )

    def _add_upkeep(
        self,
        step: api.BackUpStep | api.BackUpStateStep,
        target: api.BackupTarget,
        specs: list[api.ServiceSpec],
    ) -> None:
        """Say what to keep and to check. Backups in a target that isn't planned all stay."""
        policy = policy_of(self.view, specs)
        # Without services, nothing says which labels the data had.
        is_planned = specs or isinstance(step, api.BackUpStateStep)
        if policy is not None and policy.target_name == target.name and is_planned:
            step.keep.update(policy.keep)
        step.last_backup_id = self._last_id
        age_ns = self.transfer.meta.created_at_ns - self._status.checked_at_ns
        step.check_all = bool(self._status.damage)
        step.check = step.check_all or age_ns > _CHECK_PERIOD_NS

    @property
    def _last_id(self) -> str:
        """The id of a backup that the repository must still have, or ""."""
        target = target_of_last(self.view, self._status) or api.BackupTarget()
        is_here = target.id == self.transfer.target_id and is_current(self.view, self._status)
        return self._status.last.id if is_here else ""
