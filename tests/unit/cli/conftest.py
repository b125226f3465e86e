"""Fake managers for CLI tests, serving an in-memory store over real gRPC sockets.

Several managers can share one store, as in a real cluster.
"""

import itertools
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import Any

import grpc
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer, add_DaemonServicer_to_server
from swarm.model.calls.rejections import ON_A_WORKER, ErrorKind
from swarm.model.messages import copy_with
from tests.support.fakes.rejections import reject, reject_as_missing

NS = 1_000_000_000
CODES = grpc.StatusCode


@dataclass
class FakeClusterState:
    """The state shared by the fake managers. `place` stands in for the reconciler."""

    nodes: dict[str, api.NodeView] = field(default_factory=dict)
    networks: dict[str, api.Network] = field(default_factory=dict)
    previous: dict[str, api.ServiceSpec] = field(default_factory=dict)
    services: dict[str, api.Service] = field(default_factory=dict)
    specs: dict[str, api.ServiceSpec] = field(default_factory=dict)
    history: dict[str, list[api.ServiceRevision]] = field(default_factory=dict)
    releases: list[api.ReleaseView] = field(default_factory=list)
    plan: api.PlanResponse = field(default_factory=api.PlanResponse)
    explanation: api.ExplainResponse = field(default_factory=api.ExplainResponse)
    event_answers: list[api.EventsResponse] = field(default_factory=list)
    usage_answers: list[api.StatsResponse] = field(default_factory=list)
    tasks: dict[str, api.Task] = field(default_factory=dict)
    cluster: api.Cluster = field(default_factory=api.Cluster)
    answers: dict[str, Any] = field(default_factory=dict)
    request_ids: list[str] = field(default_factory=list)
    log_requests: list[api.ServiceLogsRequest] = field(default_factory=list)
    log_answers: list[api.ServiceLogsResponse] = field(default_factory=list)
    revision: int = 10
    place: Callable[["FakeClusterState", str], None] | None = None
    changed: threading.Condition = field(default_factory=threading.Condition)

    def bump(self, meta: api.Meta) -> None:
        with self.changed:
            self.revision += 1
            meta.version = self.revision
            meta.created_at_ns = meta.created_at_ns or time.time_ns()
            meta.updated_at_ns = time.time_ns()
            self.changed.notify_all()

    def add_node(self, node_id: str, hostname: str, leader: bool | None = None) -> None:
        """Add a manager, or a worker if `leader` is None."""
        role = api.NODE_ROLE_WORKER if leader is None else api.NODE_ROLE_MANAGER
        node = api.Node(
            id=node_id,
            spec=api.NodeSpec(role=role),
            role=role,
            status=api.NodeStatus(state=api.NODE_STATE_READY, address="127.0.0.1"),
            description=api.NodeDescription(
                hostname=hostname,
                platform=api.Platform(architecture="x86_64", os="linux"),
                resources=api.Resources(nano_cpus=2 * NS, memory_bytes=1 << 30),
                engine=api.EngineDescription(engine_version="1.0", runtime="process"),
            ),
        )
        self.bump(node.meta)
        view = api.NodeView(node=node)
        if leader is not None:
            view.manager.leader = leader
            view.manager.reachability = api.REACHABILITY_REACHABLE
            view.manager.address = f"{hostname}:2377"
        self.nodes[node_id] = view

    def add_task(
        self,
        service: api.Service,
        slot: int,
        node_id: str = "",
        state: int = api.TASK_STATE_RUNNING,
        desired: int = api.TASK_STATE_RUNNING,
        **status: str,
    ) -> api.Task:
        task = api.Task(
            id=f"task{len(self.tasks):021d}",
            service_id=service.id,
            service_name=service.name,
            slot=slot,
            node_id=node_id,
            revision=service.task_revision,
            desired_state=desired,  # type: ignore[arg-type]
            status=api.TaskStatus(
                state=state,  # type: ignore[arg-type]
                timestamp_ns=time.time_ns() - 5 * NS,
                **status,
            ),
        )
        task.meta.created_at_ns = time.time_ns() + len(self.tasks)
        self.tasks[task.id] = task
        self.bump(task.meta)
        return task

    def run_all(self, service_id: str) -> None:
        """Give a service its desired number of running tasks. This is the default reconciler."""
        service, spec = self.services[service_id], self.specs[service_id]
        slots = spec.replicated.replicas if spec.HasField("replicated") else 0
        wanted = {(slot, "m1") for slot in range(1, slots + 1)}
        if spec.HasField("global_service"):
            wanted = {(0, node_id) for node_id in self.nodes}
        for task in self.tasks.values():
            if task.service_id != service_id or task.desired_state > api.TASK_STATE_RUNNING:
                continue
            key = (task.slot, task.node_id)
            if task.revision == service.task_revision and key in wanted:
                wanted.remove(key)
            else:
                task.desired_state = task.status.state = api.TASK_STATE_SHUTDOWN
        for slot, node_id in sorted(wanted):
            self.add_task(service, slot, node_id)

    def settle(self, service_id: str) -> None:
        (self.place or FakeClusterState.run_all)(self, service_id)

    def create(self, spec: api.ServiceSpec) -> api.Service:
        service_id = f"svc{len(self.services):022d}"
        name = spec.annotations.name
        service = api.Service(id=service_id, name=name, revision=1, task_revision=1)
        ports = itertools.count(30000)
        for port in spec.endpoint.ports:
            full = api.PortConfig()
            full.CopyFrom(port)
            full.published_port = port.published_port or next(ports)
            service.ports.append(full)
        self.services[service_id] = service
        self.specs[service_id] = spec
        self.bump(service.meta)
        self.settle(service_id)
        return service


