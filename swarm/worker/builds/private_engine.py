"""A Docker engine that only builds. It starts with a build, and stops when it is idle."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    closing,
    nullcontext,
)
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.host.background import Background
from swarm.host.disk import fsync_folder
from swarm.host.sockets.unix_path import is_listening, short_path
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images.layout import replace_file
from swarm.images.room import DISK_FULL_HINT, NoRoom, is_disk_full
from swarm.model.images.reference import is_loopback
from swarm.worker.builds.layer_mounts import LayerMounts
from swarm.worker.builds.sandbox import Sandbox, open_sandbox
from swarm.worker.drivers.docker.client import EngineClient
from swarm.worker.drivers.docker.images import DockerImages
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

NO_NETWORK_WARNING = "WARNING: This node can't have networks, so RUN and ADD have no network.\n"
PROXY_WARNING = (
    "WARNING: RUN steps don't get this node's proxy, because it has a password or is on loopback. "
    "If they need a proxy, pass one with --build-arg https_proxy=URL.\n"
)
IDLE_S = 600.0  # A start takes about a second, and an idle engine about 100 MB of memory.
_START_POLL_S = 0.01
_ROOM_POLL_S = 0.05  # A fast disk fills less than half of the reserved space in this time.
_PROXIES = ("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY")
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_DAEMON_CONFIG = {
    "hosts": ["unix:///socket/docker.sock"],
    "data-root": "/storage",
    "containerd": "/run/containerd/containerd.sock",
    "bridge": "none",
    "iptables": False,
    "ip6tables": False,
    "ip-forward": False,
    "log-level": "error",
    "builder": {"gc": {"enabled": True}},
    "features": {"containerd-snapshotter": False},
}
# dockerd would start containerd itself, but then waits up to a second before it looks for it.
_SCRIPT = f"""
echo '{json.dumps(_DAEMON_CONFIG)}' >/run/daemon.json
printf 'version = 2\\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]' >/run/containerd.toml
containerd --config /run/containerd.toml --root /storage/containerd --log-level error &
until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.01; done
dockerd --config-file /run/daemon.json
"""


@dataclass(frozen=True, slots=True)
class _Running:
    sandbox: Sandbox
    network: Namespace
    mounts: LayerMounts
    images: DockerImages
    # Identifies the installed dockerd.
    version: str
    resources: AsyncExitStack


class PrivateEngine:
    """Keeps its cache in `folder`, and runs in a sandbox of the OCI runtime `program`."""

    def __init__(
        self,
        folder: Path,
        program: str,
        connect_build: Callable[[], AbstractAsyncContextManager[str]] | None,
    ) -> None:
        self._folder = folder
        self._program = program
        self._connect_build = connect_build
        # This file names the dockerd of the cache. Until that is synced, it also names the boot.
        self._stamp = folder / "stamp"
        self._running: _Running | None = None
        self._builds = 0
        self._changing = asyncio.Lock()
        self._idle_timer = Background()

    @asynccontextmanager
    async def use(
        self, settings: api.BuildSettings, show: Callable[[str], Awaitable[None]]
    ) -> AsyncGenerator[tuple[DockerImages, LayerMounts]]:
        """Yield the engine and its mounts, and add the node's proxies to the build's `settings`.

        Raise RuntimeFailed if the engine doesn't start, and NoRoom if the build fills the disk.
        """
        if self._connect_build is None:
            await show(NO_NETWORK_WARNING)
        if not _add_proxies(settings):
            await show(PROXY_WARNING)
        self._builds += 1
        try:
            await self._idle_timer.cancel()
            running = await self._ensure_running()
            await finish_in_thread(running.sandbox.write_step_template)
            async with self._watch_disk():
                yield running.images, running.mounts
        finally:
            self._builds -= 1
            if not self._builds:
                self._idle_timer.spawn(self._stop_when_idle())

    async def stop(self) -> None:
        await self._idle_timer.cancel()
        async with self._changing:
            await self._end_sandbox()

    async def _ensure_running(self) -> _Running:
        async with self._changing:
            if self._running and not self._is_usable(self._running):
                await self._end_sandbox()
            self._running = self._running or await self._start_sandbox()
            return self._running

    def _is_usable(self, running: _Running) -> bool:
        """Return False if the engine has died or lost its link, or if a newer one can take over."""
        with running.network.entered():
            is_cut_off = self._connect_build and "eth0" not in dict(socket.if_nameindex()).values()
        is_outdated = self._builds == 1 and running.version != _identify_dockerd()
        # The sandbox ends a moment later than its engine.
        has_died = running.sandbox.has_ended or not is_listening(Path(running.images.socket_path))
        return not (has_died or is_cut_off or is_outdated)

    async def _start_sandbox(self) -> _Running:
        version = _identify_dockerd()
        await finish_in_thread(self._claim_cache, version)
        async with AsyncExitStack() as stack:
            connection = self._connect_build() if self._connect_build else nullcontext("")
            netns = await stack.enter_async_context(connection)
            sandbox = await stack.enter_async_context(
                open_sandbox(self._folder, self._program, _SCRIPT, _engine_env(), netns)
            )
            path = stack.enter_context(short_path(sandbox.sockets / "docker.sock"))
            while not (is_listening(path) or sandbox.has_ended):  # noqa: ASYNC110
                await asyncio.sleep(_START_POLL_S)
            docker = EngineClient(f"unix://{path}")
            stack.push_async_callback(docker.close)
            try:
                namespaces = _find_namespaces_of(path)
                network = stack.enter_context(closing(Namespace(namespaces / "net")))
                mounts = stack.enter_context(closing(LayerMounts(namespaces / "mnt")))
                images = DockerImages(docker, sandbox.place / "records", network, sandbox.storage)
                await images.read_api_version()
            except (OSError, RuntimeFailed):
                self._stamp.unlink()  # The next start gets an empty cache, in case this is damaged.
                reason = await sandbox.read_last_line()
                raise RuntimeFailed(f"This node's builder doesn't start: {reason}") from None
            return _Running(sandbox, network, mounts, images, version, stack.pop_all())

    def _claim_cache(self, version: str) -> None:
        """Empty the cache if another dockerd wrote it, or if a power cut may have damaged it."""
        in_use = f"{version} {_BOOT_ID.read_text()}"
        if not (self._stamp.exists() and self._stamp.read_text() in (version, in_use)):
            remove_tree(self._folder)
        self._folder.mkdir(parents=True, exist_ok=True)
        replace_file(self._stamp, in_use.encode())
        fsync_folder(self._folder)

    async def _end_sandbox(self) -> None:
        running, self._running = self._running, None
        if running:
            await uninterrupted(running.resources.aclose())

    async def _stop_when_idle(self) -> None:
        await asyncio.sleep(IDLE_S)
        async with self._changing:
            if running := self._running:
                await self._end_sandbox()
                syncing = await asyncio.create_subprocess_exec("sync", "-f", self._folder)
                if await syncing.wait() == 0:
                    await finish_in_thread(replace_file, self._stamp, running.version.encode())

    @asynccontextmanager
    async def _watch_disk(self) -> AsyncGenerator[None]:
        """If only the disk's reserve is left, kill the engine, drop its cache and raise NoRoom."""
        assert self._running is not None
        running, disk = self._running, self._folder.parent

        async def kill_if_disk_is_full() -> None:
            while not await asyncio.to_thread(is_disk_full, disk):  # noqa: ASYNC110
                await asyncio.sleep(_ROOM_POLL_S)
            running.sandbox.kill()

        watcher = asyncio.create_task(kill_if_disk_is_full())
        try:
            yield
        except (RuntimeFailed, RuntimeRefused, OSError):
            if not (watcher.done() or is_disk_full(disk)):
                raise
            async with self._changing:
                await self._end_sandbox()
                await finish_in_thread(remove_tree, self._folder)
            raise NoRoom(f"This node's disk has no room for the build. {DISK_FULL_HINT}") from None
        finally:
            watcher.cancel()


