"""Real `swarmd` processes on loopback, each cluster on a block of addresses of its own."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import grpc

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.api.v1.daemon_pb2_grpc import DaemonStub
from swarm.host.sockets.unix_path import docker_socket_of
from swarm.local.tasks import identity_of, remove_all
from swarm.worker.drivers.monitored.power_failure import kill_node
from tests.support.linux.leftovers import check_log, read_log, task_pids
from tests.support.needs import BY_RUNTIME, require
from tests.support.plugin import count_daemons
from tests.support.waiting import until

# This limit only catches hangs. A busy machine is slow to start or stop several daemons at once.
PROCESS_TIMEOUT_S = 60.0
# With this period, a slow restart or a busy machine doesn't get a node declared down.
SLOW_HEARTBEAT_NS = 30 * 10**9
CALL_TIMEOUT_S = 20.0


class Daemon:
    """One swarmd process that a test controls."""

    def __init__(self, folder: Path, address: str, name: str, runtime: str = "process") -> None:
        self.name, self.address, self.runtime = name, address, runtime
        self.state_dir = folder / name
        self.socket = folder / f"{name}.sock"
        self.docker_socket = docker_socket_of(self.socket)
        self.log_path = folder / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self._channel: grpc.Channel | None = None

    # Starting and stopping the process

    def launch(self, *flags: str) -> subprocess.Popen[bytes]:
        """Start swarmd without waiting for its socket."""
        command = [sys.executable, "-m", "swarm.node.main"]
        command += ["--state-dir", str(self.state_dir), "--socket", str(self.socket)]
        command += ["--listen-addr", self.address, "--hostname", self.name]
        # No test may depend on how full this machine's disk is.
        command += ["--runtime", self.runtime, "--clean-disk-above", "100", *flags]
        count_daemons()
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        return self.process

    def start(self, *flags: str) -> Daemon:
        self.launch(*flags)
        return self.ready()

    def ready(self) -> Daemon:
        """Wait until the launched daemon answers on its socket."""
        process = self.process
        assert process is not None

        def answers() -> object:
            assert process.poll() is None, f"{self.name} ended: {self.log()[-2000:]}"
            return self.info()

        until(answers, PROCESS_TIMEOUT_S, f"{self.name} answers")
        return self

    def refuses_to_start(self, *flags: str) -> str:
        """Start swarmd, assert that it exits with an error, and return the error message."""
        before = len(self.log())
        process = self.launch(*flags)
        code = process.wait(PROCESS_TIMEOUT_S)
        self.process = None
        said = self.log()[before:]
        assert code not in (0, None), f"exit code {code}: {said}"
        return said

    def kill(self) -> None:
        """Send SIGKILL to swarmd only. Its agent exits by itself, and its tasks keep running."""
        self._signal(signal.SIGKILL)
        self._reap()

    def terminate(self) -> tuple[int, float]:
        """Send SIGTERM, and return the exit code and the seconds that the shutdown took."""
        began = time.monotonic()
        self._signal(signal.SIGTERM)
        assert self.process is not None
        code = self.process.wait(PROCESS_TIMEOUT_S)
        self._reap()
        return code, time.monotonic() - began

    def family(self) -> list[int]:
        """Return the process ids of the daemon and its agent."""
        assert self.process is not None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        return [self.process.pid, *map(int, children.read_text().split())]

    def pause(self) -> list[int]:
        """Send SIGSTOP to the daemon and its agent, and return their pids for `resume`."""
        family = self.family()
        for pid in family:
            os.kill(pid, signal.SIGSTOP)
        return family

    def resume(self, family: Iterable[int]) -> None:
        for pid in family:
            os.kill(pid, signal.SIGCONT)

    def _signal(self, number: int) -> None:
        assert self.process is not None
        os.kill(self.process.pid, number)

    def _reap(self) -> None:
        self.disconnect()
        if self.process is not None:
            self.process.wait(PROCESS_TIMEOUT_S)
            self.process = None

    def stop_hard(self) -> None:
        """Kill the daemon, its agent and all its tasks."""
        if self.process is not None and self.process.poll() is None:
            family = self.family()
            for pid in family:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._reap()
        kill_node(self.state_dir / "worker" / "runtime")

    def log(self) -> str:
        return read_log(self.log_path)

    # Calls to the daemon's API

    def channel(self) -> grpc.Channel:
        if self._channel is None:
            options = [
                ("grpc.use_local_subchannel_pool", 1),
                # By default, gRPC waits a second before it tries a starting daemon again.
                ("grpc.initial_reconnect_backoff_ms", 100),
                ("grpc.max_reconnect_backoff_ms", 100),
                ("grpc.max_receive_message_length", -1),
            ]
            self._channel = grpc.secure_channel(
                f"unix:{self.socket}",
                grpc.local_channel_credentials(grpc.LocalConnectionType.UDS),
                options=options,
            )
        return self._channel

    def disconnect(self) -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    @property
    def control(self) -> Any:
        return ControlStub(self.channel())

    @property
    def daemon(self) -> Any:
        return DaemonStub(self.channel())

    def info(self) -> api.InfoResponse:
        return self.daemon.Info(api.InfoRequest(), timeout=CALL_TIMEOUT_S)

    def init(self, **fields: Any) -> api.InitResponse:
        return self.daemon.Init(api.InitRequest(**fields), timeout=CALL_TIMEOUT_S)

    def join(self, token: str, *remotes: str, timeout: float = 60) -> api.JoinResponse:
        request = api.JoinRequest(token=token, remote_addresses=remotes)
        return self.daemon.Join(request, timeout=timeout)

    def leave(self, *, force: bool = False) -> None:
        self.daemon.Leave(api.LeaveRequest(force=force), timeout=70)

    def tokens(self, **fields: Any) -> api.JoinTokensResponse:
        request = api.JoinTokensRequest(request_id=secrets.token_hex(8), **fields)
        return self.control.JoinTokens(request, timeout=CALL_TIMEOUT_S)

    def nodes(self) -> dict[str, api.NodeView]:
        """Return the nodes by hostname. If two nodes share a hostname, the last one wins."""
        found = self.control.ListNodes(api.ListNodesRequest(), timeout=CALL_TIMEOUT_S).nodes
        return {view.node.description.hostname: view for view in found}

    def node(self, reference: str) -> api.NodeView:
        request = api.GetNodeRequest(reference=reference)
        return self.control.GetNode(request, timeout=CALL_TIMEOUT_S).node

    def set_role(self, reference: str, *, manager: bool, timeout: float = CALL_TIMEOUT_S) -> None:
        view = self.node(reference)
        spec = api.NodeSpec()
        spec.CopyFrom(view.node.spec)
        spec.role = api.NODE_ROLE_MANAGER if manager else api.NODE_ROLE_WORKER
        self.control.UpdateNode(
            api.UpdateNodeRequest(
                request_id=secrets.token_hex(8),
                node_id=view.node.id,
                version=view.node.meta.version,
                spec=spec,
            ),
            timeout=timeout,
        )

    def remove_node(self, reference: str, *, force: bool = False) -> None:
        self.control.RemoveNode(
            api.RemoveNodeRequest(
                request_id=secrets.token_hex(8), reference=reference, force=force
            ),
            timeout=CALL_TIMEOUT_S,
        )

    def create_service(self, name: str, replicas: int, timeout: float = CALL_TIMEOUT_S) -> str:
        """Create a service whose tasks only sleep, and return its id."""
        spec = api.ServiceSpec()
        spec.annotations.name = name
        spec.task.container.image = "swarm/demo"
        spec.replicated.replicas = replicas
        request = api.CreateServiceRequest(request_id=secrets.token_hex(8), spec=spec)
        return self.control.CreateService(request, timeout=timeout).service.service.id

    def tasks(self) -> list[api.Task]:
        answer = self.control.ListTasks(api.ListTasksRequest(), timeout=CALL_TIMEOUT_S)
        return [view.task for view in answer.tasks]

    def running(self) -> set[str]:
        """Return the ids of tasks whose observed and desired states are both RUNNING."""
        return {
            task.id
            for task in self.tasks()
            if task.status.state == api.TASK_STATE_RUNNING
            and task.desired_state <= api.TASK_STATE_RUNNING
        }

    def task_pids(self) -> dict[str, int]:
        """Return the pid of each of this node's running tasks, by task id."""
        return task_pids(self.state_dir / "worker" / "runtime")


