"""The `oom_score_adj` that every runtime gives to a task."""

from swarm.host.priority import choose_oom_score
from swarm.worker.runtime.driver import TaskRun


def oom_score_of(run: TaskRun) -> int:
    return choose_oom_score(run.container.oom_score_adj, run.resources.reservations.memory_bytes)