def _identify_dockerd() -> str:
    status = Path(shutil.which("dockerd") or "dockerd").stat()
    return f"{status.st_size}-{status.st_mtime_ns}"


def _find_namespaces_of(server: Path) -> Path:
    """Return the folder with the namespaces of the process that listens on a unix socket."""
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(server))
        pid = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
    return Path(f"/proc/{pid}/ns")


def _engine_env() -> dict[str, str]:
    """Return the node's certificates and proxies, without the proxies that a build can't reach."""
    proxies = [name for name in _PROXIES if not _is_on_loopback(os.environ.get(name, ""))]
    names = ("SSL_CERT_FILE", "SSL_CERT_DIR", "no_proxy", "NO_PROXY", *proxies)
    return {name: os.environ[name] for name in names if name in os.environ}


def _add_proxies(settings: api.BuildSettings) -> bool:
    """Give steps the node's proxies, unless the user names one. Return False if one is withheld."""
    if any(name in settings.build_args for name in _PROXIES):
        return True
    for name, value in _engine_env().items():
        # A step must not learn the proxy's password.
        if name.lower().endswith("_proxy") and "@" not in value and name not in settings.build_args:
            settings.build_args[name] = value
    return all(name in settings.build_args for name in _PROXIES if os.environ.get(name))


def _is_on_loopback(url: str) -> bool:
    return is_loopback(url.rpartition("://")[2].rpartition("@")[2].partition("/")[0])
