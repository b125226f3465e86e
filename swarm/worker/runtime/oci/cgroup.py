"""A container's control group, in version 1 (hybrid too) or 2: what it used, and whether it was
killed for want of memory."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from swarm.worker.runtime.port import Stats

ROOT = Path("/sys/fs/cgroup")


def group_path(netns_name: str) -> str:
    """Named as the task's network namespace, which no other task of this machine has.

    At the top, so that nothing is left when the runtime has removed it.
    """
    return f"/swarm-{netns_name}"


def oom_files(group: str) -> list[str]:
    """Where a line `oom_kill n` may stand."""
    return [f"{ROOT}/memory{group}/memory.oom_control", f"{ROOT}{group}/memory.events"]


def is_unified() -> bool:
    """Version 2 alone."""
    return (ROOT / "cgroup.controllers").exists()


def can_limit_swap() -> bool:
    """In version 2 its file is in every group but the first: looked for in our own."""
    groups = Path("/proc/self/cgroup").read_text().splitlines()
    own = next((line.removeprefix("0::") for line in groups if line.startswith("0::")), "")
    places = (f"{ROOT}/memory/memory.memsw.limit_in_bytes", f"{ROOT}{own}/memory.swap.max")
    return any(Path(place).exists() for place in places)


def remove_group(group: str) -> None:
    """Of a container that is no more. An OCI runtime that was killed while it made one knows
    nothing of it, and so leaves its groups; where there are none all is well."""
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
        limit if limit < 2**62 else 0,  # the kernel's word for none is a very large number
        _read_number(Path(f"{ROOT}/pids{group}/pids.current")),
    )


def _without_cache(usage: Path, inactive: str) -> int:
    """As Docker shows it: the kernel gives back what it keeps of files that nobody reads."""
    cached = _read_fields(usage.parent / "memory.stat").get(inactive, 0)
    return max(_read_number(usage) - cached, 0)


def _read_number(path: Path) -> int:
    with suppress(OSError, ValueError):  # "max" is no limit
        return int(path.read_text())
    return 0


def _read_fields(path: Path) -> dict[str, int]:
    with suppress(OSError, ValueError):
        return {key: int(value) for key, value in map(str.split, path.read_text().splitlines())}
    return {}
