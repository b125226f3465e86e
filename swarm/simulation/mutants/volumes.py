"""Planted bugs that lose data, or keep tasks from their data."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from swarm import api
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.orchestrator import volume_recorder
from swarm.manager.core.scheduler import volume_affinity
from swarm.manager.core.store import Draft
from swarm.manager.core.validate import volumes
from swarm.manager.core.volumes import records, writers
from swarm.model import volume_names
from swarm.model.messages import copy_with
from swarm.model.tasks import is_desired_running
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core import outside_writers
from swarm.worker.core.task import TaskStateMachine


@mutant(volumes._is_active)
def volume_freed_early(real: Real, task: api.Task) -> bool:
    """Plant a bug that lets a user remove a volume while its last task is still stopping."""
    return is_desired_running(task)


@mutant(records.holds_data)
def global_volume_counts(real: Real, record: api.VolumeRecord) -> bool:
    """Plant a bug that takes the empty volumes of a global service for the database's."""
    return True


@mutant(volume_affinity._Search._are_used, part_of="global-volume-counts")
def _any_volume_will_do(real: Real, *_: object) -> bool:
    return True


@mutant(volume_recorder._record_status)
def ended_writer_forgotten(real: Real, draft: Draft, task: api.Task) -> None:
    """Plant a bug that takes every ended task for one that never started."""
    ended = copy_with(task)
    ended.status.never_started = task.status.state > api.TASK_STATE_RUNNING
    real(draft, ended)


# This planted bug prunes the volumes whose names come from a template.
stub("templated-volume-pruned", volume_names._has_parts, returns=False)

# This planted bug schedules tasks as if they had no volumes.
stub("volumes-ignored", volume_affinity.affinity_of, returns=None)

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
