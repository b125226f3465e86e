"""Tests for layer unpacking that is cancelled or interrupted."""

from __future__ import annotations

import asyncio
import io
import os
import sys
import tarfile
from pathlib import Path

import pytest

from swarm.images.layout import Layout, StoredImage
from swarm.worker.drivers.oci import images as driver
from swarm.worker.drivers.oci.images import OciImages
from swarm.worker.drivers.oci.unpack import _create_entry
from swarm.worker.runtime import jail
from swarm.worker.runtime.driver import RuntimeFailed
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import ProcessId, is_alive


def an_image(layout: Layout) -> StoredImage:
    layer, _ = layout.write_blob(io.BytesIO(b"a layer"))
    return StoredImage(layer, layer, {"rootfs": {"diff_ids": [layer]}}, (layer,))


def replace_unpacker(monkeypatch: pytest.MonkeyPatch, program: str) -> None:
    command = [sys.executable, "-c", program]
    monkeypatch.setattr(jail, "command_for", lambda _, *arguments: [*command, *arguments])


async def test_cancelled_unpack_leaves_no_process_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A leftover unpacker would write into the directory of the next attempt."""
    fifo = tmp_path / "pid"
    os.mkfifo(fifo)
    replace_unpacker(
        monkeypatch,
        f"import os, time\nopen({str(fifo)!r}, 'w').write(str(os.getpid()))\ntime.sleep(60)\n",
    )
    layout = Layout(tmp_path / "images")
    unpacking = asyncio.create_task(
        OciImages(tmp_path, set, layout).unpack_layers(an_image(layout))
    )
    pid = int(await asyncio.to_thread(fifo.read_text))
    running = ProcessId(pid, start_time(pid))
    unpacking.cancel()
    await asyncio.wait({unpacking})
    assert not is_alive(running)


async def test_full_disk_is_not_blamed_on_the_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk must not be reported as a bad image, which would trigger a scan for damage."""
    replace_unpacker(monkeypatch, f"import sys; sys.exit({jail.EXIT_NO_ROOM})")
    layout = Layout(tmp_path / "images")
    with pytest.raises(RuntimeFailed, match="cannot unpack image layer"):
        await OciImages(tmp_path, set, layout).unpack_layers(an_image(layout))


async def test_layers_with_one_folder_are_not_unpacked_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An image could otherwise add its files to another image's layer while that is verified."""
    layout = Layout(tmp_path / "images")
    honest = an_image(layout)
    similar = honest.digest[:-8] + "0" * 8
    hostile = StoredImage("", "", {"rootfs": {"diff_ids": [similar]}}, honest.layers)
    folders: list[Path] = []

    async def unpack_layer(_: Path, folder: Path, _diff_id: str) -> str:
        folders.append(folder)
        return honest.digest

    monkeypatch.setattr(driver, "unpack_layer", unpack_layer)
    images = OciImages(tmp_path, set, layout)
    await asyncio.gather(images.unpack_layers(honest), images.unpack_layers(hostile))
    assert len(folders) == 1


async def test_layers_are_unpacked_together_and_fail_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = Layout(tmp_path / "images")
    layers = tuple(layout.write_blob(io.BytesIO(name))[0] for name in (b"lower", b"upper"))
    both_run = asyncio.Barrier(2)

    async def unpack_layer(_: Path, _folder: Path, diff_id: str) -> str:
        await both_run.wait()
        if diff_id == layers[0]:
            raise RuntimeFailed("the disk is full")
        return await asyncio.Future()

    monkeypatch.setattr(driver, "unpack_layer", unpack_layer)
    monkeypatch.setattr(driver, "_PARALLEL_LAYERS_MAX", 2)
    image = StoredImage("", "", {"rootfs": {"diff_ids": list(layers)}}, layers)
    with pytest.raises(RuntimeFailed, match="the disk is full"):
        await OciImages(tmp_path, set, layout).unpack_layers(image)
    assert not list((tmp_path / "layers").iterdir())


async def test_layer_half_unpacked_at_power_loss_is_redone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace_unpacker(
        monkeypatch,
        "import hashlib, sys\n"
        "data = sys.stdin.buffer.read()\n"
        "open(sys.argv[1] + '/file', 'wb').write(data)\n"
        "print('sha256:' + hashlib.sha256(data).hexdigest(), end='')\n",
    )
    layout = Layout(tmp_path / "images")
    image = an_image(layout)
    images = OciImages(tmp_path, lambda: {driver.layer_name(image.digest)}, layout)

    async def after_a_power_cut(boot: str) -> bytes:
        """Return the file content that a task sees after booting with the given boot ID."""
        monkeypatch.setattr(driver, "boot_id", lambda: boot)
        (layer,) = await images.unpack_layers(image)
        found = (layer / "file").read_bytes()
        (layer / "file").write_bytes(b"")
        return found

    assert await after_a_power_cut("1") == b"a layer"
    assert await after_a_power_cut("2") == b"a layer"
    assert await after_a_power_cut("2") == b"", "the machine has run on"
    await images.prune()
    assert await after_a_power_cut("3") == b"a layer"
    monkeypatch.setattr(driver, "SYNC_AFTER_S", -1)
    await images.prune()
    assert await after_a_power_cut("4") == b"", "it was on the disk"


def test_hard_link_to_another_layer_is_named(tmp_path: Path) -> None:
    member = tarfile.TarInfo("bin/sh")
    member.type, member.linkname = tarfile.LNKTYPE, str(tmp_path / "busybox")
    with pytest.raises(ValueError, match=r"bin/sh is a hard link to .*busybox.*Rebuild"):
        _create_entry(member, str(tmp_path / "sh"))
