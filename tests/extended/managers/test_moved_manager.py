"""Tests for a manager whose IP address changes while the other managers keep running."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.linux.machines import Machine, Machines
from tests.support.needs import needs
from tests.support.waiting import until

pytestmark = needs("root", "ip")
NAMES = ("one", "two", "three")


@pytest.fixture
def machines() -> Iterator[list[Machine]]:
    made = Machines(NAMES)
    swarmd = f"exec {sys.executable} -m swarm.node.main --runtime process >/dev/null 2>&1"
    daemons = [
        subprocess.Popen(machine.command("sh", "-c", swarmd), stdin=subprocess.DEVNULL)
        for machine in made.all.values()
    ]
    yield list(made.all.values())
    made.close()
    for daemon in daemons:
        daemon.wait()


def test_moved_manager_is_found_by_the_others(machines: list[Machine]) -> None:
    def ask(machine: Machine, *words: str) -> str:
        return machine.run(sys.executable, "-m", "swarm.cli", *words)

    def said(machine: Machine, *words: str) -> str:
        try:
            return ask(machine, *words)
        except AssertionError:
            return ""

    def managers(machine: Machine) -> list[str]:
        return said(machine, "node", "ls", "--format", "{{.ManagerStatus}}").split()

    first, second, moving = machines
    until(
        lambda: all("Swarm:" in said(machine, "info") for machine in machines), saying="they answer"
    )
    ask(first, "init")
    token = ask(first, "join-token", "--quiet", "manager").strip()
    for machine in (second, moving):
        ask(machine, "join", "--token", token, f"{first.address}:2377")
    until(
        lambda: sorted(managers(first)) == ["Leader", "Reachable", "Reachable"], saying="3 managers"
    )

    moving.run("ip", "addr", "del", f"{moving.address}/24", "dev", "eth0")
    until(lambda: "Unreachable" in managers(first), saying="it is lost")
    moving.run("ip", "addr", "add", "10.77.0.99/24", "dev", "eth0")
    until(
        lambda: sorted(managers(first)) == ["Leader", "Reachable", "Reachable"], saying="it is back"
    )
    assert "10.77.0.99:2377" in ask(second, "node", "inspect", "three")
    assert ask(moving, "service", "create", "--quiet", "--replicas", "0", "--name", "web", "any")
