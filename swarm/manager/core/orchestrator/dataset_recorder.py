"""Keep the datasets up to date as tasks start, and confirm them after a recovery.

Only an agent knows which volumes an image declares, and whether a path is a folder on a local disk.
The leader believes that only for tasks that it has assigned to the agent.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import islice

from swarm import api
from swarm.manager.core.datasets import bind_sources, members, reports, rows
from swarm.manager.core.datasets.generations import describe_awaited, is_confirmed
from swarm.manager.core.datasets.mounts import Location, User, list_needs, locate_data
from swarm.manager.core.datasets.policy import is_listed, saved_folders
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.scheduler import volume_affinity
from swarm.manager.core.scheduler.destinations import wants_pool
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.manager.core.store.kinds import by_user
from swarm.model.limits import IMAGE_VOLUMES_MAX, VOLUME_TARGET_MAX
from swarm.model.messages import copy_with
from swarm.model.services.tasks import data_of, is_desired_running, is_terminal, slot_key
from swarm.model.volumes import is_folder

_CONFIRMED_PER_PASS = 150


class Recorder(Controller):
    """Collects the changes that affect datasets, and writes these before tasks are placed."""

    def __init__(self) -> None:
        # Whole tasks are kept, because a task may be deleted before the next pass.
        self._task_by_id: dict[str, api.Task] = {}
        # These tasks have reports that must wait until the nodes have reported their data.
        self._waiting_ids: dict[str, None] = {}
        # These datasets may be ready for a confirmation.
        self._dataset_ids: dict[str, None] = {}
        # These services may now have a single replica, or a label for their folders.
        self._changed_service_ids: dict[str, None] = {}

    def start(self, view: View) -> None:
        unconfirmed = (row for row in view.rows(api.Dataset) if not is_confirmed(view, row))
        self._dataset_ids = dict.fromkeys(row.id for row in unconfirmed)

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        if isinstance(row, api.Task):
            self._queue_task(row, view)

    def _queue_task(self, task: api.Task, view: View) -> None:
        """Queue a stored task, unless it is history. Its volumes may have been removed since."""
        is_current = is_desired_running(task) or not is_terminal(task)
        if _concerns_data(view, task) and (is_current or _may_have_created(view, task)):
            self._task_by_id[task.id] = task

    def _queue_nodes(self, node_ids: Iterable[str], view: View) -> None:
        for task in (task for key in node_ids for task in view.tasks_of_node(key)):
            self._queue_task(task, view)

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        old, new = change.old, change.new
        if isinstance(new, api.Task):
            if isinstance(old, api.Task) and old.status != new.status and _concerns_data(view, new):
                self._task_by_id[new.id] = new
        elif isinstance(new, api.ServiceRevision) and new.spec.task.container.mounts:
            self._changed_service_ids[new.service_id] = None
        elif isinstance(new, api.Node):
            self.retry_row(new, view)
        elif isinstance(new, api.Dataset):
            self._dataset_ids[new.id] = None

    def retry_row(self, row: StoreObject, view: View) -> None:
        """Queue everything that may have caused a rejected change of a dataset."""
        if isinstance(row, api.Dataset):
            self._dataset_ids[row.id] = None
            self._queue_nodes([row.node_id], view)
        elif isinstance(row, api.Task):
            self._queue_task(row, view)
        elif isinstance(row, api.Node) and view.incarnation:
            self._dataset_ids |= {one.id: None for one in rows.on_node(view, row.id)}
        elif isinstance(row, api.Service) and bind_sources.list_paths(view.current_spec(row.id)):
            self._changed_service_ids[row.id] = None

    def run_pass(self, ctx: PassContext) -> None:
        draft, node_ids = ctx.draft, dict[str, None]()
        for key in self._list_confirmable(draft.base):
            del self._dataset_ids[key]
            if (dataset := draft.get(api.Dataset, key)) and not is_confirmed(draft, dataset):
                reports.confirm_dataset(draft, dataset)
                node_ids[dataset.node_id] = None
        # What tasks have reported about an unconfirmed dataset isn't recorded yet.
        self._queue_nodes(node_ids, draft)
        services, self._changed_service_ids = self._changed_service_ids, {}
        waiting, self._waiting_ids = self._waiting_ids, {}
        again = [task for key in services for task in draft.tasks_of_service(key)]
        for task in (*again, *filter(None, map(draft.task, waiting))):
            self._queue_task(task, draft)
        for task in self._task_by_id.values():
            with ctx.guard_service(task.service_id):
                if not _add_reported(ctx, draft.task(task.id) or task):
                    self._waiting_ids[task.id] = None
                members.record_status(draft, draft.task(task.id) or task)
                bind_sources.record_found_paths(draft, task)
        self._task_by_id.clear()

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._list_confirmable(ctx.draft.base) else None

    def _list_confirmable(self, view: View) -> list[str]:
        if not self._dataset_ids or describe_awaited(view):
            return []
        return list(islice(self._dataset_ids, _CONFIRMED_PER_PASS))


def _concerns_data(view: View, task: api.Task) -> bool:
    """Return True if a task reports data, or if its service has had some and may now leave it."""
    status = task.status
    has_report = data_of(task) or status.found_paths or status.declared_paths or _list_files(task)
    return bool(has_report or view.find(api.Dataset, by_user, task.service_name))


def _may_have_created(view: View, task: api.Task) -> bool:
    """Return True if the task is the first user of a volume that isn't known to exist."""
    volumes = (one for row in rows.of_task(view, task) for one in row.volumes if not one.created)
    return any(user.only_task_id == task.id for volume in volumes for user in volume.users)


