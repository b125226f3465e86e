"""The entry point of the agent process, which swarmd runs as a child.

The agent reads its configuration and then commands from stdin, and writes events to stdout, all as
JSON lines. It logs to stderr. It exits when stdin closes, when its parent dies, or on SIGTERM.
Tasks keep running unless it received the command stop_all or shut_down.
"""

from __future__ import annotations

import asyncio
import ctypes
import faulthandler
import gc
import json
import logging
import random
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field, fields, replace
from functools import partial
from pathlib import Path
from typing import Any

if __name__ == "__main__":
    # Garbage collection during imports only slows down startup. `main` turns it back on.
    gc.disable()


from swarm import api, migrations
from swarm.host.background import Background
from swarm.host.hardware import describe_platform, describe_resources
from swarm.host.priority import keep_code_in_memory, prefer_this_process
from swarm.host.signals import handle_signal
from swarm.host.sockets.listener import allow_many_connections
from swarm.images.layout import Layout
from swarm.model.calls.direct_streams import stream_socket_of
from swarm.model.calls.message_limits import clamp_message
from swarm.model.docker.access import Access
from swarm.model.limits import FROM_NODE
from swarm.model.networks.networks import join_host_port
from swarm.model.nodes.generic_resources import parse_generic_resources
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.security.certificates import Role
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle, derive_wireguard_key
from swarm.security.tls import manager_channel
from swarm.worker.agent import Agent, AgentDependencies, NodeNotice, Stopping
from swarm.worker.api.containers import ContainerNode
from swarm.worker.api.disks import DiskNode
from swarm.worker.api.guard import Guard
from swarm.worker.api.image_peers import ImagePeer
from swarm.worker.api.images import ImageNode
from swarm.worker.api.local_control import LocalControl
from swarm.worker.api.logs import LogNode
from swarm.worker.api.networks import NetworkNode
from swarm.worker.api.server import AgentServer, Service
from swarm.worker.api.sites import SiteNode
from swarm.worker.api.usage import TaskNode, UsageNode
from swarm.worker.api.volumes import VolumeNode
from swarm.worker.builds.node import NodeBuilder
from swarm.worker.core import effects, events
from swarm.worker.core.state_machine import TASK, AgentConfig, AgentCore
from swarm.worker.database import Database, DatabaseError
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.disk_space import DiskSpace
from swarm.worker.docker_socket import TaskDockerSocket
from swarm.worker.drivers.select import (
    Choice,
    choose_runtime,
    describe_unseen_volumes,
    explain_choice,
    find_kept_runtime,
    remember_runtime,
)
from swarm.worker.images.node import NodeImages
from swarm.worker.logs.archive import LogArchive
from swarm.worker.logs.removed_services import find_removed_services
from swarm.worker.network.builds import BuildNetworks
from swarm.worker.network.doctor import Doctor
from swarm.worker.network.node import choose_fallback, open_router
from swarm.worker.network.router import Router, remove_router
from swarm.worker.own_log import set_up_logging
from swarm.worker.project_files import ProjectFiles
from swarm.worker.runtime.driver import Identity, Runtime, RuntimeConfig, RuntimeFailed
from swarm.worker.runtime.monitor.identity import boot_id, start_time
from swarm.worker.usage import UsageRecorder
from swarm.worker.volumes.file_changes import FollowedVolume
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.live_folder import LiveFolder
from swarm.worker.volumes.pool.pool import Pool
from swarm.worker.volumes.sizes import VolumeSizes
from swarm.worker.volumes.steps import StepDependencies, Steps
from swarm.worker.volumes.store import STORE_FOLDER, Store

log = logging.getLogger(__name__)

# An admin may install btrfs-progs or free some space while the agent runs.
_POOL_SUPPORT_S = 60.0
_PR_SET_PDEATHSIG = 1
# Lift gRPC's message size limit, because the list of endpoints exceeds it in large clusters.
CHANNEL_OPTIONS = (("grpc.max_receive_message_length", -1),)
# Maximum number of tasks that can wait for their images at the same time.
IMAGES_AWAITED = 32
# Maximum number of tasks that a runtime other than Docker prepares at the same time.
PREPARES_MAX = 4


