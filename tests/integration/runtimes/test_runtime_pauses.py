"""Pausing the tasks that write to a volume, with real runc and Docker."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.worker.drivers.select import driver_class
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.driver import ExecOptions, HealthStatus, Identity, RuntimeConfig
from swarm.worker.runtime.pauses import PauseFailed
from swarm.worker.volumes.copying.snapshot import take_snapshot
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import StepFailed
from tests.support.agent.runtimes import make_run
from tests.support.needs import OCI, TRANSFERS, needs
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS)

_WRITE = "while :; do echo >>/data/log; usleep 2000; done"
_MS = 1_000_000
# This program is an agent that pauses the tasks, and then hangs.
_AGENT = """
import asyncio, pathlib, sys
from swarm.worker.runtime.driver import Identity, RuntimeConfig
from swarm.worker.drivers.select import driver_class
async def main(kind, folder, name, socket):
    config = RuntimeConfig(pathlib.Path(folder), Identity(name, "n1"), socket)
    async with driver_class(kind).from_config(config).pauses.pause_writers([name], 3600):
        print(flush=True)
        await asyncio.Event().wait()
asyncio.run(main(*sys.argv[1:]))
"""


class Node:
    """A runtime driver with one volume, which is named like the cluster."""

    def __init__(self, kind: str, folder: Path, socket: str) -> None:
        self.volume = f"c{os.getpid()}-{folder.name}".replace("_", "-")
        self.arguments = (kind, str(folder), self.volume, socket)
        config = RuntimeConfig(folder, Identity(self.volume, "n1"), socket)
        self.runtime = driver_class(kind).from_config(config)
        self.folder = Path()

    async def prepare(self, task_id: str, *, read_only: bool = False, **fields: Any) -> None:
        mount = api.Mount(
            type=api.MOUNT_TYPE_VOLUME, source=self.volume, target="/data", read_only=read_only
        )
        args = ("sh", "-c", "sleep 1000" if read_only else _WRITE)
        name = f"{self.volume}.{task_id}"
        await self.runtime.prepare(
            make_run(task_id, name, DEMO_REFERENCE, args=args, mounts=[mount], **fields)
        )
        self.folder = Path((await self.runtime.volumes.list())[0].mountpoint)

    async def run(self, task_id: str, **fields: Any) -> None:
        await self.prepare(task_id, **fields)
        await self.runtime.start(task_id)
        await self.await_write()

    def count_writes(self) -> int:
        log = self.folder / "log"
        return log.stat().st_size if log.exists() else 0

    async def await_write(self) -> None:
        count = self.count_writes()
        await asyncio.to_thread(until, lambda: self.count_writes() > count)

    async def is_still(self, for_s: float = 0.3) -> bool:
        count = self.count_writes()
        await asyncio.sleep(for_s)
        return self.count_writes() == count

    def pause(self, max_s: float = 3600):
        return self.runtime.pauses.pause_writers([self.volume], max_s)


@pytest.fixture(params=["docker", "oci"])
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    socket = request.getfixturevalue("dockerd") if request.param == "docker" else ""
    node = Node(request.param, tmp_path, str(socket))
    yield node
    for found in await node.runtime.list():
        await node.runtime.remove(found.task_id)
    await node.runtime.close()


def find_pauser(parent: int) -> int:
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    return next(
        int(pid) for pid in children if "pauser" in Path(f"/proc/{pid}/cmdline").read_text()
    )


async def test_start_exec_and_stop_wait_for_the_pause(node: Node):
    runtime = node.runtime
    await node.run("writer")
    await node.run("stopped")
    await node.run("reader", read_only=True)
    await node.prepare("late")
    write = ExecOptions(("sh", "-c", "echo >>/data/log"))
    async with node.pause() as pause:
        waiting = asyncio.gather(
            runtime.start("late"), runtime.exec_detached("writer", write), runtime.kill("stopped")
        )
        await runtime.exec_detached("reader", ExecOptions(("true",)))
        assert await node.is_still()
    await waiting
    await node.await_write()
    assert pause.remaining_s


async def test_pause_fails_no_health_check_and_hides_no_failure(node: Node):
    test = ["CMD-SHELL", "test ! -e /data/sick"]
    check = api.HealthCheck(test=test, interval_ns=50 * _MS, timeout_ns=400 * _MS, retries=3)
    await node.run("writer", health_check=check)
    async with aclosing(node.runtime.health("writer")) as changes:
        while (await anext(changes)).status is not HealthStatus.HEALTHY:
            pass
        change = asyncio.ensure_future(anext(changes))
        async with node.pause():
            assert await node.is_still(2)
            (node.folder / "sick").touch()
            assert not change.done()
        health = await change
    assert (health.status, health.failing_streak >= 3) == (HealthStatus.UNHEALTHY, True)


async def test_tasks_resume_at_the_limit_and_snapshot_fails(node: Node, tmp_path: Path):
    await node.run("writer")
    async with node.pause(0.1) as pause:
        await node.await_write()
    assert not pause.remaining_s
    with pytest.raises(StepFailed, match=r"needs a pause of \d+\.\d s.*max-pause=\d+s.*XFS"):
        await take_snapshot({node.volume: node.folder}, tmp_path / "s", node.runtime.pauses, 0.001)
    await node.await_write()


async def test_killed_pauser_fails_the_pause_and_tasks_resume(node: Node):
    await node.run("writer")
    with pytest.raises(PauseFailed, match="was killed"):
        async with node.pause():
            os.kill(find_pauser(os.getpid()), signal.SIGKILL)
    await node.await_write()


@pytest.mark.parametrize("with_pauser", [False, True])
async def test_killed_agent_leaves_nothing_paused(node: Node, with_pauser: bool):
    await node.run("writer")
    agent = await asyncio.create_subprocess_exec(
        sys.executable, "-c", _AGENT, *node.arguments, stdout=asyncio.subprocess.PIPE
    )
    assert agent.stdout is not None
    assert await agent.stdout.readline()
    if with_pauser:
        os.kill(find_pauser(agent.pid), signal.SIGKILL)
    agent.kill()
    await agent.wait()
    if with_pauser:
        assert await node.is_still()
        await node.runtime.list()  # Every agent does this at its start.
    await node.await_write()


@pytest.mark.parametrize("node", ["docker"], indirect=True)
async def test_writer_is_outside_for_another_cluster(node: Node, tmp_path: Path):
    identity = Identity("other", "n1")
    other = driver_class("docker").from_config(RuntimeConfig(tmp_path, identity, node.arguments[3]))
    await node.run("writer")
    await node.run("reader", read_only=True)
    names = [node.volume, str(node.folder)]
    async with AsyncExitStack() as stack:
        stack.push_async_callback(other.close)
        assert not await node.runtime.volumes.find_outside_writers(names)
        async with node.pause():
            found = await other.volumes.find_outside_writers(names)
        assert found == dict.fromkeys(names, f"{node.volume}.writer")
        inventory = Inventory(Mock(), other.volumes, Mock(), tmp_path)
        with pytest.raises(StepFailed, match="not part of the cluster"):
            await inventory.check_no_outside_writer({node.volume: node.folder})
        await node.runtime.kill("writer")
        assert not await other.volumes.find_outside_writers(names)
