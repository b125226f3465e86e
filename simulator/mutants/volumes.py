"""Planted bugs that lose data, or keep tasks from their data."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterator

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.controlapi.data import writers as data_writers
from swarm.manager.core.datasets import mounts, reports, writers
from swarm.manager.core.store import View
from swarm.worker.core.data import outside_writers
from swarm.worker.core.tasks.task import TaskStateMachine


@mutant(mounts._find_holders)
def renamed_service_starts_empty(
    real: Real, view: View, location: mounts.Location, need: mounts.Need
) -> list[api.Dataset]:
    """Plant a bug that loses a volume when its service comes back under another name."""
    found = real(view, location, need)
    return [row for row in found if mounts._list_writers(location.user, need.name, row)]


@mutant(reports.list_obsolete)
def deleted_before_copy_has_run(real: Real, view: View, node_id: str) -> Iterator[str]:
    """Plant a bug that deletes a generation as soon as it has moved."""
    return (key for row in view.rows(api.Dataset) for key in row.generation.copied_ids)


# This planted bug gives each service of a stack its own dataset.
stub("stack-is-scattered", mounts.find_homes, returns=[])

# With this planted bug, neither the managers nor the agent wait for a stopping writer.
stub("stopping-writer-ignored", writers._must_end_first, returns=False)
stub("stopping-writer-ignored", TaskStateMachine.is_stopping, returns=False)

# This planted bug accepts one replica per node for the writers of one volume.
stub("split-volume-accepted", data_writers._list_parted, returns=())

# This planted bug starts a task although a container outside the cluster writes to its volume.
stub("outside-writer-ignored", outside_writers.why_waiting, returns="")
