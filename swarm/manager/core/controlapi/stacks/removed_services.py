"""Keep with a stack's data what its next deployment must know about its removed services.

See docs/design/deployments.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.controlapi.stacks.stack_images import list_datasets, remember_images
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import replacement_of
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_container
from swarm.model.stacks.stacks import describe_environment, stack_of

# Each change of a dataset writes its whole row. A service that doesn't fit counts as unknown.
_ENVIRONMENTS_BYTES_MAX = 64 << 10


def remember_services(view: View, removed: Sequence[api.Service]) -> list[api.Change]:
    """Return the change that stores the images and the variables' names of one stack's services."""
    specs = [spec for one in removed if not is_container(spec := view.current_spec(one.id))]
    if not (
        datasets := list_datasets(view, stack_of(specs[0].annotations.labels) if specs else "")
    ):
        return []
    row = copy_with(datasets[0])
    remember_images(view, removed, row)
    names = {spec.annotations.name for spec in specs}
    kept = [one for one in datasets[0].last_environments if one.service_name not in names]
    kept += map(describe_environment, specs)
    size_bytes = sum(one.ByteSize() for one in kept)
    while size_bytes > _ENVIRONMENTS_BYTES_MAX:
        size_bytes -= kept.pop(0).ByteSize()
    row.ClearField("last_environments")
    row.last_environments.extend(kept)
    return [replacement_of(row)] if row != datasets[0] else []


def list_environments(view: View, stack: str) -> list[api.LastEnvironment]:
    """Return the environments of the stack's removed services, unless their data is deleted."""
    datasets = (row for row in list_datasets(view, stack) if row.volumes)
    return [one for row in datasets for one in row.last_environments]
