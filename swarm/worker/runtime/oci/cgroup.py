"""Names and removes the cgroups of containers (v1, hybrid or v2)."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from swarm.worker.runtime.measured import CGROUPS


def group_path(netns_name: str) -> str:
    """Return a task's cgroup path, which is named after its unique network namespace.

    The cgroup is at the top level, so removing it leaves no empty parent behind.
    """
    return f"/swarm-{netns_name}"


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


def remove_group(group: str) -> None:
    """Remove a deleted container's cgroups if they still exist.

    runc leaves them behind if it is killed while creating the container.
    """
    for folder in (Path(f"{CGROUPS}{group}"), *CGROUPS.glob(f"*{group}")):
        with suppress(OSError):
            folder.rmdir()