def _add_reported(ctx: PassContext, task: api.Task) -> bool:
    """Add the volumes and folders that only the agent knew of. Return False if that must wait."""
    draft, changed = ctx.draft, copy_with(task)
    if paths := _list_declared(task):
        affinity = volume_affinity.affinity_of(draft, ctx.scheduler.nodes, task, paths)
        if affinity is None:
            return True
        if affinity.obstacle:
            return False
        node_id = volume_affinity.choose_for_started(ctx.scheduler.nodes, task, affinity)
        _add_volumes(ctx, affinity.location, changed, node_id)
    if _has_new_folders(draft, task):
        if describe_awaited(draft):
            return False
        _add_folders(ctx, changed)
    if changed != task and draft.task(task.id) is not None:
        with draft.group(slot_key(task)):
            draft.replace(changed)
        ctx.work_queue.add_slot(slot_key(task))
    return True


def _list_declared(task: api.Task) -> list[str]:
    """Return the image's paths that the task has no volume for. A replica gets a limited number.

    The task waits for them, unless it has got them before a recovery that has forgotten that.
    """
    if is_terminal(task) or not is_desired_running(task):
        return []
    known = {volume.target for volume in task.volumes}
    paths = (path for path in task.status.declared_paths if path not in known)
    valid = (path for path in paths if path.isprintable() and len(path) <= VOLUME_TARGET_MAX)
    return list(islice(valid, max(0, IMAGE_VOLUMES_MAX - len(known - {""}))))


def _has_new_folders(view: View, task: api.Task) -> bool:
    """Return True if the task has started on an unknown folder, and no successor is elsewhere."""
    status, known = task.status, {volume.name for volume in task.volumes}
    if status.state < api.TASK_STATE_STARTING or status.never_started:
        return False
    placed = [one.node_id for one in view.tasks_of_slot(*slot_key(task)) if one.node_id]
    has_new = any(is_folder(name) and name not in known for name in _list_local(view, task))
    return has_new and placed[-1:] in ([], [task.node_id])


def _list_files(task: api.Task) -> list[str]:
    return [path for path, kind in task.status.path_kinds.items() if kind == api.PATH_KIND_FILE]


def _list_local(view: View, task: api.Task) -> list[str]:
    """Return the task's data on its node's disk. A single file counts only if backups want it."""
    files = _list_files(task)
    saved = saved_folders(view.current_spec(task.service_id)) if files else ()
    return [*task.status.data, *(path for path in files if path in saved)]


def _is_recorded(user: User, path: str) -> bool:
    """Return True if the path joins a dataset. That ties each of several replicas to its node."""
    if not user.has_siblings:
        return True
    is_pinned = not user.task.slot or is_listed(user.current, path)
    return is_pinned and path in saved_folders(user.current)


def _add_folders(ctx: PassContext, task: api.Task) -> None:
    draft = ctx.draft
    location = locate_data(draft, task)
    user, found = location.user, {need.name: datasets for need, datasets in location.found}
    local = _list_local(draft, task)
    needs = [
        need
        for need in list_needs(draft, user)
        if is_folder(need.name) and need.name in local and _is_recorded(user, need.name)
    ]
    # Another task of the stack may have recorded the folder since this one was assigned.
    location.found = [
        (need, found[need.name])
        for need in needs
        if any(row.node_id == task.node_id for row in found.get(need.name, ()))
    ]
    location.new, location.optional = [need for need in needs if need.name not in found], []
    _add_volumes(ctx, location, task, task.node_id)


def _add_volumes(ctx: PassContext, location: Location, task: api.Task, node_id: str) -> None:
    pooled = partial(wants_pool, ctx.draft, ctx.scheduler.nodes)
    members.Assignment(ctx.draft, location, task, node_id, ctx.now_ns, pooled).add_volumes()