class Daemons:
    """The daemons of one test. Closing it kills them all and checks their logs."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="swd"))
        self._block = f"127.{secrets.randbelow(200) + 20}.{secrets.randbelow(250) + 1}"
        self.all: list[Daemon] = []
        # A test that provokes a traceback on purpose sets this to False.
        self.check_logs = True

    def new(
        self, name: str = "", *, runtime: str = "process", folder: Path | None = None
    ) -> Daemon:
        require(*BY_RUNTIME.get(runtime, ()))
        number = len(self.all) + 1
        name = name or f"n{number}"
        one = Daemon(folder or self.folder, f"{self._block}.{number}", name, runtime)
        self.all.append(one)
        return one

    def cluster(
        self, managers: int, workers: int = 0, *, detects_failures: bool = False, **fields: Any
    ) -> list[Daemon]:
        """Start a cluster, wait until it is ready, and return its daemons, managers first.

        `fields` are those of the InitRequest. Unless the cluster `detects_failures`, a stalled node
        isn't declared down.
        """
        if not detects_failures:
            fields["heartbeat_period_ns"] = SLOW_HEARTBEAT_NS
        found = [self.new() for _ in range(managers + workers)]
        for one in found:
            one.launch()
        for one in found:
            one.ready()
        first = found[0]
        answer = first.init(**fields)
        for number, one in enumerate(found[1:], 1):
            token = answer.manager_token if number < managers else answer.worker_token
            one.join(token, answer.join_address)
        until(lambda: settled(first, managers, managers + workers), saying="the cluster is ready")
        return found

    def close(self) -> None:
        for one in self.all:
            one.stop_hard()
        # This also removes routers and secrets, which are outside the state folders.
        states = [one.state_dir for one in self.all]
        remove_all({state / "worker" / "runtime": identity_of(state) for state in states}, "")
        logs = {one.name: one.log() for one in self.all}
        shutil.rmtree(self.folder, ignore_errors=True)
        if self.check_logs:
            for name, text in logs.items():
                check_log(name, text)


def settled(manager: Daemon, managers: int, nodes: int) -> bool:
    """Return True if all nodes are ready and `managers` of them are reachable voters."""
    views = list(manager.nodes().values())
    voting = [v for v in views if v.HasField("manager") and not v.manager.learner]
    reachable = [v for v in voting if v.manager.reachability == api.REACHABILITY_REACHABLE]
    ready = [v for v in views if v.node.status.state == api.NODE_STATE_READY]
    return len(reachable) == len(voting) == managers and len(ready) == len(views) == nodes


def leader_of(daemons: Iterable[Daemon], timeout_s: float = 45.0) -> Daemon:
    """Wait until all daemons agree on a leader, and return it."""

    def agreed() -> Daemon | None:
        running = [one for one in daemons if one.process is not None]
        infos = {one: one.info() for one in running}
        managers = {one: info for one, info in infos.items() if info.raft_id}
        leaders = {info.leader_raft_id for info in managers.values()}
        if len(leaders) != 1 or 0 in leaders:
            return None
        (leader,) = leaders
        return next((one for one, info in managers.items() if info.raft_id == leader), None)

    found = until(agreed, timeout_s, "one leader")
    assert found is not None
    return found


def follower_of(managers: Sequence[Daemon]) -> Daemon:
    """Wait until all managers agree on a leader, and return the first of the others."""
    leader = leader_of(managers)
    return next(one for one in managers if one is not leader)
