"""The sandbox of the programs that read a volume, with the real bubblewrap."""

from __future__ import annotations

import asyncio
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.worker.volumes import stalls
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.sandbox import Sandbox
from tests.support.linux.disks import mount_tmpfs
from tests.support.needs import needs

pytestmark = needs("root", "bwrap")

# Its child holds a lock, which shows whether any process of the sandbox is left.
_LOCKER = "flock /folder/lock sh -c 'echo locked; sleep 1000'; exit"


def is_locked(folder: Path, wait_s: int = 0) -> bool:
    return bool(subprocess.run(["flock", "-w", str(wait_s), folder / "lock", "true"]).returncode)


@pytest.mark.parametrize(
    "attempt",
    [
        "cat /volume/etc/shadow",
        "cat /proc/self/environ",
        "head -c1 /volume/zero",
        "mknod /copy/zero c 1 5 || exit 0; head -c1 /copy/zero",
        "touch /volume/new",
        "touch /new",
        "touch /usr/new",
        "mount -o remount,rw /volume",
    ],
)
async def test_program_reaches_only_its_folders(tmp_path: Path, attempt: str):
    volume, copy = tmp_path / "volume", tmp_path / "copy"
    volume.mkdir()
    copy.mkdir()
    (volume / "etc").symlink_to("/etc")
    os.mknod(volume / "zero", stat.S_IFCHR | 0o666, os.makedev(1, 5))
    sandbox = Sandbox({"/volume": volume}, {"/copy": copy})
    assert (await sandbox.run(["sh", "-c", f"touch /copy/ran; {attempt}"])).exit_code
    assert (copy / "ran").exists()


async def test_program_has_a_network_only_if_asked():
    async with await asyncio.start_server(lambda _, w: w.close(), "127.0.0.1", 0) as server:
        connect = ["bash", "-c", f": </dev/tcp/127.0.0.1/{server.sockets[0].getsockname()[1]}"]
        assert (await Sandbox().run(connect)).exit_code
        assert not (await Sandbox(has_network=True).run(connect)).exit_code


async def test_cancel_ends_all_processes(tmp_path: Path):
    locked = asyncio.Event()
    sandbox = Sandbox(writable={"/folder": tmp_path})
    running = asyncio.create_task(
        sandbox.run(["sh", "-c", _LOCKER], on_output=lambda _: locked.set())
    )
    await locked.wait()
    assert is_locked(tmp_path)
    running.cancel()
    await asyncio.wait([running])
    assert not is_locked(tmp_path)


def test_processes_die_with_the_agent(tmp_path: Path):
    agent = (
        "import asyncio, sys; from swarm.worker.volumes.sandbox import Sandbox; "
        "asyncio.run(Sandbox(writable={'/folder': sys.argv[1]})"
        ".run(['sh', '-c', sys.argv[2]], on_output=lambda _: print(flush=True)))"
    )
    command = [sys.executable, "-c", agent, tmp_path, _LOCKER]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        assert is_locked(tmp_path)
        process.kill()
    assert not is_locked(tmp_path, wait_s=60)


async def test_program_is_ended_when_only_the_reserve_is_left(tmp_path: Path):
    with mount_tmpfs(tmp_path / "disk", "20m") as disk:
        sandbox = Sandbox(writable={"/disk": disk}, fills=[disk])
        with pytest.raises(StepFailed, match="disk is too full"):
            await sandbox.run(["sh", "-c", "fallocate -l 19M /disk/file; sleep 1000"])


async def test_only_an_idle_program_is_ended(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(stalls, "STALL_S", 1.0)
    reads = "for i in $(seq 15); do cat /bin/sh | wc -c; sleep 0.1; done"
    assert not (await Sandbox().run(["sh", "-c", reads])).exit_code
    with pytest.raises(StepFailed, match="A copy has made no progress for 1 second"):
        await Sandbox().run(["sleep", "1000"])


async def test_missing_program_names_its_package(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(StepFailed, match=r"bwrap is not installed.*apt-get install bubblewrap"):
        await Sandbox().run(["/bin/true"])
