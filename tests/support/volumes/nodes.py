"""Nodes that run the steps of transfers in the test's process, with real servers and programs."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from swarm import api
from swarm.images.layout import Layout
from swarm.security.certificates import KeyPair, Role, create_root
from swarm.worker.api.guard import Guard
from swarm.worker.api.server import AgentServer
from swarm.worker.api.volumes import VolumeNode
from swarm.worker.core import effects, events
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.docker.runtime import DockerRuntime
from swarm.worker.runtime.driver import Identity
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.volumes.folders import Folders
from swarm.worker.volumes.sizes import VolumeSizes
from swarm.worker.volumes.steps import StepDependencies, Steps
from tests.support.agent.image_node import a_node_bundle

TRANSFER = "transfer1"


class StepNode:
    """The volumes' part of an agent. With `dockerd`, it uses the runtime docker."""

    def __init__(self, folder: Path, root: KeyPair, role: Role, dockerd: Path | None) -> None:
        self.id, self.bundle = a_node_bundle(root, role)
        self.identity = Identity("cluster", self.id)
        layout = Layout(folder / "images")
        self.runtime = (
            DockerRuntime(self.identity, str(dockerd), folder)
            if dockerd
            else OciRuntime(self.identity, folder, layout=layout)
        )
        self.folders = Folders(self.runtime, self.identity, folder)
        self.backups = folder / "backups"
        self.images = NodeImages(layout, self.id, self.runtime, lambda: self.bundle, lambda: None)
        self.steps = Steps(
            StepDependencies(
                self.runtime, self.folders, self.backups, self.id, folder.name, lambda: self.bundle,
                self.images, self._on_event,
            )
        )  # fmt: skip
        self.guard = Guard("cluster", lambda: self.bundle)
        sizes = VolumeSizes(self.runtime.volumes)
        service = VolumeNode(self.runtime, self.steps, sizes, lambda: None, self.guard)
        self.server = AgentServer(self.guard, lambda: self.bundle, service)
        self.address = api.VolumePeerAddress(node_id=self.id, hostname=folder.name)
        self._result_by_step_id: dict[str, asyncio.Future[api.StepResult]] = {}
        # The stages that steps have asked for.
        self.awaited = asyncio.Queue[api.BackupBarrier]()

    def _on_event(self, event: events.Event) -> None:
        if isinstance(event, events.StepEnded):
            self._result_by_step_id[event.result.step_id].set_result(event.result)
        elif isinstance(event, events.StepWaits):
            self.awaited.put_nowait(event.awaited)

    def start(self, volumes: Sequence[str] = (), transfer_id: str = TRANSFER, **action: Any) -> str:
        """Start a step such as `install={}`, and return its id."""
        step_id = secrets.token_hex(4)
        self._result_by_step_id[step_id] = asyncio.get_running_loop().create_future()
        step = api.VolumeStep(id=step_id, transfer_id=transfer_id, volumes=volumes, **action)
        self.steps.perform_effect(effects.RunStep(step))
        return step_id

    async def wait(self, step_id: str) -> api.StepResult:
        return await self._result_by_step_id[step_id]

    async def cancel(self, step_id: str) -> api.StepResult:
        self.steps.perform_effect(effects.CancelStep(step_id))
        return await self.wait(step_id)

    async def run(
        self, volumes: Sequence[str] = (), transfer_id: str = TRANSFER, **action: Any
    ) -> str:
        """Run a step to its end, and return its error."""
        return (await self.wait(self.start(volumes, transfer_id, **action))).error

    async def folder_of(self, name: str) -> Path:
        return Path((await self.runtime.volumes.inspect(name)).mountpoint)

    async def create_volume(self, name: str, text: str = "") -> Path:
        """Create a volume, and put the text into its file `file`."""
        await self.runtime.volumes.register(name, {}, {})
        folder = await self.folder_of(name)
        folder.mkdir(exist_ok=True)
        (folder / "file").write_text(text)
        return folder

    async def list_names(self) -> list[str]:
        return sorted(volume.name for volume in await self.runtime.volumes.on_disk())

    async def close(self) -> None:
        await self.steps.close()
        await self.server.stop()
        for found in await self.runtime.list():
            await self.runtime.remove(found.task_id)
        await self.folders.delete_transfers(lambda _: True)
        await self.runtime.purge()
        await self.runtime.close()


class StepNodes:
    """Creates nodes of one cluster."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._root = create_root("cluster", now=datetime.now(UTC))
        self._nodes: list[StepNode] = []

    async def add(
        self, name: str, role: Role = Role.WORKER, dockerd: Path | None = None
    ) -> StepNode:
        node = StepNode(self._folder / name, self._root, role, dockerd)
        self._nodes.append(node)
        manager_ids = [one.id for one in self._nodes if one.bundle.identity.role is Role.MANAGER]
        for one in self._nodes:
            one.guard.trust_managers(manager_ids)
        node.address.address = f"127.0.0.1:{await node.server.start('127.0.0.1')}"
        return node

    async def close(self) -> None:
        for node in self._nodes:
            await node.close()


async def send(old: StepNode, new: StepNode, names: list[str], *, is_last: bool = True) -> str:
    """Run the steps of one phase of a move, and return the sender's error."""
    receiving = new.start(names, receive={"peer_node_id": old.id, "is_last": is_last})
    error = await old.run(names, send={"to": new.address, "is_last": is_last})
    await new.cancel(receiving)
    return error
