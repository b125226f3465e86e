"""Suspend work on objects that cause exceptions (quarantine), and resume it on release.

One malformed node could cause an exception for every service. So when processing a service fails,
each node found in the traceback is checked separately. If that check also raises, the node is
quarantined instead and the service is retried.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.nodes.drain import Drains
from swarm.manager.core.orchestrator.updates.update import Rollouts
from swarm.manager.core.orchestrator.work_queue import WorkQueue
from swarm.manager.core.quarantine import Failure, Quarantine, subject_of
from swarm.manager.core.scheduler.constraint import value_of
from swarm.manager.core.scheduler.demand import NO_DEMAND, Demand
from swarm.manager.core.scheduler.filters import first_rejection, has_room, is_eligible
from swarm.manager.core.scheduler.nodes import Claim, NodeInfo
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import Draft, View
from swarm.model.services.tasks import slot_key

# When processing a service raises an exception, check at most this many nodes to find the cause.
_SUSPECTS_MAX = 3


@dataclass(slots=True)
class Suspension:
    quarantine: Quarantine
    work_queue: WorkQueue[PassContext]
    scheduler: Scheduler
    rollouts: Rollouts
    drains: Drains
    # The quarantined services to retry when a node is fixed or removed, keyed by node id.
    _services_by_node: dict[str, dict[str, None]] = field(
        default_factory=dict[str, "dict[str, None]"]
    )

    def isolate_failed(self, draft: Draft, now_ns: int) -> list[Failure]:
        """Discard the uncommitted changes and queued work of objects that raised an exception.

        Return the failures that should be logged.
        """
        reported: list[Failure] = []
        to_retry: list[str] = []
        while failures := self.quarantine.pop_failures():
            rows = dict.fromkeys(failure.row for failure in failures)
            draft.undo_changes(lambda obj, rows=rows: subject_of(obj) in rows)
            for failure in failures:
                table, key = failure.row
                with self.quarantine.guard(table, key):
                    if table == api.TABLE_SERVICE:
                        self._drop_service(key, draft.base)
                    elif table == api.TABLE_NODE:
                        self.scheduler.node_changed(key, draft.base)
                if table == api.TABLE_SERVICE and self._blame_node(failure, draft.base, now_ns):
                    to_retry.append(key)
                else:
                    reported.append(failure)
        for service_id in to_retry:
            self.quarantine.lift((api.TABLE_SERVICE, service_id))
            with self.quarantine.guard(api.TABLE_SERVICE, service_id):
                self.resume_service(service_id, draft.base)
        return reported

    def resume_service(self, service_id: str, view: View) -> None:
        """Queue a service and its tasks again after its quarantine was lifted.

        Every replica is checked, because its node may have been drained or lost in the meantime.
        """
        self.work_queue.add_service(service_id)
        for task in view.tasks_of_service(service_id):
            self.work_queue.add_slot(slot_key(task))
            self.scheduler.task_changed(task, view)

    def resume_services_of_node(self, node_id: str, view: View) -> None:
        """Retry the quarantined services that may have failed because of this node."""
        for service_id in self._services_by_node.pop(node_id, ()):
            self.quarantine.lift((api.TABLE_SERVICE, service_id))
            self.resume_service(service_id, view)

    def _drop_service(self, service_id: str, view: View) -> None:
        self.work_queue.forget_service(service_id)
        if view.service(service_id) is None:
            for task in view.tasks_of_service(service_id):
                self.work_queue.add_slot(slot_key(task))
        self.rollouts.forget_service(service_id)
        self.drains.forget_service(service_id)
        self.scheduler.exclude_service(service_id, view)

    def _blame_node(self, failure: Failure, view: View, now_ns: int) -> bool:
        """Quarantine the node that caused a service's failure. Return True if one was found."""
        service_id = failure.row[1]
        service = view.service(service_id)
        revision = service.task_revision if service is not None else 0
        demand = self.scheduler.nodes.demand(view, service_id, revision)
        node_ids = list(islice(_nodes_in_traceback(failure.error), _SUSPECTS_MAX))
        for node_id in node_ids:
            if not self.quarantine.contains(api.TABLE_NODE, node_id):
                error = self._probe_node(node_id, demand, view, now_ns)
                if error is not None:
                    self.quarantine.add_failure((api.TABLE_NODE, node_id), error)
                    return True
        for node_id in node_ids:
            self._services_by_node.setdefault(node_id, {})[service_id] = None
        return False

    def _probe_node(
        self, node_id: str, demand: Demand, view: View, now_ns: int
    ) -> Exception | None:
        """Process this node on its own, and return the exception that is raised, if any."""
        node, info = view.node(node_id), self.scheduler.nodes.get(node_id)
        try:
            node_rules.is_lost(node, now_ns)
            node_rules.keeps_tasks(node, NO_DEMAND)
            node_rules.is_rolling_drain(node)
            for constraint in demand.constraints:
                value_of(constraint.key, node or api.Node())
            if info is not None:
                _probe_placement(info, now_ns)
        except Exception as error:
            return error
        return None


def _probe_placement(info: NodeInfo, now_ns: int) -> None:
    """Exercise the scheduler's code on a node by adding and removing a dummy task."""
    if is_eligible(info, NO_DEMAND) and has_room(info, "", NO_DEMAND):
        first_rejection(info, "", NO_DEMAND)
    info.is_failing(("", 0), now_ns)
    info.add_claim("", Claim("", NO_DEMAND, active=False))
    info.hold_generic("", ())
    info.drop_claim("")
    _ = info.is_overcommitted


def _nodes_in_traceback(error: Exception) -> Iterator[str]:
    """Yield the ids of nodes found in the traceback's local variables, innermost first."""
    traceback, found = error.__traceback__, dict[str, None]()
    while traceback is not None:
        for value in traceback.tb_frame.f_locals.values():
            if isinstance(value, api.Node):
                found[value.id] = None
            elif isinstance(value, NodeInfo):
                found[value.node.id] = None
        traceback = traceback.tb_next
    yield from reversed(found)
