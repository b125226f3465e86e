"""The oci runtime, which uses runc or crun and manages images, mounts and networks itself."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Self

from swarm import api
from swarm.host.trees import tree_bytes
from swarm.host.uninterrupted import uninterrupted
from swarm.images.layout import Layout, StoredImage
from swarm.model.docker.codec import from_json
from swarm.model.docker.json_values import ApiError
from swarm.model.images.reference import is_demo
from swarm.model.limits import CONTAINER_START_S_MAX
from swarm.model.volumes import writable_sources
from swarm.worker.core.network.facts import router_mark
from swarm.worker.drivers.monitored import healthcheck
from swarm.worker.drivers.monitored.contents import LocalContents
from swarm.worker.drivers.monitored.options import launch_options, run_options
from swarm.worker.drivers.monitored.runtime import MonitoredRuntime
from swarm.worker.drivers.monitored.task_dir import NEVER, TaskDir
from swarm.worker.drivers.oci import bundle, cgroup, execution
from swarm.worker.drivers.oci.container import main_command
from swarm.worker.drivers.oci.execution import start_failure
from swarm.worker.drivers.oci.images import OciImages
from swarm.worker.drivers.oci.network import OciNetworks
from swarm.worker.drivers.oci.rootfs_store import RootfsStore
from swarm.worker.drivers.oci.volume_mounts import VolumeMounts
from swarm.worker.drivers.oci.volumes import OciVolumes
from swarm.worker.drivers.task_files import TaskFiles
from swarm.worker.runtime.builtin_images.demo import ensure_demo_image
from swarm.worker.runtime.builtin_images.probe import ensure_probe_image, run_probe
from swarm.worker.runtime.driver import (
    LOOPBACK,
    Capabilities,
    Contents,
    Endpoint,
    ExecOptions,
    ExecProcess,
    Identity,
    Port,
    RuntimeConfig,
    RuntimeFailed,
    RuntimeRefused,
    Started,
    Stats,
    Storage,
    TaskLinks,
    TaskRun,
    TaskSpace,
    between_pauses,
)
from swarm.worker.runtime.measured import measure_container
from swarm.worker.runtime.mounts import (
    check_inherits_nothing,
    container_mounts,
    own_volume_names,
    volume_names,
)
from swarm.worker.runtime.pauses import Freezer, Pauses
from swarm.worker.runtime.processes import is_alive
from swarm.worker.runtime.rootfs import unmount

PROGRAMS = ("runc", "crun")


class OciRuntime(MonitoredRuntime):
    """A runtime driver that uses runc or crun and keeps its state under `state_dir`.

    If `program` is empty, the first of the two that works is used. Pass `layout` to share the
    node's image store.
    """

    name = "oci"
    capabilities = Capabilities(runs_containers=True)

    def __init__(
        self,
        identity: Identity,
        state_dir: Path,
        program: str = "",
        *,
        layout: Layout | None = None,
    ) -> None:
        self._directory = state_dir
        self._programs = (program,) if program else PROGRAMS
        self._program = next((name for name in self._programs if shutil.which(name)), "")
        super().__init__(state_dir / "tasks")
        self._images = OciImages(state_dir, self._layers_in_use, layout)
        # The volumes folder is kept when the node leaves its cluster (see `node.state`).
        self._volumes = OciVolumes(
            state_dir / "volumes", identity.cluster_id, self._users_of_volumes
        )
        self._volume_mounts = VolumeMounts(identity)
        self._rootfs_store = RootfsStore(state_dir / "roots")
        self._network = OciNetworks(identity)
        self._mark = router_mark(identity.cluster_id, identity.node_id)
        self._files = TaskFiles(identity.cluster_id, identity.node_id)
        self._preparing: dict[str, asyncio.Lock] = {}
        self._demo = asyncio.Lock()
        self._pauses = Pauses(
            Freezer(
                state_dir / "paused", self._written_volumes, self._find_writers, self._runc_argv
            )
        )

    @classmethod
    def from_config(cls, config: RuntimeConfig) -> Self:
        state_dir = config.state_dir / cls.name
        return cls(config.identity, state_dir, config.oci_runtime, layout=config.layout)

    @property
    def images(self) -> OciImages:
        return self._images

    @property
    def volumes(self) -> OciVolumes:
        return self._volumes

    @property
    def pauses(self) -> Pauses:
        return self._pauses

    @property
    def oci_program(self) -> str:
        return self._program

    async def ping(self) -> None:
        if shutil.which(self._program) is None:
            raise RuntimeFailed(f"{self._program} is not installed")

    async def probe(self) -> str:
        if os.geteuid() != 0:
            raise RuntimeFailed("swarmd is not running as root")
        reasons: list[str] = []
        for program in self._programs:
            if shutil.which(program) is None:
                reasons.append(f"{program} is not installed")
                continue
            self._program = program
            try:
                spec = await ensure_probe_image(self._images, self._directory)
                await run_probe(self, f"probe{os.getpid()}", spec)
                # A node without tasks needs no spawner. The first task starts a new one.
                await self._spawner.close()
                return await self._read_version()
            except (RuntimeRefused, RuntimeFailed, OSError) as error:
                reasons.append(f"{program}: {error}")
        raise RuntimeFailed(" and ".join(reasons))

    async def _read_version(self) -> str:
        process = await asyncio.create_subprocess_exec(self._program, "--version", stdout=PIPE)
        out, _ = await process.communicate()
        return out.decode(errors="replace").partition("\n")[0]

    async def use_router(self, links: TaskLinks) -> str:
        self._network.links = links
        return ""

    async def prepare(self, run: TaskRun) -> Sequence[str]:
        task = self.task_dir(run.task_id)
        async with self._preparing.setdefault(run.task_id, asyncio.Lock()):
            made = task.read_run()
            if made is not None:
                return made["mounted_volumes"]
            if task.exists():
                # Clean up after an agent that crashed while preparing this task.
                await self._tear_down(run.task_id)
            # Layers and volumes have setuid programs and devices that other users must not reach.
            self._directory.mkdir(parents=True, exist_ok=True)
            self._directory.chmod(0o700)
            stored = await self._get_image(run.container.image)
            image: dict[str, Any] = stored.config.get("config") or {}
            run = run.with_mounts(container_mounts(run, image))
            record = _run_record(run, image) | {"image": stored.digest}
            bundle.check_supported(run, image)
            try:
                layers = await self._images.unpack_layers(stored)
                await uninterrupted(self._create_bundle(run, layers, image, record))
            except (RuntimeRefused, RuntimeFailed):
                await self._tear_down(run.task_id)
                raise
            except OSError as error:
                await self._tear_down(run.task_id)
                raise RuntimeFailed(f"cannot create the container: {error}") from None
            return volume_names(run.container.mounts)

    async def _get_image(self, reference: str) -> StoredImage:
        if is_demo(reference):
            async with self._demo:
                reference = await ensure_demo_image(self._images, reference, self._directory)
        return await self._images.get_image(reference)

    async def _create_bundle(
        self, run: TaskRun, layers: list[Path], image: dict[str, Any], record: dict[str, Any]
    ) -> None:
        task = self.task_dir(run.task_id)
        task.path.mkdir(parents=True, mode=0o700, exist_ok=True)
        network = await self._network.attach(run)

        def build(mounts: Sequence[api.Mount]) -> None:
            inputs = bundle.BundleInputs(
                directory=task.path,
                volumes=self._volumes.directory,
                volume_mounts=self._volume_mounts,
                rootfs_store=self._rootfs_store,
                layers=layers,
                image=image,
                files=self._files.write(run.task_id, run.files),
                network=network,
                cgroup=self._cgroup_path(run.task_id),
                program=self._program,
            )
            bundle.write_bundle(run.with_mounts(mounts), inputs)
            self._volumes.record_options(run.container.mounts)
            names = [layer.name for layer in layers]
            task.write_run(
                {**record, "address": network.address, "netns": network.netns, "layers": names}
            )

        with self._volumes.reserve_for(run):
            mounts = await asyncio.to_thread(self._volumes.claim, run)
            for given, completed in zip(run.container.mounts, mounts, strict=True):
                check_inherits_nothing(run, given, dict(completed.volume_options))
            may_hang = any(mount.volume_options for mount in mounts)
            threads = self._volume_mounts.threads if may_hang else None
            await asyncio.get_running_loop().run_in_executor(threads, build, mounts)

    @between_pauses
    async def start(self, task_id: str) -> Started:
        task = self.task_dir(task_id)

        try:
            started = await self.start_monitor(task_id)
        except RuntimeFailed as error:
            raise start_failure(str(error)) from None
        run = task.read_run() or {}
        address: str = run["address"]
        netns: str = run["netns"]
        host = address if netns else LOOPBACK
        return Started(
            container_id=task_id,
            pid=started.process.pid if self.is_running(task_id) else 0,
            started_at_ns=started.started_at_ns,
            address=address,
            endpoints={
                Port(target, protocol): Endpoint(host, target)
                for target, protocol in run["ports"]
                if host
            },
            netns=netns,
            command=run["command"],
        )

    def _launch_record(self, task: TaskDir) -> dict[str, Any]:
        run = task.read_run() or {}
        console = ["--console-socket", "console"] if run["tty"] else []
        pid_file = str(task.path / "pid")
        options = ["--detach", "--bundle", str(task.path), "--pid-file", pid_file, *console]
        delete = [*self._runc_argv(), "delete", "--force", task.task_id]
        return {
            "kind": "oci",
            # Without its own PID namespace, a container's processes would outlive the main one.
            "cleanup_argv": delete if run["host_pid"] else [],
            "argv": [*self._runc_argv(), "run", *options, task.task_id],
            "env": [f"PATH={os.environ.get('PATH', os.defpath)}"],
            **launch_options(run),
            "start_timeout_s": CONTAINER_START_S_MAX,
            "oom_files": cgroup.oom_files(self._cgroup_path(task.task_id)),
        }

    def _runc_argv(self) -> list[str]:
        if not self._program:
            names = " or ".join(self._programs)
            raise RuntimeFailed(f"This node has no OCI runtime. Install {names}.")
        return [self._program, "--root", str(self._directory / "containers")]

    async def remove(self, task_id: str) -> None:
        await self.cancel_or_kill(task_id)
        await self._tear_down(task_id)

    async def _tear_down(self, task_id: str) -> None:
        task = self.task_dir(task_id)
        if task.read_launch() is None:
            await self._network.detach(task_id)
        else:
            await asyncio.gather(self._end_leftovers(task), self._network.detach(task_id))
            await asyncio.to_thread(cgroup.remove_group, self._cgroup_path(task_id))
        await asyncio.to_thread(unmount, task.path / "rootfs")
        await asyncio.to_thread(self._rootfs_store.release, task_id)
        if (mounted := self._volume_mounts).is_user(task_id):
            await asyncio.get_running_loop().run_in_executor(
                mounted.threads, mounted.release, task_id
            )
        await asyncio.to_thread(self._files.remove, task_id)
        await self.remove_dir(task_id)
        self._preparing.pop(task_id, None)

    async def _end_leftovers(self, task: TaskDir) -> None:
        """Kill the container's processes and remove its cgroup, if the container exists."""
        monitor = task.read_monitor()
        if monitor is not None and monitor.start_time == NEVER:
            # Skip `runc delete` after a reboot. runc identifies processes only by PID and start
            # time, so it could kill an unrelated process.
            state = self._directory / "containers" / task.task_id
            await asyncio.to_thread(shutil.rmtree, state, ignore_errors=True)
            return
        process = await asyncio.create_subprocess_exec(
            *self._runc_argv(), "delete", "--force", task.task_id, stdout=DEVNULL, stderr=DEVNULL
        )
        await process.wait()

    def _cgroup_path(self, task_id: str) -> str:
        written = bundle.read_cgroup(self.task_dir(task_id).path)
        return written or cgroup.group_path(f"sw{self._mark}-{task_id}")

    def _layers_in_use(self) -> set[str]:
        runs = [task.read_run() or {} for task in self.task_dirs()]
        return {name for run in runs for name in run.get("layers", ())}

    def _users_of_volumes(self) -> dict[str, list[str]]:
        users: dict[str, list[str]] = {}
        for task in self.task_dirs():
            for name in (task.read_run() or {}).get("volumes", ()):
                users.setdefault(name, []).append(task.task_id)
        return users

    def _written_volumes(self, task_id: str) -> Sequence[str]:
        task = self.task_dir(task_id)
        return [
            *(task.read_run() or {}).get("written_volumes", ()),
            *bundle.list_written_paths(task.path),
        ]

    async def _find_writers(self, volumes: frozenset[str]) -> list[str]:
        def is_writer(task: TaskDir) -> bool:
            if volumes.isdisjoint(self._written_volumes(task.task_id)):
                return False
            started = task.read_started()
            return is_alive(started.process) if started else self.is_running(task.task_id)

        return await asyncio.to_thread(
            lambda: [task.task_id for task in self.task_dirs() if is_writer(task)]
        )

    def _measure_tasks(self, pid_by_task: Mapping[str, int]) -> dict[str, Stats]:
        return {
            task_id: stats
            for task_id, pid in pid_by_task.items()
            if (stats := measure_container(pid, self._cgroup_path(task_id)))
        }

    def _measure_files(self, task: TaskDir) -> TaskSpace:
        size_bytes = tree_bytes(task.path) + self._rootfs_store.measure(task.task_id)
        return TaskSpace(size_bytes, (task.read_run() or {}).get("owns_volume", False))

    async def measure_storage(self) -> Storage:
        volumes = await self._volumes.list()
        sizes = await asyncio.to_thread(
            lambda: {v.name: tree_bytes(Path(v.mountpoint)) for v in volumes if not v.options}
        )
        return Storage(await asyncio.to_thread(self._images.measure_layers), sizes)

    @between_pauses
    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:
        return await execution.start_exec(self._exec_target(task_id), options)

    async def _start_check(self, task_id: str, command: tuple[str, ...]) -> ExecProcess:
        return await execution.start_check(self._exec_target(task_id), command)

    @between_pauses
    async def exec_detached(self, task_id: str, options: ExecOptions) -> None:
        await execution.start_detached(self._exec_target(task_id), options)

    def _exec_target(self, task_id: str) -> execution.Container:
        """Return the task's container for `exec`, or raise RuntimeFailed if it isn't running."""
        self.running_process(task_id)
        task = self.task_dir(task_id)
        groups = (task.read_run() or {}).get("groups", ())
        return execution.Container(self._runc_argv(), task_id, task.path, tuple(groups))

    async def contents(self, task_id: str) -> Contents:
        task = self.task_dir(task_id)
        if (run := task.read_run()) is None:
            raise RuntimeFailed(f"Task {task_id} has no container on this node.")
        file_system = await asyncio.to_thread(bundle.read_file_system, task.path)
        file_system["layers"] = [str(self._images.layer_path(name)) for name in run["layers"]]
        return LocalContents(partial(self._list_pids, task_id), file_system, run["image"])

    async def _list_pids(self, task_id: str) -> list[int]:
        self.running_process(task_id)
        process = await asyncio.create_subprocess_exec(
            *self._runc_argv(), "ps", "--format=json", task_id, stdout=PIPE, stderr=DEVNULL
        )
        listed, _ = await process.communicate()
        return json.loads(listed or "[]") or []


