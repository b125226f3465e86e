"""Decides whom the kernel kills first when the machine runs out of memory (docs/design/nodes.md).

The kernel adds a process's `oom_score_adj` to the thousandths of all memory and swap that it uses,
and kills the process with the highest sum.
"""

DAEMON_OOM_SCORE = -500  # Docker's daemon has the same value.
# This leaves room for a reservation of 90 %. Anyone may raise a score, but only root may lower it.
_TASK_OOM_SCORE = 900
# Builds, backups and copies can be repeated, so they get the highest score.
HELPER_OOM_SCORE = 1000


def compute_oom_score(requested: int, reserved_bytes: int, total_bytes: int, inherited: int) -> int:
    """Return a task's `oom_score_adj`, so that only its use beyond its reservation counts.

    `requested` is the spec's value. Only admins may request a negative one. `inherited` is
    swarmd's own score. Source: the kubelet's rule for burstable pods.
    """
    if requested < 0:
        return requested
    score = _TASK_OOM_SCORE - 1000 * reserved_bytes // total_bytes + requested
    return min(max(score, inherited, 0), HELPER_OOM_SCORE)
