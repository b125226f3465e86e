"""Keep a volume that follows a project at the version of its newest task.

Each task copies its version into the volume when it is prepared. If an update fails, the old task
may keep running, and must get its own version back. A scheduled job may have the code of an older
release, so it takes the version of the services next to it. See docs/design/deployments.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace

from swarm.model.stacks.project_files import map_copied_images
from swarm.worker.core.effects import CopyFiles
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.runtime.driver import RuntimeRefused, TaskRun


def keep_served_files(
    run: TaskRun, prepared: TaskStateMachine, machines: Iterable[TaskStateMachine]
) -> TaskRun:
    """Keep a scheduled job's run from copying into the volumes that other services use."""
    if not prepared.task.run:
        return run
    others = (one for one in machines if one.uses_files and not one.task.run)
    served = {volume for one in others for volume in _list_followed(one)}
    kept = served.intersection(_list_followed(prepared))
    return replace(run, kept_volumes=frozenset(name for name, _ in kept))


def restore_files(
    changed: TaskStateMachine, machines: Iterable[TaskStateMachine]
) -> Iterator[CopyFiles]:
    """Yield the effects that give a task's volumes the version of their newest task."""
    volumes = _list_followed(changed)
    others = [machine for machine in machines if machine.uses_files] if volumes else []
    for name, generation_id in volumes:
        users = (machine for machine in others if (name, generation_id) in _list_followed(machine))
        newest = max(users, key=_rank_task, default=None)
        if newest is not None:
            with suppress(RuntimeRefused):  # The task can't be prepared either, and will end.
                yield CopyFiles(newest.build_run(), name)


def _rank_task(machine: TaskStateMachine) -> tuple[bool, int, str]:
    return not machine.task.run, machine.task.meta.created_at_ns, machine.id


def _list_followed(machine: TaskStateMachine) -> list[tuple[str, str]]:
    """Return the name and the generation of each volume that gets the task's files."""
    names = map_copied_images(machine.spec.task.container) if machine.spec is not None else ()
    return [(one.name, one.generation_id) for one in machine.task.volumes if one.name in names]
