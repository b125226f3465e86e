"""Tests for the grace period of a swarmd that is restarted on purpose."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm import api
from tests.support.daemons import Daemons, leader_of, settled
from tests.support.waiting import until


def test_next_leader_knows_that_the_old_one_restarts(daemons: Daemons) -> None:
    managers = daemons.cluster(3)
    managers[0].create_service("web", 3)
    until(lambda: len(managers[0].running()) == 3)
    old, tasks = leader_of(managers), managers[0].running()
    pids = old.task_pids()
    old.terminate()
    new = leader_of(managers)
    assert new.node(old.name).node.status.state == api.NODE_STATE_RESTARTING
    old.start()
    until(lambda: settled(new, 3, 3))
    assert (new.running(), old.task_pids()) == (tasks, pids)


def test_machine_that_shuts_down_announces_no_restart(
    daemons: Daemons, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text("#!/bin/sh\necho stopping\nexit 1\n")
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    manager, worker = daemons.cluster(1, 1)
    worker.terminate()
    assert manager.node(worker.name).node.status.state != api.NODE_STATE_RESTARTING
