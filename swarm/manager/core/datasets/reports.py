"""Learn from the nodes' disks what the managers have forgotten, or never knew.

Workers aren't trusted, so only a node's first report in each incarnation of the cluster counts.
See docs/design/data.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import (
    descends_from,
    find_reported,
    head_of,
    is_confirmed,
    transfers_of,
)
from swarm.manager.core.store import Draft, View, is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.model.limits import ANCESTORS_MAX, FORKS_MAX
from swarm.model.messages import copy_with
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import has_ended
from swarm.model.volumes import (
    VOLUME_NAME,
    is_folder,
    is_member_name,
    is_scratch_path,
    list_created,
)

_ID = re.compile(r"[0-9a-z]{1,64}")


def has_first_report(view: View, node: api.Node) -> bool:
    """Return True if the node's description has a report that the leader must read."""
    is_read = (
        node.HasField("reported_incarnation") and node.reported_incarnation == view.incarnation
    )
    description = node.description
    is_current = description.HasField("data") and description.data.incarnation == view.incarnation
    return is_current and not is_read


def list_reported(node: api.Node) -> Iterator[api.Dataset]:
    """Yield the generations that the node reports, except those with invalid names."""
    return filter(_is_valid, node.description.data.generations)


def _is_valid(row: api.Dataset) -> bool:
    names = [volume.name for volume in row.volumes]
    plain = [row.owner.name, *filter(None, [row.owner.service, row.cloned_from])]
    return (
        all(map(_ID.fullmatch, (row.id, row.generation.id)))
        and row.generation.origin.isprintable()
        and all(map(VOLUME_NAME.fullmatch, plain))
        and all(map(is_member_name, names))
        and 0 < len(names) == len({*names})
    )


def find_counterpart(view: View, reported: api.Dataset, node_id: str) -> api.Dataset | None:
    """Return the dataset that a generation belongs to, or else one that has taken its place."""
    if (same := view.get(api.Dataset, reported.id)) is not None:
        return same
    for volume in reported.volumes:
        rival = rows.find_rival(view, reported, volume.name, node_id)
        if rival is not None and (rival.owner == reported.owner or not is_folder(volume.name)):
            return rival
    return None


def ingest_report(draft: Draft, node: api.Node) -> None:
    """Let the node's generations replace older ones, and record those that have forked."""
    for theirs in list_reported(node):
        _ingest_generation(draft, theirs, node)
    for theirs in node.description.data.copied_datasets:
        if _is_valid(theirs) and _may_be_forgotten(draft, theirs):
            _ingest_copied(draft, theirs, node.id)


def _ingest_generation(draft: Draft, theirs: api.Dataset, node: api.Node) -> None:
    ours, generation = find_counterpart(draft, theirs, node.id), theirs.generation
    if ours is None:
        if not (generation.is_retired or generation.is_from_test):
            draft.create(_adopt(api.Dataset(id=theirs.id), theirs, node))
    elif generation.id == ours.generation.id:
        if ours.node_id == node.id or _was_gone_before(draft.node(ours.node_id), node):
            newest = theirs if _was_rewritten(draft, ours) else max(theirs, ours, key=_age_order)
            adopted = _adopt(ours, newest, node)
            adopted.generation.is_retired = generation.is_retired
            draft.replace(adopted)
    elif generation.is_from_test:
        return
    elif descends_from(generation, ours.generation) and not _is_from_copy(draft, ours, theirs):
        draft.replace(_without_settled_forks(draft, _adopt(ours, theirs, node)))
    elif _has_forked(draft, ours, theirs) and len(ours.forks) < FORKS_MAX:
        forked, place = copy_with(ours), api.GenerationPlace(id=generation.id, node_id=node.id)
        forked.forks.extend([] if place in ours.forks else [place])
        draft.replace(forked)


def _may_be_forgotten(view: View, copied: api.Dataset) -> bool:
    """Return True if a standby's row is from before a recovery, and can have a copy."""
    return (
        copied.generation.incarnation < view.incarnation
        and bool(_ID.fullmatch(copied.node_id) and list_created(copied))
        and copied.hostname.isprintable()
        and all(is_scratch_path(volume.name) for volume in copied.volumes if volume.device)
    )


def _ingest_copied(draft: Draft, theirs: api.Dataset, standby_id: str) -> None:
    """Let a standby report for the dataset's node, which may be dead."""
    unknown = api.Node(id=theirs.node_id, description=api.NodeDescription(hostname=theirs.hostname))
    node = draft.node(theirs.node_id) or unknown
    ours = find_counterpart(draft, theirs, node.id)
    has_reported = node.reported_incarnation == draft.incarnation
    if ours is not None and (has_reported or _is_superseded(draft, theirs, ours)):
        return
    _ingest_generation(draft, theirs, node)
    adopted = draft.get(api.Dataset, theirs.id)
    if adopted is not None and adopted.generation.id == theirs.generation.id:
        draft.replace(copy_with(adopted, standby_node_id=standby_id))


