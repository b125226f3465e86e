"""A restart of swarmd leaves its tasks alone, and a reboot of its machine stops them properly."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm import api
from tests.support.linux.machines import Machines
from tests.support.loopback.daemons import Daemons, leader_of, settled
from tests.support.networks.lab import STATE, SWARMD, Node, use_machines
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


def test_others_take_over_from_a_machine_that_shuts_down(
    daemons: Daemons, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text("#!/bin/sh\necho stopping\nexit 1\n")
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    manager, worker = daemons.cluster(1, 1)
    manager.create_service("web", 2)
    until(lambda: len(manager.running()) == 2 and worker.task_pids())
    worker.terminate()
    assert not worker.task_pids()
    until(lambda: len(manager.task_pids()) == 2)
    until(lambda: manager.node(worker.name).node.status.message == "the node has logged off")


_DATABASE = """
(trap "echo worker signalled >>/data/log" TERM USR1; sleep 1d & wait) &
trap "sleep 0.3; echo saved >>/data/log; exit 0" USR1
echo started >>/data/log
wait
"""


def start_node(node: Node, runtime: str) -> Node:
    if runtime == "docker":
        node.start_dockerd()
    node.start_swarmd(runtime)
    node.open_client().close()
    return node


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_job_runs_again_after_a_reboot_and_a_power_cut(runtime: str) -> None:
    machines = Machines(["n1"])
    with use_machines(machines) as (node,):
        log = node.machine.state / "data" / "log"
        log.parent.mkdir()
        log.touch()
        start_node(node, runtime).swarmctl("swarm init")
        node.swarmctl(
            "service create -d --name db --mode replicated-job --restart-condition none "
            "--stop-signal USR1 --stop-grace-period 3m "
            f"--mount type=bind,src={STATE}/data,dst=/data "
            f"swarm/demo sh -c '{_DATABASE}'"
        )
        until(log.read_text)
        node.signal_processes(SWARMD, "INT")
        until(lambda: not node.find_processes(SWARMD))
        assert log.read_text() == "started\nsaved\n"
        for starts in (2, 3):
            node = start_node(Node.on_machine(machines.reboot("n1")), runtime)
            until(lambda starts=starts: log.read_text().count("started") == starts)
        errors = node.swarmctl("service ps --no-trunc db")
        assert "its machine shut down" in errors
        assert "its machine restarted" in errors
