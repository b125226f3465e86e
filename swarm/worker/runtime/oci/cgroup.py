"""Resource usage and out-of-memory counters from a container's cgroup (v1, hybrid or v2)."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from swarm.worker.runtime.port import Stats

ROOT = Path("/sys/fs/cgroup")


def group_path(netns_name: str) -> str:
    """Return a task's cgroup path, which is named after its unique network namespace.

    The cgroup is at the top level, so removing it leaves no empty parent behind.
    """
    return f"/swarm-{netns_name}"


def oom_files(group: str) -> list[str]:
    """Return the cgroup v1 and v2 files that may contain the `oom_kill` counter."""
    return [f"{ROOT}/memory{group}/memory.oom_control", f"{ROOT}{group}/memory.events"]


def is_unified() -> bool:
    """Return True if this machine uses only cgroup v2."""
    return (ROOT / "cgroup.controllers").exists()


def can_limit_swap() -> bool:
    """Return True if cgroups can limit swap on this machine.

    This checks our own cgroup, because the cgroup v2 root has no swap limit setting.
    """
    groups = Path("/proc/self/cgroup").read_text().splitlines()
    own = next((line.removeprefix("0::") for line in groups if line.startswith("0::")), "")
    places = (f"{ROOT}/memory/memory.memsw.limit_in_bytes", f"{ROOT}{own}/memory.swap.max")
    return any(Path(place).exists() for place in places)


def remove_group(group: str) -> None:
    """Remove a deleted container's cgroups if they still exist.

    runc leaves them behind if it is killed while creating the container.
    """
    for folder in (Path(f"{ROOT}{group}"), *ROOT.glob(f"*{group}")):
        with suppress(OSError):
            folder.rmdir()


def read_stats(group: str) -> Stats:
    if is_unified():
        own = Path(f"{ROOT}{group}")
        usage = _read_fields(own / "cpu.stat").get("usage_usec", 0) * 1000
        return Stats(
            usage,
            _without_cache(own / "memory.current", "inactive_file"),
            _read_number(own / "memory.max"),
            _read_number(own / "pids.current"),
        )
    memory = Path(f"{ROOT}/memory{group}")
    limit = _read_number(memory / "memory.limit_in_bytes")
    return Stats(
        _read_number(Path(f"{ROOT}/cpuacct{group}/cpuacct.usage")),
        _without_cache(memory / "memory.usage_in_bytes", "total_inactive_file"),
        limit if limit < 2**62 else 0,  # cgroup v1 reports "no limit" as a huge number.
        _read_number(Path(f"{ROOT}/pids{group}/pids.current")),
    )


def _without_cache(usage: Path, inactive: str) -> int:
    """Return the memory usage without the reclaimable page cache, as `docker stats` does."""
    cached = _read_fields(usage.parent / "memory.stat").get(inactive, 0)
    return max(_read_number(usage) - cached, 0)


def _read_number(path: Path) -> int:
    with suppress(OSError, ValueError):  # The value "max" means that there is no limit.
        return int(path.read_text())
    return 0


def _read_fields(path: Path) -> dict[str, int]:
    with suppress(OSError, ValueError):
        return {key: int(value) for key, value in map(str.split, path.read_text().splitlines())}
    return {}
