"""Two real manager cores and many fake agents in virtual time, without gRPC or a disk.

The cluster consists of stacks of 100 tasks. Each stack has a network and three services, and one of
them has 20 replicas and a published port. One global service runs on a network of its own.
"""

from __future__ import annotations

import heapq
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from ipaddress import IPv4Address

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import storage_from
from swarm.manager.core.controlapi.cluster import cluster, node
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.requests import requests
from swarm.manager.core.state_machine import TICK_S, ManagerCore
from swarm.manager.core.store import RandomIds, Store
from swarm.manager.garbage import NewRows, freeze_heap, gc_paused
from swarm.model.time.durations import NS_PER_SECOND

GLOBAL_SERVICE = "monitor"
_TASKS_PER_STACK = 100
_REPLICAS_BY_SERVICE = {"web": 20, "api": 70, "db": 10}
_FIRST_PORT = 10_000
_EPOCH_NS = 1_800_000_000 * NS_PER_SECOND
_STEP_S = 0.01
_RAFT_IDS = (1, 2)
_CONF_STATE = api.ConfState(voters=_RAFT_IDS)
_CALLER = api.Caller(kind=api.CALLER_KIND_SOCKET, who="benchmark")
_HEARTBEAT = api.AgentMessage(heartbeat=api.SessionHeartbeat())


@dataclass(slots=True)
class Costs:
    """The leader's work and the agents' traffic since the start of a measurement."""

    # The CPU seconds of each turn of the leader, and of those that only answered heartbeats.
    turns: list[float] = field(default_factory=list[float])
    heartbeats_s: float = 0.0
    # The messages to agents, except for the answers to heartbeats.
    messages: int = 0
    bytes_by_node: Counter[str] = field(default_factory=Counter[str])


@dataclass(slots=True)
class FakeAgent:
    """Sends heartbeats, and reports that each task has reached its desired state."""

    node_id: str
    raft_id: int = 0
    # It is empty while the agent has no session.
    session_id: str = ""
    period_s: float = 0.0
    routes_version: int = 0
    routed_networks: api.RoutedNetworks | None = None
    # If set, this function gets the agent's complete assignments.
    observer: Callable[[api.Assignments], None] | None = None


