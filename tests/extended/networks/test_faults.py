"""Requests keep succeeding while tasks, agents, managers, machines and firewalls fail."""

from __future__ import annotations

import itertools
import random
import socket
import time
from collections.abc import Generator
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest

from swarm.worker.network.kernel.namespace import Namespace
from tests.support.linux.leftovers import remove_objects
from tests.support.networks.kernel_state import read_settled_state, wait_for_state
from tests.support.networks.lab import AGENT, SLOW_HEARTBEAT, Lab, Node
from tests.support.networks.settings import FULL_SIZE, runs_on
from tests.support.networks.traffic import (
    Target,
    send_traffic,
    wait_for_answer,
    wait_for_more,
    wait_until_balanced,
)
from tests.support.networks.web import (
    REQUESTS_PER_S,
    RESTART_S,
    list_failures,
    start_web,
    wait_until_healthy,
)
from tests.support.waiting import WAIT_S, until

CHURN_S = 600 if FULL_SIZE else 1
CUT_OFF_S = 20 if FULL_SIZE else 3
FLUSHES = 50 if FULL_SIZE else 3

NETLINK_NETFILTER = 12
# These netlink groups report changes of links, IPv4 addresses, routes and rules, and of nftables.
GROUPS_BY_PROTOCOL = {socket.NETLINK_ROUTE: 0x01 | 0x10 | 0x40 | 0x80, NETLINK_NETFILTER: 0x40}


@pytest.fixture
def real_heartbeats(lab: Lab) -> Generator[None]:
    lab.swarmctl("swarm update --dispatcher-heartbeat 1s")
    yield
    lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")


@runs_on("oci", "docker")
def test_churn_fails_only_requests_to_killed_tasks(lab: Lab) -> None:
    empty_states = {node: read_settled_state(node) for node in lab.nodes}
    by_name, published = start_web(lab)
    deaths: list[tuple[float, float]] = []
    deadline, chance = time.monotonic() + CHURN_S, random.Random(0)

    with send_traffic(5 * by_name + 3 * published, REQUESTS_PER_S, RESTART_S) as outcomes:
        while not deaths or time.monotonic() < deadline:
            change_web_during_crashes(lab, chance)
            wait_until_healthy(lab)
            deaths.append(kill_task(lab, chance))

    assert not [
        failure
        for failure in list_failures(outcomes)
        if not any(start - failure.duration_s <= failure.started_at <= end for start, end in deaths)
    ], f"tasks died during {deaths}"
    wait_until_healthy(lab)
    remove_objects(lab.client)
    for node, state in empty_states.items():
        wait_for_state(node, state)


def change_web_during_crashes(lab: Lab, chance: random.Random) -> None:
    """Scale `web` to 2, update it, scale it to 8 and drain a node. Kill the leader and an agent."""
    lab.scale_service("web", 2)
    lab.find_leader().restart_swarmd(lab.runtime)
    lab.wait_for_tasks("web", 2)
    lab.swarmctl("service update --quiet --force web")
    lab.scale_service("web", 8)
    chance.choice(lab.nodes).signal_processes(AGENT)
    lab.wait_for_tasks("web", 8)
    worker = chance.choice(lab.nodes[3:])
    lab.swarmctl(f"node update --availability drain {worker.name}")
    try:
        until(lambda: all(task.node != worker for task in lab.wait_for_tasks("web", 8)), WAIT_S)
    finally:
        lab.swarmctl(f"node update --availability active {worker.name}")


def kill_task(lab: Lab, chance: random.Random) -> tuple[float, float]:
    """Kill one of the 8 tasks of `web`. Return when it died and when its node noticed."""
    task = chance.choice(lab.wait_for_tasks("web", 8))
    slot = f": {task.address_by_network['front']} . 80"

    def is_balanced() -> bool:
        return slot in task.node.run_in_router("nft list map swarm port_slots")

    until(is_balanced, WAIT_S, "the task gets connections")
    killed_at = time.time()
    task.kill()
    until(lambda: not is_balanced(), WAIT_S, "the node notices the task's death")
    noticed_at = time.time()
    until(lambda: task not in lab.wait_for_tasks("web", 8), WAIT_S, "the task is replaced")
    return killed_at, noticed_at


