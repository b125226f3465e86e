"""Run private engines of Docker 28 or later for benchmarks.

Each engine has its own network, mount, PID and UTS namespaces, so it can't affect other engines.
When its first process exits, the kernel removes all its processes and its network.
"""

from __future__ import annotations

import contextlib
import os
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
_PROGRAMS = ("runc", "iptables", "unshare", "nsenter", "setpriv", "ip")


def why_unavailable() -> str:
    """Return why Docker Engine can't run on this machine, or "" if it can."""
    if os.geteuid() != 0:
        return "an engine needs root"
    absent = [program for program in _PROGRAMS if shutil.which(program) is None]
    return f"not installed: {', '.join(absent)}" if absent else ""


class Engine:
    """An isolated dockerd that serves `socket` between `start` and `stop`."""

    def __init__(
        self, name: str = "engine", place: Namespace | None = None, *, has_bridge: bool = True
    ) -> None:
        """Prepare the engine's folder.

        The engine runs in the network namespace `place`, or in a new one. Unless `has_bridge` is
        set, it has no docker0 bridge and no iptables rules.
        """
        self.name = name
        self.folder = Path(tempfile.mkdtemp(prefix="bench-engine-"))
        self.socket = self.folder / "docker.sock"
        # With this environment, `docker` is the current client and has buildx.
        self.environment = current_docker.make_environment(self.folder / "client")
        self._place = place
        self._has_bridge = has_bridge
        self._own_place: Namespace | None = None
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
        ]
        if not self._has_bridge:
            flags += ["--bridge=none", "--iptables=false", "--ip6tables=false", "--ip-masq=false"]
        script = (
            f"mount --make-rprivate / && mount -t proc proc /proc"
            f" && mount --bind {self.folder}/run /run && hostname {self.name}"
            f" && PATH={current_docker.provide_programs()}:$PATH exec dockerd {' '.join(flags)}"
        )
        if self._place is None and self._own_place is None:
            self._own_place = Namespace()
        place = self._place or self._own_place
        assert place is not None
        self._process = processes.start(
            [
                *place.inside(),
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

    def inside(self) -> list[str]:
        """Return the prefix that runs a command with the engine's mounts and processes.

        swarmd needs both to offer its network plugin to the engine.
        """
        enter = ["nsenter", f"--target={self.pids()[0]}", "--mount", "--pid", f"--wd={Path.cwd()}"]
        # nsenter passes no signal on, so the command is killed when nsenter ends.
        return [*enter, "setpriv", "--pdeathsig", "KILL", "--"]

    def pids(self) -> list[int]:
        """Return the PIDs of dockerd and containerd."""
        found: list[int] = []
        if self._process is not None:
            pending = processes.children_of(self._process.pid)
            while pending:
                pid = pending.pop()
                with contextlib.suppress(OSError):
                    if Path(f"/proc/{pid}/comm").read_text().strip() in ("dockerd", "containerd"):
                        found.append(pid)
                        pending += processes.children_of(pid)
        return found

    def kill(self) -> None:
        """Simulate a power failure by killing the engine and all its containers."""
        if self._process is not None:
            processes.kill(processes.children_of(self._process.pid))
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        self.kill()
        if self._own_place is not None:
            self._own_place.close()
        _remove_folder(self.folder)

    def _is_ready(self) -> bool:
        try:
            self.api.call("GET", "/info")
        except OSError:
            return False
        return True


async def start_engine(stack: contextlib.AsyncExitStack, place: Namespace | None = None) -> Engine:
    """Start an engine with the demo image. It runs until `stack` is closed."""
    if why := why_unavailable():
        raise SystemExit(f"Docker can't run here: {why}")
    engine = Engine(place=place)
    stack.callback(engine.stop)
    engine.start()
    await engine.load_demo_image()
    return engine


async def start_in_swarm_mode(stack: contextlib.AsyncExitStack) -> Engine:
    """Start a Docker Swarm of one node with the demo image. It runs until `stack` is closed."""
    engine = await start_engine(stack)
    engine.docker("swarm", "init", "--advertise-addr", "127.0.0.1", "--listen-addr", "127.0.0.1")
    return engine


def _remove_folder(folder: Path) -> None:
    """Delete an engine's folder, retrying while its last processes exit."""
    for _ in range(20):
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return
        time.sleep(0.1)
