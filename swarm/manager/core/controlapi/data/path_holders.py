"""Record which nodes have the paths that a new spec mounts, before its first task is placed.

Without this, a node would create an empty folder for a path whose files are on another node. The
scheduler and the agents use the result (swarm/manager/core/datasets/bind_sources.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.bind_sources import list_paths
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import View
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.text import name_all
from swarm.model.volumes import is_scratch_path

# A service's row stays small, and so many nodes are enough to spread its tasks over.
_HOLDERS_MAX = 100


@dataclass(frozen=True, slots=True)
class Question:
    """Asks which of these nodes have files at these paths."""

    paths: list[str]
    node_ids: list[str]


def list_questions(view: View, transaction: api.Transaction) -> dict[str, Question]:
    """Map the id of each changed service whose tasks could miss a path to what must be asked."""
    questions: dict[str, Question] = {}
    for row in new_revisions(transaction):
        if paths := [*_list_expected(view, row.spec)]:
            nodes = filter(demand_of(row.spec).meets_constraints, view.nodes())
            if len(node_ids := sorted(node.id for node in nodes)) > 1:
                questions[row.service_id] = Question(paths, node_ids)
    return questions


def _list_expected(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield the paths at which every task must find the same files."""
    written, has_siblings = rows.written_folders(spec), is_per_node(spec) or most_replicas(spec) > 1
    for path in list_paths(spec):
        # Replicas write to their own nodes' folders, and a known folder already ties its writer.
        is_own = has_siblings or is_scratch_path(path) or rows.with_volume(view, path)
        if not (path in written and is_own):
            yield path


def record_holders(
    view: View,
    transaction: api.Transaction,
    questions: Mapping[str, Question],
    paths_by_node: Mapping[str, Collection[str]],
) -> None:
    """Add the nodes' answers to the transaction's services. A silent node has no entry.

    Raise InvalidRequest if only a silent node could have a new read-only path.
    """
    spec_by_id = {row.service_id: row.spec for row in new_revisions(transaction)}
    for change in transaction.changes:
        service = change.create.service if change.HasField("create") else change.replace.service
        if (spec := spec_by_id.get(service.id)) is None:
            continue
        question = questions.get(service.id, Question([], []))
        asked = [key for key in question.node_ids if key in paths_by_node]
        complete = asked
        for path in question.paths:
            if holders := [key for key in asked if path in paths_by_node[key]]:
                service.node_id_by_path[path] = holders[0]
                complete = [key for key in complete if path in paths_by_node[key]]
            elif silent := [key for key in question.node_ids if key not in paths_by_node]:
                _check_not_hidden(view, service.id, spec, path, silent)
        service.path_holder_ids[:] = [] if complete == asked else complete[:_HOLDERS_MAX]


def _check_not_hidden(
    view: View, service_id: str, spec: api.ServiceSpec, path: str, silent: list[str]
) -> None:
    if path not in (*rows.written_folders(spec), *list_paths(view.current_spec(service_id))):
        raise FailedPrecondition(
            f"Service {spec.annotations.name} mounts {path}, which may be on "
            f"{name_all('node', [view.node_name(key) for key in silent])}. No node that answers "
            "has files there, so try again when all nodes are up. To start with an empty folder, "
            f"list the path in the label {SHARED_VOLUMES.label}."
        )
