"""A temporary cluster of real swarmd processes for benchmarks."""

from __future__ import annotations

import asyncio
import contextlib
import random
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import grpc
import grpc.aio

from benchmarks import processes
from benchmarks.network import Network
from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.api.v1.daemon_pb2_grpc import DaemonStub
from swarm.manager.core.allocator.data_paths import why_no_networks
from swarm.worker.drivers.monitored.power_failure import kill_node
from swarm.worker.runtime.rootfs import unmount_below

T = TypeVar("T")

DEMO = "swarm/demo:latest"
_START_TIMEOUT_S = 30.0

if TYPE_CHECKING:
    from swarm.api.v1.control_pb2_grpc import ControlAsyncStub
    from swarm.api.v1.daemon_pb2_grpc import DaemonAsyncStub


def channel_to(path: Path) -> grpc.aio.Channel:
    """Open a dedicated channel to a daemon's socket, with a short reconnect backoff."""
    return grpc.aio.secure_channel(
        f"unix:{path}",
        grpc.local_channel_credentials(grpc.LocalConnectionType.UDS),
        options=(
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", -1),
            ("grpc.initial_reconnect_backoff_ms", 50),
            ("grpc.min_reconnect_backoff_ms", 50),
            ("grpc.max_reconnect_backoff_ms", 200),
        ),
    )


async def wait_until(
    condition: Callable[[], Awaitable[T | None]], timeout_s: float, every_s: float
) -> T:
    """Poll `condition` and return its first true result, or raise TimeoutError."""
    deadline = time.monotonic() + timeout_s
    while not (result := await condition()):
        if time.monotonic() > deadline:
            raise TimeoutError
        await asyncio.sleep(every_s)
    return result


def sleeping_service(name: str, replicas: int, image: str = DEMO) -> api.ServiceSpec:
    """Return the spec of a service that only sleeps, with no restart delay or grace period."""
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = image
    spec.task.container.command.extend(("sleep", "100000"))
    spec.task.container.stop_grace_period_ns = 0
    spec.task.restart.delay_ns = 0
    spec.replicated.replicas = replicas
    return spec


def create_request(name: str) -> api.CreateServiceRequest:
    """Return a request that creates a service without tasks, the benchmarks' standard write."""
    return api.CreateServiceRequest(
        request_id=secrets.token_hex(16), spec=sleeping_service(name, 0)
    )


async def create_with_retry(
    stub: ControlAsyncStub, request: api.CreateServiceRequest, timeout_s: float
) -> None:
    """Create a service, retrying with the same request ID across leader changes."""
    while True:
        with contextlib.suppress(grpc.aio.AioRpcError):
            await stub.CreateService(request, timeout=timeout_s)
            return
        await asyncio.sleep(0.01)


@dataclass(slots=True)
class NodeProcess:
    """One swarmd process. `node_id` is set once it has joined the cluster."""

    name: str
    # Nodes are numbered from 1. On a Network, this is also the machine number.
    number: int
    folder: Path
    address: str
    process: subprocess.Popen[bytes] | None = None
    node_id: str = ""
    channel: grpc.aio.Channel | None = None

    @property
    def socket(self) -> Path:
        return self.folder / "sock"

    @property
    def log(self) -> Path:
        return self.folder / "log"

    @property
    def control(self) -> ControlAsyncStub:
        assert self.channel is not None
        return ControlStub(self.channel)

    @property
    def daemon(self) -> DaemonAsyncStub:
        assert self.channel is not None
        return DaemonStub(self.channel)

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def pids(self) -> list[int]:
        """Return the PIDs of the daemon and its agent."""
        if self.process is None:
            return []
        return [self.process.pid, *processes.children_of(self.process.pid)]