def _run_record(run: TaskRun, image: dict[str, Any]) -> dict[str, Any]:
    """Return the task settings to save on disk, or raise RuntimeRefused if one is unsupported."""
    return {
        **run_options(run, str(image.get("StopSignal") or ""), _image_check(image)),
        "ports": [[port.target, port.protocol] for port in run.ports],
        "shell": image.get("Shell") or healthcheck.SHELL,
        "groups": list(run.container.groups),
        "command": main_command(run, image),
        "host_pid": run.container.host_pid,
        "volumes": own_volume_names(run),
        "mounted_volumes": volume_names(run.container.mounts),
        "written_volumes": writable_sources(run.container.mounts, api.MOUNT_TYPE_VOLUME),
        "owns_volume": any(
            mount.type == api.MOUNT_TYPE_VOLUME and not mount.source
            for mount in run.container.mounts
        ),
    }


def _image_check(image: dict[str, Any]) -> api.HealthCheck | None:
    """Return the HEALTHCHECK from the image's configuration, or None if it has none."""
    check: dict[str, Any] = image.get("Healthcheck") or {}
    if not check.get("Test"):
        return None
    try:
        return from_json(api.HealthCheck, check)
    except ApiError as error:
        raise RuntimeRefused(f"The image's HEALTHCHECK is invalid: {error}", "image") from None
