"""Tests for daemons that are killed, frozen, cut off from the quorum or out of disk space.

Acknowledged writes must survive, and tasks must keep running.
"""

from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from swarm import api
from tests.support.linux.disks import mount_tmpfs
from tests.support.loopback.daemons import Daemon, Daemons, leader_of, settled
from tests.support.waiting import until


def error_of(call, *args: object, **fields: object) -> grpc.RpcError:
    with pytest.raises(grpc.RpcError) as caught:
        call(*args, **fields)
    said = caught.value.details()  # type: ignore[attr-defined]
    assert said
    assert "\n" not in said
    return caught.value


def service_names(node: Daemon) -> set[str]:
    answer = node.control.ListServices(api.ListServicesRequest(), timeout=20)
    return {view.spec.annotations.name for view in answer.services}


def processes(nodes: list[Daemon]) -> dict[str, list[int]]:
    """Return each task's PIDs across all nodes, so that a duplicated task has two.

    The probe container that an agent runs at startup is excluded.
    """
    found: dict[str, list[int]] = {}
    for node in nodes:
        for task_id, pid in node.task_pids().items():
            if not task_id.startswith("probe"):
                found.setdefault(task_id, []).append(pid)
    return found


def test_cluster_recovers_after_all_nodes_are_killed(daemons: Daemons) -> None:
    nodes = daemons.cluster(3, 1)
    nodes[0].create_service("web", 8)
    until(lambda: len(nodes[0].running()) == 8)
    tasks, before = nodes[0].running(), processes(nodes)
    assert set(before) == tasks
    for node in nodes:
        node.kill()
    assert processes(nodes) == before
    for node in nodes:
        node.launch()
    leader = leader_of(nodes[:3])
    until(lambda: settled(leader, 3, 4))
    until(lambda: leader.running() == tasks)
    # An agent that starts also runs a container to see whether its runtime works.
    until(lambda: processes(nodes) == before)
    assert {task.id for task in leader.tasks()} == tasks
    # Kill a manager first, and then a worker.
    for node in (leader, nodes[3]):
        node.kill()
        node.start()
        until(lambda: settled(leader, 3, 4))
    until(lambda: leader.running() == tasks)
    assert processes(nodes) == before


@pytest.fixture
def small_disk(daemons: Daemons) -> Iterator[Path]:
    """Mount a file system that is barely large enough for a manager's Raft log."""
    with mount_tmpfs(daemons.folder / "small", "160m") as folder:
        yield folder
        for one in daemons.all:
            one.stop_hard()


def test_a_full_disk_loses_nothing(daemons: Daemons, small_disk: Path) -> None:
    first = daemons.new(folder=small_disk).start()
    answer = first.init()
    first.create_service("before", 0)
    filler = small_disk / "filler"
    fill(filler)
    # Log space is preallocated, so writes succeed until a new segment is needed. A new node on the
    # full disk fails with a one-line error.
    first.create_service("reserved", 0)
    second = daemons.new(folder=small_disk).start()
    said = error_of(second.join, answer.worker_token, answer.join_address)
    assert "space" in said.details()  # type: ignore[attr-defined]
    assert not second.info().node_id
    # A manager that starts on a full disk serves reads, and writes wait for free space.
    first.kill()
    first.start()
    until(lambda: settled(first, 1, len(first.nodes())) or first.nodes())
    assert {"before", "reserved"} <= service_names(first)
    filler.unlink()
    first.kill()
    first.start()
    second.join(answer.worker_token, answer.join_address)
    until(lambda: settled(first, 1, 2))
    first.create_service("after", 1)
    until(lambda: len(first.running()) == 1)
    assert service_names(first) == {"before", "reserved", "after"}


def fill(path: Path) -> None:
    with path.open("wb", buffering=0) as handle:
        try:
            while True:
                handle.write(b"\0" * (1 << 20))
        except OSError:
            pass
        try:
            while True:
                handle.write(b"\0" * 256)
        except OSError:
            pass
