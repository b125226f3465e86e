"""A private Docker Engine for tests, with its own files, socket, bridge and processes."""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Generator
from pathlib import Path

from tests.support.docker import current_docker
from tests.support.needs import DOCKER, require

START_TIMEOUT_S = 30.0
STOP_TIMEOUT_S = 30.0
# The gate uses only the installed Docker, which is 20.10 on Debian 12. The other two kinds are
# Docker 28 or later, with each of its image stores.
INSTALLED, CLASSIC_STORE, CONTAINERD_STORE = KINDS = ("installed", "classic", "containerd")


def make_settings(kind: str) -> str:
    """Return the daemon.json for one of `KINDS`."""
    features = {} if kind == INSTALLED else {"containerd-snapshotter": kind == CONTAINERD_STORE}
    return json.dumps({"features": features})


def remove_dead_plugins() -> None:
    """Remove the sockets of our network plugins that a killed test run has left behind.

    All engines of a machine share this folder. To look up a volume they ask every plugin, and wait
    15 seconds for a dead one.
    """
    with contextlib.suppress(PermissionError):
        for path in Path("/run/docker/plugins").glob("swarm-*.sock"):
            with socket.socket(socket.AF_UNIX) as client:
                if client.connect_ex(str(path)) == errno.ECONNREFUSED:
                    path.unlink(missing_ok=True)


@contextlib.contextmanager
def run_engine(kind: str = INSTALLED) -> Generator[Path]:
    """Run an engine of one of `KINDS`, and yield its socket."""
    engine = Engine(kind)
    engine.start()
    try:
        yield engine.socket_path
    finally:
        engine.stop()


class Engine:
    """A dockerd process that serves the Engine API on `socket_path` while it runs."""

    def __init__(self, kind: str = INSTALLED) -> None:
        require(*DOCKER)
        self._kind = kind
        self.directory = Path(tempfile.mkdtemp(prefix="engine"))
        self.socket_path = self.directory / "docker.sock"
        # Unit tests seed `random`, so two test processes would draw the same name from it.
        self._bridge = f"dk{secrets.token_hex(5)}"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        directory = self.directory
        env = None if self._kind == INSTALLED else current_docker.make_environment(directory)
        self._make_bridge()
        arguments = [
            f"--data-root={directory}/data",
            f"--exec-root={directory}/exec",
            f"--pidfile={directory}/docker.pid",
            f"--host=unix://{self.socket_path}",
            f"--bridge={self._bridge}",
            f"--config-file={directory}/daemon.json",
            "--iptables=false",
            "--ip6tables=false",
            "--ip-masq=false",
            "--ip-forward=false",
            "--log-level=warn",
        ]
        (directory / "daemon.json").write_text(make_settings(self._kind))
        with (directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                ["dockerd", *arguments], env=env, stdout=log, stderr=log, start_new_session=True
            )
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self._answers():
            if self._process.poll() is not None or time.monotonic() > deadline:
                said = (directory / "log").read_text()[-2000:]
                self.stop()
                raise RuntimeError(f"dockerd did not start: {said}")
            time.sleep(0.05)

    def _answers(self) -> bool:
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as client:
            client.connect(str(self.socket_path))
            client.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
            return b"200 OK" in client.recv(1024)
        return False

    def _make_bridge(self) -> None:
        used = [
            ipaddress.ip_interface(f"{address['local']}/{address['prefixlen']}").network
            for link in json.loads(_run("ip", "-j", "-4", "addr"))
            for address in link["addr_info"]
        ]
        free = [
            network
            for network in ipaddress.ip_network("10.254.0.0/16").subnets(new_prefix=24)
            if not any(network.overlaps(other) for other in used)
        ]
        network = secrets.choice(free)
        _run("ip", "link", "add", self._bridge, "type", "bridge")
        _run("ip", "addr", "add", f"{network[1]}/24", "dev", self._bridge)
        _run("ip", "link", "set", self._bridge, "up")

    def stop(self) -> None:
        """Stop the engine and remove its processes, mounts, bridge and files."""
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(signal.SIGTERM)
            try:
                self._process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
            self._end_processes()
        for mount in sorted(self._mounts(), reverse=True):
            _run("umount", "-l", mount)
        subprocess.run(["ip", "link", "del", self._bridge], check=False, capture_output=True)
        shutil.rmtree(self.directory, ignore_errors=True)

    def _mounts(self) -> list[str]:
        points = (line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines())
        return [point for point in points if point.startswith(f"{self.directory}/")]

    def _end_processes(self) -> None:
        """Kill containerd and its shims, which have this engine's folder in their arguments."""
        mark = f"{self.directory}/".encode()
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit() and int(entry.name) != os.getpid():
                with contextlib.suppress(OSError):
                    if mark in (entry / "cmdline").read_bytes():
                        os.kill(int(entry.name), signal.SIGKILL)


def _run(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout
