"""Run private engines of Docker 28 or later for benchmarks.

Each engine has its own network, mount, PID and UTS namespaces, so it can't affect other engines.
When its first process exits, the kernel removes all its processes and its network.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from benchmarks import processes
from benchmarks.docker_api import EngineApi
from benchmarks.network import Namespace
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from tests.support.docker import current_docker

_START_TIMEOUT_S = 30.0


class Engine:
    """An isolated dockerd that serves `socket` between `start` and `stop`."""

    def __init__(self, name: str, place: Namespace) -> None:
        """Prepare an engine for the network namespace `place`. It has no bridge and no firewall."""
        self.name = name
        self.folder = Path(tempfile.mkdtemp(prefix="bench-engine-"))
        self.socket = self.folder / "docker.sock"
        # With this environment, `docker` is the current client and has buildx.
        self.environment = current_docker.make_environment(self.folder / "client")
        self._place = place
        self._process: subprocess.Popen[bytes] | None = None
        (self.folder / "run").mkdir()
        (self.folder / "daemon.json").write_text("{}")

    @property
    def api(self) -> EngineApi:
        return EngineApi(self.socket)

    def start(self) -> None:
        """Start dockerd and wait for it. On failure, raise RuntimeError quoting its log."""
        shutil.rmtree(self.folder / "run", ignore_errors=True)
        (self.folder / "run").mkdir()
        self.socket.unlink(missing_ok=True)
        flags = [
            f"--data-root={self.folder}/data",
            f"--exec-root={self.folder}/run/exec",
            f"--pidfile={self.folder}/run/pid",
            f"--config-file={self.folder}/daemon.json",
            f"--host=unix://{self.socket}",
            *("--bridge=none", "--iptables=false", "--ip6tables=false", "--ip-masq=false"),
        ]
        script = (
            f"mount --make-rprivate / && mount -t proc proc /proc"
            f" && mount --bind {self.folder}/run /run && hostname {self.name}"
            f" && PATH={current_docker.provide_programs()}:$PATH exec dockerd {' '.join(flags)}"
        )
        self._process = processes.start(
            [
                *self._place.inside(),
                *("unshare", "-m", "-u", "-p", "--fork", "--kill-child", "sh", "-c", script),
            ],
            self.folder / "log",
        )
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"dockerd: {processes.last_lines(self.folder / 'log')}")
            time.sleep(0.05)

    async def load_demo_image(self) -> None:
        archive = self.folder / "demo.tar"
        if not archive.exists():
            await write_demo_image(archive)
        self.docker("load", "-qi", str(archive))

    def docker(self, *arguments: str) -> str:
        """Run the docker CLI against this engine and return its output."""
        command = ["docker", "-H", f"unix://{self.socket}", *arguments]
        return subprocess.run(
            command, env=self.environment, check=True, capture_output=True, text=True
        ).stdout

    def kill(self) -> None:
        """Simulate a power failure by killing the engine and all its containers."""
        if self._process is not None:
            processes.kill(processes.children_of(self._process.pid))
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        self.kill()
        _remove_folder(self.folder)

    def _is_ready(self) -> bool:
        try:
            self.api.call("GET", "/info")
        except OSError:
            return False
        return True


def _remove_folder(folder: Path) -> None:
    """Delete an engine's folder, retrying while its last processes exit."""
    for _ in range(20):
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return
        time.sleep(0.1)
