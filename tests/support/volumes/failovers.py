"""Place orders in the stack `shop` while its machines fail, and count what a failover loses."""

from __future__ import annotations

import http.client
import itertools
import json
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

from swarm.model.failover import COPY_PERIOD_S, WAIT_MIN_S
from tests.support.https.site import DOMAIN
from tests.support.images.debian import write_postgres_image
from tests.support.networks.lab import IMAGE, STATE, Lab, Node
from tests.support.networks.power import boot_on_disk, cut_power
from tests.support.waiting import WAIT_S, until

APP = Path(__file__).with_name("orders_app.py")
PORT = 8000
# With the least wait, a gap of a minute is the goal. This limit leaves room for a busy machine.
GAP_MAX_S = WAIT_MIN_S + WAIT_S
CONNECT_TIMEOUT_S = 1.5
_ANSWER_TIMEOUT_S = 20.0


class Ack(NamedTuple):
    number: int
    client: str
    container: str
    # This is a Unix time, like the one that a failover reports.
    at: float


class Customers:
    """Has one client for each node. `connect` opens a connection to the shop on that node."""

    def __init__(
        self, lab: Lab, connect: Callable[[Node], AbstractContextManager[socket.socket]]
    ) -> None:
        self.acks: list[Ack] = []
        # Each failed order has the name of its node, and its error.
        self.failures: list[tuple[str, str]] = []
        self._lab, self._connect = lab, connect

    def request(self, node: Node, line: str) -> Any:
        """Return the answer to a request such as "GET /", or None if it fails."""
        try:
            with self._connect(node) as connection:
                connection.settimeout(_ANSWER_TIMEOUT_S)
                connection.sendall(f"{line} HTTP/1.1\r\nHost: {DOMAIN}\r\n\r\n".encode())
                with http.client.HTTPResponse(connection) as response:
                    response.begin()
                    if response.status == http.HTTPStatus.OK:
                        return json.load(response)
                    raise ConnectionError(f"status {response.status}")
        except (OSError, http.client.HTTPException) as error:
            self.failures.append((node.name, f"{time.strftime('%T')} {error!r}"))
            return None

    @contextmanager
    def ordering(self) -> Generator[Customers]:
        """Order during the block. Before it and after it, the shop answers on every node."""
        over, numbers = threading.Event(), itertools.count(time.time_ns())

        def order(index: int) -> None:
            while not over.wait(0.3):
                node, number = self._lab.nodes[index], next(numbers)
                if container := self.request(node, f"POST /{number}"):
                    self.acks.append(Ack(number, node.name, container, time.time()))

        threads = [threading.Thread(target=order, args=[n]) for n in range(len(self._lab.nodes))]
        for thread in threads:
            thread.start()
        try:
            self.await_acks()
            self.failures.clear()
            yield self
            self.await_acks()
        finally:
            over.set()
            for thread in threads:
                thread.join()

    def await_acks(self, absent: Node | None = None) -> None:
        """Wait until an order has succeeded on each node, except on `absent`."""
        count = len(self.acks)
        names = {node.name for node in self._lab.nodes if not absent or node.name != absent.name}
        until(
            lambda: names <= {ack.client for ack in self.acks[count:]},
            GAP_MAX_S,
            f"the shop takes orders on {sorted(names)}",
        )

    def measure_gap_s(self, absent: Node) -> float:
        """Return the longest time without a confirmed order on any node except `absent`."""
        names = {ack.client for ack in self.acks} - {absent.name}
        times = ([ack.at for ack in self.acks if ack.client == name] for name in names)
        return max(later - earlier for one in times for earlier, later in itertools.pairwise(one))

    def list_lost(self, node: Node) -> list[Ack]:
        """Return the confirmed orders that the shop lacks. Assert that each row has its file."""
        acks = list(self.acks)
        stored = until(lambda: self.request(node, "GET /"), saying="the shop lists its orders")
        assert set().union(*stored.values()) == set(stored["files"])
        complete = set(stored["files"]).intersection(*stored.values())
        return [ack for ack in acks if ack.number not in complete]

    def check_failover(self, old: Node, title: str) -> list[Ack]:
        """Assert that only orders after the reported time are lost, and return these."""
        self.await_acks(old)
        survivor = next(node for node in self._lab.nodes if node.name != old.name)
        explained = show(survivor, "explain cluster")
        times = re.findall(rf"from {old.name} to \w+, with the [^\n]*? as of (.*?) UTC", explained)
        copied_at = datetime.fromisoformat(f"{max(times)}Z").timestamp()
        lost = self.list_lost(survivor)
        lost_s = lost[-1].at - lost[0].at if lost else 0
        gap_s = self.measure_gap_s(old)
        note(f"{title}: gap {gap_s:.1f} s, lost {len(lost)} orders of {lost_s:.1f} s")
        assert [ack for ack in lost if ack.at < copied_at] == []
        return lost


