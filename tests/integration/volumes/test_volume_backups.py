"""Snapshots, backups and downloads with the real rsync and restic. No task runs here."""

from __future__ import annotations

import asyncio
import io
import os
import shutil
import subprocess
import tarfile
from collections.abc import AsyncGenerator, Callable, Collection, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarm import api
from swarm.model.transfers import STATE_REPOSITORY
from swarm.node.errors import NodeError
from swarm.node.restoring import is_same_backup
from swarm.worker.runtime.pauses import Pause, Pauses
from swarm.worker.volumes.backups.state import with_state_key
from swarm.worker.volumes.copying.passes import finish_pass, list_changes
from swarm.worker.volumes.copying.snapshot import take_snapshot
from swarm.worker.volumes.outcome import StepFailed
from tests.support.linux.disks import mount_image, mount_tmpfs
from tests.support.needs import TRANSFERS, needs
from tests.support.volumes.odd_files import MIB, describe_tree, odd_files
from tests.support.volumes.repository import serve_repository

pytestmark = needs(*TRANSFERS)


class LastMoment(Pauses):
    """Calls a function between a snapshot's first pass and its last."""

    def __init__(self, act: Callable[[], object]) -> None:
        super().__init__()
        self._act = act

    @asynccontextmanager
    async def pause_writers(self, volumes: Collection[str], max_s: float) -> AsyncGenerator[Pause]:
        self._act()
        yield Pause()


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


@pytest.fixture(params=["ext4", "xfs", "tmpfs"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    folder, kind = tmp_path / "disk", request.param
    with mount_tmpfs(folder, "300m") if kind == "tmpfs" else mount_image(folder, kind) as mounted:
        yield mounted


async def test_snapshot_has_changes_that_rsync_would_miss(disk: Path):
    (volume := disk / "volume").mkdir()
    (work := disk / "work").mkdir()
    with odd_files(volume) as change:
        # Files count as changed anyway while their ctime is recent.
        await asyncio.sleep(2.1)
        snapshot = await take_snapshot({"v": volume}, disk / "into", LastMoment(change), 60)
    copy = snapshot.folder_by_volume["v"]
    assert describe_tree(copy) == describe_tree(volume)
    assert (copy / "sparse").stat().st_blocks * 512 < MIB
    total_bytes = await list_changes(volume, work, is_last=False)
    finish_pass(work)
    is_tmpfs = not disk.with_suffix(".img").exists()
    assert (await list_changes(volume, work, is_last=True) == total_bytes) == is_tmpfs


async def test_links_in_the_copy_are_not_followed(volume: Path, tmp_path: Path):
    (volume / "real").mkdir()
    (volume / "real/file").write_bytes(b"a" * 2 * MIB)
    (volume / "swapped").symlink_to("real")

    def swap() -> None:
        (volume / "swapped").unlink()
        (volume / "swapped").mkdir()
        (volume / "swapped/file").write_bytes(b"b" * 2 * MIB)

    snapshot = await take_snapshot({"v": volume}, tmp_path / "into", LastMoment(swap), 60)
    assert describe_tree(snapshot.folder_by_volume["v"]) == describe_tree(volume)


async def test_snapshot_ignores_folders_swapped_for_etc(volume: Path, tmp_path: Path):
    script = "while :; do mkdir d; echo own >d/passwd; rm -r d; ln -s /etc d; rm d; done"
    with subprocess.Popen(["sh", "-c", script], cwd=volume) as task:  # noqa: ASYNC220
        try:
            for number in range(5):
                into = tmp_path / str(number)
                with pytest.raises(ZeroDivisionError):
                    await take_snapshot({"v": volume}, into, LastMoment(lambda: 1 / 0), 60)
                files = (path for path in (into / "copies").rglob("*") if path.is_file())
                assert {path.read_text() for path in files} <= {"", "own\n"}
        finally:
            task.kill()


async def test_snapshot_that_does_not_fit_fails(tmp_path: Path):
    with mount_tmpfs(tmp_path / "disk", "20m") as disk:
        (volume := disk / "volume").mkdir()
        (volume / "file").write_bytes(b"a" * 12 * MIB)
        with pytest.raises(StepFailed, match="disk is too full"):
            await take_snapshot({"v": volume}, disk / "into", Pauses(), 60)


async def test_odd_files_survive_a_backup_and_a_restore(volume: Path, tmp_path: Path):
    with odd_files(volume):
        expected = describe_tree(volume)
    async with serve_repository(tmp_path) as steps:
        await steps.prepare()
        result = await steps.back_up({"data": volume})
        assert (result.warning, result.backup.volumes) == ("", ["data"])
        assert 36 * MIB < result.backup.size_bytes < 40 * MIB
        assert [path.name for path in (tmp_path / "work").iterdir()] == ["restic"]
        shutil.rmtree(volume)
        await steps.download(result.backup, "data", volume)
    assert describe_tree(volume) == expected
    steps.run_plain_restic("restore", "latest", "--target", tmp_path / "plain")
    assert describe_tree(tmp_path / "plain/volumes/data") == expected


async def test_file_or_folder_comes_out_of_a_backup(volume: Path, tmp_path: Path):
    async def dump(path: str) -> dict[str, bytes | int]:
        """Map each file to its contents, and each folder to its mode."""
        chunks: list[bytes] = []
        await steps.open_restic().dump(
            backup.id, "data", path, AsyncMock(side_effect=chunks.append)
        )
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
            return {m.name: f.read() if (f := tar.extractfile(m)) else m.mode for m in tar}

    (volume / "a b").mkdir()
    (volume / "a b").chmod(0o1750)
    (volume / "a b/[file]").write_text("rows")
    async with serve_repository(tmp_path) as steps:
        await steps.open_restic().read_backups(create=True)
        backup = (await steps.back_up({"data": volume}, max_pause_ns=0)).backup
        assert await dump("a b/[file]") == {"[file]": b"rows"}
        assert await dump("../a b/") == {"a b": 0o1750, "a b/[file]": b"rows"}
        with pytest.raises(StepFailed, match=r"has no file or folder data/gone\. To list a"):
            await dump("gone")
        backup.id = "a" * 64
        with pytest.raises(StepFailed, match="has no backup aaaaaaaa"):
            await dump("a b")


async def test_target_opens_if_its_password_began_with_a_bom(tmp_path: Path) -> None:
    stored = with_state_key(api.Repository(name=STATE_REPOSITORY, password="\ufeffhorse"))
    init = ["restic", "--no-cache", "--repo", tmp_path / STATE_REPOSITORY, "init"]
    env = os.environ | {"RESTIC_PASSWORD": stored.password}
    await asyncio.to_thread(subprocess.run, init, env=env, check=True, capture_output=True)

    def look_up(password: str):
        settings = api.RestoreSettings(location=str(tmp_path), passphrase=password)
        return is_same_backup(settings, AsyncMock(), "none")

    assert await look_up("horse") is False
    with pytest.raises(NodeError, match="The password doesn't open"):
        await look_up("donkey")
