"""Services that are gone once they have run (`run --rm`): whoever asked for them need not be there.

Decided from what is stored and by the leader's clock, so that any leader comes to the same end.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.update_status import is_paused
from swarm.manager.core.orchestrator.work import PassContext
from swarm.manager.core.store import SlotKey, is_desired_running, is_terminal, precondition


def slot_of(service_id: str) -> SlotKey:
    """The only one that such a service has (validate/service_spec.py)."""
    return SlotKey(service_id, 1, "")


def remove_if_expired(work: PassContext, service: api.Service, spec: api.ServiceSpec) -> None:
    """Remove the service if it is due, or look again when it will be."""
    key = slot_of(service.id)
    tasks = slots.tasks_of(work, key)
    if tasks != slots.stored_tasks_of(work, key):
        return  # looked at again once that is stored
    over_ns = _finished_at_ns(work, service, spec, tasks)
    if over_ns is None:
        return
    due_ns = over_ns + spec.remove_after_ns
    # Over since a moment that is still to come: the last leader's clock was ahead of this one's,
    # and nobody knows how long is left.
    if over_ns <= work.now_ns < due_ns:
        work.work_queue.wake_at(key, due_ns)
        return
    with work.draft.group(("expire", service.id), [precondition(service)]):
        work.changes += 1
        work.draft.delete(api.TABLE_SERVICE, service.id)


def is_being_removed(work: PassContext, service_id: str) -> bool:
    """Does this draft remove it? Its tasks are left until that is stored: without them, a service
    that stays after all would run again."""
    return work.draft.base.service(service_id) is not None


def _finished_at_ns(
    work: PassContext, service: api.Service, spec: api.ServiceSpec, tasks: Sequence[api.Task]
) -> int | None:
    """When it was stored that nothing of the service runs or will; None: something does."""
    if not slots.may_start(work, tasks):
        return None
    if not spec.replicated.replicas:
        return None if any(is_desired_running(task) for task in tasks) else 0
    standing = slots.current_task(work, tasks)
    is_over = (
        standing is not None
        and not is_desired_running(standing)
        and is_terminal(standing)
        # A task of the newest spec that failed may be forgotten; a paused update makes no other.
        and (standing.revision == service.task_revision or is_paused(service))
    )
    return standing.meta.updated_at_ns if standing is not None and is_over else None