def _is_superseded(view: View, copied: api.Dataset, ours: api.Dataset) -> bool:
    """Return True if a standby's row says nothing newer than the managers' row."""
    if copied.generation.id == ours.generation.id:
        is_newer = _age_order(copied) > _age_order(ours) and not _was_rewritten(view, ours)
        return not is_newer or copied.node_id != ours.node_id
    # The volumes may have been deleted and created again while the standby was down.
    recovered_at_ns = view.incarnation * NS_PER_SECOND
    is_older = copied.generation.created_at_ns < ours.generation.created_at_ns < recovered_at_ns
    return is_older and copied.id != ours.id


def _was_rewritten(view: View, ours: api.Dataset) -> bool:
    """Return True if an unconfirmed row has a version that can't be compared with a node's."""
    updated_at_s = ours.meta.updated_at_ns // NS_PER_SECOND
    return ours.generation.incarnation < view.incarnation <= updated_at_s


def _is_from_copy(view: View, ours: api.Dataset, theirs: api.Dataset) -> bool:
    """Return True if a copy of the cluster has made the generation, while our tasks kept ours.

    An incarnation is the second at which its recovery began. A wrong clock only causes a fork.
    """
    incarnation = theirs.generation.incarnation
    backed_up_at_s = ours.backup.last.taken_at_ns // NS_PER_SECOND
    began_before_backup = ours.generation.incarnation < incarnation < backed_up_at_s
    return began_before_backup or incarnation > view.incarnation


def _without_settled_forks(view: View, dataset: api.Dataset) -> api.Dataset:
    """Drop the forks that a user had ended after the restored state was saved."""
    for fork in list(dataset.forks):
        other = find_reported(view, fork.node_id, fork.id)
        if other is not None and descends_from(dataset.generation, other.generation):
            dataset.forks.remove(fork)
    return dataset


def _age_order(dataset: api.Dataset) -> tuple[int, int]:
    return dataset.generation.incarnation, dataset.meta.version


def _has_forked(view: View, ours: api.Dataset, theirs: api.Dataset) -> bool:
    generation = theirs.generation
    # Only a recovery forgets a dataset. A machine may also bring the data of another cluster.
    is_related = ours.id == theirs.id or generation.incarnation < view.incarnation
    return is_related and not (generation.is_retired or descends_from(ours.generation, generation))


def _adopt(ours: api.Dataset, theirs: api.Dataset, node: api.Node) -> api.Dataset:
    adopted = copy_with(ours, node_id=node.id, hostname=hostname_of(node))
    adopted.owner.CopyFrom(theirs.owner)
    adopted.cloned_from = ours.cloned_from or theirs.cloned_from
    adopted.generation.CopyFrom(theirs.generation)
    if (theirs.generation.id, node.id) != (ours.generation.id, ours.node_id):
        adopted.standby_node_id = adopted.lease_id = ""
    # A retired generation reports only the volumes that its successor hasn't taken over.
    rows.drop_volumes(adopted, () if theirs.generation.is_retired else _names_of(adopted))
    for volume in theirs.volumes:
        rows.put_volume(adopted, volume.name).CopyFrom(volume)
    return adopted


def _names_of(dataset: api.Dataset) -> list[str]:
    return [volume.name for volume in dataset.volumes]


def _was_gone_before(former: api.Node | None, node: api.Node) -> bool:
    """Return True if the former node was down when `node` joined.

    Otherwise `node` is a clone of a running machine, and its copy of the data is stale.
    """
    return former is None or (
        is_down(former) and former.status.changed_at_ns <= node.meta.created_at_ns
    )


def confirm_dataset(draft: Draft, dataset: api.Dataset) -> None:
    """Put a generation in force again if its node has it. No node may still be awaited."""
    generation, node = dataset.generation, draft.node(dataset.node_id) or api.Node()
    is_there = node.reported_incarnation == draft.incarnation and (
        not list_created(dataset) or find_reported(draft, node.id, generation.id) is not None
    )
    if (is_there or not dataset.node_id) and not (generation.is_retired or dataset.forks):
        confirmed = copy_with(dataset)
        ancestors = [*generation.ancestors, head_of(generation)]
        confirmed.generation.ancestors[:] = ancestors[-ANCESTORS_MAX:]
        confirmed.generation.incarnation = draft.incarnation
        # The node may have had other standbys and leases since the restored state was saved.
        confirmed.lease_id = ""
        draft.replace(confirmed)


def list_obsolete(view: View, node_id: str) -> Iterator[str]:
    """Yield the ids of the node's generations whose complete copies have run, and are up."""
    for old in list_reported(view.node(node_id) or api.Node()):
        dataset = view.get(api.Dataset, old.id)
        if (
            dataset is not None
            and old.generation.id in dataset.generation.copied_ids
            and descends_from(dataset.generation, old.generation)
            and dataset.generation.has_run
            and is_confirmed(view, dataset)
            and not (dataset.forks or is_down(view.node(dataset.node_id)))
            and all(has_ended(row) or not row.next_id for row in transfers_of(view, dataset.id))
        ):
            yield old.generation.id
