"""Kill or remove a node's tasks and container networking while its daemon isn't running.

`python -m swarm.local.tasks DIR` removes the tasks of the node whose state folder is DIR.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Mapping
from pathlib import Path

from swarm.host.trees import remove_tree
from swarm.local.record import LocalNode
from swarm.model.nodes.runtimes import DRIVERS
from swarm.worker.builds.sandbox import list_sandboxes, remove_sandbox
from swarm.worker.network.router import remove_router
from swarm.worker.runtime.driver import (
    Identity,
    Runtime,
    RuntimeConfig,
    RuntimeFailed,
    RuntimeRefused,
)
from swarm.worker.runtime.monitored.power_failure import kill_node
from swarm.worker.runtime.select import driver_class
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.pool.pool_file import PoolFile
from swarm.worker.volumes.store import STORE_FOLDER


def cut_power(node: LocalNode, docker_host: str) -> None:
    """Kill all tasks of a node whose daemon is already dead, or raise RuntimeFailed."""
    kill_node(node.runtime_dir)
    identity = identity_of(node.state_dir)
    # Take down the node's networking too. Otherwise the kernel would keep responding to pings and
    # forwarding published ports.
    if problems := _remove_router(identity):
        raise RuntimeFailed(problems[0])
    for runtime in _used_runtimes(node.runtime_dir, identity, docker_host):
        if runtime.capabilities.has_engine:
            asyncio.run(_kill_containers(runtime))


async def _kill_containers(runtime: Runtime) -> None:
    try:
        found = await runtime.list()
        await asyncio.gather(*(runtime.kill(task.task_id) for task in found))
    finally:
        await runtime.close()


def remove_all(places: Mapping[Path, Identity | None], docker_host: str) -> list[str]:
    """Remove all tasks in these runtime folders, and the nodes' mounts and routers.

    Return an error message for each removal that failed.
    """

    async def remove() -> list[list[str]]:
        return await asyncio.gather(*(_remove_in(*place, docker_host) for place in places.items()))

    return [problem for problems in asyncio.run(remove()) for problem in problems]


def purge_all(places: Mapping[Path, Identity | None], docker_host: str) -> list[str]:
    """Remove the volumes, networks and images that a local cluster has left in Docker.

    Return an error message for each removal that failed.
    """

    async def purge(runtime: Runtime, generations: Path) -> str:
        try:
            await asyncio.to_thread(remove_tree, generations)
            if runtime.capabilities.has_engine and await asyncio.to_thread(generations.exists):
                await runtime.volumes.delete_folder(generations)
            await runtime.purge()
        except (RuntimeFailed, RuntimeRefused, OSError) as error:
            return str(error)
        finally:
            await runtime.close()
        return ""

    return [
        problem
        for folder, identity in places.items()
        for runtime in _used_runtimes(folder, identity, docker_host)
        if (problem := asyncio.run(purge(runtime, folder.with_name(STORE_FOLDER))))
    ]


def _remove_router(identity: Identity | None) -> list[str]:
    """Remove the network namespace that routes the node's container traffic. Return any errors."""
    try:
        if identity is not None:
            remove_router(identity)
    except OSError as error:
        return [f"cannot remove the node's router: {error}"]
    return []


async def _remove_in(folder: Path, identity: Identity | None, docker_host: str) -> list[str]:
    problems: list[str] = []
    for runtime in _used_runtimes(folder, identity, docker_host):
        try:
            for task in await runtime.list():
                await runtime.remove(task.task_id)
        except (RuntimeFailed, OSError) as error:
            problems.append(str(error))
        finally:
            await runtime.close()
    for place in list_sandboxes(folder.parent):
        await remove_sandbox(place)
    try:
        await asyncio.to_thread(PoolFile(folder.with_name(STORE_FOLDER)).release)
    except StepFailed as error:
        problems.append(f"cannot unmount the node's btrfs pool: {error}")
    return problems + await asyncio.to_thread(_remove_router, identity)


def _used_runtimes(folder: Path, identity: Identity | None, docker_host: str) -> list[Runtime]:
    """Return the runtimes that a node has used, based on the state they left in `folder`."""
    config = RuntimeConfig(folder, identity or Identity("", ""), docker_host)
    drivers = [driver_class(name) for name in DRIVERS if (folder / name).is_dir()]
    return [
        driver.from_config(config)
        for driver in drivers
        if identity is not None or not driver.capabilities.runs_containers
    ]


def identity_of(state_dir: Path) -> Identity | None:
    """Return the node's cluster and node IDs, or None if it never joined a cluster."""
    try:
        content = json.loads((state_dir / "node.json").read_text())
    except (OSError, ValueError):
        return None
    return Identity(content["cluster_id"], content["node_id"])


def main(state_dir: Path) -> int:
    problems = remove_all(
        {state_dir / "worker" / "runtime": identity_of(state_dir)},
        os.environ.get("DOCKER_HOST", ""),
    )
    for problem in problems:
        sys.stderr.write(f"a task could not be removed: {problem}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