class Manager(ControlServicer, DaemonServicer):
    """A fake manager that can inject failures.

    `refuse` rejects requests, `lose_answers` applies them without responding, and `foreign` makes
    it respond like a worker.
    """

    def __init__(self, cluster: FakeClusterState, socket: Path | None, node_id: str) -> None:
        self.cluster = cluster
        self.host = f"unix://{socket}"
        self.node_id = node_id
        self.refuse = ""
        self.foreign = False
        self.lose_answers = 0
        self.conflicts = 0
        self.calls: list[str] = []
        self.requests: list[Any] = []
        self.info = api.InfoResponse(
            state=api.LOCAL_NODE_STATE_ACTIVE,
            node_id=node_id,
            role=api.NODE_ROLE_MANAGER,
            hostname="m1",
            version="1.2.3",
            runtime="process",
            node_address="127.0.0.1",
        )
        self.executor = ThreadPoolExecutor(16)
        self.server = grpc.server(self.executor)
        add_ControlServicer_to_server(self, self.server)
        add_DaemonServicer_to_server(self, self.server)
        if socket is not None:
            self.server.add_insecure_port(f"unix:{socket}")
            self.server.start()
        self.stopped = threading.Event()

    def stop(self) -> None:
        """Stop abruptly and drop all connections, as if the manager were killed."""
        self.stopped.set()
        with self.cluster.changed:
            self.cluster.changed.notify_all()
        self.server.stop(0).wait()
        self.executor.shutdown(wait=True)

    def GetImage(self, request, context):
        reject_as_missing(context, f"image {request.reference}")

    def ResolveImages(self, request, context):
        yield api.ResolveImagesResponse(images=[api.ResolvedImage() for _ in request.queries])

    def _enter(self, name: str, request: Any, context: grpc.ServicerContext) -> None:
        self.calls.append(name)
        self.requests.append(request)
        if self.refuse:
            context.abort(CODES.UNAVAILABLE, self.refuse)
        if self.foreign:
            reject(context, CODES.FAILED_PRECONDITION, ON_A_WORKER, ErrorKind.ON_A_WORKER)

    def _once(self, request: Any, context: grpc.ServicerContext, act: Callable[[], Any]) -> Any:
        """Apply a change once per request ID, dropping the response if the test asks for it."""
        self.cluster.request_ids.append(request.request_id)
        if request.request_id not in self.cluster.answers:
            self.cluster.answers[request.request_id] = act()
        if self.lose_answers:
            self.lose_answers -= 1
            context.abort(CODES.UNAVAILABLE, "leadership was lost")
        return self.cluster.answers[request.request_id]

    def _find(self, noun: str, table: Any, reference: str, context: Any, names: Any) -> str:
        for key in table:
            if reference in (key, names(table[key])) or key.startswith(reference):
                return key
        return reject_as_missing(context, f"{noun} {reference}")

    def _service(self, reference: str, context: Any) -> str:
        return self._find(
            "service", self.cluster.services, reference, context, lambda service: service.name
        )

    def _service_view(self, service_id: str) -> api.ServiceView:
        spec = self.cluster.specs[service_id]
        tasks = [t for t in self.cluster.tasks.values() if t.service_id == service_id]
        wanted = [t for t in tasks if t.desired_state <= api.TASK_STATE_RUNNING]
        is_replicated = spec.HasField("replicated")
        done = {t.slot for t in tasks if t.status.state == api.TASK_STATE_COMPLETE}
        if spec.HasField("replicated_job"):
            desired = spec.replicated_job.max_concurrent
        else:
            desired = spec.replicated.replicas if is_replicated else len(wanted)
        service = self.cluster.services[service_id]
        return api.ServiceView(
            service=service,
            waits_for=[f"{one.service_name} to run" for one in spec.depends_on if service.held],
            unmet_dependencies=spec.depends_on if service.held else (),
            spec=spec,
            previous_spec=self.cluster.previous.get(service_id),
            running_tasks=sum(t.status.state == api.TASK_STATE_RUNNING for t in wanted),
            desired_tasks=desired,
            completed_tasks=len(done),
        )

    def GetCluster(self, request: Any, context: Any) -> Any:
        self._enter("GetCluster", request, context)
        view = api.ClusterView(cluster=self.cluster.cluster, managers=1, nodes=2)
        return api.GetClusterResponse(cluster=view)

    def UpdateCluster(self, request: Any, context: Any) -> Any:
        self._enter("UpdateCluster", request, context)
        if request.version != self.cluster.cluster.meta.version:
            context.abort(CODES.ABORTED, "update out of sequence")
        self.cluster.cluster.spec.CopyFrom(request.spec)
        self.cluster.bump(self.cluster.cluster.meta)
        return api.UpdateClusterResponse()

    def GetCaller(self, request: Any, context: Any) -> Any:
        return api.GetCallerResponse(user={"spec": {"role": api.USER_ROLE_ADMIN}})

    def JoinTokens(self, request: Any, context: Any) -> Any:
        self._enter("JoinTokens", request, context)
        worker = "SWMTKN-1-d-new" if request.rotate_worker else "SWMTKN-1-d-w"
        return api.JoinTokensResponse(
            worker=worker, manager="SWMTKN-1-d-m", join_addresses=["10.0.0.1:2377"]
        )

    def GetNode(self, request: Any, context: Any) -> Any:
        self._enter("GetNode", request, context)
        reference = self.node_id if request.reference == "self" else request.reference
        key = self._find(
            "node",
            self.cluster.nodes,
            reference,
            context,
            lambda view: view.node.description.hostname,
        )
        return api.GetNodeResponse(node=self.cluster.nodes[key])

    def ListNodes(self, request: Any, context: Any) -> Any:
        self._enter("ListNodes", request, context)
        return api.ListNodesResponse(nodes=self.cluster.nodes.values())

    def ListTransfers(self, request: Any, context: Any) -> Any:
        return api.ListTransfersResponse()

    def UpdateNode(self, request: Any, context: Any) -> Any:
        self._enter("UpdateNode", request, context)
        view = self.cluster.nodes[request.node_id]
        if request.version != view.node.meta.version:
            context.abort(CODES.ABORTED, "update out of sequence")
        view.node.spec.CopyFrom(request.spec)
        self.cluster.bump(view.node.meta)
        return api.UpdateNodeResponse(node=view)

    def RemoveNode(self, request: Any, context: Any) -> Any:
        self._enter("RemoveNode", request, context)
        key = self._find(
            "node",
            self.cluster.nodes,
            request.reference,
            context,
            lambda view: view.node.description.hostname,
        )
        if not request.force:
            context.abort(CODES.FAILED_PRECONDITION, f"node {key} is not down: use --force")
        del self.cluster.nodes[key]
        return api.RemoveNodeResponse(node_id=key)

    def CreateService(self, request: Any, context: Any) -> Any:
        self._enter("CreateService", request, context)
        name = request.spec.annotations.name
        known = request.request_id in self.cluster.answers
        if not known and name in (service.name for service in self.cluster.services.values()):
            message, subject = f"service {name} already exists", f"service {name}"
            reject(context, CODES.ALREADY_EXISTS, message, ErrorKind.NAME_TAKEN, subject)

        def act() -> api.CreateServiceResponse:
            service = self.cluster.create(request.spec)
            return api.CreateServiceResponse(service=self._service_view(service.id))

        return self._once(request, context, act)

    def GetService(self, request: Any, context: Any) -> Any:
        self._enter("GetService", request, context)
        found = self._service(request.reference, context)
        return api.GetServiceResponse(service=self._service_view(found))

    def StackHistory(self, request: Any, context: Any) -> Any:
        if not self.cluster.releases:
            context.abort(CODES.NOT_FOUND, f"Stack {request.name} has no releases.")
        return api.StackHistoryResponse(releases=self.cluster.releases)

    def CheckHealth(self, request: Any, context: Any) -> Any:
        return api.CheckHealthResponse(result={"state": api.RELEASE_STATE_SUCCEEDED})

    def ListReleases(self, request: Any, context: Any) -> Any:
        return api.ListReleasesResponse()

    def ListServices(self, request: Any, context: Any) -> Any:
        self._enter("ListServices", request, context)
        rows = self.cluster.services.values()
        named = (
            [r.id for r in rows if one in (r.id, r.name)]
            or [r.id for r in rows if r.id.startswith(one)]
            for one in request.references
        )
        keys = chain(*named) if request.references else self.cluster.services
        views = [self._service_view(key) for key in dict.fromkeys(keys)]
        return api.ListServicesResponse(services=views)

    def UpdateService(self, request: Any, context: Any) -> Any:
        self._enter("UpdateService", request, context)
        service = self.cluster.services[request.service_id]
        known = request.request_id in self.cluster.answers
        if not known and request.version != service.meta.version:
            context.abort(CODES.ABORTED, "update out of sequence")

        def act() -> api.UpdateServiceResponse:
            if request.rollback:
                request.spec.CopyFrom(self.cluster.previous[service.id])
            self.cluster.previous[service.id] = self.cluster.specs[service.id]
            if self.cluster.specs[service.id].task != request.spec.task:
                service.task_revision = service.revision + 1
            service.revision += 1
            self.cluster.specs[service.id] = request.spec
            self.cluster.bump(service.meta)
            self.cluster.settle(service.id)
            return api.UpdateServiceResponse(service=self._service_view(service.id))

        return self._once(request, context, act)

    def StopContainer(self, request: Any, context: Any) -> Any:
        self._enter("StopContainer", request, context)
        if self.conflicts:
            self.conflicts -= 1
            context.abort(CODES.ABORTED, "update out of sequence")
        self.cluster.previous[request.id] = copy_with(self.cluster.specs[request.id])
        self.cluster.specs[request.id].replicated.replicas = 0
        for task in self.cluster.tasks.values():
            if task.service_id == request.id and not self._task_view(task).node_down:
                task.desired_state = task.status.state = api.TASK_STATE_SHUTDOWN
                task.stop.SetInParent()
        return api.StopContainerResponse()

    def Plan(self, request: Any, context: Any) -> Any:
        self._enter("Plan", request, context)
        return self.cluster.plan

    def Explain(self, request: Any, context: Any) -> Any:
        self._enter("Explain", request, context)
        return self.cluster.explanation

    def Events(self, request: Any, context: Any) -> Any:
        self._enter("Events", request, context)
        yield from self.cluster.event_answers

    def Stats(self, request: Any, context: Any) -> Any:
        self._enter("Stats", request, context)
        yield from self.cluster.usage_answers

    def ServiceHistory(self, request: Any, context: Any) -> Any:
        self._enter("ServiceHistory", request, context)
        found = self.cluster.services[self._service(request.reference, context)]
        return api.ServiceHistoryResponse(
            service=found, revisions=self.cluster.history.get(found.id, [])
        )

    def RunService(self, request: Any, context: Any) -> Any:
        self._enter("RunService", request, context)
        service = self.cluster.services[self._service(request.reference, context)]
        service.run.CopyFrom(api.Run(number=service.run.number + 1, state=api.RUN_STATE_RUNNING))
        answer = api.RunServiceResponse(service=self._service_view(service.id))
        self.cluster.settle(service.id)
        return answer

    def RemoveService(self, request: Any, context: Any) -> Any:
        self._enter("RemoveService", request, context)
        if request.request_id in self.cluster.answers:
            return self._once(request, context, api.RemoveServiceResponse)
        found = self._service(request.reference, context)

        def act() -> api.RemoveServiceResponse:
            del self.cluster.services[found]
            return api.RemoveServiceResponse(service_id=found)

        return self._once(request, context, act)

    def _find_network(self, reference: str, context: Any) -> str:
        networks = self.cluster.networks
        return self._find(
            "network", networks, reference, context, lambda n: n.spec.annotations.name
        )

    def CreateNetwork(self, request: Any, context: Any) -> Any:
        self._enter("CreateNetwork", request, context)
        network = api.Network(id=f"id-{request.spec.annotations.name}", spec=request.spec)
        self.cluster.networks[network.id] = network
        return api.CreateNetworkResponse(network=network)

    def GetNetwork(self, request: Any, context: Any) -> Any:
        self._enter("GetNetwork", request, context)
        network_id = self._find_network(request.reference, context)
        return api.GetNetworkResponse(network=self.cluster.networks[network_id])

    def ListNetworks(self, request: Any, context: Any) -> Any:
        self._enter("ListNetworks", request, context)
        return api.ListNetworksResponse(networks=self.cluster.networks.values())

    def RemoveNetwork(self, request: Any, context: Any) -> Any:
        self._enter("RemoveNetwork", request, context)
        del self.cluster.networks[self._find_network(request.reference, context)]
        return api.RemoveNetworkResponse()

    def _task_view(self, task: api.Task) -> api.TaskView:
        view = api.TaskView(task=task, spec=self.cluster.specs[task.service_id])
        if task.node_id in self.cluster.nodes:
            status = self.cluster.nodes[task.node_id].node.status
            view.node_down = status.state == api.NODE_STATE_DOWN
        return view

    def GetTask(self, request: Any, context: Any) -> Any:
        self._enter("GetTask", request, context)
        key = self._find("task", self.cluster.tasks, request.reference, context, lambda task: "")
        return api.GetTaskResponse(task=self._task_view(self.cluster.tasks[key]))

    def ListTasks(self, request: Any, context: Any) -> Any:
        self._enter("ListTasks", request, context)
        chosen = [
            self._task_view(task)
            for task in list(self.cluster.tasks.values())
            if (not request.service_ids or task.service_id in request.service_ids)
            and (not request.node_ids or task.node_id in request.node_ids)
        ]
        return api.ListTasksResponse(tasks=chosen)

    def ServiceLogs(self, request: Any, context: Any) -> Iterator[Any]:
        self._enter("ServiceLogs", request, context)
        self.cluster.log_requests.append(request)
        lost = self.lose_answers
        yield from self.cluster.log_answers[: lost or None]
        if lost:
            self.lose_answers = 0
            context.abort(CODES.UNAVAILABLE, "shutting down")

    def Watch(self, request: Any, context: Any) -> Iterator[Any]:
        self._enter("Watch", request, context)
        revision = self.cluster.revision
        yield api.WatchResponse(store_version=revision, current=True)
        context.add_callback(self._wake)
        while self._news(context, revision):
            revision = self.cluster.revision
            event = api.WatchEvent(object=api.Object())
            yield api.WatchResponse(store_version=revision, events=[event])
        if self.stopped.is_set():
            context.abort(CODES.UNAVAILABLE, "shutting down")

    def _news(self, context: Any, revision: int) -> bool:
        """Wait for the store to change. Return False if the manager or the client is gone."""
        with self.cluster.changed:
            self.cluster.changed.wait_for(
                lambda: (
                    self.cluster.revision != revision
                    or self.stopped.is_set()
                    or not context.is_active()
                )
            )
        return context.is_active() and not self.stopped.is_set()

    def _wake(self) -> None:
        with self.cluster.changed:
            self.cluster.changed.notify_all()

    def Info(self, request: Any, context: Any) -> Any:
        self.calls.append("Info")
        return self.info

    def Init(self, request: Any, context: Any) -> Any:
        self.calls.append("Init")
        self.requests.append(request)
        if self.refuse:
            context.abort(CODES.FAILED_PRECONDITION, self.refuse)
        return api.InitResponse(
            node_id="m1", worker_token="SWMTKN-1-d-w", join_address="10.0.0.1:2377"
        )

    def Join(self, request: Any, context: Any) -> Any:
        self.calls.append("Join")
        self.requests.append(request)
        role = api.NODE_ROLE_MANAGER if "m" in request.token else api.NODE_ROLE_WORKER
        return api.JoinResponse(node_id="w1", role=role)

    def Leave(self, request: Any, context: Any) -> Any:
        self.calls.append("Leave")
        if not request.force:
            context.abort(CODES.FAILED_PRECONDITION, "this is the last manager: use --force")
        return api.LeaveResponse()


