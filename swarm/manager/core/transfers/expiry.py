"""Delete the anonymous volumes that belong to no service (docs/design/data.md).

This is the only way in which a volume is deleted without a command about data. Its node first
deletes it if it is empty. Otherwise it stays for a week. The record goes once the node confirms.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_discarding_node, by_mounted_volume
from swarm.manager.core.volumes import anonymous, records
from swarm.manager.core.volumes.locks import find_transfers
from swarm.model.messages import copy_with
from swarm.model.transfers import find_result
from swarm.model.units import NS_PER_HOUR

_STEP_PREFIX = "discard."
# A node's description holds the results of its steps, and must stay small.
_STEPS_PER_NODE = 50
# A deletion may fail because a container outside the cluster mounts the volume.
_RETRY_NS = NS_PER_HOUR


def advance_expiry(ctx: PassContext, record_id: str) -> int | None:
    """Write the next change of a record's expiry. Return when to look again."""
    draft = ctx.draft
    old = draft.get(api.VolumeRecord, record_id)
    if old is None or not old.service_id or draft.has_changed(old):
        return None
    record, result = copy_with(old), find_result(draft.node(old.node_id), _step_id(old))
    if record.adopted or anonymous.owner_of(draft.base, record) is not None:
        anonymous.cancel_expiry(record)
    elif not record.HasField("expiry"):
        record.expiry.incarnation = draft.incarnation
        record.expiry.at_ns = ctx.now_ns + (0 if record.is_temporary else anonymous.KEEP_NS)
        _advance_phase(ctx, record, None)
    elif record.expiry.incarnation != draft.incarnation:
        record.expiry.phase, record.expiry.at_ns = api.EXPIRY_PHASE_KEEPING, 0
    elif _is_gone(draft, record, result):
        draft.delete(api.TABLE_VOLUME_RECORD, record.id)
        return None
    else:
        _advance_phase(ctx, record, result)
    if record != old:
        draft.replace(record)
    at_ns = record.expiry.at_ns
    return (at_ns if at_ns > ctx.now_ns else ctx.now_ns + _RETRY_NS) if at_ns else None


def _advance_phase(
    ctx: PassContext, record: api.VolumeRecord, failure: api.StepResult | None
) -> None:
    expiry = record.expiry
    if failure is not None or _is_wanted(ctx.draft, record):
        expiry.phase = api.EXPIRY_PHASE_KEEPING
        if expiry.at_ns <= ctx.now_ns:
            expiry.at_ns = ctx.now_ns + _RETRY_NS
    elif expiry.at_ns <= ctx.now_ns:
        expiry.phase = api.EXPIRY_PHASE_DELETING


def _is_wanted(view: View, record: api.VolumeRecord) -> bool:
    """Return True if a spec names the volume, or a transfer or a service's task uses it."""
    return bool(
        view.find(api.ServiceRevision, by_mounted_volume, record.name)
        or find_transfers(view, [record.name], record.node_id)
        or any(view.service(task.service_id) for task in records.users_of(view, record))
    )


def _is_gone(view: View, record: api.VolumeRecord, result: api.StepResult | None) -> bool:
    if view.node(record.node_id) is None:
        return record.expiry.phase == api.EXPIRY_PHASE_DELETING
    return result is not None and not result.error


def discard_steps(view: View, node_id: str) -> Iterator[api.VolumeStep]:
    """Yield the steps with which a node deletes its expired and its empty volumes."""
    for row in islice(view.find(api.VolumeRecord, by_discarding_node, node_id), _STEPS_PER_NODE):
        if row.expiry.incarnation == view.incarnation:
            discard = api.DiscardStep(only_if_empty=row.expiry.phase != api.EXPIRY_PHASE_DELETING)
            yield api.VolumeStep(id=_step_id(row), volumes=[row.name], discard=discard)


def answered_record_ids(node: api.Node) -> Iterator[str]:
    """Yield the ids of the records for whose steps the node reports a result."""
    for result in node.description.step_results:
        if result.step_id.startswith(_STEP_PREFIX):
            yield records.record_id(result.step_id.rpartition(".")[2], node.id)


def _step_id(record: api.VolumeRecord) -> str:
    return f"{_STEP_PREFIX}{record.expiry.at_ns}.{record.expiry.phase}.{record.name}"
