"""Keep the tasks of a down node until their replacements have a node (docs/design/nodes.md).

Such a task is stranded (see `slot.stranded_task`), and its replacement names it in
`Task.stranded_id`. The scheduler stops the stranded task when it assigns the replacement. If the
node returns first, the scheduler leaves the replacement alone, and this module deletes it.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes.eviction import (
    can_keep_running,
)
from swarm.manager.core.orchestrator.work_queue import Intent
from swarm.model.services.tasks import SlotKey, is_desired_running
from swarm.model.time.durations import NS_PER_SECOND

# A node that returns has this long to report which of its tasks have ended. Services' tasks are
# then replaced whatever their restart policy.
REPORT_WAIT_NS = 3 * NS_PER_SECOND


def link_replacement(ctx: PassContext, tasks: Sequence[api.Task]) -> None:
    """Record which stranded task, if any, the replica's unassigned task replaces."""
    new = slots.newest_desired(tasks)
    if len(tasks) > 1 and new is not None and slots.never_assigned(new):
        old = slots.stranded_task(ctx, tasks)
        ctx.set_stranded_id(new, old.id if old is not None else "")


def resolve_stranded(
    ctx: PassContext, key: SlotKey, intent: Intent, tasks: Sequence[api.Task]
) -> bool:
    """Reinstate or stop a task that is no longer stranded.

    Return False if the replica must be left as it is, because its node has only just returned.
    An update or a drain that had created the deleted replacement creates another one.
    """
    new = slots.newest_desired(tasks)
    old = ctx.draft.task(new.stranded_id) if new is not None and new.stranded_id else None
    if new is None or old is None or not is_desired_running(old):
        return True
    node = ctx.node_of(old)
    if node is not None and can_keep_running(ctx, old):
        # A time in the future means that the previous leader's clock was ahead.
        since_ns = node.status.changed_at_ns
        if intent is Intent.CHECK and since_ns <= ctx.now_ns < since_ns + REPORT_WAIT_NS:
            ctx.work_queue.wake_at(key, since_ns + REPORT_WAIT_NS)
            return False
        ctx.delete_task(new)
        slots.reinstate_outgoing(ctx, key)
    elif slots.stranded_task(ctx, tasks) is None:
        slots.stop_task(ctx, old)
    return True
