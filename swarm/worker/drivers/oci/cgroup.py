"""Names, limits and removes the cgroups of containers (v1, hybrid or v2)."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from swarm.worker.runtime.measured import CGROUPS, is_unified

# One container can use this share of the machine's processes, like a unit of systemd.
_PIDS_SHARE = 0.15


def group_path(name: str) -> str:
    """Return the cgroup path for a container whose name is unique on the machine.

    The cgroup is at the top level, so removing it leaves no empty parent behind.
    """
    return f"/swarm-{name}"


def oom_files(group: str) -> list[str]:
    """Return the cgroup v1 and v2 files that may contain the `oom_kill` counter."""
    return [f"{CGROUPS}/memory{group}/memory.oom_control", f"{CGROUPS}{group}/memory.events"]


def can_limit_swap() -> bool:
    """Return True if cgroups can limit swap on this machine.

    This checks our own cgroup, because the cgroup v2 root has no swap limit setting.
    """
    groups = Path("/proc/self/cgroup").read_text().splitlines()
    own = next((line.removeprefix("0::") for line in groups if line.startswith("0::")), "")
    places = (f"{CGROUPS}/memory/memory.memsw.limit_in_bytes", f"{CGROUPS}{own}/memory.swap.max")
    return any(Path(place).exists() for place in places)


def has_controller(name: str) -> bool:
    """Return True if the machine's cgroups have this controller, such as "memory"."""
    if is_unified():
        return name in (CGROUPS / "cgroup.controllers").read_text().split()
    return (CGROUPS / name).exists()


def default_pids_limit() -> int:
    """Return the process limit of a container that sets none, or 0 if there can be no limit."""
    if not has_controller("pids"):
        return 0
    limits = (
        int(Path("/proc/sys/kernel", name).read_text()) for name in ("pid_max", "threads-max")
    )
    return int(_PIDS_SHARE * min(limits))


def remove_group(group: str) -> bool:
    """Remove a deleted container's cgroups if they still exist, and return True if none is left.

    runc leaves them behind if it is killed while creating the container.
    """
    folders = (Path(f"{CGROUPS}{group}"), *CGROUPS.glob(f"*{group}"))
    for folder in folders:
        for inner, _, _ in os.walk(folder, topdown=False):
            with suppress(OSError):
                Path(inner).rmdir()
    return not any(folder.exists() for folder in folders)
