"""The runtime `oci` confines containers as Docker does.

tests/extended/docker/test_like_docker.py compares all settings with those of a current Docker.
"""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused
from tests.support.agent.probe import (
    CONTAINER_ID,
    PYTHON_MOUNTS,
    execute,
    open_runtimes,
    probe,
    start,
)
from tests.support.needs import DOCKER, needs

pytestmark = needs(*DOCKER, "python3-venv", "mount")


@pytest.fixture
async def runtimes(dockerd: Path, tmp_path: Path) -> AsyncIterator[dict[str, Runtime]]:
    async with open_runtimes(dockerd, tmp_path) as opened:
        yield opened


@pytest.mark.parametrize("added", [[], ["SYS_ADMIN", "SYS_PTRACE"]], ids=["root", "admin"])
async def test_dangerous_calls_are_refused(runtimes: dict[str, Runtime], added: list[str]):
    await start(runtimes["oci"], "t", mounts=PYTHON_MOUNTS, capability_add=added)
    assert {
        "probe io_uring_setup EPERM",
        "probe AF_VSOCK EPERM",
        "probe AF_ALG EPERM",
        "probe newer-call ENOSYS",
    } <= await probe(runtimes["oci"], "t")


async def test_container_finds_its_id_among_its_mounts(runtimes: dict[str, Runtime]):
    await start(runtimes["oci"], "t", hostname="edge")
    mounts = await execute(runtimes["oci"], "t", "cat", "/proc/self/mountinfo")
    assert f"/docker/containers/{CONTAINER_ID}/hostname" in mounts


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """Yield a private mount, which has another one at `below`."""
    for path in (tmp_path / "disk", tmp_path / "disk" / "below"):
        path.mkdir()
        subprocess.run(["mount", "--make-private", "-t", "tmpfs", "tmpfs", path], check=True)
    yield tmp_path / "disk"
    subprocess.run(["umount", "--lazy", tmp_path / "disk"], check=True)


def bind(source: Path, target: str, **fields: Any) -> api.Mount:
    return api.Mount(type=api.MOUNT_TYPE_BIND, source=str(source), target=target, **fields)


async def test_mounts_below_a_read_only_bind_are_read_only(
    disk: Path, runtimes: dict[str, Runtime]
):
    (disk / "own").mkdir()
    mounts = [bind(disk, "/r", read_only=True), bind(disk / "below", "/r/own")]
    for runtime in runtimes.values():
        await start(runtime, "t", mounts=mounts)
        said = await execute(runtime, "t", "touch", "/r/below/file", "/r/own/file")
        assert said == "touch: /r/below/file: Read-only file system\n"


def make_shared(path: Path) -> None:
    subprocess.run(["mount", "--make-rshared", path], check=True)


async def test_shared_bind_passes_mounts_on(disk: Path, runtimes: dict[str, Runtime]):
    runtime = runtimes["oci"]
    mounter = {
        "mounts": [bind(disk, "/cloud", bind_propagation="rshared")],
        "capability_add": ["SYS_ADMIN"],
    }
    with pytest.raises((RuntimeRefused, RuntimeFailed), match="it is not a shared mount"):
        await start(runtime, "refused", **mounter)
    make_shared(disk)
    await start(runtime, "mounter", **mounter)
    await start(runtime, "reader", mounts=[bind(disk, "/cloud", bind_propagation="rslave")])
    script = "mkdir /cloud/new && mount -t tmpfs none /cloud/new && touch /cloud/new/file"
    assert await execute(runtime, "mounter", "sh", "-c", script) == ""
    assert await execute(runtime, "reader", "ls", "/cloud/new") == "file\n"
    assert (disk / "new" / "file").exists()
