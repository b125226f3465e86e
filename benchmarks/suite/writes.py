"""Changes a second through three managers. A client sends a request when its last is answered.

Each client is a thread with its own connection to the leader. All share one Python process, and
compete with the servers for the CPU. The services have no tasks.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial

from benchmarks.cluster import sleeping_service
from benchmarks.docker_api import EngineApi
from benchmarks.docker_swarm import service_json
from benchmarks.suite.comparison import API, SDK, Comparison
from benchmarks.suite.systems import System
from swarm.sdk import Client

_TURN_S = 1.5
# A system may still work off its last writes, which must not slow down the next one.
_REST_S = 0.5


@dataclass(frozen=True, slots=True)
class _SdkWriter:
    client: Client

    def create(self, name: str) -> None:
        self.client.services.create(sleeping_service(name, 0))

    def update(self, name: str, label: str) -> None:
        self.client.services.edit(name, lambda spec: spec.annotations.labels.update(x=label))


@dataclass(frozen=True, slots=True)
class _ApiWriter:
    api: EngineApi

    def create(self, name: str) -> None:
        self.api.call("POST", "/services/create", service_json(name))

    def update(self, name: str, label: str) -> None:
        current = self.api.call("GET", f"/services/{name}")
        path = f"/services/{current['ID']}/update?version={current['Version']['Index']}"
        self.api.call("POST", path, {**current["Spec"], "Labels": {"x": label}})


def measure(comparison: Comparison) -> None:
    for is_update, clients in itertools.product((True, False), (1, 16)):
        turns = {
            name: partial(_measure_rate, comparison, system, interface, clients, is_update)
            for name, system, interface in comparison.list_ways([SDK, API], API)
        }
        what = f"{'updating' if is_update else 'creating'} services, clients: {clients}"
        comparison.take_turns(what, "/s", turns)


@contextmanager
def _connect(system: System, interface: str) -> Generator[_SdkWriter | _ApiWriter]:
    if interface == SDK:
        with system.open_client() as client:
            yield _SdkWriter(client)
    else:
        with closing(system.open_api()) as api:
            yield _ApiWriter(api)


def _measure_rate(
    comparison: Comparison, system: System, interface: str, clients: int, is_update: bool
) -> float:
    """Each client creates new services, or keeps changing one of its own."""

    def write_until_end(name: str, writer: _SdkWriter | _ApiWriter) -> int:
        count = 0
        while time.perf_counter() < started + _TURN_S:
            if is_update:
                writer.update(name, str(count))
            else:
                writer.create(f"{name}-{count}")
            count += 1
        return count

    with ExitStack() as stack, ThreadPoolExecutor(clients) as threads:
        names = [comparison.inputs.make_word() for _ in range(clients)]
        writers = [stack.enter_context(_connect(system, interface)) for _ in names]
        # The first write also opens the connection, so it isn't timed.
        for name, writer in zip(names, writers, strict=True):
            writer.create(name)
        time.sleep(_REST_S)
        started = time.perf_counter()
        return sum(threads.map(write_until_end, names, writers)) / (time.perf_counter() - started)
