"""Real daemons that last ran a year ago return by themselves."""

import subprocess
from pathlib import Path

import pytest

from swarm import api
from tests.support.loopback.daemons import Daemons, leader_of, settled
from tests.support.needs import needs
from tests.support.waiting import until


@needs("faketime")
def test_nodes_return_after_a_year_unless_removed(daemons: Daemons) -> None:
    library = subprocess.check_output(
        ["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True
    )
    with pytest.MonkeyPatch.context() as last_year:
        last_year.setenv("LD_PRELOAD", library.strip())
        last_year.setenv("FAKETIME", "-365d")
        last_year.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        first, second, late, worker, removed = nodes = daemons.cluster(3, 2)
    first.create_service("web", 2)
    until(lambda: len(first.running()) == 2)
    for node in nodes:
        pid = node.family()[0]
        node.stop_hard()
        for leftover in Path("/dev/shm").glob(f"*faketime_*_{pid}"):
            leftover.unlink()

    # The worker starts before any manager can answer it.
    for node in (worker, first, second):
        node.start()
    leader_of([first, second])
    first.remove_node(removed.name, force=True)
    first.control.RotateRoot(api.RotateRootRequest())
    late.start()
    removed.start()

    until(lambda: "can't be renewed" in removed.log() and "was removed" in removed.log())
    kept = nodes[:-1]
    until(lambda: not any(node.info().error for node in kept))
    until(lambda: settled(first, 3, 4))
    first.create_service("api", 4)
    until(lambda: sum(len(node.task_pids()) for node in kept) == 6 and worker.task_pids())
    assert all("expired at" in node.log() for node in nodes)
    assert "expired at" in removed.info().error