def prepare_shop(lab: Lab, *programs: str) -> dict[str, Any]:
    """Load the images, and return a Compose project with PostgreSQL and uploads."""
    folder = lab.outside.path(STATE)
    write_postgres_image(folder / "image.tar", "postgres:17", "psql", *programs)
    lab.swarmctl(f"image load <{folder}/image.tar")
    (folder / "password").write_text("secret")
    db = {
        "image": "postgres:17",
        "environment": ["POSTGRES_USER=shop", "POSTGRES_PASSWORD_FILE=/run/secrets/db_password"],
        "secrets": ["db_password"],
        "volumes": ["data:/var/lib/postgresql/data"],
    }
    web = {
        "image": IMAGE,
        "command": "/usr/bin/python3 /app",
        "environment": ["PGHOST=db", "PGUSER=shop"],
        "secrets": ["db_password"],
        "configs": ["app"],
        "ports": [f"{PORT}:8000"],
        "volumes": ["/usr:/usr:ro", "uploads:/uploads"],
    }
    return {
        "services": {"db": db, "web": web},
        "secrets": {"db_password": {"file": "password"}},
        "configs": {"app": {"file": str(APP)}},
        "volumes": {"data": {}, "uploads": {}},
    }


def place_customers(lab: Lab) -> Customers:
    """Return clients that run on the nodes, so that a node that is cut off keeps one."""
    return Customers(
        lab, lambda node: node.connect(node.address, PORT, timeout_s=CONNECT_TIMEOUT_S)
    )


def note(text: str) -> None:
    print(f"{time.strftime('%T')} (load {os.getloadavg()[0]:.0f}) {text}", flush=True)


def show(node: Node, arguments: str) -> str:
    """Print and return the output of a command. Some exit with 1 if they have found a problem."""
    output = node.swarmctl(f"{arguments} 2>&1 || true")
    note(f"{node.name}$ swarmctl {arguments}\n{output}")
    return output


def await_standby(lab: Lab, timeout_s: float = 3 * WAIT_S) -> tuple[Node, Node]:
    """Wait until the shop could fail over with a fresh copy. Return its node and its standby."""

    def find_pair() -> tuple[Node, Node] | None:
        volume = next(one for one in lab.client.volumes.list().volumes if one.name == "shop_data")
        standby, node_by_name = volume.standby, {node.name: node for node in lab.nodes}
        is_fresh = 0 < standby.copy_age_ns < COPY_PERIOD_S * 1e9
        if not is_fresh or standby.problem or standby.is_failing_over:
            return None
        return node_by_name[volume.hostname], node_by_name[standby.hostname]

    lab.wait_for_nodes()
    pair = until(find_pair, timeout_s, "the standby has a fresh copy")
    assert pair is not None
    return pair


@contextmanager
def without_power(lab: Lab, node: Node) -> Generator[None]:
    """Keep a machine off during the block. It closes no connection, and refuses none."""
    node.run("ip link set eth0 down")
    node = cut_power(lab, node)
    node.run("ip link set eth0 down")
    note(f"{node.name} has lost its power")
    try:
        yield
    finally:
        node.run("ip link set eth0 up")
        if lab.runtime == "docker":
            node.start_dockerd()
        boot_on_disk(node, lab.runtime)
