"""Assign pending tasks to nodes, and retry unschedulable tasks when a node changes.

Tasks are scheduled in groups, one per service revision. Global services have one group per node,
and services with local volumes have one per replica. If a group doesn't fit, the scheduler records
why each node rejected it. When a node changes, only that node has to be checked again.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import NamedTuple

from swarm import api
from swarm.manager.core.allocator.addresses import AddressUnavailable, pick_task_addresses
from swarm.manager.core.allocator.data_paths import why_no_networks
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.datasets.bind_sources import list_path_holders, require_found_paths
from swarm.manager.core.datasets.members import Assignment
from swarm.manager.core.datasets.mounts import locate_data, may_have_data
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.scheduler import explain, kept_files, volume_affinity
from swarm.manager.core.scheduler.destinations import wants_pool
from swarm.manager.core.scheduler.filters import (
    USAGE_REASONS,
    Reason,
    first_rejection,
    rejections_by_node,
)
from swarm.manager.core.scheduler.nodes import NodeSet
from swarm.manager.core.scheduler.ranking import Rankings
from swarm.manager.core.store import Draft, StoreChange, View, is_down
from swarm.manager.core.store.address_index import addresses_held_by
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with
from swarm.model.services.placeholders import hostname_of_task
from swarm.model.services.tasks import SlotKey, is_desired_running, slot_key

ASSIGNED_MESSAGE = "scheduler assigned task to node"
# A pass takes no further group once it has scored about this many nodes, which takes 20 ms.
_SCORED_PER_PASS = 4_000


class GroupKey(NamedTuple):
    service_id: str
    revision: int
    # The node id is set only for global services, whose tasks are tied to one node.
    node_id: str
    # The replica number is set only for tasks that must run on the node that has their volumes
    # or their container's files, that mount Docker's socket, or that may take the room of an
    # outgoing task.
    slot: int


@dataclass(slots=True)
class _Blocked:
    tasks: OrderedDict[str, None]
    # Maps a node id to the reason why that node can't accept the tasks.
    rejected: dict[str, Reason] = field(default_factory=dict[str, Reason])


def needs_node(task: api.Task) -> bool:
    """Return True if the task should run but hasn't been assigned to a node."""
    return task.status.state < api.TASK_STATE_ASSIGNED and is_desired_running(task)


def outgoing_before(view: View, task: api.Task) -> api.Task | None:
    """Return the running task that will be stopped before this task starts, if any."""
    if task.desired_state != api.TASK_STATE_READY:
        return None
    return next((other for other in view.tasks_of_slot(*slot_key(task)) if other.outgoing), None)


def stranded_before(view: View, task: api.Task) -> api.Task | None:
    """Return the task that is kept until this task is assigned, because its node went down."""
    old = view.task(task.stranded_id) if task.stranded_id else None
    return old if old is not None and is_desired_running(old) else None


def is_unneeded(view: View, task: api.Task) -> bool:
    """Return True if the task gets no node, because the task that it replaces has returned."""
    old = stranded_before(view, task)
    return old is not None and not is_down(view.node(old.node_id))