class ConfigError(Exception):
    """The agent's configuration is invalid."""


@dataclass(frozen=True, slots=True)
class Config:
    """The agent's configuration, sent by swarmd as JSON.

    `bundle` is a serialized NodeBundle with the node's certificate and key.
    """

    state_dir: str
    bundle: dict[str, str] = field(repr=False)
    cluster_id: str
    node_id: str
    managers: list[str]
    hostname: str
    listen_host: str
    advertise_host: str
    # The IP address for overlay traffic. If it is empty, `advertise_host` is used.
    data_path_host: str = ""
    # The node reaches its own ports at this address.
    own_host: str = "127.0.0.1"
    # The port on which swarmd serves other nodes while it is a manager.
    node_port: int = 2378
    # The port of the agent's own server. With 0, the kernel chooses.
    agent_port: int = 0
    labels: dict[str, str] = field(default_factory=dict[str, str])
    runtime: str = "auto"
    # Maps the name of each of the node's Docker sockets (see `Access`) to its path.
    docker_sockets: dict[str, str] = field(default_factory=dict[str, str])
    # The path of swarmd's socket, and the group that may use it.
    socket: str = ""
    socket_group: str = ""
    cpus: float = 0.0
    memory_bytes: int = 0
    generic_resources: list[str] = field(default_factory=list[str])
    allowed: list[str] = field(default_factory=list[str])
    clean_disk_above: int = 100
    pool_free_bytes: int = 0
    log_budget_bytes: int = 0
    insecure_registries: list[str] = field(default_factory=list[str])
    localhost_lock: str = ""
    serves_metrics: bool = False
    serves_registry: bool = False
    log_level: str = "info"
    # These two are swarmd's. An agent that restarts during an upgrade may already be newer.
    version: str = ""
    feature_level: int = 0
    resumed_at_ns: int = 0

    @property
    def is_local(self) -> bool:
        """True for a node of `swarmctl local`."""
        return bool(self.localhost_lock)

    @classmethod
    def parse(cls, text: str) -> Config:
        try:
            values = json.loads(text)
            known = {f.name for f in fields(cls)}
            return cls(**{name: value for name, value in values.items() if name in known})
        except (ValueError, TypeError, AttributeError) as error:
            raise ConfigError(f"its configuration can't be used: {error}") from None


