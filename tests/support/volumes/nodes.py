"""Nodes that run the steps of transfers in the test's process, with real servers and programs."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.images.layout import Layout
from swarm.security.certificates import KeyPair, Role, create_root
from swarm.worker.api.guard import Guard
from swarm.worker.api.server import AgentServer
from swarm.worker.api.volumes import VolumeNode
from swarm.worker.core import effects, events
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.drivers.docker.runtime import DockerRuntime
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.driver import Identity, LogQuery, RunVolume
from swarm.worker.volumes.activation import store_manifest
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.sizes import VolumeSizes
from swarm.worker.volumes.steps import StepDependencies, Steps
from swarm.worker.volumes.store import Store
from tests.support.agent.image_node import a_node_bundle
from tests.support.agent.runtimes import make_run
from tests.support.volumes.pools import POOL_FREE_BYTES, delete_pool

TRANSFER = "transfer1"


class StepNode:
    """The volumes' part of an agent. With `dockerd`, it uses the runtime docker.

    It has one dataset, and stands in for the agent's core.
    """

    def __init__(self, folder: Path, root: KeyPair, role: Role, dockerd: Path | None) -> None:
        self.id, self.bundle = a_node_bundle(root, role)
        self.identity = Identity("cluster", self.id)
        layout = Layout(folder / "images")
        self.runtime = (
            DockerRuntime(self.identity, str(dockerd), folder)
            if dockerd
            else OciRuntime(self.identity, folder, layout=layout)
        )
        self.store = Store(folder / "generations", self.identity, self.runtime.volumes)
        self.store.pool.free_bytes_max = POOL_FREE_BYTES
        self.inventory = Inventory(self.store, self.runtime.volumes, self, folder)
        self.dataset = api.Dataset(id="d", generation={"id": "g1"})
        self.to_pool = False  # If True, the next generation is in the pool.
        self.tasks: dict[str, TaskStateMachine] = {}
        self.pairs: dict[str, api.StandbyPair] = {}
        self.copies: dict[str, api.StandbyCopy] = {}
        self.events = asyncio.Queue[events.Event]()
        self.backups = folder / "backups"
        self.images = NodeImages(layout, self.id, self.runtime, lambda: self.bundle, lambda: None)
        self.guard = Guard("cluster", lambda: self.bundle)
        self.address = api.VolumePeerAddress(node_id=self.id, hostname=folder.name)
        self._result_by_step_id: dict[str, asyncio.Future[api.StepResult]] = {}
        self._watching: asyncio.Task[None] | None = None
        self._create_agent()

    def _create_agent(self) -> None:
        self.steps = Steps(
            StepDependencies(
                self.runtime, self.inventory, self.backups, self.id, self.address.hostname,
                lambda: self.bundle, self.images, self._on_event,
            )
        )  # fmt: skip
        sizes = VolumeSizes(self.inventory.list_volumes)
        service = VolumeNode(self.steps, sizes, lambda: None, self.guard)
        self.server = AgentServer(self.guard, lambda: self.bundle, service)

    async def stop_agent(self) -> None:
        await self.server.stop()
        await self.steps.close()

    async def start_agent(self) -> None:
        """Start a new agent at the same address. It knows only what is on the disk."""
        self.copies.clear()
        self._create_agent()
        await self.server.start("127.0.0.1", int(self.address.address.rpartition(":")[2]))
        self.steps.start()

    @property
    def datasets(self) -> dict[str, api.Dataset]:
        return {self.generation_id: self.dataset}

    @property
    def generation_id(self) -> str:
        return self.dataset.generation.id

    @property
    def next_id(self) -> str:
        return f"g{int(self.generation_id[1:]) + 1}"

    @property
    def pending_generations(self) -> dict[str, str]:
        return {}

    def is_removable(self, generation_id: str) -> bool:
        return generation_id != self.generation_id

    def accepts_copy(self, node_id: str, label: api.CopyLabel) -> bool:
        return self.pairs.get(label.dataset_id, api.StandbyPair()).node_id == node_id

    def find_copied_dataset(self, dataset_id: str) -> api.Dataset:
        return api.Dataset(id=dataset_id)

    def wants_snapshots(self, dataset_id: str) -> bool:
        return dataset_id in self.pairs

    def list_spare_snapshots(self) -> list[api.VolumeBackup]:
        return []

    def grant_leases(self, node_id: str, request: api.Leases) -> api.Leases:
        own = {pair.generation_id for pair in self.pairs.values() if pair.node_id == node_id}
        granted = [key for key in request.generation_ids if key in own]
        return api.Leases(request_number=request.request_number, generation_ids=granted)

    def list_rows(self, names: Sequence[str]) -> list[api.DatasetVolume]:
        known = {row.name: row for row in self.dataset.volumes}
        return [known.get(name) or api.DatasetVolume(name=name, created=True) for name in names]

    def _on_event(self, event: events.Event) -> None:
        if isinstance(event, events.StepEnded):
            self._result_by_step_id[event.result.step_id].set_result(event.result)
        elif isinstance(event, events.CopyStored):
            self.copies[event.copy.label.dataset_id] = event.copy
        elif not isinstance(event, events.SnapshotsListed | events.PoolMeasured):
            self.events.put_nowait(event)

    def start(self, volumes: Sequence[str] = (), transfer_id: str = TRANSFER, **action: Any) -> str:
        """Start a step such as `check={}`, and return its id."""
        step_id = secrets.token_hex(4)
        self._result_by_step_id[step_id] = asyncio.get_running_loop().create_future()
        step = api.VolumeStep(
            id=step_id, transfer_id=transfer_id, volumes=self.list_rows(volumes), **action
        )
        step.generation_id, step.next_id = self.generation_id, self.next_id
        step.to_pool |= self.to_pool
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

    def plan_next(self, replaced: Sequence[str], source_id: str = "") -> api.Dataset:
        """Return the next row. It takes the replaced volumes from `source_id`, if that is set."""
        names = dict.fromkeys([*(row.name for row in self.dataset.volumes), *replaced])
        takes = {name: source_id if name in replaced else self.generation_id for name in names}
        generation = api.Generation(id=self.next_id, ancestors=[f"{self.generation_id}.0"])
        generation.is_in_pool = self.to_pool
        generation.takes.update({name: key for name, key in takes.items() if key})
        return api.Dataset(id="d", generation=generation, volumes=self.list_rows([*names]))

    async def activate_next(self, replaced: Sequence[str], source_id: str = "") -> None:
        await store_manifest(self.store, self.dataset)
        await store_manifest(self.store, dataset := self.plan_next(replaced, source_id))
        self.dataset = dataset

    async def use_pool(self) -> None:
        """Put the dataset, which has no volumes yet, and its later generations into the pool."""
        self.to_pool = self.dataset.generation.is_in_pool = True
        await store_manifest(self.store, self.dataset)
        self._watching = asyncio.create_task(self.store.pool.watch(lambda _: None))

    def folder_of(self, name: str) -> Path:
        return self.store.data_of(self.generation_id, name)

    def create_volume(self, name: str, text: str = "") -> Path:
        """Create a volume, and put the text into its file `file`."""
        self.dataset.volumes.add(name=name, created=True)
        (folder := self.folder_of(name)).mkdir(parents=True)
        (folder / "file").write_text(text)
        return folder

    async def prepare_task(self, task_id: str, script: str, mount: api.Mount) -> None:
        device = mount.volume_options.get("device", "")
        if all(row.name != mount.source for row in self.dataset.volumes):
            self.dataset.volumes.add(name=mount.source, device=device)
        volumes = (RunVolume(mount.source, generation_id=self.generation_id, device=device),)
        arguments = {"args": ("sh", "-c", script), "mounts": [mount], "volumes": volumes}
        run = make_run(task_id, task_id, DEMO_REFERENCE, **arguments)
        await self.runtime.prepare(await self.inventory.provide_folders(run))

    async def run_task(self, task_id: str, script: str, mount: api.Mount) -> bytes:
        """Run a task to its end, and return its output. Its container stays."""
        await self.prepare_task(task_id, script, mount)
        await self.runtime.start(task_id)
        await self.runtime.wait(task_id)
        return b"".join([line.data async for line in self.runtime.logs(task_id, LogQuery())])

    async def close(self) -> None:
        await cancel_and_wait(self._watching)
        await self.steps.close()
        await self.server.stop()
        for found in await self.runtime.list():
            await self.runtime.remove(found.task_id)
        await self.runtime.purge()
        await self.runtime.close()
        delete_pool(self.store)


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


def mount_volume(**fields: Any) -> api.Mount:
    return api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data", **fields)


async def send(old: StepNode, new: StepNode, names: list[str], *, is_last: bool = True) -> str:
    """Run the steps of one phase of a move, and return the sender's error."""
    receiving = new.start(names, receive={"peer_node_id": old.id, "is_last": is_last})
    error = await old.run(names, send={"to": new.address, "is_last": is_last})
    await new.cancel(receiving)
    return error
