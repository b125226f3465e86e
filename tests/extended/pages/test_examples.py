"""Run the examples of `--help` (examples.sh) from top to bottom on three machines."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.support.linux.machines import Machines
from tests.support.pages import NEEDS_SSH, ROOT, Shell, installed_machines

SCRIPT = ROOT / "swarm" / "cli" / "framework" / "examples.sh"
_PLACE = re.compile(r"# On (n\d)")
# These examples never end by themselves, so tests/e2e runs their commands.
_ENDLESS = re.compile(r"^# .*End it with Ctrl-C\n.*\n", re.MULTILINE)
# An add-on needs images from Docker Hub, so the script only plans it. extended/https deploys it.
_ADDON = re.compile(r"^swarmctl addon enable .*", re.MULTILINE)

# This script stands in for `systemctl restart swarmd` on machines without systemd.
_SYSTEMCTL = """\
#!/bin/sh
[ "$1" = restart ] || exit 1
if pid=$(swarmctl info --format '{{.Pid}}' 2>/dev/null); then
    kill "$pid"
    while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
fi
SWARMD_REGISTRY_ADDR=0.0.0.0 setsid swarmd </dev/null >>/var/log/swarmd.log 2>&1 &
until swarmctl info >/dev/null 2>&1; do sleep 0.1; done
"""

# The registry serves HTTPS. Docker and skopeo trust its certificate through certs.d.
_REGISTRY = "registry.example.com"
_REGISTRY_FOLDER = f"/etc/docker/certs.d/{_REGISTRY}"
_START_REGISTRY = f"""\
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out ca.crt \\
    -subj /CN={_REGISTRY} -addext subjectAltName=DNS:{_REGISTRY} 2>/dev/null
cat key.pem ca.crt >registry.pem
cat >serve.py <<END
import sys, threading
from pathlib import Path
sys.path.insert(0, "/root/swarm")
from tests.support.images.registry import Registry, serve_registry
with serve_registry(Path("served"), ("", 443), Path("registry.pem")):
    Registry.tags["db:latest"] = Registry.tags["public/app:1"]
    threading.Event().wait()
END
setsid /opt/swarm/bin/python serve.py </dev/null >registry.log 2>&1 &
until curl -sk https://localhost/v2/ >registry.log; do sleep 0.1; done
cat ca.crt
"""


@pytest.fixture
def machines() -> Iterator[Machines]:
    """Yield three machines that run swarmd, in no cluster yet, and can reach a registry."""
    machines = installed_machines(["n1", "n2", "n3"])
    try:
        n1 = machines.all["n1"]
        certificate = n1.run(
            "sh", "-ec", f"mkdir /root/registry; cd /root/registry; {_START_REGISTRY}"
        )
        for machine in machines.all.values():
            machine.run("mkdir", "-p", _REGISTRY_FOLDER)
            machine.run("tee", f"{_REGISTRY_FOLDER}/ca.crt", stdin=certificate)
            machine.run("tee", "-a", "/etc/hosts", stdin=f"{n1.address} {_REGISTRY}\n")
            machine.run("tee", "/usr/local/bin/systemctl", stdin=_SYSTEMCTL)
            machine.run("chmod", "+x", "/usr/local/bin/systemctl")
            machine.run("systemctl", "restart", "swarmd")
        yield machines
    finally:
        machines.close()


@pytest.mark.timeout(900)
def test_examples_of_help_run_as_one_story(machines: Machines) -> None:
    shells = {name: Shell(machine) for name, machine in machines.all.items()}
    script = _ADDON.sub(r"\g<0> --plan || [ $? = 2 ]", SCRIPT.read_text())
    said = ""
    try:
        for paragraph in NEEDS_SSH.sub("", _ENDLESS.sub("", script)).split("\n\n"):
            place = _PLACE.match(paragraph)
            token = (said.split() or [""])[-1]
            said = shells[place[1] if place else "n1"].run(paragraph, token)
    finally:
        for shell in shells.values():
            shell.close()
