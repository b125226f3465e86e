"""A node's part of `volume cp`, with the real copier and hostile volumes."""

from __future__ import annotations

import io
import os
import stat
import tarfile
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.core.tasks.run import NodeFacts
from swarm.worker.core.tasks.secrets_configs import Dependencies
from swarm.worker.core.tasks.task import TaskStateMachine, TaskTimes
from swarm.worker.runtime.driver import PathNotFound, RuntimeRefused
from swarm.worker.volumes.contents import open_volume
from swarm.worker.volumes.outcome import StepFailed
from tests.support.agent.uploads import INTERRUPTIONS, interrupt_upload
from tests.support.needs import OCI, needs
from tests.support.volumes.nodes import StepNode, StepNodes

pytestmark = needs(*OCI)

PLACE = api.VolumePlace(name="data", generation_id="g1")


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[StepNode]:
    nodes = StepNodes(tmp_path)
    yield await nodes.add("node")
    await nodes.close()


async def write(node: StepNode, *names: str, folder: str = "/", keep_owner: bool = False) -> None:
    """Send files of the user 7 that contain "new". A name that ends with a slash is a folder."""
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
        for member in map(tarfile.TarInfo, names):
            member.uid, member.gid, member.mode = 7, 7, 0o755
            is_folder = member.name.endswith("/")
            member.type, member.size = (tarfile.DIRTYPE, 0) if is_folder else (tarfile.REGTYPE, 3)
            archive.addfile(member, io.BytesIO(b"new"))

    async def chunks() -> AsyncIterator[bytes]:
        yield packed.getvalue()

    contents = await open_volume(node.inventory, PLACE, keep_owner=keep_owner)
    await contents.write_files(folder, chunks())


def describe(path: Path) -> tuple[int, int]:
    return path.stat().st_uid, stat.S_IMODE(path.stat().st_mode)


async def test_files_keep_their_owner_or_get_their_folders(node: StepNode):
    (old := (data := node.create_volume("data")) / "old").write_text("longer")
    for path, uid, mode in ((data, 5, 0o700), (old, 6, 0o600)):
        os.chown(path, uid, uid)
        path.chmod(mode)
    spec = api.ServiceSpec()
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", volume_subpath="old")
    node.tasks["t1"] = TaskStateMachine(
        api.Task(), spec, NodeFacts("n"), TaskTimes(), Dependencies()
    )
    with old.open() as mounted:
        await write(node, "./", "old", "new/", "new/file", "a/b/file")
        assert mounted.read() == "new"
    assert [describe(data), describe(old)] == [(5, 0o700), (6, 0o600)]
    assert {describe(data / name) for name in ("new", "new/file", "a", "a/b/file")} == {(5, 0o755)}
    await write(node, "old", keep_owner=True)
    assert describe(old) == (7, 0o755)


async def test_no_link_or_name_leads_out_of_the_volume(node: StepNode, tmp_path: Path):
    data = node.create_volume("data")
    (outside := tmp_path / "outside").mkdir()
    (outside / "file").write_text("secret")
    upwards = "../" * len(data.parts) + str(outside).lstrip("/")
    (data / "absolute").symlink_to(outside)
    (data / "relative").symlink_to(upwards)
    (data / "link").symlink_to(outside / "file")
    contents = await open_volume(node.inventory, PLACE)
    for way in ("absolute", "relative", upwards):
        with pytest.raises(PathNotFound, match="in the volume"):
            _ = [piece async for piece in contents.read_files(f"{way}/file", stat_only=False)]
    for way in ("absolute", "relative", upwards):
        with suppress(RuntimeRefused):
            await write(node, "file", folder=way)
        with suppress(RuntimeRefused):
            await write(node, f"{way}/file")
    await write(node, "link")
    assert ((data / "link").read_text(), (outside / "file").read_text()) == ("new", "secret")


async def test_volume_that_is_a_link_is_refused(node: StepNode, tmp_path: Path):
    data = node.create_volume("data")
    data.symlink_to(data.rename(tmp_path / "outside"))
    with pytest.raises(RuntimeRefused, match="symbolic link"):
        await write(node, "file")


async def test_full_disk_or_old_generation_gets_no_write(node: StepNode, monkeypatch):
    data = node.create_volume("data", "old")
    monkeypatch.setattr("swarm.worker.volumes.contents.room_bytes", lambda _: 0)
    with pytest.raises(StepFailed, match="too full"):
        await write(node, "file")
    node.dataset.generation.id = "g2"
    with pytest.raises(StepFailed, match="isn't ready"):
        await write(node, "file")
    assert (data / "file").read_text() == "old"


@pytest.mark.parametrize("how", INTERRUPTIONS)
async def test_interrupted_copy_leaves_only_the_old_file(node: StepNode, how: str):
    data = node.create_volume("data", "old")

    def check() -> None:
        assert {path.name: path.read_text() for path in data.iterdir()} == {"file": "old"}

    await interrupt_upload(await open_volume(node.inventory, PLACE), "/", "file", how, check)
    check()
    os.setxattr(data / "file", "user.note", b"kept")
    await write(node, "file")
    assert list(data.iterdir()) == [data / "file"]
    assert os.getxattr(data / "file", "user.note") == b"kept"
