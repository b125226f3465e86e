"""Attacks every socket on which a manager or a dashboard listens to strangers or to tasks."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from swarm.host.sockets.listener import allow_many_connections
from swarm.host.sockets.unix_path import docker_socket_of, listen_at
from swarm.model.docker.access import Access
from swarm.worker import socket_relay
from tests.support.dashboard.server import run_dashboard
from tests.support.hostile import strangers
from tests.support.linux.leftovers import check_new_logs
from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.needs import needs
from tests.support.waiting import WAIT_S, until

pytestmark = [needs("ip"), pytest.mark.xdist_group("listeners")]

GRPC_PORTS = ("join", "node", "images")
TLS_PORTS = (*GRPC_PORTS, "registry")
NAMES = (*TLS_PORTS, "metrics", "dashboard", *map(str, Access))
# This is more than the join port and the limited sockets keep.
CONNECTIONS = 300


@dataclass
class Manager:
    daemon: Daemon
    dashboard_pid: int
    address_by_name: dict[str, strangers.Address]

    def measure_memory(self) -> dict[int, int]:
        """Return the peak memory of each process in KiB, by pid."""
        pids = [*self.daemon.family(), self.dashboard_pid]
        statuses = {pid: Path(f"/proc/{pid}/status").read_text() for pid in pids}
        return {pid: int(text.split("VmHWM:")[1].split()[0]) for pid, text in statuses.items()}


@pytest.fixture(scope="module")
def manager() -> Iterator[Manager]:
    allow_many_connections()
    with ExitStack() as stack:
        daemons = Daemons()
        stack.callback(daemons.close)
        daemon = daemons.new()
        host = daemon.address
        daemon.start("--metrics-addr", f"{host}:9323", "--registry-addr", host).init()
        environment = {"SWARM_HOST": f"unix://{daemon.socket}", "HOME": str(daemons.folder)}
        dashboard = stack.enter_context(run_dashboard(environment, "--read-only"))
        images = until(lambda: daemon.node(daemon.name).node.description.images.address)
        ports = {"join": 2377, "node": 2378, "registry": 2381, "metrics": 9323}
        ports["images"] = int(images.rpartition(":")[2])
        addresses: dict[str, strangers.Address] = {
            **{name: (host, port) for name, port in ports.items()},
            **{access: str(docker_socket_of(daemon.socket, access)) for access in Access},
            "dashboard": ("127.0.0.1", urlsplit(dashboard.url).port or 0),
        }
        yield Manager(daemon, dashboard.pid, addresses)


def is_served(name: str, address: strangers.Address) -> bool:
    """Return True if a new client gets through the TLS handshake, or gets an answer in HTTP."""
    with suppress(OSError), strangers.connect(address, tls=name in TLS_PORTS) as connection:
        if name in GRPC_PORTS:
            return True
        connection.sendall(b"GET /_ping HTTP/1.1\r\nHost: localhost\r\n\r\n")
        return connection.recv(5) == b"HTTP/"
    return False


def test_no_tcp_port_is_missing_from_these_tests(manager: Manager) -> None:
    lines = subprocess.check_output(["ss", "-Hlntp"], text=True).splitlines()
    own = [line for line in lines for pid in manager.measure_memory() if f"pid={pid}," in line]
    known = {one[1] for one in manager.address_by_name.values() if isinstance(one, tuple)}
    assert {int(line.split()[3].rpartition(":")[2]) for line in own} <= known


@pytest.mark.parametrize("name", NAMES)
def test_stranger_cannot_block_fill_or_crash_listener(manager: Manager, name: str) -> None:
    address = manager.address_by_name[name]
    until(lambda: is_served(name, address))
    for pid in manager.measure_memory():
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # This resets the peak to the current size.
    before = manager.measure_memory()
    plain = partial(strangers.connect, address, timeout_s=WAIT_S)
    speaking = partial(plain, tls=name in TLS_PORTS)
    first_bytes = b"\x16\x03" if name in TLS_PORTS else b"GET /"
    with check_new_logs({"manager": manager.daemon.log_path}):
        for open_connection in (plain, speaking) if name in TLS_PORTS else (plain,):
            strangers.send_junk(open_connection, answer_s=0.02)
        # The full socket trusts its clients as soon as the first request's headers have ended.
        for start, part in strangers.ENDLESS[: 2 if name == Access.FULL else None]:
            assert not takes_16_mib(speaking(), start, part)
        with ExitStack() as held:
            for connection in strangers.hold_connections(plain, CONNECTIONS, first_bytes):
                held.enter_context(connection)
            assert is_served(name, address)
    after = manager.measure_memory()
    assert [pid for pid, kib in before.items() if after[pid] > 2 * kib] == []


def test_relay_limits_the_connections_of_a_container(manager: Manager) -> None:
    """All connections of this process come from one cgroup, as those of a container do."""
    path, node_socket = (
        manager.daemon.socket.with_name("relay"),
        manager.address_by_name[Access.READ],
    )
    command = [sys.executable, socket_relay.__file__, path, str(node_socket), "1"]
    with listen_at(path) as listening, subprocess.Popen(command, stdin=listening.fileno()) as relay:
        try:
            with strangers.connect(str(path)), strangers.connect(str(path)) as second:
                assert second.recv(1) == b""
            until(lambda: is_served(Access.READ, str(path)))
        finally:
            relay.kill()


def takes_16_mib(connection: socket.socket, start: bytes, part: bytes) -> bool:
    """Return True if the server reads 16 MiB without hanging up or pausing."""
    with connection, suppress(OSError):
        connection.settimeout(0.5)
        connection.sendall(start + part * ((16 << 20) // len(part)))
        return True
    return False
