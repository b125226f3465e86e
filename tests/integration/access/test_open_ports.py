"""A manager opens only the ports that somebody has asked for, and a deployment names them."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.waiting import until

COMPOSE = 'services: {cache: {image: swarm/demo, ports: ["46379:80", "127.0.0.1:46380:80"]}}'


def run(daemon: Daemon, line: str) -> str:
    """Return all that a command of swarmctl prints."""
    command = [sys.executable, "-m", "swarm.cli", "-H", str(daemon.socket), *line.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_registry_listens_only_with_its_setting(daemons: Daemons) -> None:
    daemon = daemons.new()
    daemon.start().init()
    for line in ("registry trust", "registry address"):
        assert "add registry-addr" in run(daemon, line)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((daemon.address, 2381))
    daemon.terminate()
    daemon.start("--registry-addr", daemon.address)
    assert f"{daemon.address}:2381" in run(daemon, "registry address")
    until(lambda: daemon.node(daemon.name).node.description.engine.serves_registry)
    socket.create_connection((daemon.address, 2381)).close()


def test_each_deployment_names_its_open_ports(daemons: Daemons, tmp_path: Path) -> None:
    daemon, file = daemons.new(), tmp_path / "compose.yaml"
    daemon.start().init()
    file.write_text(COMPOSE)
    deploy = f"stack deploy -c {file} shop"
    for line in (f"{deploy} --plan", f"{deploy} -d", "explain stack shop"):
        assert run(daemon, line).count("ufw: 46379 (shop_cache). If a port is private") == 1
    # The advice isn't new any more, but the verdict always names the port.
    again = run(daemon, f"compose -f {file} -p shop up -d")
    assert "Open to the internet: port 46379 (shop_cache), even" in again
    assert "warning" not in again
    assert "ufw" not in run(daemon, "service scale -d shop_cache=2")
    update = "service update -d --publish-add 46381:81 shop_cache"
    assert "ufw: 46379, 46381 (shop_cache)" in run(daemon, update)
    assert "ufw: 46382 (web)" in run(daemon, "service create -d --name web -p 46382:80 swarm/demo")
