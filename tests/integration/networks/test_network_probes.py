"""The agent asks a real kernel which nodes answer, and whether a task has open requests."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from swarm.node.check import has_link_type
from swarm.worker.core.network.facts import inner_address
from swarm.worker.network.kernel.open_requests import has_open_requests
from swarm.worker.network.peers import PeerWatcher
from tests.support.linux.namespaces import enter_network, run_in_empty_network
from tests.support.needs import needs
from tests.support.waiting import until

pytestmark = needs("root", "ip")

KERNEL_TICK_MAX_S = 0.01


@pytest.fixture
def pid() -> Iterator[int]:
    """Yield a process that has a network namespace of its own."""
    with run_in_empty_network() as started:
        yield started


def change_node_address(pid: int, verb: str, number: int) -> None:
    with enter_network(pid):
        subprocess.run(
            ["ip", "address", verb, f"{inner_address(number)}/32", "dev", "lo"], check=True
        )


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_request_is_open_until_the_server_answers(pid: int, family: int) -> None:
    with enter_network(pid):
        both = family == socket.AF_INET6
        listener = socket.create_server(("", 80), family=family, dualstack_ipv6=both)
        client = socket.create_connection(("127.0.0.1", 80))
    with listener, client, listener.accept()[0] as server:
        for _ in range(3):
            client.sendall(b"request")
            server.recv(100)
            assert has_open_requests(pid)
            time.sleep(2 * KERNEL_TICK_MAX_S)  # The server works on the request.
            assert has_open_requests(pid)
            server.sendall(b"answer")
            client.recv(100)
            until(lambda: not has_open_requests(pid), saying="the connection is idle")


def test_kept_connection_to_a_domains_port_counts_as_busy(pid: int) -> None:
    with enter_network(pid), socket.create_server(("", 80)) as listener:
        client, (server, _) = socket.create_connection(("127.0.0.1", 80)), listener.accept()

        def is_busy_after_an_answer() -> bool:
            server.sendall(b"answer")
            return has_open_requests(pid, [80]) and not has_open_requests(pid, [81])

        with client, server:
            until(is_busy_after_an_answer, saying="only a domain's port counts")
            until(lambda: not has_open_requests(pid, [80]), saying="the proxy won't reuse it")


def test_new_connection_gets_time_for_its_first_request(pid: int) -> None:
    with enter_network(pid), socket.create_server(("", 80)):
        assert not has_open_requests(pid)
        with socket.create_connection(("127.0.0.1", 80)):
            assert has_open_requests(pid)
            until(lambda: not has_open_requests(pid), saying="the unused connection is idle")


async def test_node_is_silent_only_while_it_does_not_answer(pid: int) -> None:
    change_node_address(pid, "add", 2)
    change_node_address(pid, "add", 300)
    with enter_network(pid):
        icmp = socket.socket(type=socket.SOCK_RAW | socket.SOCK_NONBLOCK, proto=socket.IPPROTO_ICMP)
    reports: asyncio.Queue[frozenset[int]] = asyncio.Queue()
    with closing(PeerWatcher(icmp, reports.put_nowait)) as watcher:
        watcher.set_peers([2, 300])
        async with asyncio.timeout(30):
            assert await reports.get() == set()
            change_node_address(pid, "delete", 300)
            assert await reports.get() == {300}
            change_node_address(pid, "add", 300)
            assert await reports.get() == set()


def test_check_finds_the_link_types_of_the_kernel() -> None:
    assert all(map(has_link_type, ("veth", "bridge", "vxlan")))
    assert not has_link_type("unknown")
