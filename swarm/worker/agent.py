"""The agent's I/O layer, which performs the effects that its state machine requests.

Each slow effect runs as an asyncio task and reports its result as one event. Runtimes should only
raise RuntimeRefused or RuntimeFailed. Any other exception is logged as a bug and still reported as
a failure, so that the state machine never waits forever.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.host.background import cancel_and_wait
from swarm.model.volumes import creatable_sources, writable_sources
from swarm.worker.actions import CONTAINER_ACTIONS
from swarm.worker.attach import attach, execute, forward_port
from swarm.worker.core import effects, events
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.database import Database, DatabaseError
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.docker_socket import TaskDockerSocket
from swarm.worker.images.node import NodeImages
from swarm.worker.logs.archive import LogArchive
from swarm.worker.logs.batches import query_of
from swarm.worker.logs.queries import send_task_log
from swarm.worker.network.builds import BuildNetworks
from swarm.worker.network.node import NodeNetwork
from swarm.worker.network.ports import NodePorts
from swarm.worker.network.router import Router
from swarm.worker.project_files import ProjectFiles
from swarm.worker.runtime.driver import (
    PathsDeclared,
    Runtime,
    RuntimeFailed,
    RuntimeRefused,
    TaskRun,
)
from swarm.worker.runtime.mounts import (
    check_bind_sources,
    is_on_local_disk,
    list_written,
)
from swarm.worker.runtime.path_kinds import classify_sources
from swarm.worker.session import ManagerStreams, OpenChannel
from swarm.worker.task_connection import check_ports
from swarm.worker.vitals import Vitals
from swarm.worker.volumes.steps import Steps

log = logging.getLogger(__name__)

FLUSH_TIMEOUT_S = 0.5


@dataclass(frozen=True, slots=True)
class Stopping:
    """A notice that a task will be killed within `within_s` seconds.

    If `within_s` is 0, the task has already stopped.
    """

    task_id: str
    within_s: float


NodeNotice = (
    effects.SessionUp
    | effects.SessionDown
    | effects.RoleChanged
    | effects.RootsChanged
    | effects.RestartAnnounced
    | effects.AllStopped
    | effects.Warn
    | Stopping
)


@dataclass(frozen=True, slots=True)
class AgentDependencies:
    """The database, runtime and settings of an agent. The caller must close the runtime."""

    node_id: str
    runtime: Runtime
    database: Database
    open_channel: OpenChannel
    listen_host: str
    advertise_host: str
    logs: LogArchive
    # Maximum number of tasks that the runtime prepares at once, not counting image downloads.
    parallel_prepares: int = 4
    images: NodeImages | None = None
    project_files: ProjectFiles | None = None
    # The caller is responsible for closing the router, which is None if networking is unsupported.
    router: Router | None = None
    build_networks: BuildNetworks | None = None
    localhost_lock: str = ""
    docker_socket: TaskDockerSocket | None = None
    # Without this, the agent runs no task that has a volume in a generation.
    steps: Steps | None = None
    trust_managers: Callable[[frozenset[str]], None] = lambda _node_ids: None
    direct_streams: DirectStreams = field(default_factory=DirectStreams)


class Agent:
    """Runs the agent's state machine and performs the I/O that it asks for."""

    def __init__(
        self, core: AgentCore, dependencies: AgentDependencies, report: Callable[[NodeNotice], None]
    ) -> None:
        self._core = core
        self._node_id = dependencies.node_id
        self._runtime = dependencies.runtime
        self._preparing = asyncio.Semaphore(dependencies.parallel_prepares)
        self._database = dependencies.database
        self._logs = dependencies.logs
        self._images = dependencies.images
        self._files = dependencies.project_files
        self._build_networks = dependencies.build_networks
        self._docker_socket = dependencies.docker_socket
        self._steps = dependencies.steps
        self._trust_managers = dependencies.trust_managers
        self._direct_streams = dependencies.direct_streams
        self._notify = report
        self._loop = asyncio.get_running_loop()
        self._disk = ThreadPoolExecutor(1, "agent-database")
        self._streams = ManagerStreams(dependencies.open_channel, self.deliver)
        ports = NodePorts(
            self._node_id,
            dependencies.listen_host,
            dependencies.advertise_host,
            self._send_warning,
            lambda faults: self.deliver(events.PortFaultsChanged(faults)),
            dependencies.localhost_lock,
            lambda ports, unrouted: self.deliver(events.PortsReserved(ports, unrouted)),
        )
        self._network = NodeNetwork(ports, dependencies.router, self.deliver, self._database.path)
        self._vitals = Vitals(self._database.path.parent, self._runtime, self.deliver)
        self._inbox: deque[events.Event] = deque()
        self._delivering = False
        self._timer: asyncio.TimerHandle | None = None
        self._running: dict[asyncio.Task[None], tuple[str, str]] = {}
        self._closed = False

    def deliver(self, event: events.Event) -> None:
        """Pass an event to the state machine and perform the resulting effects."""
        self._inbox.append(event)
        if self._delivering or self._closed:
            return
        self._delivering = True
        try:
            while self._inbox:
                now = self._loop.time()
                for effect in self._core.handle(self._inbox.popleft(), now, time.time_ns()):
                    try:
                        self._perform_effect(effect)
                    except Exception:
                        # Log the unexpected error and carry on. The state machine would wait
                        # forever for the results of any effects that we skipped.
                        log.exception(
                            "the agent failed to perform the effect %s", type(effect).__name__
                        )
        finally:
            self._delivering = False
        self._set_timer()

    def announce_restart(self, on_timeout: Callable[[], None]) -> None:
        """Ask the managers for a grace period. The notice RestartAnnounced confirms it."""
        self.deliver(events.AnnounceRestart())
        self._loop.call_later(self._core.restart_timeout_s, on_timeout)

    def watch_conditions(self) -> None:
        """Start to measure the node's condition. Call this after delivering `Loaded`."""
        self._spawn("vitals", "machine", self._vitals.watch_machine())
        self._spawn("vitals", "runtime", self._vitals.watch_runtime())

    async def close(self) -> None:
        """Flush pending messages and writes, then shut down. Tasks keep running."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        await self._streams.close(FLUSH_TIMEOUT_S)
        await cancel_and_wait(*self._running)
        await self._logs.close()
        if self._steps is not None:
            await self._steps.close()
        await self._network.close()
        await self._loop.run_in_executor(self._disk, self._database.close)
        self._disk.shutdown()

    def _set_timer(self) -> None:
        at = self._core.next_wakeup()
        if self._timer is not None:
            if self._timer.when() == at:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(at, self._on_timer) if at is not None else None

    def _on_timer(self) -> None:
        self._timer = None
        self.deliver(events.Wake())

    def _send_warning(self, message: str) -> None:
        self._notify(effects.Warn(message))

    def _perform_effect(self, effect: effects.Effect) -> None:
        match effect:
            case effects.Save():
                self._spawn("save", "", self._save_rows(effect))
            case effects.ListRuntime():
                self._spawn("list", "", self._list_tasks())
            case effects.ListVolumes():
                self._spawn("volumes", "", self._list_volumes())
            case effects.Connect(session, address):
                self._streams.connect(session, address)
            case effects.Send(session, message):
                self._streams.send(session, message)
            case effects.Disconnect(session):
                self._streams.disconnect(session)
            case effects.KeepImages(duties):
                if self._images is not None:
                    self._images.keep(duties.keep, duties.forget)
                    self._images.keep_for_services(duties.for_services)
                    self._images.record_names(duties.named)
            case effects.ResumeBuild():
                assert self._build_networks is not None
                self._build_networks.resume_build(effect)
            case effects.ReadLogs(subscription_id=subscription_id):
                self._spawn("logs", subscription_id, self._read_logs(effect))
            case effects.TrustManagers(node_ids):
                self._trust_managers(node_ids)
            case effects.StopLogs(subscription_id):
                self._cancel_work("logs", subscription_id)
            case effects.Attach(request=request):
                self._spawn("attach", request.id, self._attach_client(effect))
            case effects.Detach(attach_id):
                self._cancel_work("attach", attach_id)
            case _:
                if isinstance(effect, NodeNotice):
                    self._notify(effect)
                elif isinstance(effect, effects.NetworkEffect):
                    self._network.perform_effect(effect)
                elif isinstance(effect, effects.DataEffect):
                    if self._steps is not None:
                        self._steps.perform_effect(effect)
                else:
                    self._perform_on_task(effect)

    def _perform_on_task(self, effect: effects.TaskEffect) -> None:
        match effect:
            case effects.Prepare(run):
                self._spawn("prepare", run.task_id, self._prepare_task(effect)).add_done_callback(
                    lambda task: self._prepare_ended(run.task_id, task)
                )
            case effects.CopyFiles(run):
                self._spawn("files", run.task_id, self._copy_files(effect))
            case effects.CancelPrepare(task_id):
                self._cancel_work("prepare", task_id)
            case effects.FindOutsideWriters(task_id, names):
                self._spawn("writers", task_id, self._find_outside_writers(task_id, names))
            case effects.Start(task_id):
                self._spawn("start", task_id, self._start_task(effect))
            case effects.Wait(task_id):
                self._spawn("wait", task_id, self._wait_task(task_id))
            case effects.WatchHealth(task_id):
                self._spawn("health", task_id, self._watch_health(effect))
            case effects.CheckPorts(task_id):
                self._spawn("ports", task_id, self._check_ports(effect))
            case effects.Stop(task_id, grace_s, signal):
                self._notify(Stopping(task_id, grace_s))
                self._spawn("stop", task_id, self._stop_task(task_id, signal, grace_s))
            case effects.Remove(task_id):
                self._cancel_work("health", task_id)
                self._cancel_work("wait", task_id)
                self._spawn("remove", task_id, self._remove_task(task_id))

    def _spawn(self, kind: str, key: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._running[task] = (kind, key)
        task.add_done_callback(self._running.pop)
        return task

    def _cancel_work(self, kind: str, key: str) -> None:
        for task, name in self._running.items():
            if name == (kind, key):
                task.cancel()

    async def _save_rows(self, effect: effects.Save) -> None:
        try:
            await self._loop.run_in_executor(
                self._disk, self._database.save, effect.puts, effect.deletes
            )
        except DatabaseError as error:
            self.deliver(events.SaveFailed(str(error)))
        else:
            self.deliver(events.Saved())

    async def _list_tasks(self) -> None:
        try:
            found = await self._runtime.list()
        except Exception as error:
            self.deliver(events.RuntimeListFailed(error_text(error)))
        else:
            self.deliver(events.RuntimeListed(found))

    async def _list_volumes(self) -> None:
        try:
            found = await self._runtime.volumes.list_outside()
        except Exception as error:
            self.deliver(events.VolumesListFailed(error_text(error)))
        else:
            self.deliver(events.VolumesListed(list(found)))

    async def _prepare_task(self, effect: effects.Prepare) -> None:
        run = effect.run
        try:
            has_paths = creatable_sources(run.container.mounts)
            found = await asyncio.to_thread(check_bind_sources, run) if has_paths else ()
            binds = [mount for mount in run.container.mounts if mount.type == api.MOUNT_TYPE_BIND]
            if self._images is not None:
                run = await self._images.provide_image(run)
            if self._docker_socket is not None:
                run = self._docker_socket.provide_socket(run)
            if self._steps is not None:
                run = await self._steps.inventory.provide_folders(run)
            if self._files is not None:
                run = await self._files.provide(run)
            async with self._preparing:
                with CONTAINER_ACTIONS["create"].measure():
                    mounted = await self._runtime.prepare(run)
            data = list_written(run, mounted, await self._list_local(run, mounted))
            kinds = await asyncio.to_thread(classify_sources, binds) if binds else {}
            written = writable_sources(binds, api.MOUNT_TYPE_BIND)
            data += (path for path in written if kinds.get(path) == api.PATH_KIND_FOLDER)
            kinds = {path: kind for path, kind in kinds.items() if kind != api.PATH_KIND_FOLDER}
        except PathsDeclared as declared:
            self.deliver(events.PathsDeclared(run.task_id, declared.paths))
        except Exception as error:
            refused = isinstance(error, RuntimeRefused) and not await self._repair_image(run, error)
            text = error_text(error)
            is_node = await self._vitals.is_node_at_fault(error)
            cause = error.cause if isinstance(error, RuntimeRefused) else api.TASK_CAUSE_OTHER
            self.deliver(events.PrepareFailed(run.task_id, text, refused, is_node, cause))
        else:
            self.deliver(events.Prepared(run.task_id, data, found, kinds))

    async def _copy_files(self, effect: effects.CopyFiles) -> None:
        if self._files is None or self._steps is None:
            return
        try:
            run = await self._steps.inventory.provide_folders(effect.run)
            await self._files.copy(run, effect.volume)
        except Exception as error:
            log.warning("Task %s may have other files: %s", effect.run.name, error_text(error))

    async def _list_local(self, run: TaskRun, names: Iterable[str]) -> list[str]:
        """Return those of the runtime's own volumes that are on the node's disk."""
        local: list[str] = []
        for name in set(names) - {volume.name for volume in run.volumes}:
            volume = await self._runtime.volumes.inspect(name)
            if volume.driver == "local" and await asyncio.to_thread(
                is_on_local_disk, volume.options
            ):
                local.append(name)
        return local

    async def _repair_image(self, run: TaskRun, error: RuntimeRefused) -> bool:
        """Evict the task's image if it is damaged, and return True if a retry may succeed."""
        return (
            error.field == "image"
            and self._images is not None
            and await self._images.evict_if_damaged(run.container.image)
        )

    def _prepare_ended(self, task_id: str, task: asyncio.Task[None]) -> None:
        """Report a cancelled preparation as failed.

        This is a callback because an asyncio task can be cancelled before its first line runs.
        """
        if task.cancelled():
            self.deliver(events.PrepareFailed(task_id, "cancelled"))

    async def _find_outside_writers(self, task_id: str, names: Sequence[str]) -> None:
        try:
            if self._steps is not None and (machine := self._core.tasks.get(task_id)):
                found = await self._steps.inventory.find_outside_writers(
                    names, machine.task.volumes
                )
            else:
                found = await self._runtime.volumes.find_outside_writers(names)
        except Exception as error:
            self.deliver(events.OutsideWritersFound(task_id, {}, error_text(error)))
        else:
            self.deliver(events.OutsideWritersFound(task_id, found))

    async def _start_task(self, effect: effects.Start) -> None:
        task_id = effect.task_id
        try:
            await self._network.flush_names()
            self._logs.open_log(task_id)
            with CONTAINER_ACTIONS["start"].measure():
                started = await self._runtime.start(task_id)
        except Exception as error:
            refused = isinstance(error, RuntimeRefused)
            exit_code = error.exit_code if isinstance(error, RuntimeFailed) else None
            text = error_text(error)
            is_node = await self._vitals.is_node_at_fault(error)
            self.deliver(events.StartFailed(task_id, text, refused, exit_code, is_node))
        else:
            if effect.has_several_networks and started.pid:
                address = started.hostname_address or started.address
                await self._network.load_task_rules(task_id, address)
            self.deliver(events.TaskStarted(task_id, started))

    async def _wait_task(self, task_id: str) -> None:
        try:
            self._logs.watch_log(task_id)
            end = await self._runtime.wait(task_id)
        except Exception as error:
            self.deliver(events.WaitFailed(task_id, error_text(error)))
        else:
            self.deliver(events.Exited(task_id, end))
            self._logs.note_end(task_id)

    async def _check_ports(self, effect: effects.CheckPorts) -> None:
        self.deliver(await check_ports(effect))

    async def _watch_health(self, effect: effects.WatchHealth) -> None:
        task_id = effect.task_id
        try:
            async for health in self._runtime.health(task_id, extra_checks=effect.extra_checks):
                self.deliver(events.HealthReported(task_id, health))
        except Exception as error:
            self.deliver(events.HealthFailed(task_id, error_text(error)))

    async def _stop_task(self, task_id: str, signal: str, grace_s: float) -> None:
        try:
            with CONTAINER_ACTIONS["stop"].measure():
                await self._runtime.stop(task_id, signal, grace_s)
        except Exception as error:
            self.deliver(events.StopFailed(task_id, error_text(error)))
        else:
            self._notify(Stopping(task_id, 0))
            self.deliver(events.Stopped(task_id))

    async def _remove_task(self, task_id: str) -> None:
        try:
            await self._logs.finish_log(task_id)
            with CONTAINER_ACTIONS["delete"].measure():
                await self._runtime.remove(task_id)
            if self._files is not None:
                await self._files.remove(task_id)
            # A reader would open the log again if anything were awaited between this and Removed.
            self._logs.release_log(task_id)
        except Exception as error:
            self.deliver(events.RemoveFailed(task_id, error_text(error)))
        else:
            self.deliver(events.Removed(task_id))

    async def _read_logs(self, effect: effects.ReadLogs) -> None:
        async def send(batch: api.LogBatch) -> None:
            batch.subscription_id = effect.subscription_id
            await self._streams.send_log(effect.session, api.AgentMessage(logs=batch))

        problem = ""
        try:
            query = query_of(effect.options)
            await send_task_log(self._logs, self._node_id, effect.task_id, query, send)
        except ExceptionGroup as group:
            problem = f"task {effect.task_id}: {error_text(group.exceptions[0])}"
        self.deliver(events.LogsEnded(effect.subscription_id, effect.task_id, problem))

    async def _attach_client(self, effect: effects.Attach) -> None:
        request = effect.request

        def why_interrupted() -> str:
            task = self._core.tasks.get(request.task_id)
            return task.interruption if task else ""

        def is_running() -> bool:
            task = self._core.tasks.get(request.task_id)
            return bool(task and task.running)

        async with self._streams.open_side_channel(effect.session) as channel:
            if channel is None:
                return
            with self._direct_streams.divert_call(
                DispatcherStub(channel).Attach(), request
            ) as call:
                if request.HasField("exec"):
                    await execute(self._runtime, request, call, error_text)
                elif request.port:
                    await forward_port(self._runtime, request, call, error_text, is_running)
                else:
                    await attach(self._runtime, request, call, error_text, why_interrupted)


def error_text(error: Exception) -> str:
    """Return an error message for the user, and log the traceback of unexpected exceptions."""
    if not isinstance(error, RuntimeRefused | RuntimeFailed | ConnectionError):
        log.error("unexpected error in the runtime driver", exc_info=error)
        return f"{type(error).__name__}: {error}"
    return str(error)
