"""Clients and tasks reach services through published ports, names and virtual addresses."""

from __future__ import annotations

import itertools
import os
import socket
import struct
import time
from contextlib import ExitStack, suppress

from swarm.worker.core.network.facts import DNS_ADDRESS
from tests.support.networks.callers import TIMEOUT_S, send_request
from tests.support.networks.lab import AGENT, Lab
from tests.support.networks.settings import FULL_SIZE, runs_on
from tests.support.networks.traffic import (
    PORTS,
    Target,
    list_published,
    send_datagrams,
    wait_for_kernel_path,
    wait_until_balanced,
)
from tests.support.waiting import WAIT_S, until

pytestmark = runs_on("oci")


# Docker Swarm forgets a connection after 15 idle minutes.
IDLE_S = 16 * 60 if FULL_SIZE else 1


def test_one_client_port_reaches_a_task_through_all_nodes(lab: Lab) -> None:
    lab.create_service("web", PORTS)
    wait_until_balanced(list_published(lab), lab.wait_for_tasks("web", 1))
    wait_for_kernel_path(lab)

    with ExitStack() as stack, lab.outside.entered():
        connections = []
        for kind, node in itertools.product((socket.SOCK_STREAM, socket.SOCK_DGRAM), lab.nodes):
            connection = stack.enter_context(socket.socket(type=kind))
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            connection.settimeout(TIMEOUT_S)
            connection.bind(("", 20000))
            connection.connect((node.address, 8080))
            connections.append(connection)

        for connection in 2 * connections:
            assert send_request(connection).client == lab.outside.address


def test_names_resolve_after_large_queries_and_without_agent(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", "--network front --constraint node.role==worker")
    (task,) = lab.wait_for_tasks("web", 1)
    query = struct.pack("!6H", 1, 0x100, 10_000, 0, 0, 0) + b"\1a" * 120 + b"\0\0\1\0\1"
    query += b"\xc0\x0c\0\1\0\1" * 9_999
    for _ in range(8):
        with task.connect(DNS_ADDRESS, 53) as connection, suppress(ConnectionError):
            connection.sendall(len(query).to_bytes(2) + query)
            assert connection.recv(1) == b""

    task.node.signal_processes(AGENT, "STOP")
    try:
        assert task.resolve("web") == [lab.find_virtual_address("web", "front")]
    finally:
        task.node.signal_processes(AGENT, "CONT")
    assert [each.id for each in lab.wait_for_tasks("web", 1)] == [task.id]


def test_idle_connection_to_virtual_address_stays_open(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", "--replicas 3 --network front --constraint node.role==manager")
    lab.create_service("caller", "--network front --constraint node.role==worker")
    (caller,) = lab.wait_for_tasks("caller", 1)
    wait_until_balanced([Target(caller, "web")], lab.wait_for_tasks("web", 3))

    with caller.connect("web") as connection:
        first = send_request(connection)
        time.sleep(IDLE_S)

        entry = caller.node.run_in_router(
            f"conntrack -L -p tcp --sport {connection.getsockname()[1]} --state ESTABLISHED"
        )
        expires_in_s = int(entry.split()[2])
        assert expires_in_s > 24 * 3600
        assert send_request(connection) == first


def test_udp_senders_reach_new_task_after_scaling_to_zero(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", f"--replicas 0 --network front {PORTS}")
    lab.create_service("caller", "--network front")
    (caller,) = lab.wait_for_tasks("caller", 1)
    targets = [
        *list_published(lab),
        Target(caller, lab.find_virtual_address("web", "front")),
    ]

    with send_datagrams(targets) as first_answers:
        for replicas in (3, 0, 1):
            lab.scale_service("web", replicas)
            tasks = lab.wait_for_tasks("web", replicas)
            until(lambda: all(first_answers), WAIT_S, "all senders get answers")

        until(
            lambda: all(tasks[0].id in seen for seen in first_answers), WAIT_S, "all senders move"
        )


def test_late_udp_answer_does_not_misroute_the_next_ones(lab: Lab) -> None:
    lab.create_service("web", "-p 8009:9/udp")
    (task,) = lab.wait_for_tasks("web", 1)
    entry = next(node for node in lab.nodes if node != task.node)
    with task.entered():
        server = socket.socket(type=socket.SOCK_DGRAM)

    with server, lab.outside.connect(entry.address, 8009, udp=True, timeout_s=0.1) as client:
        server.bind(("", 9))
        server.settimeout(0.1)

        def ask() -> tuple[str, int] | None:
            """Return the client's address, once the task sees it and not the proxy's."""
            with suppress(OSError):
                client.send(b"question")
                sender = server.recvfrom(100)[1]
                return sender if sender[0] == lab.outside.address else None

        def is_answered() -> bool:
            with suppress(OSError):
                server.sendto(b"answer", until(ask))
                return client.recv(100) == b"answer"
            return False

        sender = until(ask)
        # The agent does this when a port gets its first task.
        entry.run_in_router("conntrack --flush")
        server.sendto(b"late answer", sender)
        until(is_answered, WAIT_S, "the client gets an answer")


def test_large_transfers_pass_a_node_with_a_smaller_mtu(lab: Lab) -> None:
    assert lab.client.nodes.get("n4").node.description.data_path.mtu == 1400
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", "--mode global --network front -p 8080:80 -p 8007:7")
    tasks = lab.wait_for_tasks("web", 5)
    wait_until_balanced(list_published(lab), tasks)
    data = os.urandom(10_000_000 if FULL_SIZE else 500_000)

    for caller, task in itertools.permutations(tasks, 2):
        assert caller.echo(task.address_by_network["front"], 7, data) == data
    # Each connection reaches a random task, so it takes several to cover most pairs of nodes.
    for node in 5 * lab.nodes:
        assert lab.outside.echo(node.address, 8007, data) == data
