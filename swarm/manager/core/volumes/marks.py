"""Let nodes remember which of their volumes count, for managers that return to an older state.

Each node stores marks, which summarize its volume records. After a recovery, the leader reads each
node's marks once. Workers aren't trusted, so a mark can only make a user choose
(docs/design/data.md).
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store import Draft, View
from swarm.manager.core.store.kinds import by_awaited_marks, by_disputing_node, by_node
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of, describe_data
from swarm.model.limits import VOLUME_DISPUTES_MAX, VOLUME_MARKS_MAX
from swarm.model.messages import copy_with
from swarm.model.units import join_names


def position_of(view: View) -> api.StorePosition:
    return api.StorePosition(incarnation=view.incarnation, store_version=view.store_version)


def marks_by_node(record: object) -> dict[str, api.VolumeMark]:
    """Return the marks for a record. They repeat an open dispute, in case of another recovery."""
    if not isinstance(record, api.VolumeRecord) or not records.holds_data(record):
        return {}
    mark = api.VolumeMark(name=record.name, slots=sorted(_slots_of(record)))
    own = copy_with(mark, abandoned=record.abandoned or record.node_id in record.disputed_by)
    own.has_lineage = bool(record.lineage)
    return dict.fromkeys(record.disputed_by if is_disputed(record) else (), mark) | {
        record.node_id: own
    }


def marks_of_node(view: View, node_id: str) -> api.VolumeMarks | None:
    """Return the marks that a node must store, or None until the leader has read its old ones."""
    node = view.node(node_id)
    if node is None or node.HasField("recovered_from"):
        return None
    marks = [
        mark
        for index in (by_node, by_disputing_node)
        for record in view.find(api.VolumeRecord, index, node_id)
        if (mark := marks_by_node(record).get(node_id)) is not None
    ]
    marks.sort(key=lambda mark: (not mark.abandoned, mark.name))
    return api.VolumeMarks(position=position_of(view), marks=marks[:VOLUME_MARKS_MAX])


def find_awaited(view: View) -> api.Node | None:
    """Return a node that may still dispute a record, and isn't known to be down."""
    return next(iter(view.find(api.Node, by_awaited_marks, True)), None)


def record_disputes(draft: Draft, node: api.Node, reported: api.VolumeMarks) -> None:
    """Dispute the records that a node's marks contradict, if the marks are newer."""
    theirs, ours = reported.position, node.recovered_from
    if (theirs.incarnation, theirs.store_version) <= (ours.incarnation, ours.store_version):
        return
    for mark in {mark.name: mark for mark in reported.marks}.values():
        for record in _find_contradicted(draft, node.id, mark):
            if node.id not in record.disputed_by and len(record.disputed_by) < VOLUME_DISPUTES_MAX:
                disputed = copy_with(record)
                disputed.disputed_by.append(node.id)
                draft.replace(disputed)


def _find_contradicted(
    view: View, node_id: str, mark: api.VolumeMark
) -> Iterator[api.VolumeRecord]:
    own = records.get_record(view, mark.name, node_id)
    if own is not None and _counts(own):
        if mark.abandoned or (mark.has_lineage and not own.lineage):
            yield own
    elif not mark.abandoned:
        for other in list(filter(_counts, records.records_named(view, mark.name))):
            # Different replicas may each have their own copy.
            slots = _slots_of(other)
            if not (slots and mark.slots and slots.isdisjoint(mark.slots)):
                yield other


def _counts(record: api.VolumeRecord) -> bool:
    return records.holds_data(record) and not record.abandoned


def _slots_of(record: api.VolumeRecord) -> set[int]:
    return {writer.slot for writer in record.writers if writer.slot}


def is_disputed(record: api.VolumeRecord) -> bool:
    return bool(record.disputed_by) and not record.abandoned


def describe_dispute(view: View, record: api.VolumeRecord) -> str:
    """Say why the data may be outdated, and how to decide. The text starts in lower case."""
    name = record.name
    others = [records.node_name(view, name, i) for i in record.disputed_by if i != record.node_id]
    news = "it was abandoned later, or copied into a volume that the service should now mount"
    if others:
        news = f"{join_names(others)} reports a newer copy"
    return (
        f"{describe_data(view, name)} is on {records.node_name(view, name, record.node_id)} "
        f"in the cluster's restored state, but {news}. Say which node has the right data with "
        f"`swarmctl volume choose --node NODE {alias_of(view, name)}`."
    )