@runs_on("oci", "docker")
def test_flushed_firewalls_fail_no_request_by_name(lab: Lab) -> None:
    by_name, _ = start_web(lab)
    states = {node: read_settled_state(node) for node in lab.nodes}

    with ExitStack() as stack, send_traffic(by_name, REQUESTS_PER_S) as outcomes:
        for node in lab.nodes:
            # Later tests need Docker's rules, which Docker doesn't restore by itself.
            stack.callback(node.machine.run, "iptables-restore", stdin=node.shell("iptables-save"))
        for _, node in itertools.product(range(FLUSHES), lab.nodes):
            node.run("nft flush ruleset")
            wait_for_state(node, states[node])
            assert lab.outside.ask(node.address, 8080).client == lab.outside.address

    assert not list_failures(outcomes)


@runs_on("oci")
@pytest.mark.parametrize("managers", ["running", "frozen"])
@pytest.mark.usefixtures("real_heartbeats")
def test_connections_avoid_a_node_that_is_cut_off(lab: Lab, managers: str) -> None:
    by_name, published = start_web(lab)
    lost = lab.nodes[-1]
    assert lab.wait_for_tasks("web", 5)[-1].node == lost

    with ExitStack() as stack:
        for node in lab.managers if managers == "frozen" else ():
            stack.enter_context(node.paused())
        with lost.cut_off(), send_traffic(by_name + published[:-1], REQUESTS_PER_S) as outcomes:
            wait_for_more(outcomes, CUT_OFF_S * REQUESTS_PER_S)

    assert not list_failures(outcomes)
    wait_until_healthy(lab)
    wait_until_balanced(by_name + published, lab.wait_for_tasks("web", 5))


@runs_on("oci")
def test_restarts_of_agent_and_leader_change_no_kernel(lab: Lab) -> None:
    start_web(lab)
    for node in lab.nodes:
        read_settled_state(node)

    with ExitStack() as stack:
        changes = {node.name: stack.enter_context(record_changes(node)) for node in lab.nodes}
        lab.nodes[-1].signal_processes(AGENT)
        lab.find_leader().restart_swarmd(lab.runtime)
        wait_until_healthy(lab)
    with record_changes(lab.nodes[0]) as changes_by_scaling:
        lab.scale_service("web", 1)
        lab.wait_for_tasks("web", 1)
        wait_until_healthy(lab)

    assert changes == {node.name: [] for node in lab.nodes}
    assert changes_by_scaling


@runs_on("oci")
def test_agent_restart_without_managers_fails_no_request(lab: Lab) -> None:
    _, published = start_web(lab)
    task = lab.wait_for_tasks("web", 5)[-1]
    read_settled_state(task.node)

    with ExitStack() as stack:
        for node in lab.managers:
            node.signal_processes("swarm.node.main", "STOP")
            stack.callback(node.signal_processes, "swarm.node.main", "CONT")
        changes = stack.enter_context(record_changes(task.node))
        targets = [Target(task, "web"), published[-1]]
        outcomes = stack.enter_context(send_traffic(targets, REQUESTS_PER_S, RESTART_S))
        task.node.signal_processes(AGENT)
        wait_for_answer(Target(task, "web"))
        wait_for_more(outcomes, 2 * REQUESTS_PER_S)

    assert not list_failures(outcomes)
    assert not changes


@contextmanager
def record_changes(node: Node) -> Generator[list[bytes]]:
    """Yield a list that, after the block, holds the kernel's reports of changes in the router."""
    with ExitStack() as stack:
        monitors = []
        router = Namespace(node.path(f"/run/netns/{node.find_router()}"))
        with closing(router), router.entered():
            for protocol, groups in GROUPS_BY_PROTOCOL.items():
                monitor = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
                monitors.append(stack.enter_context(monitor))
                monitor.bind((0, groups))
        reports: list[bytes] = []
        yield reports
        for monitor in monitors:
            with suppress(BlockingIOError):
                while True:
                    reports.append(monitor.recv(1 << 16, socket.MSG_DONTWAIT))
