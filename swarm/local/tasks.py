"""Kill or remove a node's tasks while its daemon isn't running.

`python -m swarm.local.tasks DIR` removes the tasks of the node whose state folder is DIR.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

from swarm.local.record import LocalNode
from swarm.worker.network.redirect import Redirect, RedirectError
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.runtime.port import Identity, Runtime, RuntimeFailed
from swarm.worker.runtime.powercut import kill_node
from swarm.worker.runtime.process import ProcessRuntime


def cut_power(node: LocalNode, docker_host: str) -> None:
    """Kill all tasks of a node whose daemon is already dead, or raise RuntimeFailed."""
    kill_node(node.runtime_dir)
    asyncio.run(_remove_redirect(node.runtime_dir, identity_of(node.state_dir)))
    if (node.runtime_dir / "docker").is_dir():
        asyncio.run(_kill_containers(node, docker_host))


async def _kill_containers(node: LocalNode, docker_host: str) -> None:
    identity = identity_of(node.state_dir)
    if identity is None:
        return
    runtime = _docker_runtime(node.runtime_dir, identity, docker_host)
    try:
        found = await runtime.list()
        await asyncio.gather(*(runtime.kill(task.task_id) for task in found))
    finally:
        await runtime.close()


def remove_all(places: Mapping[Path, Identity | None], docker_host: str) -> list[str]:
    """Remove all tasks in these runtime folders, including their mounts and namespaces.

    Return an error message for each removal that failed.
    """

    async def remove() -> list[list[str]]:
        return await asyncio.gather(*(_remove_in(*place, docker_host) for place in places.items()))

    return [problem for problems in asyncio.run(remove()) for problem in problems]


async def _remove_redirect(folder: Path, identity: Identity | None) -> list[str]:
    """Remove the nftables rules that a killed agent left behind, and return any errors."""
    has_containers = (folder / "docker").is_dir() or (folder / "oci").is_dir()
    if identity is None or not has_containers or not shutil.which("nft"):
        return []
    try:
        await Redirect(identity.cluster_id, identity.node_id, "").uninstall()
    except RedirectError as error:
        return [str(error)]
    return []


async def _remove_in(folder: Path, identity: Identity | None, docker_host: str) -> list[str]:
    problems = await _remove_redirect(folder, identity)
    for runtime in _used_runtimes(folder, identity, docker_host):
        try:
            for task in await runtime.list():
                await runtime.remove(task.task_id)
        except (RuntimeFailed, OSError) as error:
            problems.append(str(error))
        finally:
            await runtime.close()
    return problems


def _used_runtimes(folder: Path, identity: Identity | None, docker_host: str) -> list[Runtime]:
    """Return a driver for each runtime that has state in `folder`."""
    found: list[Runtime] = []
    if identity is not None and (folder / "docker").is_dir():
        found.append(_docker_runtime(folder, identity, docker_host))
    if identity is not None and (folder / "oci").is_dir() and shutil.which("ip"):
        found.append(OciRuntime(identity, folder / "oci"))
    if (folder / "process").is_dir():
        found.append(ProcessRuntime(folder / "process"))
    return found


def _docker_runtime(folder: Path, identity: Identity, docker_host: str) -> Runtime:
    # Imported lazily, because Docker's HTTP client is slow to load and rarely needed.
    from swarm.worker.runtime.docker.runtime import DockerRuntime

    return DockerRuntime(identity, docker_host, folder / "docker")


def identity_of(state_dir: Path) -> Identity | None:
    """Return the node's cluster and node IDs, or None if it never joined a cluster."""
    try:
        content = json.loads((state_dir / "node.json").read_text())
    except (OSError, ValueError):
        return None
    return Identity(content["cluster_id"], content["node_id"])


def main(state_dir: Path) -> int:
    problems = remove_all({state_dir / "worker" / "runtime": identity_of(state_dir)}, "")
    for problem in problems:
        sys.stderr.write(f"a task could not be removed: {problem}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
