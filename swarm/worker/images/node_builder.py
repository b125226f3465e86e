"""Choose this node's image builder, and keep its builds apart from cleanups."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from swarm.host.trees import tree_bytes
from swarm.model.runtimes import needs_containers_message
from swarm.worker.images.buildah import BuildahBuilder
from swarm.worker.images.builders import Builder, image_engine
from swarm.worker.runtime.port import Runtime, RuntimeFailed, RuntimeRefused


class NodeBuilder:
    """The runtime's engine if it has one, and otherwise buildah."""

    def __init__(self, runtime: Runtime, buildah: BuildahBuilder) -> None:
        self._runtime = runtime
        self._buildah = buildah
        self._builds = 0
        self._starting = asyncio.Lock()

    @asynccontextmanager
    async def use(self, confined_user_id: str = "") -> AsyncGenerator[Builder]:
        """Yield the builder for one build. Raise RuntimeFailed if this node has none.

        A confined user's builds share their cache with no other builds.
        """
        async with self._starting:
            builder = self._choose_builder(confined_user_id)
            self._builds += 1
        try:
            yield builder
        finally:
            self._builds -= 1

    @asynccontextmanager
    async def pause_builds(self) -> AsyncGenerator[bool]:
        """Make new builds wait for the end of the block, and yield True if no build is running."""
        async with self._starting:
            yield not self._builds

    async def prune(self, *, every: bool) -> int:
        """Remove the build cache unless a build is running, and return the bytes freed."""
        builder = image_engine(self._runtime) or self._buildah
        async with self.pause_builds() as is_idle:
            return await builder.prune_cache(every=every) if is_idle else 0

    async def measure_folder(self) -> int:
        """Return the bytes that buildah keeps on the disk."""
        return await asyncio.to_thread(tree_bytes, self._buildah.folder)

    def _choose_builder(self, confined_user_id: str) -> Builder:
        if engine := image_engine(self._runtime):
            if confined_user_id:
                raise RuntimeRefused(
                    "A deployer can't build on a manager with the runtime docker, because the "
                    "engine doesn't keep builds apart. Build the image yourself and push it."
                )
            return engine
        if self._runtime.capabilities.runs_only_demo:
            raise RuntimeFailed(needs_containers_message("build images"))
        if self._buildah.is_usable():
            self._buildah.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            return self._buildah.of_user(confined_user_id) if confined_user_id else self._buildah
        raise RuntimeFailed(
            "This node can't build images. Install buildah, runc and util-linux on it and run "
            "swarmd as root, or use another manager with -H."
        )
