"""Links each image build to the node's router, like a task that has no networks."""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, closing

from swarm.host.uninterrupted import uninterrupted
from swarm.worker.core import effects, events
from swarm.worker.network.kernel.namespace import Namespace, remove_namespace
from swarm.worker.network.task_namespaces import TaskNamespaces
from swarm.worker.runtime.driver import Identity, RuntimeFailed, TaskLinks, TaskNetwork

_CONNECT_TIMEOUT_S = 30.0  # The agent retries a failed change of the router every 10 s.


class BuildNetworks:
    """Creates the network namespaces of builds. `deliver` passes an event to the agent's core."""

    def __init__(
        self, identity: Identity, links: TaskLinks, deliver: Callable[[events.Event], None]
    ) -> None:
        self._namespaces = TaskNamespaces(identity)
        self._links = links
        self._deliver = deliver
        self._network_by_build: dict[str, asyncio.Future[TaskNetwork]] = {}

    @asynccontextmanager
    async def connect_build(self) -> AsyncGenerator[str]:
        """Yield the path of a network namespace that is linked to the router.

        Raise RuntimeFailed if the link can't be made.
        """
        build_id = f"build-{secrets.token_hex(8)}"
        ready = self._network_by_build[build_id] = asyncio.Future[TaskNetwork]()
        try:
            self._deliver(events.BuildStarted(build_id))
            await asyncio.wait([ready], timeout=_CONNECT_TIMEOUT_S)
            if not ready.done():
                raise RuntimeFailed(
                    "The node's router isn't ready for the build. Run `swarmctl network doctor`."
                )
            with closing(await self._open_namespace(build_id, ready.result())) as namespace:
                yield f"/proc/{os.getpid()}/fd/{namespace.descriptor}"
        finally:
            del self._network_by_build[build_id]
            self._deliver(events.BuildEnded(build_id))

    def resume_build(self, effect: effects.ResumeBuild) -> None:
        if ready := self._network_by_build.get(effect.build_id):
            ready.set_result(effect.network)

    async def _open_namespace(self, build_id: str, network: TaskNetwork) -> Namespace:
        """Create a namespace and delete its name, so the kernel removes it if the agent dies."""
        path = self._namespaces.path_of(build_id)
        try:
            await uninterrupted(self._namespaces.create(build_id))
            await uninterrupted(self._namespaces.connect(build_id, [network], self._links))
            return Namespace(path)
        finally:
            await asyncio.to_thread(remove_namespace, path.name)
