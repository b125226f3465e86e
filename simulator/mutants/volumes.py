"""Planted bugs that lose data, or keep tasks from their data."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.orchestrator import volume_recorder
from swarm.manager.core.scheduler import volume_affinity
from swarm.manager.core.volumes import records, writers
from swarm.worker.core import outside_writers
from swarm.worker.core.task import TaskStateMachine


@mutant(records.holds_data)
def global_volume_counts(real: Real, record: api.VolumeRecord) -> bool:
    """Plant a bug that takes the empty volumes of a global service for the database's."""
    return True


@mutant(volume_affinity._Search._are_used, part_of="global-volume-counts")
def _any_volume_will_do(real: Real, *_: object) -> bool:
    return True


# This planted bug doesn't record the volumes that only a task's agent knows.
stub("anonymous-volume-unrecorded", volume_recorder._record_unnamed, returns=None)

# This planted bug loses a volume when its service comes back under another name.
stub("renamed-service-starts-empty", volume_affinity._Search._locate_foreign, returns=None)

# With this planted bug, neither the managers nor the agent wait for a stopping writer.
stub("stopping-writer-ignored", writers._must_end_first, returns=False)
stub("stopping-writer-ignored", TaskStateMachine.is_stopping, returns=False)

# This planted bug starts a task although a container outside the cluster writes to its volume.
stub("outside-writer-ignored", outside_writers.why_waiting, returns="")

# With this planted bug, a node isn't told that its volume was abandoned.
stub("abandoned-volume-unmarked", Sessions._resend_marks, returns=None)