class EventWriter:
    """Writes events to swarmd from a separate thread, so a slow reader can't block the agent."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "agent-reports")

    def write_event(self, **line: Any) -> None:
        self._thread.submit(_write_line, json.dumps(line))

    def write_notice(self, report: NodeNotice) -> None:
        match report:
            case effects.SessionUp(address):
                self.write_event(event="session", manager=address)
            case effects.SessionDown(reason, refused, managers, kind):
                self.write_event(
                    event="no_session", reason=reason, refused=refused, managers=managers, kind=kind
                )
            case effects.RoleChanged(role):
                name = "manager" if role == api.NODE_ROLE_MANAGER else "worker"
                self.write_event(event="role", role=name)
            case effects.RootsChanged(root_ids):
                self.write_event(event="roots", ids=root_ids)
            case effects.Warn(message):
                self.write_event(event="warning", message=message)
            case Stopping(task_id, within_s):
                self.write_event(event="stopping", task_id=task_id, within_s=within_s)
            case effects.RestartAnnounced():
                pass  # swarmd only waits for the agent to exit.
            case effects.AllStopped():
                self.write_event(event="stopped")

    def close(self) -> None:
        self._thread.shutdown()


def _convert_volume(store: Store, name: str, volume: FollowedVolume) -> None:
    def list_generations() -> list[LiveFolder]:
        return [LiveFolder(store.data_of(key, name)) for key in store.list_generations()]

    migrations.convert_volume(volume.folder, volume.record.entries or (), list_generations)


def _write_line(line: str) -> None:
    try:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()
    except OSError:
        pass  # swarmd has exited. The agent notices this when stdin closes.


class Process:
    """Sets up the agent's components and runs them until shutdown."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._choice: Choice | None = None
        self._bundle = NodeBundle.from_texts(config.bundle)
        self._events = EventWriter()
        self._end = asyncio.Event()
        self._agent: Agent | None = None
        self._images: NodeImages | None = None
        self._logs: LogArchive | None = None
        self._pool: Pool | None = None
        self._pool_support = api.PoolSupport()
        self._server_address = ""
        self._identity = Identity(config.cluster_id, config.node_id, config.is_local)
        self._router: Router | None = None
        self._path_without_router = api.DataPath()
        self._is_leaving = False
        self._has_left_cluster = False

    async def run(self, stdin: asyncio.StreamReader) -> None:
        """Run the agent until it is told to stop.

        Raise RuntimeFailed, DatabaseError or SecurityError if it can't start.
        """
        for number in (signal.SIGTERM, signal.SIGINT):
            handle_signal(number, self._end.set)
        with closing(Database(Path(self._config.state_dir) / "agent.db")) as database:
            await self._run_with(database, stdin)

    async def _run_with(self, database: Database, stdin: asyncio.StreamReader) -> None:
        state = Path(self._config.state_dir)
        layout = Layout(state / "images")
        folder = state / "runtime"
        kept = find_kept_runtime(folder, has_tasks=any(row.kind == TASK for row in database.load()))
        choice = await choose_runtime(
            self._config.runtime,
            RuntimeConfig(
                folder,
                self._identity,
                is_local=self._config.is_local,
                layout=layout,
                serves_metrics=self._config.serves_metrics,
            ),
            kept,
        )
        if warning := describe_unseen_volumes(folder, choice.runtime.name, kept):
            self._on_notice(effects.Warn(warning))
        remember_runtime(folder, choice.runtime.name)
        async with AsyncExitStack() as stack:
            stack.callback(self._events.close)
            await self._open_router(choice.runtime, stack)
            stack.push_async_callback(choice.runtime.close)
            await self._run_agent(choice, database, layout, stdin)
        if self._has_left_cluster:
            await asyncio.to_thread(remove_router, self._identity)

    async def _open_router(self, runtime: Runtime, stack: AsyncExitStack) -> None:
        """Open the node's router and add its cleanup to `stack`. On failure, record the reason."""
        config = self._config
        host = config.data_path_host or config.advertise_host
        key = derive_wireguard_key(self._bundle.key_pem, host)
        try:
            self._router = await open_router(self._identity, runtime, host, config.listen_host, key)
            stack.push_async_callback(self._router.close)
        except OSError as error:
            fallback = choose_fallback(runtime.capabilities, error, is_local=config.is_local)
            path = self._path_without_router = api.DataPath(lacks=str(error), fallback=fallback)
            if fallback == api.NETWORK_FALLBACK_ENGINE_NETWORKS:
                path.lacks = f"the node uses Docker's own networks, because {error}"
            elif runtime.capabilities.runs_containers:
                self._on_notice(effects.Warn(f"This node can't have networks: {error}"))

    async def _run_agent(
        self, choice: Choice, database: Database, layout: Layout, stdin: asyncio.StreamReader
    ) -> None:
        config = self._config
        runtime, state = choice.runtime, Path(config.state_dir)
        self._choice = choice
        reason = _runtime_reason(config.runtime, choice)
        self._events.write_event(event="runtime", name=runtime.name, reason=reason)
        store = Store(state / STORE_FOLDER, self._identity, runtime.volumes)
        self._pool = store.pool
        self._update_pool_support()
        await store.pool.check()  # After a reboot, this mounts the pool.
        outside = await runtime.volumes.list_outside()
        core = AgentCore(
            config.node_id, random.Random(), AgentConfig(parallel_prepares=IMAGES_AWAITED)
        )
        builds = self._router and BuildNetworks(self._identity, self._router, self._deliver_event)
        images = self._images = NodeImages(
            layout, config.node_id, runtime, lambda: self._bundle, self._report_description
        )
        builder = NodeBuilder(runtime, images, builds.connect_build if builds else None)
        images.managers = lambda: core.managers
        images.insecure.entries = config.insecure_registries
        inventory = Inventory(store, runtime.volumes, core, state.parent)
        tasks_folder = state / "runtime" / runtime.name / "tasks"
        logs = self._logs = LogArchive(
            state / "logs",
            runtime,
            core.tasks,
            lambda task_id, folder: migrations.adopt_log(tasks_folder / task_id, folder),
        )
        logs.budget_bytes = config.log_budget_bytes
        disk = DiskSpace(
            state,
            runtime,
            images,
            builder,
            inventory,
            core.tasks,
            self._deliver_event,
            lambda: self._config.clean_disk_above,
            lambda: logs.size_bytes,
        )
        images.store.free_space = disk.free_for_image
        sizes = VolumeSizes(inventory.list_volumes)
        usage = UsageRecorder(state, runtime, sizes, core.tasks)
        steps = self._create_steps(runtime, inventory, images)
        rescan = partial(self._deliver_event, events.VolumesRemoved())
        guard = Guard(config.cluster_id, lambda: self._bundle)
        direct_streams = DirectStreams(core.tasks)
        services: list[Service] = [
            ContainerNode(runtime, images.store, inventory, direct_streams),
            DiskNode(disk),
            ImageNode(runtime, images, builder, direct_streams),
            ImagePeer(runtime, images.store, guard),
            LogNode(logs),
            SiteNode(runtime, core.tasks),
            TaskNode(runtime),
            UsageNode(usage),
            VolumeNode(steps, sizes, rescan, guard),
        ]
        if self._router:
            request_repair = partial(self._deliver_event, events.RouterDisturbed())
            services.append(NetworkNode(Doctor(self._router, core.network.plan, request_repair)))
        server = AgentServer(guard, lambda: self._bundle, *services)
        await builder.remove_leftovers()
        await images.start()
        port = await server.start(config.listen_host, config.agent_port)
        self._server_address = join_host_port(config.advertise_host, port)
        dependencies = AgentDependencies(
            node_id=config.node_id,
            runtime=runtime,
            database=database,
            open_channel=lambda address: manager_channel(address, self._bundle, CHANNEL_OPTIONS),
            listen_host=config.listen_host,
            advertise_host=config.advertise_host,
            logs=logs,
            # Docker pulls the image while it prepares a task. Let it prepare many tasks at a time,
            # so that one slow registry doesn't hold up the rest.
            parallel_prepares=IMAGES_AWAITED if runtime.capabilities.has_engine else PREPARES_MAX,
            images=images,
            project_files=ProjectFiles(images, partial(_convert_volume, store)),
            router=self._router,
            build_networks=builds,
            docker_socket=TaskDockerSocket(
                state,
                {Access(key): Path(path) for key, path in config.docker_sockets.items()},
                runs_containers=runtime.capabilities.runs_containers,
            ),
            localhost_lock=config.localhost_lock,
            steps=steps,
            trust_managers=guard.trust_managers,
            direct_streams=direct_streams,
        )
        agent = self._agent = Agent(core, dependencies, self._on_notice)
        description = self._describe_node()
        description.outside_volumes.extend(sorted(outside))
        description.routes.extend(sorted(self._router.machine_routes) if self._router else ())
        background = Background()
        control = LocalControl(  # pyright: ignore[reportAbstractUsage]
            core.tasks,
            core.network.list_networks,
            runtime,
            logs,
            inventory.list_volumes,
            lambda: api.Node(id=config.node_id, description=self._describe_node()),
        )
        background.spawn(disk.watch())
        background.spawn(usage.run())
        background.spawn(
            logs.run(
                lambda ids: find_removed_services(core.managers, dependencies.open_channel, ids),
                self._report_description,
            )
        )
        store.start()
        steps.start()
        background.spawn(control.serve(state))
        if config.socket:
            path = Path(stream_socket_of(config.socket))
            background.spawn(direct_streams.serve(path, config.socket_group))
        if config.serves_metrics:
            from swarm.worker.metrics import AgentMetrics

            background.spawn(AgentMetrics(core, config.node_id, runtime).serve(state))
        commands = asyncio.create_task(self._read_commands(stdin))
        try:
            agent.deliver(
                events.Loaded(
                    rows=database.load(),
                    managers=config.managers,
                    certificate_role=_node_role(self._bundle),
                    description=description,
                    address=config.advertise_host,
                    grpc_ports=(config.node_port, port),
                    boot=_identify_boot(),
                    generations=store.list_generations(),
                    copied_datasets=steps.list_copied_datasets(),
                )
            )
            agent.watch_conditions()
            background.spawn(store.pool.watch(self._report_pool))
            background.spawn(self._watch_pool_support())
            gc.freeze()
            await self._end.wait()
        finally:
            commands.cancel()
            await background.cancel()
            await server.stop()  # If swarmd was killed, the next agent soon needs the port.
            await agent.close()
            await images.close()
            await builder.close()

    def _create_steps(self, runtime: Runtime, inventory: Inventory, images: NodeImages) -> Steps:
        dependencies = StepDependencies(
            runtime=runtime,
            inventory=inventory,
            # This folder is kept when the node leaves its cluster (see `node.state`).
            backups=Path(self._config.state_dir) / "backups",
            node_id=self._config.node_id,
            hostname=self._config.hostname,
            bundle=lambda: self._bundle,
            images=images,
            deliver=self._deliver_event,
            own_host=self._config.own_host,
        )
        return Steps(dependencies)

    def _update_pool_support(self) -> bool:
        """Apply the pool's setting, and return True if the node's description has changed."""
        assert self._pool is not None
        self._pool.free_bytes_max = self._config.pool_free_bytes
        before, self._pool_support = self._pool_support, self._pool.describe_support()
        if self._pool_support.lacks not in ("", before.lacks):
            log.info("data on this node can't have a standby, because %s", self._pool_support.lacks)
        return self._pool_support != before

    async def _watch_pool_support(self) -> None:
        while True:
            await asyncio.sleep(_POOL_SUPPORT_S)
            if self._update_pool_support():
                self._report_description()

    def _report_pool(self, error: str) -> None:
        self._deliver_event(events.PoolChecked(error))
        if error:  # The next listing shows which generations are out of reach.
            self._deliver_event(events.VolumesRemoved())

    def _report_description(self) -> None:
        self._deliver_event(events.Described(self._describe_node()))

    def _deliver_event(self, event: events.Event) -> None:
        if self._agent is not None:
            self._agent.deliver(event)

    def _describe_node(self) -> api.NodeDescription:
        assert self._choice is not None
        description = describe(self._config, self._choice)
        description.root_ids.extend(self._bundle.root_ids)
        description.pool.CopyFrom(self._pool_support)
        description.logged_service_ids.extend(self._logs.service_ids if self._logs else ())
        if self._images is not None:
            description.images.address = self._server_address
            description.images.digests.extend(self._images.store.newest_digests())
            description.images.kept.extend(self._images.kept)
        description.data_path.CopyFrom(
            self._router.data_path if self._router else self._path_without_router
        )
        # Truncate oversized values silently, because `describe_node` has already warned about them.
        clamp_message(description, FROM_NODE)
        return description

    def _on_notice(self, report: NodeNotice) -> None:
        self._events.write_notice(report)
        if isinstance(report, effects.AllStopped | effects.RestartAnnounced):
            self._has_left_cluster = self._is_leaving
            self._end.set()

    def _end_unconfirmed(self) -> None:
        if not self._end.is_set():
            warning = (
                "The managers haven't confirmed the restart. They may replace the tasks, and tasks "
                "with a standby may stop answering until swarmd is back."
            )
            self._on_notice(effects.Warn(warning))
            self._end.set()

    async def _read_commands(self, stdin: asyncio.StreamReader) -> None:
        """Handle commands from swarmd until stdin closes, then shut the agent down."""
        while line := await stdin.readline():
            try:
                self._handle_command(json.loads(line))
            except (ValueError, KeyError, TypeError, AttributeError) as error:
                log.warning("invalid command from swarmd: %r", error)
        self._end.set()

    def _handle_command(self, command: dict[str, Any]) -> None:
        match command["cmd"]:
            case "renewed":
                self._set_bundle(NodeBundle.from_texts(command["bundle"]))
            case "settings":
                self._apply_settings(command["settings"])
            case "managers":
                self._deliver_event(events.ManagersGiven(list(command["addresses"])))
            case "restart":
                assert self._agent is not None
                self._agent.announce_restart(self._end_unconfirmed)
            case "shut_down":
                self._deliver_event(events.ShutDown())
            case "stop_all":
                self._is_leaving = True
                self._deliver_event(events.StopAll())
            case "stop":
                self._end.set()
            case other:
                log.warning("unknown command %r", other)

    def _set_bundle(self, bundle: NodeBundle) -> None:
        self._bundle = bundle
        self._report_description()
        self._deliver_event(events.CertificateRenewed(_node_role(bundle)))

    def _apply_settings(self, settings: dict[str, Any]) -> None:
        """Apply settings that swarmd has reloaded. The keys are field names of Config."""
        assert self._images is not None
        assert self._logs is not None
        self._config = replace(self._config, **settings)
        self._logs.budget_bytes = self._config.log_budget_bytes
        self._images.insecure.entries = self._config.insecure_registries
        logging.getLogger().setLevel(self._config.log_level.upper())
        self._update_pool_support()
        self._report_description()


