"""Tests that read cgroup files of both versions, since a machine only ever has one of them."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.worker.runtime import measured
from swarm.worker.runtime.driver import Stats

V1 = {
    "cpuacct/c/cpuacct.usage": "7000000\n",
    "cpu/c/cpu.stat": "nr_periods 9\nnr_throttled 2\nthrottled_time 3000000\n",
    "memory/c/memory.usage_in_bytes": "1000\n",
    "memory/c/memory.limit_in_bytes": "4096\n",
    "memory/c/memory.stat": "rss 1\ntotal_cache 300\ntotal_rss 600\ntotal_inactive_file 200\n",
    "memory/c/memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n",
    "pids/c/pids.current": "5\n",
    "blkio/c/blkio.throttle.io_service_bytes_recursive": (
        "8:0 Read 10\n8:0 Write 20\n8:0 Total 30\n8:16 Read 1\n8:16 Write 2\nTotal 33\n"
    ),
    "blkio/c/blkio.throttle.io_serviced_recursive": "8:0 Read 3\n8:0 Write 4\nTotal 7\n",
}
V2 = {
    "cgroup.controllers": "cpu io memory pids\n",
    "c/cpu.stat": "usage_usec 7000\nuser_usec 5000\nnr_throttled 2\nthrottled_usec 3000\n",
    "c/memory.current": "1000\n",
    "c/memory.max": "4096\n",
    "c/memory.stat": "anon 600\nfile 300\nkernel 100\ninactive_file 200\n",
    "c/memory.events": "low 0\nmax 8\noom 3\noom_kill 2\n",
    "c/pids.current": "5\n",
    "c/io.stat": (
        "8:0 rbytes=10 wbytes=20 rios=2 wios=3 dbytes=0 dios=0 cost.vrate=100.00\n"
        "8:16 rbytes=1 wbytes=2 rios=1 wios=1 dbytes=0 dios=0\n"
    ),
}


@pytest.fixture
def read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def write_and_read(files: dict[str, str]) -> Stats:
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        return measured.read_group("/c")

    monkeypatch.setattr(measured, "CGROUPS", tmp_path)
    return write_and_read


@pytest.mark.parametrize("files", [V1, V2], ids=["v1", "v2"])
def test_both_cgroup_versions_give_the_same_stats(read, files: dict[str, str]) -> None:
    assert read(files) == Stats(
        cpu_total_ns=7_000_000,
        cpu_throttled_ns=3_000_000,
        memory_bytes=800,
        memory_with_cache_bytes=1000,
        memory_limit_bytes=4096,
        rss_bytes=600,
        cache_bytes=300,
        oom_kills=2,
        pids=5,
        disk_read_bytes=11,
        disk_written_bytes=22,
        disk_reads=3,
        disk_writes=4,
    )


@pytest.mark.parametrize(
    "files",
    [V1 | {"memory/c/memory.limit_in_bytes": "9223372036854771712"}, V2 | {"c/memory.max": "max"}],
    ids=["v1", "v2"],
)
def test_unlimited_memory_has_the_limit_zero(read, files: dict[str, str]) -> None:
    assert read(files).memory_limit_bytes == 0


def test_task_on_the_nodes_network_has_no_traffic() -> None:
    stats = measured.measure_container(os.getppid(), "/no-such-group")
    assert stats == Stats(0, 0, disk_reads=0, disk_writes=0)


def test_process_outside_the_container_has_no_group() -> None:
    assert measured.find_group(os.getpid(), "ab" * 32) == ""
