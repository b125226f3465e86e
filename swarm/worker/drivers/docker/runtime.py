"""The docker runtime, which runs tasks as containers with Docker Swarm's names and labels."""

from __future__ import annotations

import asyncio
import json
import math
import os
import time
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self, cast
from weakref import WeakValueDictionary

import aiohttp
from aiodocker import DockerError
from aiodocker.containers import DockerContainer
from aiodocker.execs import Exec

from swarm import api
from swarm.host.background import stream_until
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.model.docker.versions import PLATFORM_NAME
from swarm.model.images.reference import is_demo
from swarm.model.volumes import clean_path, writable_sources
from swarm.worker.actions import CONTAINER_ACTIONS, count_health_check
from swarm.worker.drivers.docker import state
from swarm.worker.drivers.docker.client import EngineClient, warn_of_version
from swarm.worker.drivers.docker.container_config import (
    FILES_LABEL,
    VOLUMES_LABEL,
    container_config,
    limit_log,
)
from swarm.worker.drivers.docker.contents import DockerContents, request_engine
from swarm.worker.drivers.docker.engine_networks import EngineNetworks
from swarm.worker.drivers.docker.errors import (
    CONNECTION_STATUS,
    describe_error,
    engine_errors,
    ignore_status,
    is_name_conflict,
    raise_for_status,
)
from swarm.worker.drivers.docker.extra_checks import wait_for_passed_check
from swarm.worker.drivers.docker.images import DockerImages
from swarm.worker.drivers.docker.kept_files import KeptFiles
from swarm.worker.drivers.docker.logs import EngineLog
from swarm.worker.drivers.docker.networks import DockerNetworks
from swarm.worker.drivers.docker.read_only import list_read_only_submounts
from swarm.worker.drivers.docker.space import measure_files
from swarm.worker.drivers.docker.stdio import NO_DETACH_KEYS, DockerAttachment, DockerExec
from swarm.worker.drivers.docker.subpaths import Subpaths
from swarm.worker.drivers.docker.volume_helper import VolumeHelper
from swarm.worker.drivers.docker.volumes import DockerVolumes
from swarm.worker.drivers.oci import cgroup
from swarm.worker.drivers.task_files import MountedFile, TaskFiles
from swarm.worker.runtime import driver
from swarm.worker.runtime.builtin_images.demo import ensure_demo_image
from swarm.worker.runtime.builtin_images.probe import ensure_probe_image, run_probe
from swarm.worker.runtime.driver import between_pauses
from swarm.worker.runtime.measured import find_group, measure_container
from swarm.worker.runtime.mounts import container_mounts, make_volume_folders, volume_names
from swarm.worker.runtime.pauses import Freezer, PauseFailed, Pauses

SOCKETS = ("/var/run/docker.sock", "/run/podman/podman.sock")
RECONNECT_S = 1.0
HEALTH_POLL_S = 1.0
REMOVAL_POLL_S = 0.1
REMOVAL_WAIT_S = 10.0
# How long to buffer a task's initial output while we wait for a client to attach.
HOLD_S = 10.0
_HOSTS_LENGTH_MAX = 1 << 16  # The container can write to that file.