def _runtime_reason(asked_for: str, choice: Choice) -> str:
    """Return a one-line explanation of why this runtime was chosen."""
    if choice.stays:
        return "this node has used it before"
    if asked_for == "auto":
        return explain_choice(choice) or "the first choice"
    if choice.runtime.name == PROCESS_RUNTIME:
        return "chosen with --runtime, tasks run as plain processes, without isolation"
    return "chosen with --runtime"


def describe(config: Config, choice: Choice) -> api.NodeDescription:
    return api.NodeDescription(
        hostname=config.hostname,
        resumed_at_ns=config.resumed_at_ns,
        platform=describe_platform(),
        resources=describe_resources(
            config.cpus, config.memory_bytes, parse_generic_resources(config.generic_resources)
        ),
        engine=api.EngineDescription(
            engine_version=config.version,
            feature_level=config.feature_level,
            labels=config.labels,
            allowed=config.allowed,
            serves_registry=config.serves_registry,
            runtime=choice.runtime.name,
            runtime_reason=_runtime_reason(config.runtime, choice),
        ),
    )


def _identify_boot() -> str:
    """Return a text that changes if the machine restarts, even if the machine is a container."""
    try:
        return f"{boot_id()} {start_time(1)}"
    except OSError:  # /proc may hide the processes of other users.
        return boot_id()


def _node_role(bundle: NodeBundle) -> api.NodeRole.ValueType:
    return api.NODE_ROLE_MANAGER if bundle.identity.role is Role.MANAGER else api.NODE_ROLE_WORKER


def end_with_parent() -> None:
    """Ask the kernel for SIGTERM when the parent dies, in case stdin stays open."""
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


async def _run_process() -> None:
    stdin = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin
    )
    text = (await stdin.readline()).decode()
    if not text:
        return  # swarmd exited before sending the configuration.
    config = Config.parse(text)
    set_up_logging(config.log_level)
    await Process(config).run(stdin)


def main() -> int:
    gc.freeze()
    gc.enable()
    faulthandler.enable()
    end_with_parent()
    prefer_this_process()
    keep_code_in_memory()
    allow_many_connections()
    try:
        asyncio.run(_run_process())
    except KeyboardInterrupt:
        return 0  # Ctrl+C also reaches an agent that still waits for its configuration.
    except ConfigError as error:
        sys.stderr.write(f"The agent can't start: {error}\n")
        return 1
    except (RuntimeFailed, DatabaseError, SecurityError, OSError) as error:
        # swarmd shows the reason to users and restarts the agent.
        _write_line(json.dumps({"event": "failed", "reason": str(error)}))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
