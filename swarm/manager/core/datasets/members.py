"""Add a task's volumes to datasets, and record what its agent reports about them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import begin_generation, derive_id, is_confirmed
from swarm.manager.core.datasets.mounts import (
    Location,
    Need,
    User,
    choose_on,
    find_homes,
    has_room_for,
)
from swarm.manager.core.store import Draft, precondition, revision_id
from swarm.model.limits import VOLUME_USERS_MAX
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_container
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.services.tasks import is_desired_running, is_terminal, slot_key
from swarm.model.volumes import clean_path, is_folder, mounts_inside


@dataclass
class Assignment:
    """Gives a task its volumes on a node, in the transaction of the task's slot.

    The datasets are written with the task, because its node can die before it reports anything.
    If `node_id` isn't the task's node, the task is evicted, and its successor finds the volumes.
    """

    draft: Draft
    location: Location
    # The caller writes this task afterwards.
    task: api.Task
    node_id: str
    now_ns: int
    # Says whether a dataset that is placed now belongs in its node's pool.
    wants_pool: Callable[[api.Dataset], bool]
    _dataset_by_id: dict[str, api.Dataset] = field(default_factory=dict[str, api.Dataset])

    def add_volumes(self) -> None:
        draft, location = self.draft, self.location
        for need, datasets in location.found:
            self._add_user(self._open(choose_on(datasets, self.node_id)), need)
        self.add_new(location.new)
        for need in location.optional:
            if dataset := next(iter(rows.with_volume(draft, need.name, self.node_id)), None):
                self._add_to_task(self._open(dataset), need)
            elif need.mount.source not in SHARED_VOLUMES.value_in(location.user.current):
                self._add_to_task(api.Dataset(), need)
        self.write_datasets()

    def add_new(self, needs: Sequence[Need]) -> None:
        for is_private in (False, True):
            if joining := [need for need in needs if need.is_private == is_private]:
                dataset = self._find_private(joining) if is_private else self._find_common(joining)
                for need in joining:
                    self._add_user(dataset, need)

    def write_datasets(self) -> None:
        draft = self.draft
        for dataset in self._dataset_by_id.values():
            stored = draft.get(api.Dataset, dataset.id) or api.Dataset()
            if dataset.node_id and dataset.generation.id != stored.generation.id:
                dataset.generation.is_in_pool = self.wants_pool(dataset)
            is_same = dataset == stored and not draft.has_changed(dataset)
            with draft.group(slot_key(self.task), [precondition(dataset)] if is_same else ()):
                if not is_same:
                    rows.write_dataset(draft, dataset)

    def _open(self, stored: api.Dataset) -> api.Dataset:
        """Return the copy of a dataset to change. An unplaced one gets the node."""
        dataset = self._dataset_by_id.setdefault(stored.id, copy_with(stored))
        if not dataset.generation.id or (self.node_id and not dataset.node_id):
            key = derive_id(self.draft, f"generation {dataset.id} {self.task.id}")
            origin = "started empty" if dataset.generation.ancestors else ""
            generation = begin_generation(
                self.draft, key, [dataset.generation], origin, self.now_ns
            )
            dataset.generation.CopyFrom(generation)
            dataset.node_id, dataset.hostname = self.node_id, self.draft.node_name(self.node_id)
        return dataset

    def _find_common(self, needs: Sequence[Need]) -> api.Dataset:
        homes = find_homes(self.draft, self.location, needs)
        return self._choose_dataset(homes, api.DatasetOwner(), needs)

    def _find_private(self, needs: Sequence[Need]) -> api.Dataset:
        """Return the replica's own dataset, or the common one that ties it to the node already."""
        task, user = self.task, self.location.user
        used = [row for row in self._dataset_by_id.values() if task.slot]
        tied = [row for row in used if row.owner.name == user.stack or not row.owner.is_stack]
        own = (row for row in user.find_datasets(self.draft) if row.owner.service)
        replica = api.DatasetOwner(service=task.service_name, slot=task.slot)
        fitting = [row for row in (*tied, *own) if has_room_for(row, needs)]
        return self._choose_dataset(fitting, replica, needs)

    def _choose_dataset(
        self, candidates: Iterable[api.Dataset], owner: api.DatasetOwner, needs: Sequence[Need]
    ) -> api.Dataset:
        """Return the first candidate that is on the node or unplaced, or else a new dataset."""
        if fitting := [row for row in candidates if row.node_id in (self.node_id, "")]:
            return self._open(choose_on(fitting, self.node_id))
        stack = self.location.user.stack
        owner.name, owner.is_stack = stack or self.task.service_name, bool(stack)
        key = derive_id(self.draft, f"dataset {self.task.id} {needs[0].name}")
        return self._open(api.Dataset(id=key, owner=owner))

    def _add_user(self, dataset: api.Dataset, need: Need) -> None:
        user, mount = self.location.user, need.mount
        self._claim_dataset(dataset, need)
        is_new = rows.find_volume(dataset, need.name) is None
        volume = rows.put_volume(dataset, need.name)
        volume.is_unnamed |= not mount.source
        if is_new:
            volume.device = need.name if is_folder(need.name) else device_of(mount)
        if not volume.labels:
            volume.labels.update(mount.volume_labels)
        old = user.find_entry(volume, user.slot_for(need))
        consent = revision_id(self.task.service_id, self.task.revision)
        entry = api.VolumeUser(
            service=user.key,
            is_container=is_container(user.spec),
            slot=user.slot_for(need),
            writes=not mount.read_only,
            target=clean_path(mount.target),
            subpath=mount.volume_subpath,
            inner_mount_count=len(
                mounts_inside(user.spec.task.container.mounts, clean_path(mount.target))
            ),
            only_task_id="" if old or self.node_id != self.task.node_id else self.task.id,
            # A consent to leave the data outlasts restarts, but not a change of the spec.
            may_leave_after=consent if old and old.may_leave_after == consent else "",
        )
        if old is not None:
            old.CopyFrom(entry)
        else:
            self._make_room(volume)
            volume.users.append(entry)
        self._add_to_task(dataset, need)

    def _claim_dataset(self, dataset: api.Dataset, need: Need) -> None:
        """Give the task's stack a dataset that was imported, or whose services are gone."""
        stack, owner = self.location.user.stack, dataset.owner
        if not stack or (owner.name, owner.is_stack) == (stack, True) or owner.service:
            return
        entries = [one for volume in dataset.volumes for one in volume.users]
        lasting = [one for one in entries if not one.is_container]
        is_used = any(rows.service_of(self.draft, one) for one in lasting)
        if not is_used and not (lasting and need.mount.read_only):
            owner.name, owner.is_stack = stack, True
            dataset.ClearField("backup")  # Its backups go to another repository now.

    def _make_room(self, volume: api.DatasetVolume) -> None:
        """Forget removed containers. If the list is still full, forget one other user."""
        gone = [one for one in volume.users if rows.service_of(self.draft, one) is None]
        spare = [one for one in gone if one.is_container]
        if not spare and len(volume.users) >= VOLUME_USERS_MAX:
            spare = gone[:1] or [min(volume.users, key=lambda one: one.writes)]
        for entry in spare:
            volume.users.remove(entry)

    def _add_to_task(self, dataset: api.Dataset, need: Need) -> None:
        if all(volume.name != need.name for volume in self.task.volumes):
            self.task.volumes.add(
                name=need.name,
                writable=not need.mount.read_only,
                dataset_id=dataset.id,
                generation_id=dataset.generation.id,
                target="" if need.mount.source else clean_path(need.mount.target),
            )


