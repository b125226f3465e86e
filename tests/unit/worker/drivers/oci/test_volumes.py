"""Tests for listing and removing the oci runtime's volumes."""

from __future__ import annotations

import asyncio
import shutil
import threading
from typing import TYPE_CHECKING

import pytest

from swarm import api
from swarm.node.state import StateFolder
from swarm.worker.drivers.oci.volumes import OciVolumes
from swarm.worker.runtime.driver import RuntimeRefused, TaskRun
from swarm.worker.volumes.store import STORE_FOLDER
from tests.support.waiting import WAIT_S

if TYPE_CHECKING:
    from pathlib import Path


def mount(name: str, **labels: str) -> api.Mount:
    return api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/data", source=name, volume_labels=labels)


def a_run(*mounts: api.Mount) -> TaskRun:
    return TaskRun("t2", "t2", api.ContainerSpec(mounts=mounts))


def made(volumes: OciVolumes, *mounts: api.Mount) -> None:
    """Create volumes in the same way as preparing a container does."""
    volumes.claim(a_run(*mounts))
    for one in mounts:
        folder = volumes.directory / one.source
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "rows").write_text("rows")


def left(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


async def test_volume_belongs_to_the_cluster_that_used_it_last(tmp_path: Path) -> None:
    """After `swarmctl leave` and `init`, the new cluster must not prune the old one's data."""
    old, new = (OciVolumes(tmp_path, cluster, dict) for cluster in ("old", "new"))
    made(old, mount("db", of="old"), mount("logs"))
    assert await new.list() == []
    await new.remove("db")
    assert (tmp_path / "db" / "rows").exists()
    before = {volume.name: volume for volume in await old.list()}
    made(new, mount("db", of="new"))
    (taken,) = await new.list()
    assert (taken.name, taken.labels) == ("db", {"of": "new"})
    assert taken.created_at_ns == before["db"].created_at_ns
    assert [volume.name for volume in await old.list()] == ["logs"]


async def test_volume_without_a_record_is_listed(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / ".logs.new").mkdir()
    (tmp_path / "web").mkdir()
    (tmp_path / ".web.json").write_text("")
    assert [volume.name for volume in await OciVolumes(tmp_path, "c", dict).list()] == ["db", "web"]


async def test_volume_of_a_current_or_pending_task_is_kept(tmp_path: Path) -> None:
    users = {"db": ["t1"]}
    volumes = OciVolumes(tmp_path, "c", lambda: {name: list(ids) for name, ids in users.items()})
    made(volumes, mount("db"), mount("logs"))
    with volumes.reserve_for(
        a_run(mount("logs"), api.Mount(type=api.MOUNT_TYPE_BIND, target="/etc", source="/etc"))
    ):
        assert [volume.in_use for volume in await volumes.list()] == [True, True]
        for name, user in (("db", "t1"), ("logs", "t2")):
            with pytest.raises(RuntimeRefused) as refused:
                await volumes.remove(name)
            assert str(refused.value) == f"remove {name}: volume is in use - [{user}]"
    freed = await volumes.remove("logs")
    assert freed is not None
    assert freed > 0
    assert [volume.name for volume in await volumes.list()] == ["db"]
    assert left(tmp_path) == [".db.json", "db"]


async def test_interrupted_removal_is_finished_by_the_next_one(tmp_path: Path) -> None:
    made(OciVolumes(tmp_path, "c", dict), mount("db"))
    (tmp_path / "db").rename(tmp_path / ".db.1.gone")
    volumes = OciVolumes(tmp_path, "c", dict)
    made(volumes, mount("db"))
    await volumes.remove("db")
    assert left(tmp_path) == []
    assert await volumes.remove("db") == 0


async def test_volume_disappears_before_slow_deletion_finishes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A volume that is queued for deletion must already be invisible to new tasks."""
    begun, go_on = threading.Event(), threading.Event()

    def slow(folder: Path) -> None:
        begun.set()
        go_on.wait(WAIT_S)
        shutil.rmtree(folder)

    monkeypatch.setattr("swarm.worker.drivers.oci.volumes.remove_tree", slow)
    volumes = OciVolumes(tmp_path, "c", dict)
    made(volumes, mount("a"), mount("b"))
    removing = [asyncio.create_task(volumes.remove(name)) for name in ("a", "b")]
    await asyncio.to_thread(begun.wait, WAIT_S)
    assert await volumes.list() == []
    for one in removing:
        one.cancel()  # Simulate a timeout of the manager's request.
    go_on.set()
    await asyncio.gather(*volumes._deleting)
    assert left(tmp_path) == []


@pytest.mark.parametrize("name", ["", "..", "../tasks", ".db.json", "a/b"])
async def test_nothing_but_volumes_is_removed(tmp_path: Path, name: str) -> None:
    with pytest.raises(RuntimeRefused, match="is not a volume name"):
        await OciVolumes(tmp_path / "volumes", "c", dict).remove(name)


async def test_a_node_that_joins_its_swarm_again_has_its_volumes(tmp_path: Path) -> None:
    """Volumes survive leaving the cluster, so the next agent finds them again."""
    state = StateFolder(tmp_path)
    made(OciVolumes(state.volumes, "swarm", dict), mount("db"))
    (state.volumes / "empty").mkdir()
    others = [state.worker / STORE_FOLDER / "g1", state.backups / "target"]
    for folder in others:
        folder.mkdir(parents=True)
    state.forget_all()
    assert all(folder.exists() for folder in others)
    for cluster, names in (("swarm", []), ("another", ["db"])):
        assert await OciVolumes(state.volumes, cluster, dict).list_outside() == names


async def test_record_without_volume_is_ignored(
    tmp_path: Path,
) -> None:
    """Simulate a power failure between writing a volume's record and creating its folder."""
    volumes = OciVolumes(tmp_path, "c", dict)
    volumes.claim(a_run(mount("db", of="before")))
    assert await volumes.list() == []
    made(volumes, mount("db", of="now"))
    volumes.claim(a_run(mount("db", of="now")))
    volumes.claim(a_run(mount("db", of="later")))
    (volume,) = await volumes.list()
    assert volume.labels == {"of": "now"}


def test_claim_adds_the_options_that_last_worked(tmp_path: Path) -> None:
    volumes, options = OciVolumes(tmp_path, "ours", dict), {"type": "tmpfs", "device": "tmpfs"}
    first = mount("db")
    first.volume_options.update(options)
    volumes.claim(a_run(first))
    (tmp_path / "db").mkdir()
    assert volumes.claim(a_run(mount("db"))) == (mount("db"),), "the options haven't worked yet"
    volumes.record_options([first])
    volumes.record_options([mount("db")])
    assert volumes.claim(a_run(mount("db"))) == (first,)
