"""deploy/packages installs Docker's programs for builds, and leaves Docker's services off."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.linux.machines import Machine, Machines
from tests.support.needs import needs
from tests.support.paths import ROOT

pytestmark = needs("dockerd", "systemd-analyze")

PACKAGES = f"{ROOT}/deploy/packages --no-python"
POLICY = "/usr/sbin/policy-rc.d"
REMOVE_DOCKER = f"""
rm -f $(which -a dockerd) {POLICY} /etc/systemd/system/*.wants/docker.*
mv /lib/systemd/system/docker.service /lib/systemd/system/docker.socket /root
systemctl enable containerd
"""
# This stand-in enables and starts Docker unless the machine's settings forbid it, as packages do.
APT_GET = f"""#!/bin/sh
case "$*" in *"--no-remove docker.io") ;; *) exit 0 ;; esac
[ ! -e /root/conflict ] || exit 100
cp /root/docker.* /lib/systemd/system
systemctl preset docker.service docker.socket
systemctl is-enabled docker.service docker.socket >/root/seen
{POLICY} docker start; echo $? >>/root/seen
"""


@pytest.fixture
def machine() -> Iterator[Machine]:
    """Yield a machine that has containerd but no Docker."""
    with closing(Machines(["m"])) as machines:
        made = machines.all["m"]
        made.path("/usr/bin/apt-get").write_text(APT_GET)
        made.shell(REMOVE_DOCKER)
        yield made


def test_only_the_new_services_are_off(machine: Machine) -> None:
    machine.shell(PACKAGES)
    assert machine.shell("cat /root/seen").split() == ["disabled", "disabled", "101"]
    states = machine.shell("systemctl is-enabled docker docker.socket containerd")
    assert states.split() == ["disabled", "disabled", "enabled"]
    assert not machine.path(POLICY).exists()


def test_conflict_is_reported_and_own_policy_is_restored(machine: Machine) -> None:
    machine.shell(f"touch /root/conflict; echo own >{POLICY}")
    assert "This node can't build images" in machine.shell(PACKAGES)
    assert machine.shell(f"cat {POLICY}*") == "own\n"


@pytest.mark.parametrize(
    ("socket", "action", "installs"),
    [("docker", "listen", False), ("docker", "close", True), ("podman/podman", "listen", True)],
)
def test_only_a_running_docker_replaces_the_package(
    machine: Machine, socket: str, action: str, installs: bool
) -> None:
    script = f"""import os, socket
os.makedirs("/run/podman", exist_ok=True)
engine = socket.create_server("/run/{socket}.sock", family=socket.AF_UNIX)
engine.{action}()
assert os.system("{PACKAGES}") == 0
"""
    assert ("docker.io" in machine.run("python3", "-c", script)) == installs


@pytest.mark.parametrize(("rhel", "python"), [("9", "python3.12"), ("", "python3")])
def test_dnf_is_asked_for_a_usable_python(machine: Machine, rhel: str, python: str) -> None:
    machine.shell(f"""
        rm -f $(which -a apt-get)
        cp -r {ROOT}/deploy /root
        ln -sf /bin/false /root/deploy/python
        echo 'echo {rhel}' >/usr/bin/rpm
        echo 'echo "$@" >>/root/asked' >/usr/bin/dnf
        chmod +x /usr/bin/rpm /usr/bin/dnf
        /root/deploy/packages
    """)
    assert python in machine.shell("cat /root/asked").split()
