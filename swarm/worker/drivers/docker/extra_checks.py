"""Run a starting container's extra health checks through `exec`.

Docker has a start interval only from version 25, and only within a start period. It doesn't learn
of our checks, so its own `docker ps` says "starting" until its first check has passed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import aiohttp
from aiodocker import DockerError
from aiodocker.containers import DockerContainer

from swarm import api
from swarm.model.docker.codec import from_json
from swarm.model.docker.json_values import ApiError
from swarm.worker.actions import count_health_check
from swarm.worker.drivers.docker.logs import unix_ns
from swarm.worker.drivers.docker.state import parse_health
from swarm.worker.drivers.monitored import healthcheck
from swarm.worker.drivers.monitored.subprocess_exec import run_check
from swarm.worker.runtime.driver import ExecOptions, ExecProcess, HealthStatus

StartExec = Callable[[ExecOptions], Awaitable[ExecProcess]]


async def wait_for_passed_check(container: DockerContainer, start_exec: StartExec) -> int:
    """Return the time at which an extra check has passed. If none does, wait until cancelled."""
    # After an error, Docker's own checks still decide.
    with suppress(ApiError, DockerError, aiohttp.ClientError, OSError):
        if await _repeat_check(container, start_exec):
            count_health_check(0)
            return time.time_ns()
    return await asyncio.Future[int]()


async def _repeat_check(container: DockerContainer, start_exec: StartExec) -> bool:
    async def run(command: tuple[str, ...]) -> tuple[int, bytes]:
        return await run_check(await start_exec(ExecOptions(command)))

    shown = await container.show()
    config, started_ns, took_ns = shown["Config"], unix_ns(shown["State"]["StartedAt"]), 0
    check = from_json(api.HealthCheck, config.get("Healthcheck") or {})
    while pause_ns := healthcheck.extra_pause_ns(check, time.time_ns() - started_ns, took_ns):
        await asyncio.sleep(pause_ns / 1e9)
        shown = await container.show()
        if parse_health(shown).status is not HealthStatus.STARTING:
            break
        # Docker's own check may be running, or a hung one of ours, which Docker can't kill.
        if shown.get("ExecIDs"):
            continue
        argv = healthcheck.check_command(check, tuple(config.get("Shell") or healthcheck.SHELL))
        began_ns = time.time_ns()
        exit_code, _ = await healthcheck.run_once(run, argv, healthcheck.timeout_ns_of(check))
        if exit_code == 0:
            return True
        took_ns = time.time_ns() - began_ns
    return False
