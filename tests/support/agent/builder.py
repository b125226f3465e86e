"""A node's builder without a cluster around it."""

from __future__ import annotations

import tarfile
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.images.context import ContextReader, Folder
from swarm.images.layout import Layout
from swarm.worker.builds.folders import Folders
from swarm.worker.builds.node import ConnectBuild, NodeBuilder
from swarm.worker.drivers.docker.layer_export import export_image
from swarm.worker.drivers.docker.runtime import DockerRuntime
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.driver import Identity


class Builder:
    """Builds the folder `context`. It keeps the last build's output and the bytes that it read."""

    def __init__(self, images: NodeImages, builder: NodeBuilder, context: Path) -> None:
        context.mkdir(exist_ok=True)
        self.images, self.store, self.context = images, images.store, context
        self.node_builder = builder
        self.runtime = images._runtime
        self.folder_by_name = {"": Folder(context)}
        self.id_by_base: dict[str, str] = {}
        self.output = ""
        self.sent_bytes = 0

    async def build(self, dockerfile: str, **fields: Any) -> api.Image:
        self.output, self.sent_bytes = "", 0
        reader = ContextReader(self.folder_by_name)

        async def ask(query: api.ContextQuery) -> AsyncIterator[api.ContextAnswer]:
            for answer in reader.answer(query):
                self.sent_bytes += sum(len(chunk.data) for chunk in answer.chunks)
                yield answer

        async def show(text: str) -> None:
            self.output += text

        settings = api.BuildSettings(
            dockerfile_text=dockerfile.encode(),
            bases=map("=".join, self.id_by_base.items()),
            context_key=str(self.context),
            **fields,
        )
        return await self.node_builder.build_image(settings, Folders(ask), show)

    async def run_steps(self, steps: str, **fields: Any) -> list[str]:
        """Build on the image `base:1`, and return the lines of the output."""
        await self.build(f"FROM base:1\n{steps}\n", **fields)
        return self.output.splitlines()

    def list_layers(self, image: api.Image) -> tuple[str, ...]:
        return self.store.layout.read_image(self.store.get_descriptor(image.id)).layers

    def read_files(self, image: api.Image) -> dict[str, tuple[int, int, bytes]]:
        """Return the mode, owner and content of the image's files. Upper layers win."""
        found: dict[str, tuple[int, int, bytes]] = {}
        for layer in self.list_layers(image):
            with tarfile.open(self.store.layout.blob_path(layer)) as tar:
                for member in tar:
                    file = tar.extractfile(member) if member.isreg() else None
                    content = file.read() if file else b""
                    found[member.name] = (member.mode & 0o7777, member.uid, content)
        return found


def hide_engine_folders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make an engine's data folder look empty, so that the engine must push its images."""

    def export_elsewhere(store: Any, root: Path, *others: Any) -> Any:
        return export_image(store, root / "missing", *others)

    monkeypatch.setattr("swarm.worker.drivers.docker.images.export_image", export_elsewhere)


@asynccontextmanager
async def open_builder(
    folder: Path, docker: Path | None = None, connect_build: ConnectBuild | None = None
) -> AsyncGenerator[Builder]:
    """Yield a builder that has the image `base:1`. Its runtime is `docker`, or else oci."""
    layout, identity = Layout(folder / "images"), Identity("cluster", "node")
    runtime = (
        DockerRuntime(identity, str(docker), folder / "docker")
        if docker
        else OciRuntime(identity, folder / "oci", layout=layout)
    )
    images = NodeImages(layout, "node", runtime, pytest.fail, lambda: None)
    node_builder = NodeBuilder(runtime, images, connect_build)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(runtime.close)
        stack.push_async_callback(images.close)
        stack.push_async_callback(node_builder.close)
        builder = Builder(images, node_builder, folder / "context")
        await write_demo_image(folder / "base.tar", "base:1")
        builder.id_by_base["base:1"] = (await images.store.load(folder / "base.tar"))[0].id
        yield builder
