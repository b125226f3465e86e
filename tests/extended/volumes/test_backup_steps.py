"""The steps of backups and restores on a node with real tasks, but without a cluster."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.security.certificates import Role
from swarm.worker.core import effects
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.driver import LogQuery
from tests.support.agent.runtimes import make_run
from tests.support.linux.disks import mount_image, mount_tmpfs
from tests.support.needs import OCI, TRANSFERS, needs
from tests.support.volumes.nodes import StepNode, StepNodes
from tests.support.volumes.odd_files import describe_tree
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS)

PAUSE, RESUME, UPLOAD = api.BACKUP_STAGE_PAUSE, api.BACKUP_STAGE_RESUME, api.BACKUP_STAGE_UPLOAD
PART = api.BackupPart(set_id="set1", number=1, count=2, release=7)
WRITER = "while echo >>/data/log; do sleep 0.01; done"


@dataclass
class BackupSite:
    """A node, and a repository on another node."""

    nodes: StepNodes
    node: StepNode
    repository: api.Repository

    def start_backup(self, names: list[str], max_pause_s: float = 60, **fields: Any) -> str:
        step = api.BackUpStep(
            repository=self.repository, series="one", max_pause_ns=int(max_pause_s * 1e9), **fields
        )
        return self.node.start(names, "backup", back_up=step)

    async def prepare_task(self, task_id: str, script: str, mount: api.Mount) -> None:
        run = make_run(task_id, task_id, DEMO_REFERENCE, args=("sh", "-c", script), mounts=[mount])
        await self.node.runtime.prepare(run)

    async def start_task(self, script: str, mount: api.Mount) -> None:
        await self.prepare_task("task", script, mount)
        await self.node.runtime.start("task")

    async def download(self, backup: api.VolumeBackup, labels: list[api.VolumeLabels]) -> str:
        step = api.DownloadStep(
            repository=self.repository, backup=backup, sources=backup.volumes, labels=labels
        )
        return await self.node.run(backup.volumes, download=step)

    async def await_stage(self, stage: api.BackupStage.ValueType) -> None:
        awaited = await self.node.awaited.get()
        assert (awaited.stage, bool(awaited.pause_id)) == (stage, stage == RESUME)

    def open_stage(self, step_id: str, stage: api.BackupStage.ValueType) -> None:
        self.node.steps.perform_effect(effects.ContinueStep(step_id, stage, stage == RESUME))


@pytest.fixture
async def site(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[BackupSite]:
    nodes = StepNodes(tmp_path)
    is_docker = getattr(request, "param", "") == "docker"
    dockerd = request.getfixturevalue("dockerd") if is_docker else None
    node, store = await nodes.add("node", Role.MANAGER, dockerd), await nodes.add("store")
    repository = api.Repository(target_name="t", name="db", password="secret", node=store.address)
    await node.steps.read_repository(api.ReadRepositoryRequest(repository=repository, create=True))
    yield BackupSite(nodes, node, repository)
    await nodes.close()


def mount_volume(**fields: Any) -> api.Mount:
    return api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data", **fields)


async def await_write(log: Path) -> None:
    await asyncio.to_thread(until, log.exists)
    size = log.stat().st_size  # noqa: ASYNC240
    await asyncio.to_thread(until, lambda: log.stat().st_size > size)


@pytest.mark.parametrize(("max_pause_s", "is_together"), [(60, True), (3, False), (0, True)])
async def test_part_is_together_if_resumed_in_time(
    site: BackupSite, max_pause_s: int, is_together: bool
):
    await site.start_task(WRITER, mount_volume())
    log = await site.node.folder_of("data") / "log"
    step_id = site.start_backup(["data"], max_pause_s, part=PART, gate={})
    await site.await_stage(PAUSE)
    await await_write(log)
    site.open_stage(step_id, PAUSE)
    await site.await_stage(RESUME)
    paused_bytes = log.stat().st_size
    if is_together:
        site.open_stage(step_id, RESUME)
    await site.await_stage(UPLOAD)
    site.open_stage(step_id, RESUME)
    await await_write(log)
    site.open_stage(step_id, UPLOAD)
    result = await site.node.wait(step_id)
    assert (result.error, result.backup.series) == ("", "one")
    expected = api.BackupPart(is_together=is_together)
    expected.MergeFrom(PART)
    assert result.backup.part == expected
    assert (result.backup.size_bytes == paused_bytes) == (result.paused_ns > 0) == bool(max_pause_s)


async def test_waiting_part_keeps_its_copy_fresh(site: BackupSite):
    folder = await site.node.create_volume("data")
    step_id = site.start_backup(["data"], part=PART, gate={})
    await site.await_stage(PAUSE)
    (folder / "late").touch()
    work = await site.node.folders.make_work_folder("backup")
    await asyncio.to_thread(until, (work / "snapshot/copies/data/late").exists)
    assert (await site.node.cancel(step_id)).error == "The step was cancelled."


async def test_parts_expire_only_parts_and_can_be_forgotten(site: BackupSite):
    await site.node.create_volume("data")

    async def back_up(set_id: str) -> str:
        part = api.BackupPart(set_id=set_id, number=1, count=1) if set_id else None
        step_id = site.start_backup(["data"], 0, part=part, whole_set_id="a", keep={"last": 1})
        return (await site.node.wait(step_id)).backup.id

    single, whole, _, newest = [await back_up(set_id) for set_id in ("", "a", "b", "c")]
    request = api.ReadRepositoryRequest(repository=site.repository)
    read = site.node.steps.read_repository
    assert [backup.id for backup in await read(request)] == [single, whole, newest]
    request.forget_ids.append(whole)
    for _ in range(2):
        assert [backup.id for backup in await read(request)] == [single, newest]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with mount_image(tmp_path / "disk", "ext4") as mounted:
        (mounted / "lost+found").rmdir()
        yield mounted


def mount_folder(folder: Path, *, as_volume: bool) -> api.Mount:
    if as_volume:
        return mount_volume(volume_options={"type": "none", "o": "bind", "device": str(folder)})
    return api.Mount(type=api.MOUNT_TYPE_BIND, source=str(folder), target="/data")


@pytest.mark.parametrize("site", ["oci", "docker"], indirect=True)
@pytest.mark.parametrize("as_volume", [False, True])
@pytest.mark.parametrize("path", ["app/my [photos]=*", "."])
async def test_data_disk_is_restored_in_place(
    disk: Path, site: BackupSite, path: str, as_volume: bool
):
    (folder := disk / path).mkdir(parents=True, exist_ok=True)
    node, mount = site.node, mount_folder(folder, as_volume=as_volume)
    names, labels = [mount.source], [api.VolumeLabels(options=mount.volume_options)]
    (folder / "file").write_text("backed up")
    await site.start_task(WRITER, mount)
    await await_write(folder / "log")
    result = await node.wait(site.start_backup(names))
    assert (result.error, result.backup.volumes, result.paused_ns > 0) == ("", names, True)
    assert result.backup.size_bytes > len("backed up")
    (folder / "file").write_text("present")
    assert await site.download(result.backup, labels) == ""
    assert sorted(path.name for path in folder.iterdir()) == ["file", "log"]
    (staging,) = (await node.folders.make_staging("transfer1", names, labels)).values()
    assert staging.is_relative_to(disk) == (folder != disk)
    await node.runtime.remove("task")
    (folder / "newer").touch()
    present = describe_tree(folder)

    await site.prepare_task("reader", "cat /data/file /data/newer 2>/dev/null; echo", mount)
    assert await node.run(names, install={"labels": labels}) == ""
    assert await node.run(names, revert={}) == ""
    assert (describe_tree(folder), await node.folders.list_kept()) == (present, [])
    assert await node.run(names, install={"labels": labels}) == ""
    await node.runtime.start("reader")
    await node.runtime.wait("reader")
    assert [line.data async for line in node.runtime.logs("reader", LogQuery())] == [b"backed up\n"]
    assert not (folder / "newer").exists()

    (kept,) = await node.folders.list_kept()
    assert kept.volumes == names
    assert await node.run(names, "undo", install={"kept_id": kept.id, "sources": names}) == ""
    assert describe_tree(folder) == present
    kept = (await node.folders.list_kept())[-1]
    assert await node.run(["copy"], "as", install={"kept_id": kept.id, "sources": names}) == ""
    assert (await node.folder_of("copy") / "file").read_text() == "backed up"
    await node.folders.delete_transfers(lambda _: True)
    for kept in await node.folders.list_kept():
        assert await node.folders.remove_kept(kept.id)
    assert not [*disk.glob(".swarm*")]  # noqa: ASYNC240


@pytest.mark.parametrize("site", ["oci", "docker"], indirect=True)
async def test_missing_folders_and_volumes_are_created(disk: Path, site: BackupSite):
    node, mount = site.node, mount_folder(disk / "app/db", as_volume=True)
    names = [str(disk / "app/photos"), "data", "plain"]
    labels = [
        api.VolumeLabels(),
        api.VolumeLabels(options=mount.volume_options),
        api.VolumeLabels(),
    ]
    for name in ("photos", "db"):
        (disk / "app" / name / "inside").mkdir(parents=True)
    await node.runtime.volumes.register("data", {}, mount.volume_options)
    await node.create_volume("plain")
    backup = (await node.wait(site.start_backup(names))).backup
    for name in names[1:]:
        await node.runtime.volumes.remove(name)
    shutil.rmtree(disk / "app")

    assert await site.download(backup, labels) == ""
    assert await node.run(names, install={"labels": labels}) == ""
    assert await node.run(names, revert={}) == ""
    assert (await node.list_names(), [*(disk / "app").iterdir()]) == ([], [])
    assert await node.run(names, install={"labels": labels}) == ""
    assert await node.list_names() == names[1:]
    assert (await node.folders.find_data(["data"]))["data"] == disk / "app/db"
    assert len([*disk.glob("app/*/inside")]) == 2  # noqa: ASYNC240


async def test_unsafe_folders_are_refused(disk: Path, site: BackupSite):
    async def back_up(*folders: Path) -> str:
        return (await site.node.wait(site.start_backup([*map(str, folders)]))).error

    (disk / "part").mkdir()
    assert "has files of swarmd itself" in await back_up(Path("/"))
    assert "overlap" in await back_up(disk, disk / "part")
    assert "has files of swarmd itself" in await site.node.run(["/"], install={})
    with mount_image(disk.with_name("outer"), "ext4") as outer, mount_tmpfs(outer / "in", "1m"):
        assert "is mounted in it" in await site.node.run([str(outer)], install={})
