"""Measure the failover of Docker Swarm with three managers."""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any

from benchmarks.cluster import DEMO
from benchmarks.docker_api import EngineApi, EngineError
from benchmarks.engines import Engine
from benchmarks.network import Network

_RECOVERY_TIMEOUT_S = 180.0


@contextlib.contextmanager
def three_managers() -> Generator[list[Engine], None, None]:
    """Yield three Docker Engines that manage one swarm. The first is the leader."""
    with contextlib.ExitStack() as stack:
        network = Network()
        stack.callback(network.close)
        engines: list[Engine] = []
        for number in (1, 2, 3):
            engine = Engine(f"m{number}", network.machine(number))
            stack.callback(engine.stop)
            engine.start()
            engines.append(engine)
        first = engines[0].api
        listen = "0.0.0.0:2377"
        own = {"ListenAddr": listen, "AdvertiseAddr": Network.address(1)}
        first.call("POST", "/swarm/init", own)
        token = first.call("GET", "/swarm")["JoinTokens"]["Manager"]
        for number in (2, 3):
            join = {
                "ListenAddr": listen,
                "AdvertiseAddr": Network.address(number),
                "RemoteAddrs": [f"{Network.address(1)}:2377"],
                "JoinToken": token,
            }
            engines[number - 1].api.call("POST", "/swarm/join", join)
        _wait_until(lambda: _count_reachable(first) == len(engines))
        yield engines


def _count_reachable(api: EngineApi) -> int:
    managers: list[dict[str, Any]] = [
        node.get("ManagerStatus") or {} for node in api.call("GET", "/nodes")
    ]
    return sum(manager.get("Reachability") == "reachable" for manager in managers)


def service_json(name: str, replicas: int = 0, image: str = DEMO) -> dict[str, object]:
    container = {"Image": image, "Command": ["sleep", "100000"], "StopGracePeriod": 0}
    return {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": container, "RestartPolicy": {"Delay": 0}},
        "Mode": {"Replicated": {"Replicas": replicas}},
    }


@dataclass(slots=True)
class LeaderLost:
    """Recovery times in seconds after the leader was killed, with one value per round."""

    first_write: list[float] = field(default_factory=list[float])
    replaced: list[float] = field(default_factory=list[float])


async def lose_leaders(rounds: int, replicas: int) -> LeaderLost:
    """Kill the leader with all its containers, `rounds` times."""
    times = LeaderLost()
    with three_managers() as engines:
        for engine in engines:
            await engine.load_demo_image()
        for number in range(rounds):
            _lose_leader(engines, replicas, times)
            seconds = f"write {times.first_write[-1]:.1f} s, replaced {times.replaced[-1]:.1f} s"
            print(f"  Docker Swarm's leader {number + 1}/{rounds}: {seconds}", flush=True)
    return times


def _lose_leader(engines: list[Engine], replicas: int, times: LeaderLost) -> None:
    leader_id = next(
        node["ID"]
        for node in engines[0].api.call("GET", "/nodes")
        if (node.get("ManagerStatus") or {}).get("Leader")
    )
    ids = {engine.api.call("GET", "/info")["Swarm"]["NodeID"]: engine for engine in engines}
    leader = ids.pop(leader_id)
    survivors = [engine.api for engine in ids.values()]
    name = f"lost-{secrets.token_hex(4)}"
    service_id = survivors[0].call("POST", "/services/create", service_json(name, replicas))["ID"]
    _wait_until(lambda: survivors[0].running_tasks(name) == replicas)
    started = time.perf_counter()
    leader.kill()
    _wait_until(lambda: any(_accepts_write(api) for api in survivors))
    times.first_write.append(time.perf_counter() - started)
    _wait_until(lambda: survivors[0].running_tasks(name, leader_id) >= replicas)
    times.replaced.append(time.perf_counter() - started)
    leader.start()
    _wait_until(lambda: _count_reachable(survivors[0]) == len(engines))
    survivors[0].call("DELETE", f"/services/{service_id}")


def _accepts_write(api: EngineApi) -> bool:
    api.call("POST", "/services/create", service_json(f"w-{secrets.token_hex(8)}"))
    return True


def _wait_until(condition: Callable[[], bool]) -> None:
    """Poll a condition until it is true, ignoring the errors of a leaderless swarm."""
    deadline = time.monotonic() + _RECOVERY_TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(EngineError, OSError):
            if condition():
                return
        time.sleep(0.02)
    raise TimeoutError("Docker Swarm did not become ready in time")
