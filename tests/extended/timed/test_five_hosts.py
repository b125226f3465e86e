"""Install five machines, join them with tokens, and cut the power of the leader."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.linux.machines import Machine, Machines
from tests.support.paths import ROOT

MANAGERS = ("manager-1", "manager-2", "manager-3")
WORKERS = ("worker-1", "worker-2")
INSTALL = (f"{ROOT}/deploy/install.sh", "--without-systemd", "--venv", sys.prefix)
TAKEOVER_MS_MAX = 5_000


@pytest.fixture
def machines() -> Iterator[Machines]:
    made = Machines([*MANAGERS, *WORKERS])
    yield made
    made.close()


def test_five_machines_install_and_one_uninstalls(machines: Machines) -> None:
    first, *others = machines.all.values()
    assert "is now a manager" in first.run(*INSTALL, "--init", "--advertise-addr", "eth0")
    tokens = {
        role: first.run("swarmctl", "swarm", "join-token", "-q", role)
        for role in ("manager", "worker")
    }

    def join(machine: Machine) -> str:
        role = machine.name.partition("-")[0]
        return machine.run(*INSTALL, "--join", "-", first.name, stdin=tokens[role])

    with ThreadPoolExecutor(2) as pool:
        for machine, said in zip(others, pool.map(join, others), strict=True):
            assert f"joined a swarm as a {machine.name.partition('-')[0]}." in said
    for machine in (first, others[-1]):
        again = machine.run(*INSTALL, "--join", "-", first.name)
        assert again.splitlines() == [
            "Everything is up to date.",
            "This node is already part of a swarm (active)",
        ]
    the_group_may_use_the_socket(first)

    demo = [f"{ROOT}/deploy/demo-failover.sh", str(machines.reach()), *MANAGERS]
    done = subprocess.run(demo, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    took = re.search(r"^(\S+) is the new leader, (\d+) ms after", done.stdout, re.MULTILINE)
    assert took is not None, done.stdout
    # On a busy machine, the first manager may have lost its leadership before the demo began.
    (halted,) = re.findall(r"^(\S+) is the leader\. ", done.stdout, re.MULTILINE)
    assert took[1] in set(MANAGERS) - {halted}
    assert int(took[2]) < TAKEOVER_MS_MAX
    assert re.search(rf"{halted} +Down +Active +Unreachable", done.stdout)
    assert "service: web" in done.stdout
    assert done.stdout.endswith("web still answers. Its 3 tasks run on the other machines.\n")

    gone = others[-1]
    assert "Node left the swarm." in gone.run(f"{ROOT}/deploy/uninstall.sh", "--purge")
    found = "ls -d /usr/local/bin/swarm* /etc/swarm /usr/local/lib/systemd/system/swarmd.service"
    assert gone.run("sh", "-c", f"{found} 2>/dev/null; pgrep -fa '[s]warmd --config' || true") == ""


def the_group_may_use_the_socket(machine: Machine) -> None:
    as_nobody = ("env", "HOME=/nonexistent", "setpriv", "--reuid=nobody", "--regid=nogroup")
    member = machine.run(*as_nobody, "--groups=swarm", "swarmctl", "node", "ls", "-q")
    assert len(member.split()) == 5
    other = subprocess.run(
        machine.command(*as_nobody, "--clear-groups", "swarmctl", "node", "ls", "-q"),
        capture_output=True,
        text=True,
        check=False,
    )
    assert other.returncode == 1
    assert "ermission denied" in other.stderr