def device_of(mount: api.Mount) -> str:
    """Return the value of `DatasetVolume.device`. A volume with options is in no generation."""
    return mount.volume_options.get("device", "none") if mount.volume_options else ""


def record_status(draft: Draft, task: api.Task) -> None:
    """Record that a task has found its volumes, has run on them, or has never touched them."""
    status, user = task.status, User.of(draft, task)
    if not api.TASK_STATE_READY <= status.state < api.TASK_STATE_REMOVE:
        return
    names = {volume.name for volume in task.volumes}
    earlier = user.find_datasets(draft)
    for old in {row.id: row for row in (*rows.of_task(draft, task), *earlier)}.values():
        dataset = copy_with(old)
        if status.never_started and not status.data:
            _retract_user(dataset, task)
        elif is_confirmed(draft, old):
            _record_creation(dataset, task)
            if _has_run(draft, old, task):
                dataset.generation.has_run = True
        if status.state == api.TASK_STATE_RUNNING and _is_newest(draft, task):
            for volume in (one for one in dataset.volumes if one.name not in names):
                if entry := user.find_entry(volume, task.slot):
                    entry.has_left, entry.is_copied, entry.may_leave_after = True, False, ""
        if dataset != old:
            rows.write_dataset(draft, dataset)


def _retract_user(dataset: api.Dataset, task: api.Task) -> None:
    """Untie a replica from the volumes on which its only task never started."""
    for volume in list(dataset.volumes):
        for entry in [one for one in volume.users if one.only_task_id == task.id]:
            volume.users.remove(entry)
            if not (volume.users or volume.created):
                rows.drop_volumes(dataset, [volume.name])


def _record_creation(dataset: api.Dataset, task: api.Task) -> None:
    for mounted in task.volumes:
        volume = rows.find_volume(dataset, mounted.name)
        if volume is None or mounted.generation_id != dataset.generation.id:
            continue
        # An unnamed volume is mounted only if the image still asks for it. And a task that has
        # ended without `never_started` may still have had no turn, if its node's disk was full.
        needs_proof = mounted.target or (is_terminal(task) and not volume.device)
        if mounted.name in task.status.data or not needs_proof:
            volume.created = True
            is_file = task.status.path_kinds.get(volume.name) == api.PATH_KIND_FILE
            if is_file or volume.name in task.status.data:
                volume.is_file = is_file


def _has_run(draft: Draft, dataset: api.Dataset, task: api.Task) -> bool:
    """Return True if a copy's task works, and no other task of the dataset has trouble."""
    generation = dataset.generation
    if generation.has_run or not generation.copied_ids:
        return False
    good_states = (api.TASK_STATE_RUNNING, api.TASK_STATE_COMPLETE)
    others = filter(is_desired_running, rows.find_tasks(draft, dataset))
    return any(one.generation_id == generation.id for one in task.volumes) and all(
        one.status.state in good_states for one in (task, *others)
    )


def _is_newest(draft: Draft, task: api.Task) -> bool:
    """Return False if a successor is assigned already. That task decides about the volumes."""
    live = [one for one in draft.tasks_of_slot(*slot_key(task)) if one.node_id]
    return is_desired_running(task) and live[-1:] == [task]
