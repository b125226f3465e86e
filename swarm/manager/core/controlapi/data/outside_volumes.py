"""Refuse volumes that are in no dataset, if their files would be lost or split.

Nothing keeps such a volume's services together, and nothing gives it a lasting name.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from swarm import api
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.scheduler.colocation import has_common_data
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import View
from swarm.model.services.modes import is_per_node
from swarm.model.stacks.stacks import project_of
from swarm.model.text import join_names
from swarm.model.volumes import has_scratch_volumes, is_memory_volume, is_named_volume


def check_transaction(view: View, transaction: api.Transaction) -> None:
    """Raise InvalidRequest for the first new spec that has such a volume."""
    spec_by_id = {row.service_id: row.spec for row in new_revisions(transaction)}
    stacks: dict[str, set[str]] = {}
    for key, spec in spec_by_id.items():
        old = view.current_spec(key)
        _check_names(old, spec)
        if (names := _list_in_memory(spec)) and project_of(spec) and spec.task != old.task:
            stacks.setdefault(project_of(spec), set()).update(names)
    removed = {change.delete.id for change in transaction.changes} if stacks else set[str]()
    for stack, names in stacks.items():
        kept = (row.id for row in view.services_of_stack(stack) if row.id not in removed)
        specs = ({key: view.current_spec(key) for key in kept} | spec_by_id).values()
        # A global service has a task next to every other one.
        own = [spec for spec in specs if project_of(spec) == stack and not is_per_node(spec)]
        for name in sorted(names):
            _check_together(view, name, [spec for spec in own if name in _list_in_memory(spec)])


def _check_names(old: api.ServiceSpec, spec: api.ServiceSpec) -> None:
    for mount in () if has_scratch_volumes(spec) else spec.task.container.mounts:
        is_unnamed = not mount.source and mount.volume_driver not in ("", "local")
        if is_unnamed and mount not in old.task.container.mounts:
            raise FailedPrecondition(
                f"The volume at {mount.target} of {spec.annotations.name} has a driver but no "
                "name, so every restart would delete its data. Give it a name with source=NAME."
            )


def _list_in_memory(spec: api.ServiceSpec) -> list[str]:
    named = filter(is_named_volume, spec.task.container.mounts)
    return [one.source for one in filter(is_memory_volume, named) if "{{" not in one.source]


def _check_together(view: View, volume: str, users: Sequence[api.ServiceSpec]) -> None:
    # Services with data follow their stack's dataset to one node.
    if len(users) < 2 or all(map(has_common_data, users)):
        return
    if len([*islice(_find_nodes(view, users), 2)]) > 1:
        raise FailedPrecondition(
            f"Volume {volume} is in memory, so {join_names([s.annotations.name for s in users])} "
            "wouldn't see the same files on different nodes. Remove its driver_opts, or give these "
            "services the constraint node.hostname==NAME."
        )


def _find_nodes(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[api.Node]:
    demands = [demand_of(spec) for spec in specs]
    return (node for node in view.nodes() if any(one.meets_constraints(node) for one in demands))
