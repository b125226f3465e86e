"""Reads the resource usage of tasks from the kernel: from cgroups (v1, hybrid or v2) and /proc.

All functions may block. The cgroup files are described in the kernel's
Documentation/admin-guide/cgroup-v2.rst and cgroup-v1/.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from swarm.worker.runtime.driver import Stats, Traffic
from swarm.worker.runtime.processes import ProcessTable

CGROUPS = Path("/sys/fs/cgroup")
# cgroup v1 reports "no limit" as a number above this one.
_NO_LIMIT = 2**62


def is_unified() -> bool:
    """Return True if this machine uses only cgroup v2."""
    return (CGROUPS / "cgroup.controllers").exists()


def find_group(pid: int, container_id: str) -> str:
    """Return the path of the cgroup that is named after the container and holds the process.

    Return "" if there is none. The process may have ended, or its engine may run where swarmd can't
    see it, such as in a virtual machine.
    """
    root = CGROUPS if is_unified() else CGROUPS / "memory"
    for line in _read_lines(Path(f"/proc/{pid}/cgroup")):
        # A container that runs systemd moves its first process into a group below its own.
        before, found, after = line.split(":", 2)[2].partition(container_id)
        group = before + found + after.partition("/")[0]
        if found and Path(f"{root}{group}").is_dir():
            return group
    return ""


def measure_container(pid: int, group: str) -> Stats | None:
    """Return the usage of a container's cgroup and network, or None if process `pid` has ended."""
    stats = read_group(group)
    devices = Path(f"/proc/{pid}/net/dev")
    try:
        if devices.samefile("/proc/self/net/dev"):
            return stats  # The container shares the node's network, so its own traffic is unknown.
        return replace(stats, traffic=_sum_traffic(devices, lambda name: name != "lo"))
    except OSError:
        return None


def measure_processes(pid_by_task: Mapping[str, int]) -> dict[str, Stats]:
    """Return the usage of tasks that have no cgroup, by adding up the processes of each task."""
    table = ProcessTable()
    trees = {task_id: table.find_tree({pid}, {pid}) for task_id, pid in pid_by_task.items()}
    return {task_id: _sum_processes(table, pids) for task_id, pids in trees.items() if pids}


def measure_node_traffic() -> Traffic:
    """Return the traffic of the machine's network cards.

    Bridges, tunnels and the links of containers are left out, because they would count the same
    packets again. If swarmd itself runs in a container, eth0 takes the place of a card.
    """
    return _sum_traffic(
        Path("/proc/self/net/dev"),
        lambda name: name == "eth0" or Path(f"/sys/class/net/{name}/device").exists(),
    )


def read_group(group: str) -> Stats:
    """Return the usage of a cgroup, such as "/docker/ID". Missing controllers give zeros."""
    return _read_v2(Path(f"{CGROUPS}{group}")) if is_unified() else _read_v1(group)


def _read_v2(folder: Path) -> Stats:
    cpu, memory = _read_fields(folder / "cpu.stat"), _read_fields(folder / "memory.stat")
    usage = _read_number(folder / "memory.current")
    disk = Counter[str]()
    for line in _read_lines(folder / "io.stat"):  # Each line is "8:0 rbytes=1 wbytes=2 rios=3 ...".
        for name, _, value in (word.partition("=") for word in line.split()):
            disk[name] += int(value) if value.isdecimal() else 0
    return Stats(
        cpu_total_ns=cpu["usage_usec"] * 1000,
        cpu_throttled_ns=cpu["throttled_usec"] * 1000,
        memory_bytes=max(usage - memory["inactive_file"], 0),
        memory_with_cache_bytes=usage,
        memory_limit_bytes=_read_number(folder / "memory.max"),
        rss_bytes=memory["anon"],
        cache_bytes=memory["file"],
        oom_kills=_read_fields(folder / "memory.events")["oom_kill"],
        pids=_read_number(folder / "pids.current"),
        disk_read_bytes=disk["rbytes"],
        disk_written_bytes=disk["wbytes"],
        disk_reads=disk["rios"],
        disk_writes=disk["wios"],
    )


def _read_v1(group: str) -> Stats:
    def file(name: str) -> Path:
        controller = name.partition(".")[0]
        return Path(f"{CGROUPS}/{controller}{group}/{name}")

    memory = _read_fields(file("memory.stat"))
    usage = _read_number(file("memory.usage_in_bytes"))
    limit = _read_number(file("memory.limit_in_bytes"))
    disk_bytes = _read_fields(file("blkio.throttle.io_service_bytes_recursive"))
    disk_requests = _read_fields(file("blkio.throttle.io_serviced_recursive"))
    return Stats(
        cpu_total_ns=_read_number(file("cpuacct.usage")),
        cpu_throttled_ns=_read_fields(file("cpu.stat"))["throttled_time"],
        memory_bytes=max(usage - memory["total_inactive_file"], 0),
        memory_with_cache_bytes=usage,
        memory_limit_bytes=limit if limit < _NO_LIMIT else 0,
        rss_bytes=memory["total_rss"],
        cache_bytes=memory["total_cache"],
        oom_kills=_read_fields(file("memory.oom_control"))["oom_kill"],
        pids=_read_number(file("pids.current")),
        disk_read_bytes=disk_bytes["Read"],
        disk_written_bytes=disk_bytes["Write"],
        disk_reads=disk_requests["Read"],
        disk_writes=disk_requests["Write"],
    )


def _sum_processes(table: ProcessTable, pids: set[int]) -> Stats:
    memory, disk = Counter[str](), Counter[str]()
    for pid in pids:
        disk.update(_read_fields(Path(f"/proc/{pid}/io")))
        for line in _read_lines(Path(f"/proc/{pid}/statm")):
            _size, resident, of_files, *_ = map(int, line.split())
            memory.update(resident=resident, of_files=of_files)
    page_bytes = os.sysconf("SC_PAGE_SIZE")
    return Stats(
        cpu_total_ns=sum(map(table.cpu_total_ns, pids)),
        memory_bytes=memory["resident"] * page_bytes,
        memory_with_cache_bytes=memory["resident"] * page_bytes,
        rss_bytes=(memory["resident"] - memory["of_files"]) * page_bytes,
        cache_bytes=memory["of_files"] * page_bytes,
        pids=len(pids),
        disk_read_bytes=disk["read_bytes:"],
        disk_written_bytes=disk["write_bytes:"],
    )


def _sum_traffic(devices: Path, is_counted: Callable[[str], bool]) -> Traffic:
    """Add up the chosen interfaces in a net/dev file of /proc. Raise OSError if it is gone."""
    total = Counter[int]()
    for line in devices.read_text(errors="replace").splitlines()[2:]:
        name, _, columns = line.rpartition(":")
        if is_counted(name.strip()):
            total.update(dict(enumerate(map(int, columns.split()))))
    return Traffic(
        received_bytes=total[0], received_drops=total[3], sent_bytes=total[8], sent_drops=total[11]
    )


def _read_number(path: Path) -> int:
    with suppress(OSError, ValueError):  # The value "max" means that there is no limit.
        return int(path.read_bytes())
    return 0


def _read_fields(path: Path) -> Counter[str]:
    """Read lines of the form "[DEVICE] NAME NUMBER", and add up the numbers of each name."""
    fields = Counter[str]()
    for line in _read_lines(path):
        with suppress(ValueError):
            *_, name, number = line.split()
            fields[name] += int(number)
    return fields


def _read_lines(path: Path) -> list[str]:
    """Return a file's lines, or no lines if it can't be read."""
    with suppress(OSError):
        return path.read_text(errors="replace").splitlines()
    return []
