"""A fake database, runtime, manager and clock for testing the agent's core."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

import pytest

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import Fact
from swarm.worker.core.state_machine import AgentConfig, AgentCore
from swarm.worker.runtime.driver import (
    ContainerState,
    Endpoint,
    Exit,
    Found,
    Health,
    HealthStatus,
    Port,
    Started,
)

SECOND_NS = 1_000_000_000


@dataclass
class Container:
    state: ContainerState = ContainerState.CREATED
    exit: Exit | None = None
    starts: int = 0


@dataclass
class ManagerSide:
    """The fake manager's state, including what it has sent in the current session."""

    tasks: dict[str, api.Task] = field(default_factory=dict)
    revisions: dict[str, api.ServiceRevision] = field(default_factory=dict)
    services: list[api.IngressService] = field(default_factory=list)
    backends: list[api.IngressBackend] = field(default_factory=list)
    networks: list[api.Network] = field(default_factory=list)
    nodes: list[api.PeerNode] = field(default_factory=list)
    revision: int = 1
    incarnation: int = 1
    acknowledges: bool = True
    session: int | None = None
    heard: list[api.AgentMessage] = field(default_factory=list)
    reported: dict[str, list[api.TaskStatus]] = field(default_factory=dict)


class FakeNode:
    """A fake node that carries out the agent's effects, postponing the types in `held`."""

    def __init__(self, seed: int = 1) -> None:
        self.now = 100.0
        self.rng = random.Random(seed)
        self.config = AgentConfig()
        self.rows: dict[tuple[str, str], bytes] = {}
        self.containers: dict[str, Container] = {}
        self.outside_volumes: set[str] = set()
        self.generations: dict[str, events.StoredGeneration] = {}
        # If this is True, each task writes to a volume that has the task's name.
        self.declares_volume = False
        self.outside_writer_by_volume: dict[str, str] = {}
        self.manager = ManagerSide()
        self.manager_up = True
        self.boot = "first"
        self.engine: api.EngineDescription | None = None
        self.health: dict[str, HealthStatus] = {}
        self.listening: list[tuple[str, int]] = []
        self.http_status = 200
        self.hostname_address = ""
        self.prepare_fails: dict[str, tuple[str, bool]] = {}
        self.start_fails: dict[str, tuple[object, ...]] = {}
        self.held: set[type] = set()
        self.pending: list[tuple[effects.Effect, Callable[[], events.Event | None]]] = []
        self.waits: set[str] = set()
        self.watched: set[str] = set()
        self.open_ports: dict[str, tuple[effects.TaskPort, ...]] = {}
        self.sent_state_by_task: dict[str, int] = {}
        self.done: list[effects.Effect] = []
        self.core = AgentCore("node1", self.rng, self.config)
        self.managers = ("m1:2378",)
        self.secrets_at_hello: list[api.Secret] = []
        # The node has a router if this is set. `kernel` then holds the router's facts.
        self.data_path: api.DataPath | None = None
        self.kernel: set[Fact] = set()
        self.kernel_rejects: Callable[[Fact], bool] = lambda _: False

    @property
    def now_ns(self) -> int:
        return int(self.now * SECOND_NS)

    # Driving the agent

    def start(self) -> None:
        rows = [events.Row(kind, key, value) for (kind, key), value in self.rows.items()]
        self.give(
            events.Loaded(
                rows=rows,
                managers=self.managers,
                certificate_role=api.NODE_ROLE_WORKER,
                description=api.NodeDescription(
                    hostname="host1",
                    outside_volumes=self.outside_volumes,
                    data_path=self.data_path,
                    engine=self.engine,
                ),
                address="10.0.0.1",
                grpc_ports=[2382],
                boot=self.boot,
                generations=dict(self.generations),
            )
        )

    def crash(self) -> None:
        """Kill the agent, which loses its listeners and all unsaved state."""
        self.core = AgentCore("node1", self.rng, self.config)
        self.pending.clear()
        self.waits.clear()
        self.watched.clear()
        self.sent_state_by_task.clear()
        self.open_ports.clear()
        self.manager.session = None

    def give(self, *batch: events.Event) -> None:
        for event in batch:
            for effect in self.core.handle(event, self.now, self.now_ns):
                self._take(effect)

    def _take(self, effect: effects.Effect) -> None:
        assert isinstance(effect, effects.Effect)
        if isinstance(effect, effects.TaskEffect | effects.ListRuntime):
            assert all(effect != other for other, _ in self.pending), "asked twice"
        self.done.append(effect)
        self.pending.append((effect, lambda: self._perform(effect)))

    def step(self, index: int = 0) -> None:
        """Carry out one pending effect and pass its result to the agent."""
        free = [entry for entry in self.pending if type(entry[0]) not in self.held]
        entry = free[index]
        self.pending.remove(entry)
        event = entry[1]()
        if event is not None:
            self.give(event)

    @property
    def free(self) -> int:
        return sum(type(effect) not in self.held for effect, _ in self.pending)

    def settle(self) -> None:
        for _ in range(10_000):
            if not self.free:
                return
            self.step()
        raise AssertionError("the agent does not come to rest")

    def pass_time(self, seconds: float) -> None:
        end = self.now + seconds
        self.settle()
        for _ in range(10_000):
            at = self.core.next_wakeup()
            if at is None or at > end:
                self.now = end
                return
            self.now = max(self.now, at)
            self.give(events.Wake())
            self.settle()
        raise AssertionError("the agent wants to be woken all the time")

    def release(self, *kinds: type) -> None:
        self.held -= set(kinds)
        self.settle()

    def answer(self, kind: type, event: events.Event) -> None:
        """Give `event` as the result of the only pending effect of this kind."""
        (entry,) = (entry for entry in self.pending if isinstance(entry[0], kind))
        self.pending.remove(entry)
        self.give(event)

    def of(self, kind: type) -> list:
        return [effect for effect in self.done if isinstance(effect, kind)]

    # Carrying out the agent's effects

    def _perform(self, effect: effects.Effect) -> events.Event | None:
        method = getattr(self, f"_do_{type(effect).__name__}", None)
        return method(effect) if method else None

    def _do_Save(self, save: effects.Save) -> events.Event:
        for kind, key, value in save.puts:
            self.rows[kind, key] = bytes(value)
        for place in save.deletes:
            self.rows.pop(place, None)
        return events.Saved()

    def _do_ListRuntime(self, _: effects.ListRuntime) -> events.Event:
        return events.RuntimeListed(
            [Found(key, key, c.state, {}, c.exit) for key, c in self.containers.items()]
        )

    def saved_state(self, task_id: str) -> int:
        row = self.rows.get(("task", task_id))
        return api.Task.FromString(row).status.state if row is not None else -1

    def _do_Prepare(self, effect: effects.Prepare) -> events.Event:
        task_id = effect.run.task_id
        assert self.saved_state(task_id) >= api.TASK_STATE_PREPARING, "not durable before the act"
        if task_id in self.prepare_fails:
            return events.PrepareFailed(task_id, *self.prepare_fails[task_id])
        self.containers.setdefault(task_id, Container())
        return events.Prepared(task_id, [task_id] if self.declares_volume else [])

    def _do_ListGenerations(self, _: effects.ListGenerations) -> events.Event:
        return events.GenerationsListed(dict(self.generations))

    def _do_StoreManifest(self, effect: effects.StoreManifest) -> events.Event:
        key, stored = effect.generation_id, self.generations
        _, names, is_complete = stored.get(key, events.StoredGeneration())
        for name, source in () if is_complete else effect.manifest.generation.takes.items():
            names |= stored[source].volumes & {name}
            stored[source] = stored[source]._replace(volumes=stored[source].volumes - {name})
        stored[key] = events.StoredGeneration(effect.manifest, names, is_complete=True)
        return events.GenerationChanged(key)

    def _do_DeleteGeneration(self, effect: effects.DeleteGeneration) -> events.Event:
        del self.generations[effect.generation_id]
        return events.GenerationChanged(effect.generation_id)

    def _do_FindOutsideWriters(self, effect: effects.FindOutsideWriters) -> events.Event:
        return events.OutsideWritersFound(effect.task_id, dict(self.outside_writer_by_volume))

    def _do_ListVolumes(self, effect: effects.ListVolumes) -> events.Event:
        return events.VolumesListed(list(self.outside_volumes))

    def _do_Start(self, effect: effects.Start) -> events.Event:
        task_id = effect.task_id
        if task_id in self.start_fails:
            return events.StartFailed(task_id, *self.start_fails[task_id])
        container = self.containers[task_id]
        if container.state is ContainerState.CREATED:
            assert self.saved_state(task_id) >= api.TASK_STATE_STARTING, "not saved first"
            container.state = ContainerState.RUNNING
            container.starts += 1
            assert container.starts == 1, "started twice"
        endpoints = {Port(80): Endpoint("127.0.0.1", 40000)}
        started = Started(f"c-{task_id}", 4711, self.now_ns, "10.213.0.2", endpoints)
        return events.TaskStarted(task_id, replace(started, hostname_address=self.hostname_address))

    def _do_Wait(self, effect: effects.Wait) -> events.Event | None:
        container = self.containers.get(effect.task_id)
        if container is None:
            return events.WaitFailed(effect.task_id, "no such container")
        if container.exit is not None:
            return events.Exited(effect.task_id, container.exit)
        assert effect.task_id not in self.waits, "asked twice"
        self.waits.add(effect.task_id)
        return None

    def _do_WatchHealth(self, effect: effects.WatchHealth) -> events.Event:
        self.watched.add(effect.task_id)
        status = self.health.get(effect.task_id, HealthStatus.NONE)
        return events.HealthReported(effect.task_id, Health(status))

    def _do_CheckPorts(self, effect: effects.CheckPorts) -> events.Event:
        accepting = [
            port
            for host, port in self.listening
            if port in effect.ports and host in ("0.0.0.0", *effect.addresses)
        ]
        statuses = {port: self.http_status for port in effect.page_by_port if port in accepting}
        return events.PortsChecked(effect.task_id, accepting, list(self.listening), statuses)

    def _do_Stop(self, effect: effects.Stop) -> events.Event:
        self.exit(effect.task_id, 143)
        return events.Stopped(effect.task_id)

    def _do_Remove(self, effect: effects.Remove) -> events.Event:
        self.containers.pop(effect.task_id, None)
        return events.Removed(effect.task_id)

    def _do_OpenPorts(self, effect: effects.OpenPorts) -> events.Event:
        self.open_ports[effect.task_id] = tuple(effect.ports)
        ports = [
            api.PortEndpoint(
                target_port=p.port.target, host="10.0.0.1", port=p.preferred or 50000 + n
            )
            for n, p in enumerate(effect.ports)
        ]
        return events.PortsOpened(effect.task_id, ports)

    def _do_ClosePorts(self, effect: effects.ClosePorts) -> events.Event:
        self.open_ports.pop(effect.task_id, None)
        return events.PortsDrained(effect.task_id)

    def _do_ReadRouter(self, _: effects.ReadRouter) -> events.Event:
        return events.RouterRead(set(self.kernel))

    def _do_ChangeRouter(self, effect: effects.ChangeRouter) -> events.Event:
        accepted = [step for step in effect.steps if not any(map(self.kernel_rejects, step.added))]
        for step in accepted:
            self.kernel = self.kernel - set(step.removed) | set(step.added)
        return events.RouterChanged() if accepted == effect.steps else events.RouterFailed("no")

    def _do_AddLinks(self, effect: effects.AddLinks) -> events.Event:
        return events.LinksAdded(effect.task_id, effect.networks)

    def _do_WaitUntilQuiet(self, effect: effects.WaitUntilQuiet) -> events.Event:
        return events.TaskQuiet(effect.task_id)

    def _do_Connect(self, effect: effects.Connect) -> events.Event | None:
        if not self.manager_up:
            return events.SessionClosed(effect.session, "connection refused")
        self.manager.session = effect.session
        return None

    def _do_Disconnect(self, effect: effects.Disconnect) -> None:
        if self.manager.session == effect.session:
            self.manager.session = None

    def _do_Send(self, effect: effects.Send) -> events.Event | None:
        if effect.session != self.manager.session:
            return None
        self.manager.heard.append(effect.message)
        kind = effect.message.WhichOneof("kind")
        if kind == "hello":
            self.send_info()
            if self.secrets_at_hello:
                self.receive(dependencies=api.Dependencies(secrets=self.secrets_at_hello))
            self.send_complete()
        elif kind == "heartbeat":
            return self._message(api.ManagerMessage(acknowledged=api.StatusAck()))
        elif kind == "statuses":
            return self._take_statuses(effect.message)
        return None

    def _take_statuses(self, message: api.AgentMessage) -> events.Event | None:
        for update in message.statuses.updates:
            history = self.manager.reported.setdefault(update.task_id, [])
            latest = api.TaskStatus()
            latest.CopyFrom(update.status)
            assert latest.state >= self.sent_state_by_task.get(update.task_id, 0), "it went back"
            self.sent_state_by_task[update.task_id] = latest.state
            if history and latest.state < history[-1].state:
                continue  # The last agent crashed before it had saved the later state.
            history.append(latest)
            task = self.manager.tasks.get(update.task_id)
            if task is not None:
                task.status.CopyFrom(latest)
        if not self.manager.acknowledges:
            return None
        return self._message(
            api.ManagerMessage(acknowledged=api.StatusAck(updates=message.statuses.updates))
        )

    def _message(self, message: api.ManagerMessage) -> events.Received:
        assert self.manager.session is not None
        return events.Received(self.manager.session, message)

    # Acting as the manager

    def receive(self, **kind: object) -> None:
        if self.manager.session is not None:
            self.give(self._message(api.ManagerMessage(**kind)))

    def send_info(self, **fields: object) -> None:
        node = api.Node(id="node1", role=api.NODE_ROLE_WORKER)
        managers = [api.ManagerAddress(node_id="m", address=a) for a in self.managers]
        info = {"session_id": "s", "node": node, "managers": managers} | fields
        self.receive(info=api.SessionInfo(**info))

    def send_complete(self) -> None:
        self.receive(
            assignments=api.Assignments(
                incarnation=self.manager.incarnation,
                store_version=self.manager.revision,
                complete=True,
                tasks=self.manager.tasks.values(),
                revisions=self.manager.revisions.values(),
                routes=api.Routes(
                    complete=True,
                    nodes=self.manager.nodes,
                    networks=self.manager.networks,
                    services=self.manager.services,
                    backends=self.manager.backends,
                ),
            )
        )

    def send_change(
        self,
        tasks: Sequence[api.Task] = (),
        removed: Sequence[str] = (),
        **fields: object,
    ) -> None:
        self.manager.revision += 1
        self.receive(
            assignments=api.Assignments(
                incarnation=self.manager.incarnation,
                store_version=self.manager.revision,
                tasks=tasks,
                removed_task_ids=removed,
                revisions=self.manager.revisions.values(),
                **fields,
            )
        )

    def send_data(self, **fields: object) -> None:
        self.send_change(data=api.DataAssignments(**fields))
        self.settle()

    def assign(
        self,
        task_id: str,
        spec: api.ServiceSpec | None = None,
        desired: api.TaskState.ValueType = api.TASK_STATE_RUNNING,
        addresses: Sequence[api.NetworkAddress] = (),
        volumes: Sequence[api.TaskVolume] = (),
    ) -> api.Task:
        spec = spec or api.ServiceSpec()
        spec.annotations.name = spec.annotations.name or "web"
        key = f"svc-{task_id}.1"
        self.manager.revisions[key] = api.ServiceRevision(
            id=key, service_id=f"svc-{task_id}", revision=1, spec=spec
        )
        task = api.Task(
            id=task_id,
            service_id=f"svc-{task_id}",
            service_name="web",
            slot=1,
            node_id="node1",
            revision=1,
            desired_state=desired,
            addresses=addresses,
            volumes=volumes,
            status=api.TaskStatus(state=api.TASK_STATE_ASSIGNED),
        )
        self.manager.tasks[task_id] = task
        self.send_change([task])
        return task

    def want(self, task_id: str, desired: api.TaskState.ValueType) -> None:
        task = self.manager.tasks[task_id]
        task.desired_state = desired
        self.send_change([task])

    def withdraw(self, task_id: str) -> None:
        self.manager.tasks.pop(task_id, None)
        self.send_change(removed=[task_id])

    # Simulating container events

    def exit(self, task_id: str, code: int | None, **fields: object) -> None:
        container = self.containers.get(task_id)
        if container is None or container.state is not ContainerState.RUNNING:
            return
        container.state = ContainerState.EXITED
        container.exit = replace(Exit(code, self.now_ns), **fields)
        if task_id in self.waits:
            self.waits.discard(task_id)
            self.give(events.Exited(task_id, container.exit))

    def report_health(self, task_id: str, status: HealthStatus) -> None:
        self.health[task_id] = status
        self.give(events.HealthReported(task_id, Health(status)))

    # Inspecting the results

    def status(self, task_id: str) -> api.TaskStatus:
        """Return the task's last status that the manager received."""
        return self.manager.reported[task_id][-1]

    def description(self) -> api.NodeDescription:
        """Return the last update of the node's description that the manager received."""
        self.settle()
        return [one.description for one in self.manager.heard if one.HasField("description")][-1]

    def states(self, task_id: str) -> list[int]:
        return [status.state for status in self.manager.reported.get(task_id, [])]

    def ended(self, task_id: str) -> bool:
        return self.states(task_id)[-1:] >= [api.TASK_STATE_COMPLETE]


@pytest.fixture
def world() -> FakeNode:
    """Return a world with a connected agent that has no tasks."""
    world = FakeNode()
    world.start()
    world.settle()
    return world


@pytest.fixture(scope="session")
def new_world() -> Callable[[int], FakeNode]:
    """Return a factory for worlds whose agent has not started yet."""
    return FakeNode