class VirtualCluster:
    """Builds a cluster in which all tasks run and all agents have a session with the leader."""

    def __init__(self, nodes: int, tasks: int) -> None:
        self.now = 0.0
        self.stacks = tasks // _TASKS_PER_STACK
        self.costs = Costs()
        self._rng = random.Random(1)
        self.ids = RandomIds(self._rng.getrandbits)
        self.agents = {key: FakeAgent(key) for key in [self.ids.new() for _ in range(nodes)]}
        self._agent_by_session: dict[str, FakeAgent] = {}
        # A heap with the time of each session's next heartbeat.
        self._heartbeats: list[tuple[float, str]] = []
        self._inboxes: dict[int, list[ev.Event]] = {raft_id: [] for raft_id in _RAFT_IDS}
        self._results: list[api.Result | None] = []
        self._new_rows = NewRows()
        self._tick_at = 0.0
        first = self._create_first_store()
        self._cores = {raft_id: self._start_core(raft_id, first, 1) for raft_id in _RAFT_IDS}
        self.leader_id, self.follower_id = _RAFT_IDS
        self._cores[self.leader_id].consensus.node.campaign()
        self._submit(ev.Resume())
        self._add_nodes()
        self._add_services()
        self._connect_agents()
        freeze_heap()

    @property
    def store(self) -> Store:
        return self._cores[self.leader_id].store

    @property
    def now_ns(self) -> int:
        return _EPOCH_NS + int(self.now * NS_PER_SECOND)

    def commit(self, build: Callable[[], api.Transaction]) -> None:
        """Validate and commit a user's request, and let the managers react."""
        started = time.process_time()
        transaction = next(requests.commit("", lambda: self.store, build, _CALLER, self.now_ns))
        self.costs.turns.append(time.process_time() - started)
        self._submit(ev.Propose(1, transaction))
        result = self._results.pop()
        if result is None or result.code != api.RESULT_OK:
            raise SystemExit(f"The cluster has rejected a change: {result}")

    def create_service(self, spec: api.ServiceSpec) -> None:
        self.commit(lambda: service.create(self.store, spec, self.ids, _CALLER.who))

    def deploy_stack(self, number: int) -> None:
        name = f"stack{number}"
        request = api.DeployStackRequest(name=name)
        request.networks.add().annotations.name = f"{name}_default"
        for part, replicas in _REPLICAS_BY_SERVICE.items():
            request.services.append(service_spec(f"{name}_{part}", f"{name}_default", replicas))
        request.services[0].endpoint.ports.add(target_port=80, published_port=_FIRST_PORT + number)
        self.commit(
            lambda: stack.deploy(self.store, request, self.ids, self.now_ns, _CALLER.who)[0]
        )

    def connect_agent(self, agent: FakeAgent, raft_id: int) -> None:
        """Open a session with a manager, after closing the agent's previous one."""
        self.disconnect_agent(agent)
        agent.raft_id, agent.session_id, agent.period_s = raft_id, self.ids.new(), 0.0
        self._agent_by_session[agent.session_id] = agent
        self._inboxes[raft_id].append(ev.SessionOpened(agent.session_id, agent.node_id))
        hello = api.SessionHello(
            description=(self.store.node(agent.node_id) or api.Node()).description,
            incarnation=1,
            routes_version=agent.routes_version,
            routed_networks=agent.routed_networks,
        )
        self.send_message(agent, api.AgentMessage(hello=hello))

    def disconnect_agent(self, agent: FakeAgent) -> None:
        if self._agent_by_session.pop(agent.session_id, None) is not None:
            self._inboxes[agent.raft_id].append(ev.SessionClosed(agent.session_id))
        agent.session_id = ""

    def send_message(self, agent: FakeAgent, message: api.AgentMessage) -> None:
        self._inboxes[agent.raft_id].append(ev.SessionMessage(agent.session_id, message))

    def fail_task(self, task: api.Task) -> None:
        failed = _status_update(task, api.TASK_STATE_FAILED)
        report = api.AgentMessage(statuses=api.StatusReport(updates=[failed]))
        self.send_message(self.agents[task.node_id], report)

    def restart_follower(self) -> None:
        old = self._cores[self.follower_id]
        self._inboxes[self.follower_id].clear()
        self._cores[old.raft_id] = self._start_core(old.raft_id, old.store, old.consensus.term)

    def replace_leader(self) -> None:
        """Transfer the leadership. The agents keep their sessions."""
        resigning = self.leader_id
        self.leader_id, self.follower_id = self.follower_id, resigning
        self._inboxes[resigning].append(ev.Resign())

    def skip_time(self, seconds: float) -> None:
        """Advance all clocks at once, as if the whole cluster had been suspended."""
        self.now += seconds
        self._heartbeats = [(at + seconds, key) for at, key in self._heartbeats]

    def wait_for_heartbeats(self) -> None:
        """Run until a change has taken effect, and every agent has sent a heartbeat after that."""
        self.run_for(1.0)
        self.run_for(max(agent.period_s for agent in self.agents.values()))

    def run_for(self, seconds: float) -> None:
        for _ in range(round(seconds / _STEP_S)):
            self.now += _STEP_S
            if self.now >= self._tick_at:
                self._tick_at = self.now + TICK_S - _STEP_S / 2
                for inbox in self._inboxes.values():
                    inbox.append(ev.Tick())
            self._run_until_idle()
            self._send_heartbeats()

    def _send_heartbeats(self) -> None:
        while self._heartbeats and self._heartbeats[0][0] <= self.now:
            at, session_id = heapq.heappop(self._heartbeats)
            if agent := self._agent_by_session.get(session_id):
                heapq.heappush(self._heartbeats, (at + agent.period_s, session_id))
                self.send_message(agent, _HEARTBEAT)
        if self._inboxes[self.leader_id]:
            self.costs.heartbeats_s += self._run_turn(self.leader_id)
        self._run_until_idle()

    def _submit(self, event: ev.Event) -> None:
        self._inboxes[self.leader_id].append(event)
        self._run_until_idle()

    def _run_until_idle(self) -> None:
        while busy := [raft_id for raft_id, inbox in self._inboxes.items() if inbox]:
            for raft_id in busy:
                self._run_turn(raft_id)

    def _run_turn(self, raft_id: int) -> float:
        """Let a manager handle its waiting events, and return the CPU seconds that this took."""
        events, self._inboxes[raft_id] = self._inboxes[raft_id], []
        started = time.process_time()
        effects = self._cores[raft_id].handle_all(events, self.now, self.now_ns)
        taken = time.process_time() - started
        if raft_id == self.leader_id:
            self.costs.turns.append(taken)
        for effect in effects:
            self._perform_effect(effect, self._inboxes[raft_id])
        return taken

    def _perform_effect(self, effect: fx.Effect, own_inbox: list[ev.Event]) -> None:
        match effect:
            case fx.SessionSend():
                if effect.is_large:
                    own_inbox.append(ev.LargeMessageSent(effect.session_id))
                if agent := self._agent_by_session.get(effect.session_id):
                    self._deliver_message(agent, effect)
            case fx.Persist():
                own_inbox.append(ev.Persisted(effect.number))
            case fx.Send():
                for message in effect.messages:
                    self._inboxes[message.to].append(ev.Received([message]))
            case fx.Relay():
                self._inboxes[effect.raft_id].append(ev.Relayed(effect.batch))
            case fx.SaveSnapshot():
                own_inbox.append(ev.SnapshotSaved(effect.index))
            case fx.Yield():
                own_inbox.append(ev.Resume())
            case fx.Answer():
                self._results.append(effect.result)
            case fx.Changed():
                self._new_rows.count_rows(len(effect.changes))
            case fx.Notice(error=Exception() as error):
                raise error
            case _:
                pass

    def _deliver_message(self, agent: FakeAgent, send: fx.SessionSend) -> None:
        # Only observed agents parse the shared part, which holds the routes.
        message = send.full_message() if agent.observer else send.message
        self.costs.messages += not message.sent_at_ns
        self.costs.bytes_by_node[agent.node_id] += send.message.ByteSize() + len(send.shared)
        agent.routes_version = message.routes_version or agent.routes_version
        if message.HasField("routed_networks"):
            agent.routed_networks = message.routed_networks
        if message.HasField("info"):
            is_first = not agent.period_s
            agent.period_s = message.info.heartbeat_period_ns / NS_PER_SECOND
            if is_first:
                first_at = self.now + agent.period_s * self._rng.random()
                heapq.heappush(self._heartbeats, (first_at, agent.session_id))
        if agent.observer and message.HasField("assignments"):
            agent.observer(message.assignments)
        if updates := _next_statuses(message.assignments.tasks):
            self.send_message(agent, api.AgentMessage(statuses=api.StatusReport(updates=updates)))

    def _start_core(self, raft_id: int, saved: Store, term: int) -> ManagerCore:
        """Start a manager from a snapshot of a store."""
        index = saved.applied_index
        with gc_paused():
            store = Store.from_image(saved.snapshot(index, term, _CONF_STATE))
        snapshot = api.Snapshot(index=index, term=term, conf_state=_CONF_STATE)
        storage = storage_from(snapshot, api.HardState(term=term, commit=index), ())
        rng, nonce = self._rng, self._rng.randbytes(8)
        return ManagerCore(
            raft_id=raft_id, storage=storage, store=store, rng=rng, ids=self.ids, nonce=nonce
        )

    def _create_first_store(self) -> Store:
        """Return the store of a cluster that consists of its two managers."""
        first, second = (
            api.Member(id=str(raft_id), raft_id=raft_id, node_id=node_id)
            for raft_id, node_id in zip(_RAFT_IDS, self.agents, strict=False)
        )
        description, active = _describe_node(0), api.NODE_AVAILABILITY_ACTIVE
        transaction = cluster.bootstrap(
            cluster_id="cluster",
            spec=cluster.spec_with_defaults(api.ClusterSpec()),
            root_certificate_pem=b"",
            secrets=api.ClusterSecrets(),
            node_id=first.node_id,
            description=description,
            availability=active,
            address=description.data_path.address,
            member=first,
            now_ns=_EPOCH_NS,
        )
        store = Store()
        transaction.MergeFrom(_join_node(store, second.node_id, 1, api.NODE_ROLE_MANAGER))
        transaction.changes.add().create.member.CopyFrom(second)
        store.apply(1, 1, api.LogPayload(proposed_at_ns=_EPOCH_NS, transactions=[transaction]))
        return store

    def _add_nodes(self) -> None:
        for number, node_id in enumerate(self.agents):
            self._submit(
                ev.Propose(1, _join_node(self.store, node_id, number, api.NODE_ROLE_WORKER))
            )
        heartbeats = [api.NodeHeartbeat(node_id=node_id) for node_id in self.agents]
        self._submit(ev.Relayed(api.RelayBatch(nodes=heartbeats)))

    def _add_services(self) -> None:
        """Create all tasks and mark them as running, before any agent needs their routes."""
        network = api.NetworkSpec(annotations=api.Annotations(name="all"), subnet="10.254.0.0/16")
        self.commit(lambda: networks.create(self.store, network, self.ids, _CALLER.who))
        spec = service_spec(GLOBAL_SERVICE, "all", 0)
        spec.global_service.SetInParent()
        self.create_service(spec)
        for number in range(self.stacks):
            self.deploy_stack(number)
        for node_id in self.agents:
            updates = _next_statuses(self.store.tasks_of_node(node_id))
            self._submit(ev.Relayed(api.RelayBatch(statuses=updates)))

    def _connect_agents(self) -> None:
        """Open all sessions. The agents claim to hold the current routes, which saves minutes."""
        for agent in self.agents.values():
            tasks = self.store.tasks_of_node(agent.node_id)
            network_ids = {address.network_id for task in tasks for address in task.addresses}
            agent.routes_version = self.store.store_version
            agent.routed_networks = api.RoutedNetworks(ids=sorted(network_ids))
            self.connect_agent(agent, self.leader_id)
        self.wait_for_heartbeats()


