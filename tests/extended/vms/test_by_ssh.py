"""`init ssh://…` and `cluster upgrade` with systemd, on a machine of their own."""

import shutil
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.support.ssh.releases import CRASH, NEXT, build_wheel
from tests.support.vms.vagrant import Machine, eventually, run_machines

FLAGS = "--advertise-addr eth1 --dispatcher-heartbeat 10s"
UPGRADE = "cluster upgrade --password-file password"
# Compiling all modules of each build would take an emulated machine minutes.
RESET = """
! command -v swarm-uninstall || swarm-uninstall --force --purge
rm -rf /opt/swarm-builds /opt/swarm-source
grep -q compile /etc/pip.conf || echo compile=no >>/etc/pip.conf
"""


class Laptop:
    """Runs swarmctl from a wheel, on the network of the virtual machine."""

    def __init__(self, machine: Machine, home: Path) -> None:
        self._host, self._home = machine.host, home
        ssh = f"{shutil.which('ssh')} -F {machine.host.folder}/ssh_config"
        (home / "ssh").write_text(f'#!/bin/sh\nexec {ssh} "$@"\n')
        (home / "ssh").chmod(0o755)
        (home / "password").write_text("correct horse battery")
        self.install_swarmctl(NEXT)

    def install_swarmctl(self, version: str, *, is_broken: bool = False) -> None:
        self._code = self._home / version
        wheel = build_wheel(self._home, version, is_broken=is_broken)
        shutil.unpack_archive(wheel, self._code, "zip")

    def run_swarmctl(self, arguments: str, stdin: str = "", exit_code: int = 0) -> str:
        script = f"""cd {self._home}
            env -i HOME=$PWD PATH=$PWD:$PATH PYTHONPATH={self._code} \
                {sys.executable} -m swarm.cli {arguments} 2>&1
            [ $? = {exit_code} ]"""
        return self._host.run("sh", "-c", script, stdin=stdin.encode())


@pytest.fixture(scope="module")
def machine() -> Generator[Machine]:
    with run_machines("ssh", managers=1, workers=0, provision=False) as machines:
        yield machines[0]


@pytest.fixture
def laptop(machine: Machine, tmp_path: Path) -> Laptop:
    machine.run(RESET)
    return Laptop(machine, tmp_path)


def start_web(machine: Machine) -> str:
    """Start a service, and return its page, which names the container."""
    machine.create_service("web", machine, "-p 8080:8000")
    return eventually(lambda: machine.fetch(8080), "web answers")


def test_init_then_broken_upgrade_then_repair(machine: Machine, laptop: Laptop) -> None:
    address = f"ssh://vagrant@{machine.address}"
    assert "Debian 13" in laptop.run_swarmctl(f"init {FLAGS} {address}")
    machine.run("systemctl is-enabled swarmd; systemctl is-active swarmd")
    page = start_web(machine)

    laptop.install_swarmctl(f"{NEXT}+broken", is_broken=True)
    assert CRASH in laptop.run_swarmctl(UPGRADE, exit_code=1)
    assert machine.fetch(8080) == page

    laptop.install_swarmctl(NEXT)
    assert f"All nodes run {NEXT}." in laptop.run_swarmctl(f"{UPGRADE} {address}")
    machine.await_output("swarmctl exec web echo reached", "reached")
    assert machine.fetch(8080) == page

    with machine.rebooting():
        pass
    machine.await_page(8080, machine.name)
    assert "Traceback" not in machine.run("journalctl --unit swarmd")