class DockerRuntime(driver.Runtime):
    """A runtime driver that talks to the Docker Engine over its socket.

    `host` is a path or URL. If it is empty, a standard socket is used. `scratch` is
    a directory for the driver's own files. `counts_checks` counts every health check for the
    metrics, which takes one request to Docker for each check. `is_local` is explained in
    `RuntimeConfig`.
    """

    name = "docker"
    capabilities = driver.Capabilities(runs_containers=True, has_engine=True)

    def __init__(
        self,
        identity: driver.Identity,
        host: str,
        scratch: Path,
        *,
        counts_checks: bool = False,
        is_local: bool = False,
    ) -> None:
        self._is_local = is_local
        self._counts_checks = counts_checks
        self._identity = identity
        self._host = host
        self._scratch = scratch
        self._files = TaskFiles(identity.cluster_id, identity.node_id)
        self._client: EngineClient | None = None
        self._networks = DockerNetworks(lambda: self._docker, identity, scratch / "endpoints")
        self._engine_networks = EngineNetworks(lambda: self._docker, identity.cluster_id)
        self._helper = VolumeHelper(lambda: self._docker, identity, self._provide_helper_image)
        self._subpaths = Subpaths(lambda: self._docker, identity, self._helper)
        self._volumes = DockerVolumes(lambda: self._docker, identity, scratch, self._helper)
        self._kept_files = KeptFiles(lambda: self._docker, self._list_containers, scratch)
        # The ids of the tasks that have a `files_id`.
        self._tasks_with_files: set[str] = set()
        self._container_ids: dict[str, str] = {}
        self._started: dict[str, driver.Started] = {}
        # Maps a task ID to the start times of its latest health checks, which are already counted.
        self._counted_checks: dict[str, set[str]] = {}
        # For each task that hasn't started yet, records whether a client is expected to attach.
        self._unstarted: dict[str, bool] = {}
        self._checked_images: set[str] = set()
        self._check_lock_by_image = WeakValueDictionary[str, asyncio.Lock]()
        self._loading_builtin = asyncio.Lock()
        self._data_folders: Sequence[Path] = ()
        self._default_log: Mapping[str, Any] = {}
        # Connections opened before a task starts, so that its first client misses no output.
        self._held: dict[str, DockerAttachment] = {}
        self._written_volumes_by_task: dict[str, Sequence[str]] = {}
        self._pauses = Pauses(
            Freezer(
                scratch / "paused",
                lambda task_id: self._written_volumes_by_task.get(task_id, ()),
                self._find_writers,
                self._socket_path,
            )
        )

    @classmethod
    def from_config(cls, config: driver.RuntimeConfig) -> Self:
        scratch = config.state_dir / cls.name
        return cls(
            config.identity,
            config.docker_host,
            scratch,
            counts_checks=config.serves_metrics,
            is_local=config.is_local,
        )

    @property
    def _docker(self) -> EngineClient:
        if self._client is None:
            url = engine_url(self._host)
            try:
                self._client = EngineClient(url)
            except ValueError as error:
                raise driver.RuntimeFailed(f"{url}: {error}") from None
            # Lift aiohttp's limit of 100 connections, because every running task holds one open.
            self._client.connector._limit = 0  # pyright: ignore  # noqa: SLF001 - no other way
        return self._client

    @property
    def images(self) -> DockerImages:
        return DockerImages(self._docker, self._scratch / "images")

    @property
    def volumes(self) -> DockerVolumes:
        return self._volumes

    @property
    def pauses(self) -> Pauses:
        return self._pauses

    @property
    def data_folders(self) -> Sequence[Path]:
        return self._data_folders

    async def ping(self) -> None:
        async with engine_errors("reach Docker"):
            # An upgraded engine may refuse the version that we have used so far.
            await self._docker.negotiate()
            if not self._data_folders:
                info = cast("dict[str, str]", await self._docker.system.info())  # pyright: ignore
                self._data_folders = [Path(info["DockerRootDir"])]

    async def probe(self) -> str:
        try:
            async with engine_errors("reach Docker"):
                version = await self._docker.negotiate()
            if version.get("Platform", {}).get("Name") == PLATFORM_NAME:
                raise driver.RuntimeFailed("Docker's socket belongs to a swarmd, not to Docker")
            task_id = f"probe-{self._identity.node_id}-{os.getpid()}"
            await run_probe(self, task_id, await ensure_probe_image(self.images, self._scratch))
        except (driver.RuntimeRefused, OSError) as error:
            raise driver.RuntimeFailed(str(error)) from None
        return f"{version.get('Version', '')} (API {self._docker.api_version.removeprefix('v')})"

    def warn_of_version(self) -> str:
        return warn_of_version(self._docker.api_version.removeprefix("v"))

    async def use_router(self, links: driver.TaskLinks) -> str:
        async with engine_errors("connect Docker to the node's router"):
            return await self._networks.use_router(links, engine_url(self._host))

    async def prepare(self, run: driver.TaskRun) -> Sequence[str]:
        files = await finish_in_thread(self._files.write, run.task_id, run.files)
        self._tasks_with_files.update([run.task_id] if run.files_id else ())
        image = run.container.image
        if is_demo(image):
            async with self._loading_builtin:
                image = await ensure_demo_image(self.images, image, self._scratch)
        try:
            try:
                return await uninterrupted(self._ensure_created(run, files, image))
            except DockerError as error:
                if error.status != 404 or is_demo(image):
                    raise
            with CONTAINER_ACTIONS["pull"].measure():
                await self.images.pull(image, run.registry_auth)
            return await uninterrupted(self._ensure_created(run, files, image))
        except DockerError as error:
            raise _creation_error(error) from None
        except (aiohttp.ClientError, OSError) as error:
            raise driver.RuntimeFailed(
                f"cannot create a container: {describe_error(error)}"
            ) from None

    async def _ensure_created(
        self, run: driver.TaskRun, files: Sequence[MountedFile], image: str
    ) -> list[str]:
        """Create or adopt the task's container, and return its volumes' names.

        Raise DockerError if Docker refuses.
        """
        shown = await self._docker.images.inspect(image)
        mounts = container_mounts(run, shown.get("Config") or {})
        run = run.with_mounts(mounts)
        written = writable_sources(mounts, api.MOUNT_TYPE_VOLUME)
        folders = writable_sources(mounts, api.MOUNT_TYPE_BIND)
        self._written_volumes_by_task[run.task_id] = [*written, *folders]
        await asyncio.to_thread(make_volume_folders, run)
        run = self.volumes.bind_generations(run)
        # Docker fails if it fills an empty volume for two containers at once (moby#43068).
        async with self.volumes.lock_volumes(volume_names(run.container.mounts)):
            await self.volumes.check_options(run)
            await self.volumes.create_on_podman(run.container.mounts)
            try:
                config = await self._build_config(run, files, image)
                # Docker's own list of mounts has other names, and lacks the volumes of subpaths.
                config["Labels"][VOLUMES_LABEL] = " ".join(written)
                await self._networks.create_networks(run, config)
                async with self._engine_networks.provide(run, config):
                    await self._create_container(run, config)
            except (DockerError, driver.RuntimeRefused, driver.RuntimeFailed):
                # Without a container, a restarted agent wouldn't know what to clean up.
                if run.task_id not in self._container_ids:
                    await self._subpaths.release(run.task_id)
                raise
        await self._check_image(shown["Id"], self._container_ids[run.task_id])
        if any(mount.type == api.MOUNT_TYPE_VOLUME for mount in mounts):
            await self._check_dev_null(run)
        return volume_names(mounts)

    async def _build_config(
        self, run: driver.TaskRun, files: Sequence[MountedFile], image: str
    ) -> dict[str, Any]:
        mounts = await self._subpaths.provide(run, image)
        mounts += await asyncio.to_thread(list_read_only_submounts, mounts)
        config = container_config(run.with_mounts(mounts), self._identity, files, image)
        config["HostConfig"] |= limit_log(run.log_driver, self._default_log)
        if pids_limit := run.resources.pids_limit or cgroup.default_pids_limit():
            config["HostConfig"]["PidsLimit"] = pids_limit
        return config

    async def _provide_helper_image(self) -> str:
        async with self._loading_builtin:
            return (await ensure_probe_image(self.images, self._scratch)).image

    async def _check_dev_null(self, run: driver.TaskRun) -> None:
        """Refuse a container in which a volume could replace /dev/null with a link."""
        container_id = self._container_ids[run.task_id]
        try:
            await DockerContents(self._docker, container_id).check_dev_null()
        except driver.RuntimeFailed:
            # Docker 28 can fail to show any file if a mount's target has an absolute link. We then
            # don't know where the volumes are, so each must be harmless at /dev and at /.
            shown = await self._docker.containers.container(container_id).show()
            names = [one["Name"] for one in shown["Mounts"] if one["Type"] == "volume"]
            volumes = [api.Mount(type=api.MOUNT_TYPE_VOLUME, source=name) for name in names]
            volumes += [mount for mount in run.container.mounts if mount.volume_subpath]
            await self._helper.check_dev_null(run.task_id, volumes)

    async def _check_image(self, image_id: str, container_id: str) -> None:
        """Refuse an image that would block Docker, which can't even remove its container then."""
        async with self._check_lock_by_image.setdefault(image_id, asyncio.Lock()):
            if image_id not in self._checked_images:
                await DockerContents(self._docker, container_id).check_account_files()
                self._checked_images.add(image_id)

    async def _create_container(self, run: driver.TaskRun, config: dict[str, Any]) -> None:
        try:
            container = await self._docker.containers.create(config, name=run.name)
        except DockerError as error:
            if not is_name_conflict(error):
                raise
            await self._adopt_container(run)
            return
        self._container_ids[run.task_id] = container.id
        self._unstarted[run.task_id] = run.container.attach_first
        if not self._default_log and "LogConfig" not in config["HostConfig"]:
            # Docker shows its own log options only in a container. The first one is the probe.
            self._default_log = (await container.show())["HostConfig"]["LogConfig"]
        await self._connect_container(run, container.id)

    async def _connect_container(self, run: driver.TaskRun, container_id: str) -> None:
        await self._networks.connect_container(run, container_id)
        await self._engine_networks.connect_container(run, container_id)

    async def _adopt_container(self, run: driver.TaskRun) -> None:
        """Reuse the container that has the task's name. Fail if it isn't this task's."""
        found = await (await self._docker.containers.get(run.name)).show()
        labels: dict[str, str] = found["Config"].get("Labels") or {}
        ours = (self._identity.cluster_id, self._identity.node_id, run.task_id)
        if (
            tuple(map(labels.get, (driver.CLUSTER_LABEL, driver.NODE_LABEL, driver.TASK_LABEL)))
            != ours
        ):
            raise driver.RuntimeFailed(f'Another container already has the name "{run.name}".')
        self._container_ids[run.task_id] = found["Id"]
        if found["State"]["Status"] == "created":
            await self._connect_container(run, found["Id"])

    async def start(self, task_id: str) -> driver.Started:
        container = await self._get_container(task_id)
        if task_id in self._tasks_with_files:
            await self._restore_files(container)
        return await self._start_container(task_id, container)

    async def _restore_files(self, container: DockerContainer) -> None:
        """Give a container the files of its last run. A Docker that is restarting is awaited."""
        async with engine_errors("keep the container's files"):
            while True:
                try:
                    has_files = await self._kept_files.take_over(container)
                    break
                except DockerError as error:
                    if error.status != CONNECTION_STATUS:
                        raise
                except aiohttp.ClientError:
                    pass
                await asyncio.sleep(RECONNECT_S)
        if has_files:
            # The last run may have planted what `prepare` refuses in an image.
            contents = DockerContents(self._docker, container.id)
            try:
                await contents.check_account_files()
                with suppress(driver.RuntimeFailed):  # `prepare` has checked the volumes.
                    await contents.check_dev_null()
            except driver.RuntimeRefused as error:
                raise driver.RuntimeFailed(str(error)) from None

    @between_pauses
    async def _start_container(self, task_id: str, container: DockerContainer) -> driver.Started:
        attach_first = self._unstarted.pop(task_id, None)
        if attach_first is None:
            found = await self._inspect(container)
            self._counted_checks[task_id] = set(state.parse_check_results(found))
            if found["State"]["Status"] == "created":
                attach_first = bool(found["Config"].get("AttachStdout"))
        if attach_first is not None:
            if attach_first:
                await self._attach_early(task_id, container)
            try:
                found = await self._start_once(container)
            except DockerError as error:
                await self._release_held(task_id)
                exit_code = await self._exit_code(container)
                await self._kill_after_failed_start(container)
                raise driver.RuntimeFailed(describe_error(error), exit_code) from None
        else:
            found = await self._inspect(container)
        hosts = await asyncio.to_thread(_read_hosts, found.get("HostsPath") or "")
        started = self._started[task_id] = state.parse_started(found, hosts)
        if task_id in self._held:
            # The time counts from now, because a busy Docker can take longer than that to start.
            loop = asyncio.get_running_loop()
            loop.call_later(HOLD_S, lambda: loop.create_task(self._release_held(task_id)))
        return started

    async def _kill_after_failed_start(self, container: DockerContainer) -> None:
        """Return only when the container doesn't run, because its task is about to be replaced."""
        while True:
            with suppress(DockerError, aiohttp.ClientError, OSError):
                if (await container.show())["State"]["Status"] in ("created", "exited", "dead"):
                    return None
            try:
                return await container.kill()
            except (DockerError, aiohttp.ClientError, OSError) as error:
                if getattr(error, "status", 0) in (404, 409):  # It is gone, or has ended.
                    return None
            await asyncio.sleep(RECONNECT_S)

    async def _start_once(self, container: DockerContainer) -> dict[str, Any]:
        """Start the container exactly once, and inspect it.

        If the connection drops, wait for Docker to come back and ask whether the container has
        started. After an error, the agent would replace a task whose container runs.
        """
        asked = False
        while True:
            try:
                if not asked or (await container.show())["State"]["Status"] == "created":
                    asked = True
                    await container.start()
                return await container.show()
            except DockerError as error:
                if error.status != CONNECTION_STATUS:
                    raise
            except (aiohttp.ClientError, OSError):
                pass
            await asyncio.sleep(RECONNECT_S)

    async def _attach_early(self, task_id: str, container: DockerContainer) -> None:
        found = await self._inspect(container)
        self._held[task_id] = await DockerAttachment.open(container, found["Config"])

    async def _release_held(self, task_id: str) -> None:
        held = self._held.pop(task_id, None)
        if held is not None:
            await held.close()

    async def attach(self, task_id: str) -> driver.Attachment | None:
        held = self._held.pop(task_id, None)
        if held is not None:
            return held
        container = await self._get_container(task_id)
        found = await self._inspect(container)
        if not found["State"]["Running"]:
            return None
        async with AsyncExitStack() as unused:
            attachment = await DockerAttachment.open(container, found["Config"])
            unused.push_async_callback(attachment.close)
            # If the container has exited meanwhile, Docker would never end the connection.
            if not (await self._inspect(container))["State"]["Running"]:
                return None
            unused.pop_all()
        return attachment

    async def wait(self, task_id: str) -> driver.Exit:
        while True:
            try:
                container = await self._get_container(task_id)
                found = await container.show()
                ended = state.parse_exit(found)
                if ended is not None:
                    return ended
                if found["State"]["Status"] == "created":
                    raise driver.RuntimeFailed(f"Task {task_id} was not started.")
                await container.wait()
            except DockerError as error:
                if error.status == 404:
                    return driver.Exit(
                        None, time.time_ns(), False, "somebody removed the container"
                    )
                if error.status != CONNECTION_STATUS:
                    raise driver.RuntimeFailed(describe_error(error)) from None
                await asyncio.sleep(RECONNECT_S)
            except (aiohttp.ClientError, OSError):
                # Docker may be restarting while the container keeps running.
                await asyncio.sleep(RECONNECT_S)

    @between_pauses
    async def stop(self, task_id: str, signal: str = "", grace_s: float = 10.0) -> None:
        async with engine_errors(f"stop task {task_id}"):
            container = await self._find_container(task_id)
            if container is None:
                return
            with ignore_status(304, 404, 409):
                if signal and grace_s > 0:
                    await self._signal_first(container, signal, grace_s)
                await container.stop(t=0 if signal else math.ceil(grace_s))

    async def _signal_first(self, container: DockerContainer, signal: str, grace_s: float) -> None:
        # If the engine rejects the signal, SIGKILL must still follow.
        with suppress(DockerError):
            await container.kill(signal=signal)
        try:
            async with asyncio.timeout(grace_s):
                await container.wait()
        except TimeoutError:
            return

    @between_pauses
    async def signal(self, task_id: str, signal: str = "") -> None:
        container = await self._get_container(task_id)
        if not signal:
            signal = (await self._inspect(container))["Config"].get("StopSignal") or "SIGTERM"
        async with engine_errors(f"signal task {task_id}"):
            await container.kill(signal=signal)

    @between_pauses
    async def remove(self, task_id: str) -> None:
        async with engine_errors(f"remove task {task_id}"):
            deadline = time.monotonic() + REMOVAL_WAIT_S
            while (container := await self._find_container(task_id)) is not None:
                try:
                    if task_id in self._tasks_with_files:
                        await self._kept_files.delete(container)
                    else:
                        await container.delete(force=True, v=True)
                except DockerError as error:
                    if error.status == 404:
                        break
                    if error.status != 409 or time.monotonic() > deadline:
                        raise
                    await asyncio.sleep(REMOVAL_POLL_S)  # Docker is already removing the container.
                else:
                    break
            await self._subpaths.release(task_id)
            await self.volumes.remove_bindings()
            await self._networks.release_task(task_id)
            if self._is_local:
                await self._engine_networks.remove_unused()
        self._container_ids.pop(task_id, None)
        self._tasks_with_files.discard(task_id)
        self._started.pop(task_id, None)
        self._counted_checks.pop(task_id, None)
        self._unstarted.pop(task_id, None)
        self._written_volumes_by_task.pop(task_id, None)
        await self._release_held(task_id)
        await asyncio.to_thread(self._files.remove, task_id)

    async def logs(self, task_id: str, query: driver.LogQuery) -> AsyncGenerator[driver.LogLine]:
        container = await self._get_container(task_id)
        found = await self._inspect(container)
        log = EngineLog(
            lambda params: self._get_stream(f"containers/{container.id}/logs", params),
            tty=bool(found["Config"].get("Tty")),
        )
        async with engine_errors(f"read the log of task {task_id}"):
            async for line in log.read(query):
                yield line

    async def list(self) -> list[driver.Found]:
        found: list[driver.Found] = []
        async with engine_errors("list containers"):
            await self._networks.replace_dead_agent()
            for container in await self._list_containers([]):
                with ignore_status(404):
                    shown = await container.show()
                    task = state.parse_container(shown)
                    self._record_container(task.task_id, container.id, task.labels)
                    written = _list_written(task.labels, shown.get("Mounts"))
                    self._written_volumes_by_task[task.task_id] = written
                    found.append(task)
            await self._pauses.resume_forgotten()
        return found

    async def _find_writers(self, volumes: frozenset[str]) -> list[str]:
        async with engine_errors("list containers"):
            return [
                container.id
                for container in await self._list_containers([VOLUMES_LABEL])
                if container["State"] in state.RUNNING
                and volumes.intersection(_list_written(container["Labels"], container["Mounts"]))
            ]

    def _socket_path(self) -> str:
        if not (path := self.images.socket_path):
            raise PauseFailed("swarmd can pause tasks only if it reaches Docker by a Unix socket.")
        return path

    async def health(
        self, task_id: str, *, extra_checks: bool = False
    ) -> AsyncIterator[driver.Health]:
        container, passed_at_ns = await self._get_container(task_id), 0

        async def pass_extra_check() -> None:
            nonlocal passed_at_ns
            passed_at_ns = await wait_for_passed_check(container, partial(self.exec, task_id))

        if extra_checks:
            reports = stream_until(pass_extra_check, self._watch_health(task_id, container))
            async with aclosing(reports):
                async for health in reports:
                    yield health
            if not passed_at_ns:
                return
        async with aclosing(self._watch_health(task_id, container, passed_at_ns)) as reports:
            async for health in reports:
                yield health

    async def _watch_health(
        self, task_id: str, container: DockerContainer, passed_at_ns: int = 0
    ) -> AsyncGenerator[driver.Health]:
        """Yield the results of Docker's own checks. `passed_at_ns` is that of an extra check."""
        last: driver.HealthStatus | None = None
        events = ["health_status", "die", "destroy", "unpause"]
        if self._counts_checks or passed_at_ns:
            # Docker sends `health_status` only after a change, but `exec_die` after every check.
            events.append("exec_die")
        filters = {"container": [container.id], "event": events}
        while True:
            try:
                # Subscribe to events before inspecting the container, so that no change is missed.
                async with self._get_stream("events", {"filters": json.dumps(filters)}) as response:
                    await raise_for_status(response)
                    while True:
                        found = await container.show()
                        self._count_new_checks(task_id, found)
                        health = state.parse_health(found)
                        if is_stale := state.is_unhealthy_from_pause(found, last):
                            health = driver.Health(last or state.health_before_pause(found))
                        if passed_at_ns and health.status is driver.HealthStatus.STARTING:
                            health = state.health_after_extra_check(found, passed_at_ns)
                        if health.status is not last:
                            last = health.status
                            yield health
                        if (
                            health.status is driver.HealthStatus.NONE
                            or not found["State"]["Running"]
                        ):
                            return
                        # Docker sends no event if the task now becomes unhealthy for real.
                        with suppress(TimeoutError):
                            async with asyncio.timeout(HEALTH_POLL_S if is_stale else None):
                                if not await response.content.readany():
                                    break
            except DockerError as error:
                if error.status == 404:
                    return
            except (aiohttp.ClientError, OSError):
                pass
            await asyncio.sleep(RECONNECT_S)

    def _count_new_checks(self, task_id: str, shown: dict[str, Any]) -> None:
        results = state.parse_check_results(shown)
        for start in results.keys() - self._counted_checks.get(task_id, ()):
            count_health_check(results[start])
        self._counted_checks[task_id] = set(results)

    async def stats(self, task_ids: Sequence[str]) -> dict[str, driver.Stats]:
        # Reading the kernel's files is much faster than asking Docker about every container.
        measured = await asyncio.to_thread(self._read_kernel_stats, task_ids)

        async def ask(task_id: str) -> None:
            with suppress(driver.RuntimeFailed, driver.RuntimeRefused):
                if stats := await self._ask_for_stats(task_id):
                    measured[task_id] = stats

        await asyncio.gather(*map(ask, set(task_ids) - measured.keys()))
        return measured

    def _read_kernel_stats(self, task_ids: Sequence[str]) -> dict[str, driver.Stats]:
        """Return the usage of the tasks whose cgroups swarmd can see. This call may block."""
        measured: dict[str, driver.Stats] = {}
        for task_id in task_ids:
            started = self._started.get(task_id)
            group = find_group(started.pid, started.container_id) if started else ""
            if started and group and (stats := measure_container(started.pid, group)):
                measured[task_id] = stats
        return measured

    async def _ask_for_stats(self, task_id: str) -> driver.Stats | None:
        container = await self._get_container(task_id)
        params = {"stream": "0", "one-shot": "1"}
        async with (
            engine_errors(f"measure task {task_id}"),
            self._get_stream(f"containers/{container.id}/stats", params) as response,
        ):
            await raise_for_status(response)
            return state.parse_stats(await response.json())

    async def measure_tasks(self, task_ids: Sequence[str]) -> dict[str, driver.TaskSpace]:
        measured: dict[str, driver.TaskSpace] = {}
        async with engine_errors("measure the containers' files"):
            for task_id in task_ids:
                with ignore_status(404):
                    if container := await self._find_container(task_id):
                        measured[task_id] = await measure_files(self._docker, container.id)
        return measured

    async def measure_storage(self) -> driver.Storage:
        return await self.images.measure_storage({v.name for v in await self.volumes.list()})

    @between_pauses
    async def exec(self, task_id: str, options: driver.ExecOptions) -> driver.ExecProcess:
        async with engine_errors(f"run a command in task {task_id}"):
            command = await self._create_exec(task_id, options)
            stream = command.start(detach=False)
            await stream.__aenter__()
        process = DockerExec(command, stream)
        if options.tty and all(options.size):
            with suppress(driver.RuntimeFailed):  # The command may already have exited.
                await process.resize(*options.size)
        return process

    @between_pauses
    async def exec_detached(self, task_id: str, options: driver.ExecOptions) -> None:
        async with engine_errors(f"run a command in task {task_id}"):
            await (await self._create_exec(task_id, options)).start(detach=True)

    async def _create_exec(self, task_id: str, options: driver.ExecOptions) -> Exec:
        container = await self._get_container(task_id)
        return await container.exec(
            list(options.command),
            stdin=options.open_stdin or options.tty,
            tty=options.tty,
            user=options.user,
            environment=list(options.env),
            workdir=options.working_dir or None,
            detach_keys=NO_DETACH_KEYS,
        )

    async def contents(self, task_id: str) -> driver.Contents:
        container = await self._get_container(task_id)
        async with engine_errors(f"find the files of task {task_id}"):
            holder_id = await self._kept_files.find_holder(container)
        return DockerContents(self._docker, holder_id, self._scratch)

    async def purge(self) -> None:
        for volume in await self.volumes.list():
            # A container that the user has started in Docker may still use the volume.
            with suppress(driver.RuntimeRefused):
                await self.volumes.remove(volume.name)
        async with engine_errors("remove the cluster's networks"):
            await self._engine_networks.remove_unused()
        await self.images.remove_added(await self.images.list_added())

    async def close(self) -> None:
        for task_id in list(self._held):
            await self._release_held(task_id)
        await self._networks.close()
        if self._client is not None:
            await self._client.close()
            self._client = None

    def _get_stream(self, path: str, params: Mapping[str, str]) -> Any:
        return request_engine(self._docker, "GET", path, params)

    async def _exit_code(self, container: DockerContainer) -> int | None:
        """Return the exit code of a failed start, or None if Docker doesn't report one."""
        try:
            found = await container.show()
        except (DockerError, aiohttp.ClientError, OSError):
            return None
        return found["State"].get("ExitCode") or None

    async def _inspect(self, container: DockerContainer) -> dict[str, Any]:
        async with engine_errors("inspect a container"):
            return await container.show()

    async def _get_container(self, task_id: str) -> DockerContainer:
        async with engine_errors(f"find task {task_id}"):
            container = await self._find_container(task_id)
        if container is None:
            raise driver.RuntimeFailed(f"Task {task_id} has no container on this node.")
        return container

    async def _find_container(self, task_id: str) -> DockerContainer | None:
        known = self._container_ids.get(task_id)
        if known is not None:
            return self._docker.containers.container(known)
        found = await self._list_containers([f"{driver.TASK_LABEL}={task_id}"])
        if not found:
            return None
        self._record_container(task_id, found[0].id, found[0]["Labels"])
        return found[0]

    def _record_container(self, task_id: str, container_id: str, labels: Mapping[str, str]) -> None:
        self._container_ids[task_id] = container_id
        if labels.get(FILES_LABEL):
            self._tasks_with_files.add(task_id)

    async def _list_containers(self, labels: list[str]) -> list[DockerContainer]:
        """Return the containers of this cluster and node that have all the given labels."""
        wanted = [
            f"{driver.CLUSTER_LABEL}={self._identity.cluster_id}",
            f"{driver.NODE_LABEL}={self._identity.node_id}",
            *labels,
        ]
        return await self._docker.containers.list(all=True, filters=json.dumps({"label": wanted}))