@pytest.fixture
def sockets() -> Iterator[Path]:
    """Yield a folder with a short path, since socket paths are limited to 107 characters."""
    folder = Path(tempfile.mkdtemp(prefix="ctl"))
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def cluster() -> FakeClusterState:
    state = FakeClusterState()
    state.add_node("m1", "alpha", leader=True)
    state.add_node("w1", "beta")
    state.cluster.id = "cluster1"
    state.cluster.meta.version = 3
    state.cluster.spec.task_history_limit = 5
    return state


@pytest.fixture
def start(sockets: Path, cluster: FakeClusterState) -> Iterator[Callable[[], Manager]]:
    """Yield a function that starts another fake manager."""
    started: list[Manager] = []

    def start_one() -> Manager:
        number = len(started) + 1
        started.append(Manager(cluster, sockets / f"{number}.sock", "m1"))
        return started[-1]

    yield start_one
    for manager in started:
        if not manager.stopped.is_set():
            manager.stop()


@pytest.fixture
def manager_class() -> type[Manager]:
    """Return the fake manager class, for tests that patch it or create their own listener."""
    return Manager


@pytest.fixture
def manager(start: Callable[[], Manager], monkeypatch: pytest.MonkeyPatch) -> Manager:
    """Start a fake manager and point SWARM_HOST at it."""
    only = start()
    monkeypatch.setenv("SWARM_HOST", only.host)
    return only


@dataclass(frozen=True)
class Result:
    code: int
    out: str
    err: str


@pytest.fixture
def swarmctl(capfd: pytest.CaptureFixture[str]) -> Callable[..., Result]:
    """Return a function that runs a swarmctl command in this process."""
    from swarm.cli.main import main

    def run(*words: str) -> Result:
        capfd.readouterr()
        code = main(words)
        captured = capfd.readouterr()
        return Result(code, captured.out, captured.err)

    return run
