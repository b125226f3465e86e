"""The steps of backups and restores on a node with real tasks, but without a cluster."""

from __future__ import annotations

import asyncio
import mmap
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from swarm import api
from swarm.security.certificates import Role
from swarm.worker.volumes.backups import restic
from tests.support.linux.disks import mount_image, mount_tmpfs
from tests.support.needs import OCI, POOL, TRANSFERS, needs
from tests.support.volumes.nodes import StepNode, StepNodes, mount_volume
from tests.support.volumes.odd_files import describe_tree
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS)

WRITER = "while echo >>/data/log; do sleep 0.01; done"


@dataclass
class BackupSite:
    """A node, and a repository on another node."""

    nodes: StepNodes
    node: StepNode
    repository: api.Repository

    def start_backup(self, names: list[str], max_pause_s: float = 60, **fields: Any) -> str:
        step = api.BackUpStep(
            repository=self.repository,
            backup={"series": "one"},
            max_pause_ns=int(max_pause_s * 1e9),
            **fields,
        )
        return self.node.start(names, "backup", back_up=step)

    async def start_task(self, script: str, mount: api.Mount) -> None:
        await self.node.prepare_task("task", script, mount)
        await self.node.runtime.start("task")

    async def download(self, backup: api.VolumeBackup) -> str:
        step = api.DownloadStep(repository=self.repository, backup=backup, sources=backup.volumes)
        return await self.node.run(backup.volumes, download=step)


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


async def await_write(log: Path) -> None:
    await asyncio.to_thread(until, log.exists)
    size = log.stat().st_size  # noqa: ASYNC240
    await asyncio.to_thread(until, lambda: log.stat().st_size > size)


async def test_live_volume_is_neither_paused_nor_copied(site: BackupSite):
    await site.start_task(WRITER, mount_volume())
    await await_write(site.node.folder_of("data") / "log")
    site.node.create_volume("other")
    site.node.dataset.volumes.add(name="new")
    site.node.dataset.volumes.add(name="partition", device="/dev/null")
    for live in ([], ["data"]):
        names = ["data", "new", "other", "partition"]
        result = await site.node.wait(site.start_backup(names, live_volumes=live))
        assert (result.backup.volumes, bool(result.paused_ns)) == (["data", "other"], not live)
        assert result.shortfall.startswith("It lacks partition. /dev/null is not a folder")
        assert result.backup.lacks == ["partition"]


async def test_backup_can_be_forgotten_twice(site: BackupSite):
    site.node.create_volume("data")
    older, newer = [(await site.node.wait(site.start_backup(["data"], 0))).backup for _ in "12"]
    request = api.ReadRepositoryRequest(repository=site.repository, forget_ids=[older.id])
    for _ in range(2):
        assert await site.node.steps.read_repository(request) == [newer]


async def test_target_keeps_no_empty_folder_for_data(site: BackupSite, tmp_path: Path):
    def list_sizes() -> list[int]:
        return [len([*folder.iterdir()]) for folder in tmp_path.glob("**/t/db/data/??")]

    assert list_sizes() == []
    site.node.create_volume("data")
    for _ in range(2):
        result = await site.node.wait(site.start_backup(["data"], 0, keep={"last": 1}, check=True))
        assert (result.error, result.warning, result.checked) == ("", "", True)
    assert min(list_sizes()) > 0


async def test_repeated_first_backup_checks_the_repository(site: BackupSite, tmp_path: Path):
    """After a power failure, the index may name data that never reached the target's disk."""

    async def back_up() -> api.StepResult:
        return await site.node.wait(site.start_backup(["data"], 0, is_repository_new=True))

    def lose_data() -> None:
        for pack in tmp_path.glob("**/t/db/data/??/*"):
            pack.unlink()

    site.node.create_volume("data", "rows")
    with patch.object(restic.Restic, "check") as check:
        assert (await back_up()).error == ""
    check.assert_not_called()
    lose_data()
    await site.node.stop_agent()
    await site.node.start_agent()
    result = await back_up()
    assert (result.error, await site.download(result.backup)) == ("", "")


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
    names = [mount.source]
    (folder / "file").write_text("backed up")
    await site.start_task(WRITER, mount)
    await await_write(folder / "log")
    result = await node.wait(site.start_backup(names))
    assert (result.error, result.backup.volumes, result.paused_ns > 0) == ("", names, True)
    assert result.backup.size_bytes > len("backed up")
    (folder / "file").write_text("present")
    assert await site.download(result.backup) == ""
    assert sorted(path.name for path in folder.iterdir()) == ["file", "log"]
    staging = node.store.data_of(node.next_id, mount.source).resolve()
    assert staging.is_relative_to(disk) == (folder != disk)
    await node.runtime.remove("task")
    (folder / "newer").touch()
    present = describe_tree(folder)

    await node.activate_next(names)
    script = "cat /data/file /data/newer 2>/dev/null; echo"
    assert await node.run_task("reader", script, mount) == b"backed up\n"
    assert not (folder / "newer").exists()

    await node.activate_next(names, "g1")
    assert describe_tree(folder) == present
    assert await node.store.remove("g2")
    assert not [*disk.glob(".swarm*")]  # noqa: ASYNC240


