"""Let the parts of a stack's backup show one instant (docs/design/backups.md).

Each part's step waits at a barrier, and the leader opens the barriers stage by stage. No part
resumes before the leader has seen all of them paused. So all were paused when the leader made that
decision, if each was still paused when it learned of it. Its agent checks that.

No fault here leaves a task paused, because each node enforces `max-pause` by itself. A part that
misses the instant still makes its own backup, and the set is then incomplete.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import Draft, View
from swarm.manager.core.store.kinds import by_repository
from swarm.manager.core.transfers.concurrency_limits import PER_NODE_MAX
from swarm.manager.core.transfers.steps import find_awaited
from swarm.model.limits import SNAPSHOT_COMMAND_S_MAX
from swarm.model.messages import copy_with
from swarm.model.units import NS_PER_MINUTE, NS_PER_SECOND

# A part that hangs must not end the backups of the others. This time allows for a dump and a copy.
FIRST_PASS_TIMEOUT_NS = 2 * SNAPSHOT_COMMAND_S_MAX * NS_PER_SECOND
# The other nodes have usually resumed their tasks by then.
PAUSE_TIMEOUT_NS = NS_PER_MINUTE
_PAUSE_ID_LENGTH_MAX = 64


def advance_barriers(ctx: PassContext, parts: Sequence[api.Transfer]) -> int | None:
    """Open the next barriers of a set's unfinished parts. Return when the leader stops waiting."""
    draft = ctx.draft
    if not any(
        part.HasField("barrier") and part.phase == api.TRANSFER_PHASE_COPYING for part in parts
    ):
        return None
    stage = min(part.barrier.stage for part in parts)
    if stage >= api.BACKUP_STAGE_RESUME:
        _grant_uploads(draft, parts)
        return None
    waiting = [part for part in parts if part.barrier.stage == stage]
    is_first = stage == api.BACKUP_STAGE_FIRST_PASS
    # After the first pass, a part without a report has lost its agent, and can't be in time.
    awaited = api.BACKUP_STAGE_FIRST_PASS if is_first else api.BACKUP_STAGE_PAUSE
    if any(find_awaited(draft, part).stage == awaited for part in waiting):
        since_ns = max(part.meta.updated_at_ns for part in waiting)
        timeout_ns = FIRST_PASS_TIMEOUT_NS if is_first else PAUSE_TIMEOUT_NS
        # A time in the future comes from a leader whose clock was wrong.
        if abs(ctx.now_ns - since_ns) < timeout_ns:
            return since_ns + timeout_ns
    for part in waiting:
        draft.replace(_with_barrier(part, _next_barrier(draft, part)))
    return None


def _next_barrier(view: View, part: api.Transfer) -> api.BackupBarrier:
    awaited = find_awaited(view, part)
    if part.barrier.stage == api.BACKUP_STAGE_PAUSE:
        pause_id = awaited.pause_id[:_PAUSE_ID_LENGTH_MAX]
        return api.BackupBarrier(stage=api.BACKUP_STAGE_RESUME, pause_id=pause_id)
    # A part that is late pauses by itself, so that the others needn't stay paused for it.
    is_ready = awaited.stage == api.BACKUP_STAGE_PAUSE
    return api.BackupBarrier(stage=api.BACKUP_STAGE_PAUSE if is_ready else api.BACKUP_STAGE_RESUME)


def _grant_uploads(draft: Draft, parts: Sequence[api.Transfer]) -> None:
    """Let parts upload in turns. Expiring old backups needs the whole repository."""
    uploading = [part for part in parts if part.barrier.stage == api.BACKUP_STAGE_UPLOAD]
    for part in parts:
        is_next = part.barrier.stage < find_awaited(draft, part).stage == api.BACKUP_STAGE_UPLOAD
        if (
            is_next
            and sum(other.node_id == part.node_id for other in uploading) < PER_NODE_MAX
            and all(by_repository(other) != by_repository(part) for other in uploading)
        ):
            draft.replace(
                _with_barrier(part, copy_with(part.barrier, stage=api.BACKUP_STAGE_UPLOAD))
            )
            uploading.append(part)


def _with_barrier(part: api.Transfer, barrier: api.BackupBarrier) -> api.Transfer:
    changed = copy_with(part)
    changed.barrier.CopyFrom(barrier)
    return changed
