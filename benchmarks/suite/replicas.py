"""The time from a new service until its containers run. It has no network and no port."""

from __future__ import annotations

import time
from dataclasses import replace
from functools import partial

from benchmarks.cluster import sleeping_service
from benchmarks.docker_swarm import service_json
from benchmarks.suite.comparison import API, SDK, Comparison
from benchmarks.suite.inputs import BASE
from benchmarks.suite.systems import System
from swarm.sdk import api
from tests.support.waiting import until

_NAME = "replicas"
_REST_S, _TIMEOUT_S = 0.3, 180.0
# Listing many tasks too often would take the CPU from their start.
_POLL_S_PER_TASK = 0.004


def measure(comparison: Comparison) -> None:
    comparison.load_base()
    for count in (3, 10, 50):
        works = {SDK: partial(_start_with_sdk, count), API: partial(_start_with_api, count)}
        turns = replace(comparison, rounds=1) if count > 10 else comparison
        turns.time_calls(f"{count} replicas run", works, count, _remove_service)
    for system in comparison.systems:
        _remove_service(system)
    comparison.time_command("run --rm", f"$CLI run --rm {BASE} seq 3", 3)


def _start_with_sdk(count: int, system: System) -> int:
    system.client.services.create(sleeping_service(_NAME, count, BASE))
    deadline = time.monotonic() + _TIMEOUT_S
    running = 0
    while running < count and time.monotonic() < deadline:
        time.sleep(count * _POLL_S_PER_TASK)
        states = [view.task.status.state for view in system.client.tasks.list()]
        running = states.count(api.TASK_STATE_RUNNING)
    return running


def _start_with_api(count: int, system: System) -> int:
    system.api.call("POST", "/services/create", service_json(_NAME, count, BASE))
    deadline = time.monotonic() + _TIMEOUT_S
    running = 0
    while running < count and time.monotonic() < deadline:
        time.sleep(count * _POLL_S_PER_TASK)
        running = system.api.running_tasks(_NAME)
    return running


def _remove_service(system: System) -> None:
    """Remove the service from the last turn, and wait until its containers are gone."""
    for service in system.api.call("GET", "/services"):
        system.api.call("DELETE", f"/services/{service['ID']}")
    until(lambda: not system.api.call("GET", "/tasks"), _TIMEOUT_S, "the tasks are gone")
    until(lambda: not system.api.count_containers(), _TIMEOUT_S, "the containers are gone")
    time.sleep(_REST_S)
