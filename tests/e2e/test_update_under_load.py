"""No request fails while an HTTP service is updated, rolled back and drained off a node."""

from __future__ import annotations

import http.client
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

PORT = 8090
UPDATE = (
    "--update-order=start-first",
    "--update-monitor=1s",
    "--rollback-order=start-first",
    "--rollback-monitor=1s",
)
# A task gets requests once it is healthy, so the check must fail until its server listens.
HEALTH = (
    "--health-cmd=wget -qO- 127.0.0.1:8000/healthz",
    "--health-interval=1s",
    "--health-retries=1000",
)


@dataclass
class Load:
    """The results of clients that send requests in a loop, each on a new connection."""

    answered_by: dict[str, int] = field(default_factory=dict[str, int])
    failures: list[str] = field(default_factory=list[str])


@contextmanager
def load(addresses: list[str]) -> Iterator[Load]:
    seen, over = Load(), threading.Event()

    def ask(address: str) -> None:
        while not over.wait(0.01):
            connection = http.client.HTTPConnection(address, PORT, timeout=30)
            try:
                connection.request("GET", "/")
                answer = connection.getresponse()
                lines = dict(
                    line.split(": ", 1)
                    for line in answer.read().decode().split("\n\n")[0].split("\n")
                )
                seen.answered_by[lines["task"]] = seen.answered_by.get(lines["task"], 0) + 1
            except (OSError, http.client.HTTPException, KeyError, ValueError) as error:
                seen.failures.append(f"{address}: {error!r}")
            finally:
                connection.close()

    threads = [threading.Thread(target=ask, args=(address,)) for address in addresses]
    for thread in threads:
        thread.start()
    try:
        yield seen
    finally:
        over.set()
        for thread in threads:
            thread.join()


def state(cluster: Cluster) -> str:
    return cluster.do("service", "inspect", "--format", "{{.UpdateStatus.State}}", "web").strip()


@on_oci
def test_no_request_fails_in_update_rollback_or_drain(cluster: Cluster) -> None:
    words = ("--name=web", "--replicas=2", f"-p={PORT}:8000", *UPDATE, *HEALTH, "swarm/demo")
    cluster.do("service", "create", *words)
    for name in cluster.nodes():
        cluster.answer(name, PORT)  # A node may open the port after the tasks run.
    addresses = [cluster.address(name) for name in cluster.nodes()]
    with load(addresses) as seen:
        first = set(cluster.running("web"))
        until(lambda: first <= set(seen.answered_by), saying="every task answers")
        cluster.do("service", "update", "--env-add=VERSION=2", "web")
        assert state(cluster) == "completed"
        second = set(cluster.running("web"))
        assert not first & second
        until(lambda: second <= set(seen.answered_by), saying="every new task answers")
        cluster.do("service", "rollback", "web")
        assert state(cluster) == "rollback_completed"
        third = set(cluster.running("web"))
        assert not second & third
        until(lambda: third <= set(seen.answered_by), saying="every task rolled back to answers")
        drain = ("--availability=drain", "--max-unavailable=1", "worker-1")
        cluster.do("node", "update", *drain)
        assert not cluster.do("node", "ps", "-q", "--filter=desired-state=running", "worker-1")
        fourth = set(cluster.running("web"))
        assert len(fourth) == 2
        assert third - fourth
        until(lambda: fourth <= set(seen.answered_by), saying="every task that moved answers")
    assert seen.failures == []
