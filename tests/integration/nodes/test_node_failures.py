"""Tests for daemons that are killed, frozen, cut off from the quorum or out of disk space.

Acknowledged writes must survive, and tasks must keep running.
"""

from pathlib import Path

from tests.support.linux.disks import fill
from tests.support.loopback.daemon_calls import processes, refused, service_names
from tests.support.loopback.daemons import Daemons, leader_of, settled
from tests.support.loopback.small_node import small_disk
from tests.support.waiting import until

__all__ = ["small_disk"]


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
    assert "space" in refused(second.join, answer.worker_token, answer.join_address)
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