@dataclass(slots=True)
class Cluster:
    """An async context manager that starts a cluster on entry and removes it on exit."""

    managers: int = 1
    workers: int = 0
    runtime: str = "process"
    environment: Mapping[str, str] = field(default_factory=dict[str, str])
    # If set, each node gets its own network namespace instead of a loopback address.
    network: Network | None = None
    # The request with which the first manager initializes the cluster.
    init: api.InitRequest = field(default_factory=api.InitRequest)
    # If True, each daemon that is started serves metrics on its address.
    metrics: bool = False
    folder: Path = field(init=False)
    nodes: list[NodeProcess] = field(init=False)
    # The address and tokens that additional nodes need to join.
    join_address: str = field(init=False, default="")
    manager_token: str = field(init=False, default="")
    worker_token: str = field(init=False, default="")
    _block: str = field(init=False)

    def __post_init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="swarm-bench-"))
        self._block = "" if self.network is not None else _free_block()
        names = [f"m{n + 1}" for n in range(self.managers)]
        names += [f"w{n + 1}" for n in range(self.workers)]
        self.nodes = []
        for name in names:
            self._add_node(name)

    def _add_node(self, name: str) -> NodeProcess:
        number = len(self.nodes) + 1
        address = f"{self._block}.{number}" if self._block else Network.address(number)
        node = NodeProcess(name, number, self.folder / name, address)
        node.folder.mkdir()
        self.nodes.append(node)
        return node

    async def __aenter__(self) -> Cluster:
        try:
            for node in self.nodes:
                await self.start(node)
            await self._init_and_join()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def start(self, node: NodeProcess) -> None:
        """Start a node's daemon, and wait for its socket to answer."""
        self.launch(node)
        if node.channel is not None:
            await node.channel.close()
        node.channel = channel_to(node.socket)
        deadline = time.monotonic() + _START_TIMEOUT_S
        while True:
            with contextlib.suppress(grpc.aio.AioRpcError):
                await node.daemon.Info(api.InfoRequest(), timeout=1)
                return
            if not node.running or time.monotonic() > deadline:
                raise RuntimeError(f"{node.name}: {processes.last_lines(node.log)}")
            await asyncio.sleep(0.05)

    def launch(self, node: NodeProcess, *before: str) -> None:
        """Start a node's daemon without waiting. `before` is a wrapper command such as strace."""
        node.process = processes.start(
            [
                *before,
                *(self.network.machine(node.number).inside() if self.network is not None else ()),
                *(sys.executable, "-m", "swarm.node.main"),
                *("--state-dir", node.folder / "state", "--socket", node.socket),
                *("--listen-addr", node.address, "--hostname", node.name),
                *("--runtime", self.runtime),
                *(("--metrics-addr", node.address) if self.metrics else ()),
            ],
            node.log,
            self.environment,
        )

    def power_cut(self, node: NodeProcess) -> None:
        """Simulate a power failure by killing the node's daemon, agent and tasks."""
        assert node.process is not None
        processes.kill(node.pids())
        node.process.wait()
        kill_node(node.folder / "state" / "worker" / "runtime")

    async def info(self, node: NodeProcess) -> api.InfoResponse:
        return await node.daemon.Info(api.InfoRequest(), timeout=2)

    async def leader(self) -> NodeProcess:
        """Wait until a running manager reports that it is the leader, and return it."""

        async def leading() -> NodeProcess | None:
            for node in self.nodes[: self.managers]:
                if node.running:
                    with contextlib.suppress(grpc.aio.AioRpcError):
                        info = await self.info(node)
                        if info.raft_id and info.raft_id == info.leader_raft_id:
                            return node
            return None

        return await wait_until(leading, 30, 0.02)

    def other_managers(self, node: NodeProcess) -> list[NodeProcess]:
        return [n for n in self.nodes[: self.managers] if n is not node]

    async def all_ready(self) -> None:
        """Wait until every node is up, and every manager reachable."""

        async def ready() -> bool:
            leader = await self.leader()
            try:
                listed = await leader.control.ListNodes(api.ListNodesRequest(), timeout=2)
            except grpc.aio.AioRpcError:
                return False
            up = [v for v in listed.nodes if v.node.status.state == api.NODE_STATE_READY]
            reachable = [
                v
                for v in listed.nodes
                if v.manager.reachability == api.REACHABILITY_REACHABLE and not v.manager.learner
            ]
            return len(up) == len(self.nodes) and len(reachable) == self.managers

        await wait_until(ready, 60, 0.05)

    async def _init_and_join(self) -> None:
        first = self.nodes[0]
        answer = await first.daemon.Init(self.init, timeout=30)
        first.node_id = answer.node_id
        self.join_address = answer.join_address
        self.manager_token, self.worker_token = answer.manager_token, answer.worker_token
        for node in self.nodes[1:]:
            is_manager = self.nodes.index(node) < self.managers
            request = api.JoinRequest(
                token=self.manager_token if is_manager else self.worker_token,
                remote_addresses=[self.join_address],
            )
            node.node_id = (await node.daemon.Join(request, timeout=60)).node_id
        await self.all_ready()
        if self.runtime != "process":
            await self._require_networks()

    async def _require_networks(self) -> None:
        """Exit if a node can't have networks. It would start containers faster than a real one."""
        listed = await (await self.leader()).control.ListNodes(api.ListNodesRequest(), timeout=5)
        for view in listed.nodes:
            if why := why_no_networks(view.node):
                raise SystemExit(f"Refusing to measure a node that can't have networks: {why}")

    async def create_service(self, node: NodeProcess, spec: api.ServiceSpec) -> str:
        request = api.CreateServiceRequest(request_id=secrets.token_hex(16), spec=spec)
        answer = await node.control.CreateService(request, timeout=30)
        return answer.service.service.id

    async def running_tasks(self, node: NodeProcess, service_id: str) -> list[api.Task]:
        """Return the service's tasks whose actual and desired states are both RUNNING."""
        request = api.ListTasksRequest(service_ids=[service_id])
        listed = await node.control.ListTasks(request, timeout=5)
        tasks = [view.task for view in listed.tasks]
        return [
            task
            for task in tasks
            if task.desired_state == api.TASK_STATE_RUNNING
            and task.status.state == api.TASK_STATE_RUNNING
        ]

    async def wait_running(
        self, node: NodeProcess, service_id: str, count: int, timeout_s: float = 120
    ) -> None:
        async def all_run() -> bool:
            return len(await self.running_tasks(node, service_id)) >= count

        await wait_until(all_run, timeout_s, 0.02)

    async def remove_service(self, node: NodeProcess, service_id: str) -> None:
        """Remove a service without waiting for its tasks to stop."""
        request = api.RemoveServiceRequest(request_id=secrets.token_hex(16), reference=service_id)
        await node.control.RemoveService(request, timeout=30)

    async def close(self) -> None:
        """Stop all tasks and daemons, and delete the cluster's files."""
        await asyncio.gather(
            *(self._leave_cluster(node) for node in self.nodes), return_exceptions=True
        )
        for node in self.nodes:
            if node.channel is not None:
                await node.channel.close()
            if node.process is not None:
                await asyncio.to_thread(processes.stop_process, node.process)
            kill_node(node.folder / "state" / "worker" / "runtime")
        unmount_below(self.folder)
        shutil.rmtree(self.folder, ignore_errors=True)

    async def _leave_cluster(self, node: NodeProcess) -> None:
        """Make a node leave, restarting a killed daemon so that it removes its containers."""
        if node.process is None:
            return
        if not node.running and self.runtime == "oci":
            await self.start(node)
        if node.running:
            await node.daemon.Leave(api.LeaveRequest(force=True), timeout=40)


def _free_block() -> str:
    """Return a loopback prefix 127.X.Y whose first address has a free join port."""
    while True:
        block = f"127.{random.randint(200, 250)}.{random.randint(1, 250)}"
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind((f"{block}.1", 2377))
            return block
