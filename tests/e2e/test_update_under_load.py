"""No request fails while an HTTP service is updated, rolled back and drained off a node."""

from __future__ import annotations

import http.client
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from local_clusters import Local, Locals, until

pytestmark = pytest.mark.timeout(300)

PORT = 8090
UPDATE = (
    "--update-order=start-first",
    "--update-monitor=1s",
    "--rollback-order=start-first",
    "--rollback-monitor=1s",
)
CONNECT = "import socket; socket.create_connection(('127.0.0.1', $PORT))"
# A task gets requests once it is healthy, so the check must fail until its server listens.
HEALTH_CHECK_BY_RUNTIME = {
    "oci": "wget -qO- 127.0.0.1:8000/healthz",
    "process": f'{sys.executable} -c "{CONNECT}"',
}
HEALTH = ("--health-interval=1s", "--health-retries=1000")


@pytest.fixture
def locals_() -> Iterator[Locals]:
    made = Locals()
    yield made
    made.close()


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


def state(local: Local) -> str:
    return local.do("service", "inspect", "--format", "{{.UpdateStatus.State}}", "web").strip()


def test_no_request_fails_in_update_rollback_or_drain(locals_: Locals) -> None:
    runtime = "oci" if os.geteuid() == 0 else "process"
    local = locals_.up(1, 1, runtime)
    words = ("--name=web", "--replicas=2", f"-p={PORT}:8000", *UPDATE, *HEALTH, "swarm/demo")
    local.do("service", "create", f"--health-cmd={HEALTH_CHECK_BY_RUNTIME[runtime]}", *words)
    for name in local.nodes():
        local.answer(name, PORT)  # A node may open the port after the tasks run.
    addresses = [local.address(name) for name in local.nodes()]
    with load(addresses) as seen:
        first = set(local.running("web"))
        until(lambda: first <= set(seen.answered_by), saying="every task answers")
        local.do("service", "update", "--env-add=VERSION=2", "web")
        assert state(local) == "completed"
        second = set(local.running("web"))
        assert not first & second
        until(lambda: second <= set(seen.answered_by), saying="every new task answers")
        local.do("service", "rollback", "web")
        assert state(local) == "rollback_completed"
        third = set(local.running("web"))
        assert not second & third
        until(lambda: third <= set(seen.answered_by), saying="every task rolled back to answers")
        drain = ("--availability=drain", "--max-unavailable=1", "worker-1")
        local.do("node", "update", *drain)
        assert not local.do("node", "ps", "-q", "--filter=desired-state=running", "worker-1")
        fourth = set(local.running("web"))
        assert len(fourth) == 2
        assert third - fourth
        until(lambda: fourth <= set(seen.answered_by), saying="every task that moved answers")
    assert seen.failures == []


@pytest.mark.long
def test_failed_update_rolls_back_without_failed_requests(locals_: Locals) -> None:
    local = locals_.up(1, 1)
    words = ("--name=web", "--replicas=2", f"-p={PORT}:8000", *UPDATE, "swarm/demo")
    local.do("service", "create", "--update-failure-action=rollback", *words)
    before = set(local.running("web"))
    # Without a health check, a task counts as running before its program listens.
    with load([local.address("worker-1")]) as seen:
        until(lambda: before <= set(seen.answered_by), saying="every task listens")
    with load([local.address("worker-1")]) as seen:
        update = local.run("service", "update", "--image=swarm/none", "web")
        until(lambda: before <= set(seen.answered_by), saying="every task answers")
    assert update.returncode == 1
    assert "service update rolled back: " in update.stderr
    assert set(local.running("web")) == before
    assert seen.failures == []
