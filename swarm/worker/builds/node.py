"""Chooses the engine for each of this node's builds, and keeps builds apart from cleanups."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, cast

from swarm import api
from swarm.host.trees import remove_tree, tree_bytes
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.nodes.runtimes import needs_containers_message
from swarm.worker.builds.folders import Folders
from swarm.worker.builds.sandbox import list_missing_programs, list_sandboxes, remove_sandbox
from swarm.worker.images.engine import image_engine
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.driver import Runtime, RuntimeFailed

# Most nodes never build, so they don't import Docker's client and an HTTP server.
if TYPE_CHECKING:
    from swarm.worker.builds.layer_mounts import LayerMounts
    from swarm.worker.builds.private_engine import PrivateEngine
    from swarm.worker.drivers.docker.images import DockerImages

ConnectBuild = Callable[[], AbstractAsyncContextManager[str]]


class NodeBuilder:
    """Builds on the runtime's Docker, or on a private engine in a sandbox.

    `connect_build` yields the path of a sandbox's network namespace. If it is None, sandboxes have
    no network.
    """

    def __init__(
        self, runtime: Runtime, images: NodeImages, connect_build: ConnectBuild | None = None
    ) -> None:
        self.folder = images.store.layout.directory.parent / "builder"
        self._runtime = runtime
        self._store = images.store
        self._fetcher = images.fetcher
        self._insecure = images.insecure
        self._connect_build = connect_build
        self._engine_by_user: dict[str, PrivateEngine] = {}
        self._builds = 0
        self._starting = asyncio.Lock()

    async def build_image(
        self, settings: api.BuildSettings, folders: Folders, show: Callable[[str], Awaitable[None]]
    ) -> api.Image:
        """Build an image into the node's store. `show` sends text to the user.

        Raise RuntimeRefused if the Dockerfile or its files are at fault, NoRoom if the disk is
        full, and RuntimeFailed for other errors.
        """
        from swarm.worker.builds.bases import Bases
        from swarm.worker.builds.build import Build
        from swarm.worker.builds.stand_ins import StandIns

        async with self._starting:
            self._builds += 1
        try:
            async with AsyncExitStack() as stack:
                chosen, store = await self._choose_engine(settings, show), self._store
                engine, mounts = await stack.enter_async_context(chosen)
                stand_ins = StandIns(engine, mounts, store, self._runtime.images, stack)
                bases = Bases(
                    engine, stand_ins, store, self._fetcher, self._insecure, settings, show
                )
                return await Build(engine, store, bases, settings, folders, show).run()
        finally:
            self._builds -= 1

    @asynccontextmanager
    async def pause_builds(self) -> AsyncGenerator[bool]:
        """Make new builds wait for the end of the block, and yield True if no build is running."""
        async with self._starting:
            yield not self._builds

    async def prune(self) -> int:
        """Remove the build caches unless a build is running, and return the bytes freed."""
        async with self.pause_builds() as is_idle:
            if not is_idle:
                return 0
            await self.close()
            freed = await self.measure_folder()
            # Unlike an engine's own commands, this works on a full disk.
            await finish_in_thread(remove_tree, self.folder)
            engine = image_engine(self._runtime)
            return freed + (await engine.prune_cache() if engine else 0)

    async def measure_folder(self) -> int:
        """Return the bytes that the private engines keep on the disk."""
        return await asyncio.to_thread(tree_bytes, self.folder)

    async def remove_leftovers(self) -> None:
        """Remove the sandboxes of a crashed agent."""
        for place in await asyncio.to_thread(list_sandboxes, self.folder.parent):
            await remove_sandbox(place)

    async def close(self) -> None:
        for engine in list(self._engine_by_user.values()):
            await engine.stop()

    async def _choose_engine(
        self, settings: api.BuildSettings, show: Callable[[str], Awaitable[None]]
    ) -> AbstractAsyncContextManager[tuple[DockerImages, LayerMounts | None]]:
        """Choose an engine. A confined user's builds share theirs with no other builds."""
        from swarm.worker.builds.private_engine import PrivateEngine

        if self._runtime.capabilities.runs_only_demo:
            raise RuntimeFailed(needs_containers_message("build images"))
        shared = cast("DockerImages | None", image_engine(self._runtime))
        if shared and not settings.confined_user_id and await shared.is_local_docker():
            return nullcontext((shared, None))
        program = self._runtime.oci_program
        if os.geteuid() != 0:
            raise RuntimeFailed(
                "This node can't run the build in a sandbox. Run swarmd as root, or build "
                "elsewhere and use `swarmctl image load`."
            )
        if missing := list_missing_programs(program):
            raise RuntimeFailed(
                f"This node can't build images without {', '.join(missing)}. Run "
                "deploy/install.sh on it again, or use another manager with -H."
            )
        self.folder.mkdir(0o700, parents=True, exist_ok=True)
        user = settings.confined_user_id or "admins"
        if user not in self._engine_by_user:
            folder = self.folder / "engines" / user
            self._engine_by_user[user] = PrivateEngine(folder, program, self._connect_build)
        return self._engine_by_user[user].use(settings, show)