def service_spec(name: str, network_name: str, replicas: int) -> api.ServiceSpec:
    """Return the spec of a service whose tasks are replaced without a delay."""
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.task.container.image = "registry.example/app:1"
    spec.task.restart.delay_ns = 0
    spec.task.networks.add(network_name=network_name)
    spec.replicated.replicas = replicas
    return spec


def _join_node(
    store: Store, node_id: str, number: int, role: api.NodeRole.ValueType
) -> api.Transaction:
    description, active = _describe_node(number), api.NODE_AVAILABILITY_ACTIVE
    address = description.data_path.address
    return node.join(store, node_id, role, description, active, address, _EPOCH_NS)


def _describe_node(number: int) -> api.NodeDescription:
    name, address = f"node{number}", str(IPv4Address("172.20.0.1") + number)
    return api.NodeDescription(
        hostname=name,
        platform=api.Platform(os="linux", architecture="x86_64"),
        resources=api.Resources(nano_cpus=32 * 10**9, memory_bytes=64 << 30),
        engine=api.EngineDescription(runtime="oci"),
        routes=["172.20.0.0/16"],
        data_path=api.DataPath(
            address=address,
            port=2377,
            mtu=1500,
            machine=name,
            wireguard_key=(number + 1).to_bytes(32),
        ),
    )


def _next_statuses(tasks: Iterable[api.Task]) -> list[api.TaskStatusUpdate]:
    """Return the reports that bring the tasks to their desired states."""
    return [
        _status_update(task, state)
        for task in tasks
        if task.status.state <= api.TASK_STATE_RUNNING
        and task.status.state < (state := min(task.desired_state, api.TASK_STATE_SHUTDOWN))
    ]


def _status_update(task: api.Task, state: api.TaskState.ValueType) -> api.TaskStatusUpdate:
    return api.TaskStatusUpdate(task_id=task.id, status=api.TaskStatus(state=state))