class Scheduler:
    """Assigns tasks to nodes. Report task and node changes to it, then call `run`.

    It drops the tasks that wait for a snapshot or a rollback, until `retry_stack` is called.
    """

    def __init__(self, quarantine: Quarantine, scale: Scale, *, awaits_snapshots: bool) -> None:
        self._quarantine = quarantine
        self._awaits_snapshots = awaits_snapshots
        self.nodes = NodeSet(quarantine, scale)
        self._rankings = Rankings(self.nodes)
        # OrderedDict makes it cheap to pop tasks from the front.
        self._queue: dict[GroupKey, OrderedDict[str, None]] = {}
        self._blocked: dict[GroupKey, _Blocked] = {}
        self._blocked_of: dict[str, dict[GroupKey, None]] = {}
        # Error messages for the task groups whose network has run out of IP addresses.
        self._shortages: dict[GroupKey, str] = {}
        self._group_of: dict[str, GroupKey] = {}
        # Nodes that changed and may now have room for an unschedulable task. The value is True if
        # the node's attributes changed, and False if a task only released resources.
        self._touched: dict[str, bool] = {}
        # The ids of services whose "no suitable node" message may be out of date.
        self._reasons: dict[str, None] = {}

    def node_changed(self, node_id: str, view: View) -> None:
        """Update the scheduler after a node was added, changed or removed."""
        node = view.node(node_id)
        with self._quarantine.guard(api.TABLE_NODE, node_id) as attempt:
            if node is None or self._quarantine.contains(api.TABLE_NODE, node_id):
                self.nodes.remove_node(node_id)
            else:
                self.nodes.put_node(node, view.tasks_of_node(node_id), view)
        if attempt.failed:
            self.nodes.rebuild_without(node_id)
        self._touched[node_id] = True

    def task_changed(self, task: api.Task, view: View) -> None:
        """Update a task's reservation, and queue the task if it needs a node."""
        if self.nodes.put_task(task, view):
            self._touched.setdefault(task.node_id, False)
        if needs_node(task):
            is_held = self._quarantine.contains(api.TABLE_SERVICE, task.service_id)
            if task.id not in self._group_of and not is_held:
                self._enqueue_task(task, view)
        elif task.id in self._group_of:
            self._dequeue_task(task.id)

    def task_removed(self, task: api.Task) -> None:
        """Forget a task that was deleted or whose creation was rejected."""
        if self.nodes.remove_task(task):
            self._touched.setdefault(task.node_id, False)
        if task.id in self._group_of:
            self._dequeue_task(task.id)

    def watch_addresses(self, change: StoreChange) -> None:
        """Retry the tasks that are waiting for an IP address if this change may have freed one."""
        if self._shortages:
            kept = addresses_held_by(change.new)
            if any(address not in kept for address in addresses_held_by(change.old)):
                self.retry_shortages()

    def retry_tasks_with_data(self) -> None:
        """Requeue the blocked tasks with volumes, after a dataset or a service's labels changed."""
        for key in self._blocked:
            if key.slot or key.node_id:
                self._queue.setdefault(key, OrderedDict())

    def retry_stack(self, stack: str, view: View) -> None:
        """Queue the stack's tasks again, after its snapshot or its rollback has ended."""
        for service in view.services_of_stack(stack):
            for task in filter(needs_node, view.tasks_of_service(service.id)):
                with self._quarantine.guard(api.TABLE_SERVICE, service.id):
                    self.task_changed(task, view)

    def retry_shortages(self) -> None:
        """Requeue the tasks that are waiting for a free IP address."""
        for key in self._shortages:
            self._queue.setdefault(key, OrderedDict())

    def exclude_service(self, service_id: str, view: View) -> None:
        """Stop scheduling a service that caused an exception, and rebuild its reservations."""
        for task_id in [i for i, key in self._group_of.items() if key.service_id == service_id]:
            del self._group_of[task_id]
        for key in [key for key in self._queue if key.service_id == service_id]:
            del self._queue[key]
        for key in self._blocked_of.pop(service_id, ()):
            self._blocked.pop(key, None)
        self._shortages = {k: v for k, v in self._shortages.items() if k.service_id != service_id}
        self.retry_shortages()
        self._reasons.pop(service_id, None)
        for revision in view.revisions_of_service(service_id):
            self._rankings.forget_revision((service_id, revision))
        recounted = self.nodes.recount_service(service_id, view.tasks_of_service(service_id), view)
        self._touched |= dict.fromkeys(recounted, True)

    def reason_changed(self, service_id: str) -> None:
        """Schedule a refresh of the message that says why a service's tasks are pending."""
        self._reasons[service_id] = None

    def forget_revision(self, service_id: str, revision: int) -> None:
        """Drop the cached data of a service revision that no task uses any more."""
        self.nodes.forget_revision(service_id, revision)
        self._rankings.forget_revision((service_id, revision))

    def image_changed(self, service_id: str, revision: int) -> None:
        """Retry a revision's blocked tasks, because its image may now have other platforms."""
        self.forget_revision(service_id, revision)
        for key in self._blocked_of.get(service_id, ()):
            self._queue.setdefault(key, OrderedDict())

    @property
    def has_work(self) -> bool:
        return bool(self._queue or self._reasons or (self._touched and self._blocked))

    def run(self, draft: Draft, now_ns: int, most: int) -> None:
        """Assign up to `most` pending tasks to nodes, and write the assignments to `draft`."""
        self._wake_blocked()
        placed: list[api.Task] = []
        scored = 0
        for key in _scheduling_order(draft, self._queue):
            if len(placed) >= most or scored >= _SCORED_PER_PASS:
                break
            scored += 1 if key.node_id else min(len(self.nodes), self.nodes.sample_size)
            if self._quarantine.contains(api.TABLE_SERVICE, key.service_id):
                continue
            with self._quarantine.guard(api.TABLE_SERVICE, key.service_id):
                placed += self._run_group(draft, key, now_ns, most - len(placed))

    def assign_task(self, draft: Draft, task: api.Task, node_id: str, now_ns: int) -> bool:
        """Assign a new task to a node that has room. Return False if a network has no address."""
        key = self._group_of[task.id]
        try:
            self._assign(draft, task, node_id, now_ns)
        except AddressUnavailable:
            return False
        del self._queue[key][task.id]
        if not self._queue[key]:
            del self._queue[key]
        return True

    def write_reasons(self, draft: Draft) -> None:
        """Update the messages that say why tasks are pending. Call this after `run`."""
        for service_id in self._reasons:
            service = draft.service(service_id)
            with self._quarantine.guard(api.TABLE_SERVICE, service_id):
                if service is not None:
                    _write_reason(draft, service, self._pending_reason(draft, service_id))
        self._reasons.clear()

    def _enqueue_task(self, task: api.Task, view: View, *, has_data: bool = False) -> None:
        demand = self.nodes.demand(view, task.service_id, task.revision)
        is_special = (
            has_data
            or demand.volumes
            or demand.docker_socket
            or list_path_holders(view, task)
            or (demand.takes_room and outgoing_before(view, task) is not None)
        )
        key = GroupKey(task.service_id, task.revision, task.node_id, task.slot if is_special else 0)
        self._group_of[task.id] = key
        self._queue.setdefault(key, OrderedDict())[task.id] = None

    def _dequeue_task(self, task_id: str) -> None:
        key = self._group_of.pop(task_id)
        queued = self._queue.get(key)
        if queued is not None and queued.pop(task_id, 0) is None and not queued:
            del self._queue[key]
        blocked = self._blocked.get(key)
        if blocked is not None and blocked.tasks.pop(task_id, 0) is None and not blocked.tasks:
            self._unblock_group(key)

    def _unblock_group(self, key: GroupKey) -> _Blocked | None:
        blocked = self._blocked.pop(key, None)
        if blocked is not None:
            self._shortages.pop(key, None)
            of_service = self._blocked_of[key.service_id]
            del of_service[key]
            if not of_service:
                del self._blocked_of[key.service_id]
            self._reasons[key.service_id] = None
        return blocked

    def _wake_blocked(self) -> None:
        """Requeue blocked tasks that may fit on one of the recently changed nodes."""
        touched, self._touched = self._touched, {}
        if not touched:
            return
        for key, blocked in self._blocked.items():
            nodes = touched
            if key.node_id:
                nodes = {key.node_id: touched[key.node_id]} if key.node_id in touched else {}
            with self._quarantine.guard(api.TABLE_SERVICE, key.service_id):
                for node_id, row_changed in nodes.items():
                    if (key.slot or key.node_id) and (row_changed or node_id in blocked.rejected):
                        # Volumes, their writers and the room of an outgoing task are considered
                        # only when the group runs.
                        self._queue.setdefault(key, OrderedDict())
                    elif row_changed or blocked.rejected.get(node_id) in USAGE_REASONS:
                        self._recheck_node(key, blocked, node_id)

    def _recheck_node(self, key: GroupKey, blocked: _Blocked, node_id: str) -> None:
        info = self.nodes.get(node_id)
        old = blocked.rejected.pop(node_id, None)
        new = None
        if info is not None:
            demand = self.nodes.known_demand(key.service_id, key.revision)
            new = first_rejection(info, key.service_id, demand)
            if new is None:
                self._queue.setdefault(key, OrderedDict())
                return
            blocked.rejected[node_id] = new
        if new != old:
            self._reasons[key.service_id] = None

    def _run_group(self, draft: Draft, key: GroupKey, now_ns: int, most: int) -> list[api.Task]:
        blocked, waiting = self._unblock_group(key), self._queue.pop(key)
        if blocked is not None:
            blocked.tasks.update(waiting)
            waiting = blocked.tasks
        tasks = self._pop_waiting(draft, key, waiting, most)
        if not tasks:
            return []
        # A task that takes the room of the outgoing one can't start first.
        prefers_own = tasks[0].starts_first and (key.slot or key.node_id)
        with_room = self._choose_nodes(draft, key, tasks, now_ns) if prefers_own else ()
        with self._spread_after_update(draft, tasks), self._room_of_outgoing(draft, key, tasks[0]):
            node_ids = with_room or self._choose_nodes(draft, key, tasks, now_ns)
            choices = zip(tasks, node_ids, strict=False)
            placed = self._assign_tasks(draft, key, list(choices), now_ns)
            left = tasks[len(placed) :]
            for task in reversed(left):
                waiting[task.id] = None
                waiting.move_to_end(task.id, last=False)
            if left:
                known = blocked.rejected if blocked is not None and not key.slot else {}
                self._block_group(draft, key, waiting, known)
            elif waiting:
                self._queue[key] = waiting
        return placed

    @contextmanager
    def _spread_after_update(self, view: View, tasks: Sequence[api.Task]) -> Generator[None]:
        """Rank the nodes without the tasks that run until these have started.

        Otherwise an update with `start-first` could gather all replicas on one node.
        """
        replaced = [
            old
            for new in tasks
            if new.by_update and new.desired_state == api.TASK_STATE_RUNNING
            for old in view.tasks_of_slot(*slot_key(new))
            if old.revision != new.revision and is_desired_running(old)
        ]
        for old in replaced:
            self.nodes.put_task(old, view, is_replaced=True)
        try:
            yield
        finally:
            for old in replaced:
                self.nodes.put_task(view.task(old.id) or old, view)

    @contextmanager
    def _room_of_outgoing(self, view: View, key: GroupKey, task: api.Task) -> Generator[None]:
        """Release the reservation of the task's outgoing predecessor while the task is placed."""
        outgoing = outgoing_before(view, task) if key.slot or key.node_id else None
        if outgoing is not None:
            self.nodes.remove_task(outgoing)
        try:
            yield
        finally:
            if outgoing is not None:
                self.nodes.put_task(outgoing, view)

    def _pop_waiting(
        self, draft: Draft, key: GroupKey, ids: OrderedDict[str, None], most: int
    ) -> list[api.Task]:
        is_common = not (key.slot or key.node_id)
        is_mixed = is_common and may_have_data(draft, key.service_id, key.revision)
        # A removed service's tasks are about to be deleted.
        is_removed = draft.base.service(key.service_id) is None
        tasks: list[api.Task] = []
        while ids and len(tasks) < most:
            task_id, _ = ids.popitem(last=False)
            task = draft.task(task_id)
            if task is None or is_removed or not needs_node(task) or self._must_wait(draft, task):
                self._group_of.pop(task_id, None)
            elif (is_common and self._find_usable_home(draft, task)) or (
                is_mixed and volume_affinity.affinity_of(draft, self.nodes, task) is not None
            ):
                # The task leaves its group, whose tasks can run anywhere.
                self._enqueue_task(task, draft, has_data=True)
            else:
                tasks.append(task)
        return tasks

    def _must_wait(self, view: View, task: api.Task) -> bool:
        return (
            is_unneeded(view, task)
            or snapshots.find_stopping_rollback(view, task) is not None
            or (self._awaits_snapshots and snapshots.waits_for_snapshot(view, task))
        )

    def _choose_nodes(
        self, draft: Draft, key: GroupKey, tasks: Sequence[api.Task], now_ns: int
    ) -> Sequence[str]:
        """Choose a node for each task in order, stopping at the first task that doesn't fit."""
        is_special = key.slot or key.node_id
        affinity = volume_affinity.affinity_of(draft, self.nodes, tasks[0]) if is_special else None
        if key.node_id:
            reason = volume_affinity.rejection_on(
                draft, self.nodes, tasks[0], affinity, key.node_id
            )
            return [key.node_id] if reason is None else []
        if len(tasks) == 1 and (home := self._find_usable_home(draft, tasks[0], affinity)):
            return [home]
        if affinity is not None:
            node_id = volume_affinity.choose_node(draft, self.nodes, tasks[0], affinity, now_ns)
            return [node_id] if node_id is not None else []
        claim = self.nodes.claim_for(draft, key.service_id, key.revision, active=True)
        return self._rankings.place_tasks(tasks, claim, now_ns)

    def _find_usable_home(
        self, view: View, task: api.Task, affinity: volume_affinity.VolumeAffinity | None = None
    ) -> str:
        """Return the node that has the files of the task's container, if it can take the task."""
        home = kept_files.find_home(view, task)
        if not home or (affinity is not None and affinity.why_unfit_on(home)):
            return ""
        reason = volume_affinity.rejection_on(view, self.nodes, task, affinity, home)
        return home if reason is None else ""

    def _assign_tasks(
        self, draft: Draft, key: GroupKey, choices: Sequence[tuple[api.Task, str]], now_ns: int
    ) -> list[api.Task]:
        """Assign each task to its chosen node, stopping early if IP addresses run out."""
        placed: list[api.Task] = []
        try:
            for task, node_id in choices:
                placed.append(self._assign(draft, task, node_id, now_ns))
        except AddressUnavailable as error:
            self._shortages[key] = str(error)
            # The task's resources were already reserved when its node was chosen.
            for task, node_id in choices[len(placed) :]:
                self.nodes.remove_task(copy_with(task, node_id=node_id))
        return placed

    def _assign(self, draft: Draft, task: api.Task, node_id: str, now_ns: int) -> api.Task:
        assigned = copy_with(task, node_id=node_id, stranded_id="")
        assigned.files_id = kept_files.choose_files_id(draft, task, node_id)
        assigned.status.state = api.TASK_STATE_ASSIGNED
        assigned.status.timestamp_ns = now_ns
        assigned.status.message = ASSIGNED_MESSAGE
        demand = self.nodes.demand(draft, task.service_id, task.revision)
        info = self.nodes.get(node_id)
        if (demand.networks or demand.publishes) and info and not why_no_networks(info.node):
            assigned.addresses.extend(
                pick_task_addresses(draft, task.id, demand.networks, publishes=demand.publishes)
            )
            if demand.networks and (spec := draft.spec(task.service_id, task.revision)):
                assigned.hostname = hostname_of_task(assigned, spec, info.node.description).lower()
        if demand.generic and info is not None:
            assigned.assigned_generic.extend(info.assign_generic(task.id, demand))
        require_found_paths(draft, assigned)
        slots = [slot_key(assigned)]
        if demand.volumes or self._group_of[task.id].slot or not task.slot:
            location, pooled = locate_data(draft, task), partial(wants_pool, draft, self.nodes)
            Assignment(draft, location, assigned, node_id, now_ns, pooled).add_volumes()
        if demand.max_replicas_per_node:
            slots += _slots_making_room(draft, assigned)
        for slot in slots:
            with draft.group(slot):
                draft.replace(assigned)
        if (stranded := stranded_before(draft, task)) is not None:
            stopped = copy_with(stranded, desired_state=api.TASK_STATE_SHUTDOWN, outgoing=False)
            with draft.group(slot_key(task)):
                draft.replace(stopped)
            self.nodes.put_task(stopped, draft)
        self._group_of.pop(task.id, None)
        self.nodes.put_task(assigned, draft)
        return assigned

    def _block_group(
        self, draft: Draft, key: GroupKey, tasks: OrderedDict[str, None], known: dict[str, Reason]
    ) -> None:
        """Mark a group of tasks as unschedulable and record why each node rejects them.

        `known` holds earlier rejections that are still valid, so those nodes aren't checked again.
        """
        first = draft.task(next(iter(tasks)))
        affinity = (
            volume_affinity.affinity_of(draft, self.nodes, first)
            if (key.slot or key.node_id) and first is not None
            else None
        )
        demand = self.nodes.demand(draft, key.service_id, key.revision)
        if first is not None and (affinity is not None or key.node_id):
            node_ids = [key.node_id]
            if affinity is not None and not key.node_id:
                node_ids = affinity.select_nodes(self.nodes.walk(demand))
            rejected = {
                node_id: reason
                for node_id in node_ids
                if (
                    reason := volume_affinity.rejection_on(
                        draft, self.nodes, first, affinity, node_id
                    )
                )
                is not None
            }
        else:
            others = (info for info in self.nodes if info.node.id not in known)
            rejected = known | rejections_by_node(others, key.service_id, demand)
        self._blocked[key] = _Blocked(tasks, rejected)
        self._blocked_of.setdefault(key.service_id, {})[key] = None
        self._reasons[key.service_id] = None

    def _newest_blocked(self, service_id: str) -> tuple[int, dict[Reason, int]]:
        """Return the service's newest unschedulable revision, or 0 if there is none.

        Also return how many nodes rejected that revision for each reason.
        """
        keys = list(self._blocked_of.get(service_id, ()))
        newest = max((key.revision for key in keys), default=0)
        reasons = {
            node_id: reason
            for key in keys
            if key.revision == newest
            for node_id, reason in self._blocked[key].rejected.items()
        }
        return newest, explain.count_reasons(reasons.values())

    def _pending_reason(self, draft: Draft, service_id: str) -> api.PendingReason | None:
        revision, counts = self._newest_blocked(service_id)
        if not revision:
            return None
        for key in self._blocked_of[service_id]:
            if key.revision == revision and key in self._shortages:
                shortage = self._shortages[key]
                return api.PendingReason(revision=revision, message=shortage, advice=shortage)
        advice = self._pending_advice(draft, service_id, revision, counts)
        message = ": ".join(filter(None, [explain.explain_counts(counts), advice]))
        return api.PendingReason(
            revision=revision, message=message, filters=sorted(counts), advice=advice
        )

    def _pending_advice(
        self, draft: Draft, service_id: str, revision: int, reasons: Collection[Reason]
    ) -> str:
        """Return a hint on how to get the revision's first pending task scheduled."""
        keys = (key for key in self._blocked_of[service_id] if key.revision == revision)
        first = draft.task(next(iter(self._blocked[next(keys)].tasks)))
        return explain.advice_for(draft, self.nodes, first, reasons) if first is not None else ""


