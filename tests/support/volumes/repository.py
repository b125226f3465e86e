"""A backup target on this machine, for tests of the agent's steps without a cluster."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from swarm import api
from swarm.host.background import Background
from swarm.host.sockets.unix_path import short_path
from swarm.worker.runtime.driver import Identity, Runtime
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.volumes.backups.backup import Backup
from swarm.worker.volumes.backups.download import download
from swarm.worker.volumes.backups.keys import prepare_repository
from swarm.worker.volumes.backups.live import LiveUploads
from swarm.worker.volumes.backups.restic import PRUNING_PIPE, Restic
from swarm.worker.volumes.copying.pipe import Pipes
from swarm.worker.volumes.copying.sftp import SFTP_SERVER
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.sandbox import Sandbox
from swarm.worker.volumes.store import Store
from tests.support.fakes.runtime import FakeRuntime

PASSWORD, KEY = "password-of-the-user", "key-of-the-nodes"


class Steps:
    """Runs the steps of backups and restores in a folder."""

    def __init__(self, folder: Path, repository: api.Repository, pipes: Pipes | None) -> None:
        self.folder = folder
        self.repository = repository
        self.activities: list[str] = []
        self._pipes = pipes
        self._last_id = ""
        self._uploads: LiveUploads = {}
        (folder / "work").mkdir()

    def open_restic(self, password: str = KEY, node_id: str = "n1") -> Restic:
        repository = api.Repository(password=password)
        repository.MergeFrom(self.repository)
        return Restic(repository, self._pipes, node_id, self.folder / "work")

    async def prepare(
        self, password: str = PASSWORD, password_hint: str = "", **fields: Any
    ) -> api.StepResult:
        step = api.PrepareRepositoryStep(**{"key": KEY, "use": api.REPOSITORY_USE_BACKUP, **fields})
        owner = self.open_restic(password).with_password(password, password_hint)
        return await prepare_repository(owner, step)

    async def back_up(
        self,
        volumes: Mapping[str, Path],
        runtime: Runtime | None = None,
        series: str = "one",
        **fields: Any,
    ) -> api.StepResult:
        back_up = {"backup": {"series": series}, "max_pause_ns": 60 * 10**9, **fields}
        # These are the fields that a manager sets after it has found the latest backup.
        back_up = {"last_backup_id": self._last_id, "has_last_backup": True, **back_up}
        step = api.VolumeStep(
            generation_id="g1", volumes=[{"name": name} for name in volumes], back_up=back_up
        )
        backup = Backup(
            step, self.open_restic(), _inventory_of(volumes), runtime or FakeRuntime(), self._record
        )
        result = await backup.run(self.folder / "work", "host", self._uploads)
        self._last_id = result.backup.id
        return result

    async def download(self, stored: api.VolumeBackup, source: str, staging: Path) -> str:
        step = api.VolumeStep(download={"backup": stored, "sources": [source]})
        step.volumes.add(name="copy")
        inventory = _inventory_of({"copy": staging})
        return await download(step, self.open_restic(), inventory, self._record)

    def run_plain_restic(self, *arguments: str | Path) -> str:
        command = ["restic", "--no-cache", "-r", self.folder / "repository", *arguments]
        env = os.environ | {"RESTIC_PASSWORD": PASSWORD}
        return subprocess.run(command, env=env, check=True, capture_output=True, text=True).stdout

    def _record(self, activity: str, _done: int, _total: int) -> None:
        self.activities.append(activity)


def _inventory_of(folder_by_volume: Mapping[str, Path]) -> Inventory:
    """Return an inventory whose volumes are in these folders, whatever their generation."""

    class Folders(Store):
        def data_of(self, generation_id: str, name: str) -> Path:
            return folder_by_volume[name]

        def plain_entry_of(self, generation_id: str, name: str) -> Path:
            return folder_by_volume[name].parent

    agent: Any = SimpleNamespace(tasks={}, datasets={})
    nowhere = Path("/nowhere")
    return Inventory(Folders(nowhere, Identity("c", "n"), Volumes()), Volumes(), agent, nowhere)


async def _collect_no_ends() -> api.PipeEnd:
    """Report no failure, because the pipes lead to this machine without gRPC in between."""
    return api.PipeEnd()


@asynccontextmanager
async def serve_repository(folder: Path) -> AsyncGenerator[Steps]:
    """Serve `folder`/repository as the node of a "node:" target would."""
    for name in ("repository", "sockets"):
        (folder / name).mkdir(exist_ok=True)
    (folder / "null").touch()
    writable = {"/repository": folder / "repository", "/dev/null": folder / "null"}
    sandbox, servers = Sandbox({"/etc/passwd": Path("/etc/passwd")}, writable), Background()

    async def serve(connection: socket.socket) -> None:
        connection.setblocking(True)
        with connection:
            fd = connection.fileno()
            async with sandbox.start(SFTP_SERVER, stdin=fd, stdout=fd) as server:
                await server.wait()

    async def accept() -> None:
        while True:
            servers.spawn(serve((await asyncio.get_running_loop().sock_accept(listener))[0]))

    with short_path(folder / "sockets/sftp") as path:
        listener = socket.create_server(str(path), family=socket.AF_UNIX)
    (folder / "sockets" / PRUNING_PIPE).symlink_to("sftp")
    with listener:
        listener.setblocking(False)
        servers.spawn(accept())
        repository = api.Repository(target_name="offsite", name="db", node={"node_id": "n2"})
        try:
            yield Steps(folder, repository, Pipes(_collect_no_ends, folder / "sockets"))
        finally:
            await servers.cancel()