def _list_written(labels: Mapping[str, str], mounts: Sequence[Any] | None) -> list[str]:
    """Return the volumes and the node's folders that a container can write to."""
    binds = (one for one in mounts or () if one["Type"] == "bind" and one.get("RW"))
    return [*labels.get(VOLUMES_LABEL, "").split(), *(clean_path(one["Source"]) for one in binds)]


def engine_url(host: str) -> str:
    """Return the URL of Docker's socket, or raise RuntimeFailed if none is found."""
    if host:
        return f"unix://{host}" if host.startswith("/") else host
    own = os.environ.get("XDG_RUNTIME_DIR", "")
    places = [*SOCKETS, *([f"{own}/docker.sock", f"{own}/podman/podman.sock"] if own else [])]
    for place in places:
        if Path(place).is_socket():
            return f"unix://{place}"
    raise driver.RuntimeFailed("Docker isn't running")


def _creation_error(error: DockerError) -> driver.RuntimeRefused | driver.RuntimeFailed:
    text = describe_error(error)
    if error.status in (400, 404):
        lower = text.lower()
        words = {"mount": "mounts", "bind": "mounts", "image": "image", "reference": "image"}
        field = next((name for word, name in words.items() if word in lower), "")
        return driver.RuntimeRefused(text, field)
    return driver.RuntimeFailed(f"cannot create a container: {text}")


def _read_hosts(path: str) -> str:
    """Return the start of a container's /etc/hosts, or "" if we can't see Docker's folder."""
    with suppress(OSError), Path(path).open(errors="replace") as file:
        return file.read(_HOSTS_LENGTH_MAX)
    return ""
