"""A worker with a full disk gets no tasks, but can still remove them."""

from pathlib import Path

from swarm import api
from swarm.model.nodes.conditions import is_blocked
from tests.support.linux.disks import fill
from tests.support.loopback.daemons import SLOW_HEARTBEAT_NS, Daemons, settled
from tests.support.loopback.small_node import small_disk
from tests.support.waiting import until

__all__ = ["small_disk"]


def test_full_worker_gets_no_tasks_but_removes_them(daemons: Daemons, small_disk: Path) -> None:
    manager, worker = daemons.new().start(), daemons.new(folder=small_disk).start()
    answer = manager.init(heartbeat_period_ns=SLOW_HEARTBEAT_NS)
    worker.join(answer.worker_token, answer.join_address)
    until(lambda: settled(manager, 1, 2))
    manager.create_service("old", 2)
    until(lambda: len(manager.running()) == 2)
    assert worker.task_pids()
    fill(small_disk / "filler")
    manager.create_service("web", 4)
    until(lambda: len(manager.running()) == 6)
    until(lambda: is_blocked(manager.node(worker.name).node))
    manager.control.RemoveService(api.RemoveServiceRequest(reference="old"), timeout=20)
    until(lambda: not worker.task_pids())
