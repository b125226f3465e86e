"""Raises the daemon's priority, so that tasks can't delay its heartbeats or get it killed."""

import ctypes
import logging
import os
import re
from pathlib import Path

from swarm.model.containers.oom_scores import DAEMON_OOM_SCORE, compute_oom_score

log = logging.getLogger(__name__)

_NICE = -10
_MCL_CURRENT, _MCL_ONFAULT = 1, 4
_OOM_SCORE = Path("/proc/self/oom_score_adj")
_SESSION = Path("/proc/self/autogroup")


def prefer_this_session() -> None:
    """Raise the priority of this process's session, if the process is the session leader.

    Linux divides CPU time between sessions or cgroups first, and a thread's nice value counts only
    within its session (see autogroup in sched(7)). Tasks run in their own sessions.
    """
    if os.getsid(0) != os.getpid():
        return
    try:
        _SESSION.write_text(str(_NICE))
    except OSError:
        log.info("Can't raise the CPU priority, so busy tasks may delay heartbeats.")


def avoid_oom_killer() -> None:
    """Make the kernel kill tasks before this process and its children if memory runs out."""
    try:
        _OOM_SCORE.write_text(str(min(DAEMON_OOM_SCORE, int(_OOM_SCORE.read_text()))))
    except OSError:
        log.debug("Can't lower the OOM score, so swarmd may be killed if tasks use up the memory.")


def keep_code_in_memory() -> None:
    """Lock the used pages of all libraries that are loaded by now. Children inherit no lock.

    Before the kernel kills a leaking task, it drops all programs' code and reads it again and
    again. That can take minutes, and the node would miss its heartbeats.
    """
    if ctypes.CDLL(None).mlockall(_MCL_CURRENT | _MCL_ONFAULT) != 0:
        log.debug("Can't lock memory, so tasks that use up the memory may delay heartbeats.")


def choose_oom_score(requested: int = 0, reserved_bytes: int = 0) -> int:
    """Return the `oom_score_adj` of a task on this machine."""
    totals_kib = re.findall(r"(?:Mem|Swap)Total: +(\d+)", Path("/proc/meminfo").read_text())
    total_bytes = sum(map(int, totals_kib)) << 10
    return compute_oom_score(requested, reserved_bytes, total_bytes, int(_OOM_SCORE.read_text()))


def prefer_this_process() -> None:
    """Raise the calling thread's priority if permitted. Its children get normal priority."""
    try:
        policy = os.SCHED_OTHER | os.SCHED_RESET_ON_FORK
        os.sched_setscheduler(0, policy, os.sched_param(0))
        os.setpriority(os.PRIO_PROCESS, 0, _NICE)
    except (OSError, AttributeError):
        log.info("Can't raise the CPU priority, so busy tasks may delay heartbeats.")