@pytest.mark.parametrize(("max_pause_s", "is_mount_point"), [(60, False), (0, False), (60, True)])
async def test_single_file_is_restored_in_place(
    disk: Path, site: BackupSite, max_pause_s: float, is_mount_point: bool
):
    node, file, names = site.node, disk / "app.sqlite", [str(disk / "app.sqlite")]
    file.write_bytes(saved := os.urandom(2 << 20))
    os.chown(file, 70, 71)
    with ExitStack() as mounted:
        if is_mount_point:
            await asyncio.to_thread(subprocess.check_call, ["mount", "--bind", file, file])
            mounted.callback(subprocess.check_call, ["umount", file])
        await site.start_task("sleep 1000", mount_folder(file, as_volume=False))
        result = await node.wait(site.start_backup(names, max_pause_s))
        assert (result.error, result.backup.volumes) == ("", names)
        assert (result.backup.size_bytes, bool(result.paused_ns)) == (len(saved), bool(max_pause_s))
        file.write_text("present")
        assert await site.download(result.backup) == ""
        await node.runtime.remove("task")
        await node.activate_next(names)
        assert (file.read_bytes(), file.stat().st_uid) == (saved, 70)
        await node.activate_next(names, "g1")
        assert file.read_text() == "present"


async def test_missing_and_nested_folders_come_back(disk: Path, site: BackupSite):
    node, app = site.node, disk / "app"
    names = [str(app / "db"), str(app / "photos"), str(app / "photos/inside"), "data", "plain"]
    for name in ("photos", "db"):
        (app / name / "inside").mkdir(parents=True)
    node.dataset.volumes.add(name="data", device=str(app / "db"))
    node.create_volume("plain")
    backup = (await node.wait(site.start_backup(names))).backup
    assert backup.volumes == names
    shutil.rmtree(app)

    assert await site.download(backup) == ""
    await node.activate_next(names)
    assert (node.folder_of("plain") / "file").exists()
    assert len([*disk.glob("app/*/inside")]) == 2  # noqa: ASYNC240


async def test_unsafe_folders_are_refused(disk: Path, site: BackupSite):
    async def back_up(*folders: Path) -> str:
        return (await site.node.wait(site.start_backup([*map(str, folders)]))).error

    assert "has files of swarmd itself" in await back_up(Path("/"))
    site.node.create_volume("data")
    backup = (await site.node.wait(site.start_backup(["data"], 0))).backup
    step = api.DownloadStep(repository=site.repository, backup=backup, sources=["data"])
    assert "has files of" in await site.node.run(["/"], download=step)
    with mount_tmpfs(disk / "in", "1m"):
        assert "is mounted in it" in await site.node.run([str(disk)], download=step)


@needs(*POOL)
@pytest.mark.parametrize("site", ["oci", "docker"], indirect=True)
async def test_pooled_volume_is_backed_up_without_a_pause(site: BackupSite):
    node = site.node
    await node.use_pool()
    await site.start_task(WRITER, mount_volume())
    await await_write(node.folder_of("data") / "log")
    subvolume = node.create_volume("other", "old") / "inner"
    await asyncio.to_thread(subprocess.check_call, ["btrfs", "subvolume", "create", subvolume])
    (subvolume / "file").write_text("inner")
    result = await node.wait(site.start_backup(["data", "other"]))
    assert (result.error, result.warning, result.paused_ns) == ("", "", 0)
    assert not list(node.store.pool.name_temporary().parent.iterdir())

    await node.runtime.remove("task")
    (node.folder_of("other") / "file").write_text("new")
    assert await site.download(result.backup) == ""
    await node.activate_next(["data", "other"])
    assert node.folder_of("other").is_relative_to(node.store.pool.live_of("g2"))
    assert (node.folder_of("other") / "file").read_text() == "old"
    assert (node.folder_of("other") / "inner/file").read_text() == "inner"


@needs(*POOL)
async def test_next_backup_of_pool_reads_only_changed_files(
    site: BackupSite, monkeypatch: pytest.MonkeyPatch
):
    node, summaries = site.node, list[dict[str, Any]]()
    parse = restic._parse_object

    def record_summary(line: bytes) -> dict[str, Any]:
        if "files_changed" in (status := parse(line)):
            summaries.append(status)
        return status

    monkeypatch.setattr(restic, "_parse_object", record_summary)
    await node.use_pool()
    folder = node.create_volume("data", "unchanged")
    (folder / "mapped").write_bytes(b"0")
    with (folder / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        mapped[:] = b"1"
        await asyncio.sleep(2.1)  # Only an older ctime is trusted.
        (folder / "recent").write_text("x")
        last_id = (await node.wait(site.start_backup(["data"]))).backup.id
        mapped[:] = b"2"
        step_id = site.start_backup(["data"], last_backup_id=last_id, has_last_backup=True)
        backup = (await node.wait(step_id)).backup
    assert summaries[1]["files_changed"] >= 1
    assert summaries[1]["files_unmodified"] >= 1
    assert await site.download(backup) == ""
    assert (node.store.data_of("g2", "data") / "mapped").read_bytes() == b"2"


@needs(*POOL)
async def test_nodes_folder_is_restored_with_pooled_volume(site: BackupSite, tmp_path: Path):
    node, folder = site.node, tmp_path / "photos"
    await node.use_pool()
    folder.mkdir()
    node.dataset.volumes.add(name=str(folder), created=True)
    names = ["data", str(folder)]
    for one in (node.create_volume("data"), folder):
        (one / "file").write_text("old")
    backup = (await node.wait(site.start_backup(names))).backup
    for one in (node.folder_of("data"), folder):
        (one / "file").write_text("new")
    assert await site.download(backup) == ""
    await node.activate_next(names)
    assert [(one / "file").read_text() for one in (node.folder_of("data"), folder)] == ["old"] * 2
    assert node.store.read_generation("g1").volumes == set(names)
