"""Tests for swarmd's systemd integration: readiness, watchdog, reload and shutdown."""

from __future__ import annotations

import grp
import queue
import resource
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.needs import needs
from tests.support.waiting import WAIT_S, until


class Systemd:
    """A fake systemd that receives notifications on NOTIFY_SOCKET."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(path))
        self._messages: queue.SimpleQueue[str] = queue.SimpleQueue()
        threading.Thread(target=self._read, daemon=True).start()
        self.environment = {"NOTIFY_SOCKET": str(path), "WATCHDOG_USEC": "300000"}

    def hears(self, word: str) -> str:
        """Wait for the next notification that contains `word`."""
        while True:
            text = self._messages.get(timeout=20)
            if word in text.split("\n"):
                return text

    def _read(self) -> None:
        while text := self._socket.recv(4096):
            self._messages.put(text.decode())

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RD)  # This unblocks the reader thread.
        self._socket.close()


@pytest.fixture
def systemd(daemons: Daemons, monkeypatch: pytest.MonkeyPatch) -> Iterator[Systemd]:
    one = Systemd(daemons.folder / "notify")
    for name, value in one.environment.items():
        monkeypatch.setenv(name, value)
    yield one
    one.close()


def engine_labels(node: Daemon) -> dict[str, str]:
    return dict(node.nodes()[node.name].node.description.engine.labels)


def test_systemd_is_notified_of_ready_reload_and_stop(daemons: Daemons, systemd: Systemd) -> None:
    node = daemons.new()
    file = daemons.folder / "swarmd.toml"
    file.write_text('label = ["zone=a"]\n')
    node.launch("--config", str(file))
    systemd.hears("READY=1")
    systemd.hears("WATCHDOG=1")
    node.init()  # The socket must accept requests as soon as swarmd reports readiness.
    until(lambda: engine_labels(node) == {"zone": "a"}, saying="the label of the start")

    file.write_text('label = ["zone=b"]\nlog-level = "debug"\nruntime = "oci"\n')
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    systemd.hears("RELOADING=1")
    systemd.hears("READY=1")
    until(lambda: engine_labels(node) == {"zone": "b"}, saying="the label of the file now")
    assert "SIGHUP: changed settings: label, log-level" in node.log()
    # A command-line flag overrides the configuration file.
    assert "change when swarmd is restarted" not in node.log()
    assert node.process.poll() is None

    file.write_text('label = "zone"\n')
    node.process.send_signal(signal.SIGHUP)
    systemd.hears("RELOADING=1")
    systemd.hears("READY=1")
    assert 'SIGHUP: The settings were not changed: label is "zone", but must be' in node.log()

    node.process.send_signal(signal.SIGTERM)
    systemd.hears("STOPPING=1")
    assert node.process.wait(WAIT_S) == 0


@needs("root")
def test_socket_belongs_to_the_configured_group(daemons: Daemons) -> None:
    group = grp.getgrnam("nogroup" if sys.platform == "linux" else "nobody")
    node = daemons.new().start("--group", group.gr_name)
    status = node.socket.stat()
    assert status.st_gid == group.gr_gid
    assert status.st_mode & 0o777 == 0o660
    other = daemons.new()
    said = other.refuses_to_start("--group", "no-such-group")
    assert said.splitlines()[-1].startswith("swarmd: Group no-such-group doesn't exist")


def test_daemon_raises_its_open_file_limit(daemons: Daemons) -> None:
    """A manager that runs out of file descriptors can't write its Raft log."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 1024), hard))
    try:
        daemon = daemons.new("m1").start()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert daemon.process is not None
    now, _ = resource.prlimit(daemon.process.pid, resource.RLIMIT_NOFILE)
    assert now == (65536 if hard == resource.RLIM_INFINITY else min(hard, 65536))