def _scheduling_order(view: View, queue: Collection[GroupKey]) -> list[GroupKey]:
    """Return the task groups in arrival order, but with current revisions first.

    This way, the resources that an update frees go to the service's new tasks rather than to its
    outdated ones.
    """
    anywhere = [key for key in queue if not key.node_id]
    if len(anywhere) == len({key.service_id for key in anywhere}):
        return list(queue)
    of_service: dict[str, list[GroupKey]] = {}
    for key in queue:
        of_service.setdefault(key.service_id, []).append(key)
    for service_id, together in of_service.items():
        service = view.service(service_id)
        if service is not None:
            wanted_now = service.task_revision
            together.sort(key=lambda key: key.revision != wanted_now)
    return list(chain.from_iterable(of_service.values()))


def _slots_making_room(draft: Draft, placed: api.Task) -> list[SlotKey]:
    """Return the service's other replicas that are being stopped on the new task's node.

    Stopping them and assigning the new task must be one transaction. Otherwise the node could
    exceed the service's limit of replicas per node.
    """
    return [
        slot_key(task)
        for task in draft.tasks_of_node(placed.node_id)
        if task.service_id == placed.service_id
        and (task.outgoing or not is_desired_running(task))
        and draft.has_changed(task)
    ]


def _write_reason(draft: Draft, service: api.Service, reason: api.PendingReason | None) -> None:
    has = service.HasField("pending")
    if reason is None:
        if not has:
            return
    elif has and explain.is_same_reason(service.pending, reason):
        return
    changed = copy_with(service)
    changed.ClearField("pending")
    if reason is not None:
        changed.pending.CopyFrom(reason)
    draft.replace(changed)
