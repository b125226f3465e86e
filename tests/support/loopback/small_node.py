"""A cluster of one node whose state is on a small file system, for tests of disk space."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.linux.disks import mount_tmpfs
from tests.support.loopback.daemons import PROCESS_TIMEOUT_S, SLOW_HEARTBEAT_NS, Daemon, Daemons
from tests.support.needs import require
from tests.support.waiting import until

MIB = 1 << 20


class SmallNode:
    def __init__(self, daemon: Daemon, scratch: Path) -> None:
        self.daemon = daemon
        self._scratch = scratch

    def do(self, *words: str) -> str:
        command = [sys.executable, "-m", "swarm.cli", "-H", f"unix://{self.daemon.socket}", *words]
        done = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=PROCESS_TIMEOUT_S
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def write_image(self, name: str, version: int) -> Path:
        """Write an archive with busybox and 4 MiB that depend on `version`."""
        entries = [
            *(Entry(folder) for folder in ("bin", "etc", "proc", "sys", "dev")),
            Entry("bin/busybox", Path(shutil.which("busybox") or "").read_bytes()),
            *(Entry(f"bin/{applet}", link="busybox") for applet in ("sh", "head", "sleep")),
            Entry("payload", bytes([version]) * 4 * MIB),
        ]
        archive = self._scratch / "image.tar"
        write_archive(archive, name, entries, {"Env": ["PATH=/bin"]})
        return archive

    def load_image(self, name: str, version: int) -> None:
        self.do("image", "load", "-i", str(self.write_image(name, version)))

    def measure(self, kind: api.DiskItemKind.ValueType) -> list[api.DiskItem]:
        usage = self._read_usage()
        assert not usage.error, usage.error
        return [item for item in usage.items if item.kind == kind]

    def _read_usage(self) -> api.NodeDiskUsage:
        request = api.DiskUsageRequest(kinds=api.DiskItemKind.values())
        (usage,) = self.daemon.control.DiskUsage(request, timeout=PROCESS_TIMEOUT_S)
        return usage

    def fill_disk(self) -> None:
        """Fill the disk to 90%, and only then let the node clean. Docker's disk may be full too."""
        disk = shutil.disk_usage(self.daemon.state_dir)
        (self.daemon.state_dir.parent / "filler").write_bytes(bytes(disk.free - disk.total // 10))
        self.daemon.terminate()
        self.daemon.start("--clean-disk-above", "80")
        until(lambda: not self._read_usage().error)


@contextmanager
def small_node(request: pytest.FixtureRequest, runtime: str) -> Iterator[SmallNode]:
    require("busybox")
    scratch: Path = request.getfixturevalue("tmp_path")
    if runtime == "docker":
        socket = request.getfixturevalue("dockerd")
        request.getfixturevalue("monkeypatch").setenv("DOCKER_HOST", f"unix://{socket}")
    # The path must be short, because the node's socket is in it.
    with (
        closing(Daemons()) as place,
        mount_tmpfs(place.folder / "d", "400m") as disk,
        closing(Daemons()) as daemons,
    ):
        daemon = daemons.new(runtime=runtime, folder=disk).start()
        daemon.init(heartbeat_period_ns=SLOW_HEARTBEAT_NS)
        yield SmallNode(daemon, scratch)


@pytest.fixture
def small_disk(daemons: Daemons) -> Iterator[Path]:
    """Mount a file system that is barely large enough for a manager's Raft log."""
    with mount_tmpfs(daemons.folder / "small", "160m") as folder:
        yield folder
        for one in daemons.all:
            one.stop_hard()
