"""A simulated container runtime.

Like real containers, these survive a crash of the agent but not a power cut.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from simulator.violation import Violation
from simulator.world.agent_checks import check_task_files
from simulator.world.loop import Loop, Signal
from swarm import api
from swarm.model.volumes import is_named_volume, writable_sources
from swarm.worker.core import events
from swarm.worker.runtime.driver import (
    ContainerState,
    Endpoint,
    Exit,
    Found,
    Health,
    HealthStatus,
    RuntimeRefused,
    Started,
    TaskRun,
)
from swarm.worker.runtime.mounts import (
    check_required,
    container_mounts,
    volume_names,
    volume_targets,
    writable_volumes,
)
from swarm.worker.runtime.volumes import node_volume

# Docker Swarm waits only a minute for a task to stop. This grace period is deliberately longer.
LONG_GRACE_S = 64

if TYPE_CHECKING:
    from simulator.world.routers import Router

# Containers with this image always fail to start.
BROKEN_IMAGE = "image:broken"
# Containers with this image exit on their own, usually with status 0.
JOB_IMAGE = "image:job"
# Every tag of this image declares a VOLUME at this path.
DATABASE_IMAGE, DATA_PATH = "database", "/data"

Notify = Callable[[events.Event], None]


@dataclass(slots=True)
class Behaviour:
    """Controls how slow containers are and how often they fail.

    Fault injection changes these values during a run.
    """

    prepare_fails: float = 0.0
    start_fails: float = 0.0
    # The probability that a container exits on its own within `exits_within_s` seconds.
    exits: float = 0.0
    exits_within_s: float = 10.0
    never_healthy: float = 0.0
    # If set, containers ignore the stop signal and run until their grace period ends.
    ignore_signals: bool = False


@dataclass(slots=True)
class Container:
    run: TaskRun
    state: ContainerState = ContainerState.CREATED
    exit: Exit | None = None
    started: Started | None = None
    first_check_at: float = 0.0
    is_healthy: bool = True

    @property
    def health(self) -> Health:
        return Health(HealthStatus.HEALTHY if self.is_healthy else HealthStatus.UNHEALTHY)


@dataclass(slots=True, eq=False)
class Volume:
    """A volume on a machine's disk. A task with write access adds a row at its start and end."""

    description: api.NodeVolume
    rows: set[str] = field(default_factory=set[str])
    # True for a copy that is unfinished, or that was made while a task wrote to the original.
    is_torn: bool = False
    # A container outside the cluster writes to the volume until this time.
    outside_writer_until: float = 0.0


@dataclass(slots=True)
class Containers:
    """The containers and volumes of one machine.

    `starts` maps task IDs to machine names. All machines share it, so we can detect a task that is
    started twice.
    """

    loop: Loop
    rng: random.Random
    behaviour: Behaviour
    starts: dict[str, str]
    name: str
    router: Router
    # Is called with a task's id before its container starts.
    on_start: Callable[[Containers, str], None]
    by_task: dict[str, Container] = field(default_factory=dict[str, Container])
    # The machine's volumes, keyed by name. They outlive their containers.
    volumes: dict[str, Volume] = field(default_factory=dict[str, Volume])
    # The volumes that restores and moves have replaced.
    kept: list[Volume] = field(default_factory=list[Volume])
    # Callbacks that notify the agent when a container exits, keyed by task ID.
    _waiting: dict[str, Notify] = field(default_factory=dict[str, Notify])
    # Callbacks that notify the agent when a container's health changes, keyed by task ID.
    _watching: dict[str, Notify] = field(default_factory=dict[str, Notify])
    # The IDs of the tasks whose exit has been reported to the current agent process.
    _known_ended: set[str] = field(default_factory=set[str])
    _number: int = 0
    _start: Signal | None = None

    def agent_gone(self) -> None:
        self._waiting.clear()
        self._watching.clear()
        self._known_ended.clear()

    def power_cut(self) -> None:
        """Mark all running containers as exited with an unknown exit code."""
        self._waiting.clear()
        for container in self.by_task.values():
            if container.state is ContainerState.RUNNING:
                container.state = ContainerState.EXITED
                container.exit = Exit(None, 0)

    def unstarted_ids(self) -> list[str]:
        return [task_id for task_id, container in self.by_task.items() if container.started is None]

    def running_ids(self) -> list[str]:
        return [t for t, c in self.by_task.items() if c.state is ContainerState.RUNNING]

    def is_running(self, task_id: str) -> bool:
        container = self.by_task.get(task_id)
        return container is not None and container.state is ContainerState.RUNNING

    def list_containers(self) -> list[Found]:
        self._known_ended |= {t for t, c in self.by_task.items() if c.exit is not None}
        return [
            Found(task_id, container.run.name, container.state, {}, container.exit)
            for task_id, container in self.by_task.items()
        ]

    def mounts_of(self, run: TaskRun) -> Sequence[api.Mount]:
        declared = [DATA_PATH] if run.container.image.startswith(DATABASE_IMAGE) else []
        return container_mounts(run, {"Volumes": declared}, self.name)

    # Each runtime operation below returns its duration in seconds and a result event.

    def prepare(self, run: TaskRun) -> tuple[float, events.Event]:
        check_task_files(run.task_id, run.files)
        delay = self.rng.uniform(0.01, 0.3)
        if self.rng.random() < self.behaviour.prepare_fails:
            refused = self.rng.random() < 0.3
            return delay, events.PrepareFailed(run.task_id, "no such image", refused)
        try:
            check_required(run, self.volumes_on_disk())
        except RuntimeRefused as error:
            return delay, events.PrepareFailed(run.task_id, str(error), True)
        self.by_task.setdefault(run.task_id, Container(run))
        mounts = list(filter(is_named_volume, self.mounts_of(run)))
        for mount in mounts:
            self.volumes.setdefault(
                mount.source, Volume(node_volume(mount.source, mount.volume_labels))
            )
        mounted = [self.volumes[mount.source].description for mount in mounts]
        data = writable_volumes(run, mounted)
        return delay, events.Prepared(run.task_id, mounted, data, volume_targets(mounts))

    def written_by(self, task_id: str) -> list[Volume]:
        """Return the volumes that a task's container can write to."""
        mounts = self.mounts_of(self.by_task[task_id].run)
        names = writable_sources(mounts, api.MOUNT_TYPE_VOLUME)
        return [self.volumes[name] for name in names if name in self.volumes]

    def find_outside_writers(self, names: Sequence[str]) -> dict[str, str]:
        known = filter(self.volumes.__contains__, names)
        return {
            n: "outsider" for n in known if self.volumes[n].outside_writer_until > self.loop.now
        }

    def written_now(self) -> list[Volume]:
        """Return the volumes that a running container can write to."""
        return [volume for task_id in self.running_ids() for volume in self.written_by(task_id)]

    def start(self, task_id: str, now_ns: int) -> tuple[float, events.Event]:
        delay = self.rng.uniform(0.01, 0.2)
        container = self.by_task.get(task_id)
        if task_id in self._known_ended:
            raise Violation("a finished task is never restarted", f"task {task_id} on {self.name}")
        if container is None:
            return delay, events.StartFailed(task_id, "no such container")
        if container.started is not None:
            return delay, events.TaskStarted(task_id, container.started)
        self._note_start(task_id)
        if self._start is not None:
            self._start.set()
            self._start = None
        if (
            self.rng.random() < self.behaviour.start_fails
            or container.run.container.image == BROKEN_IMAGE
        ):
            container.state, container.exit = ContainerState.EXITED, Exit(127, now_ns)
            return delay, events.StartFailed(task_id, "exec format error")
        self.on_start(self, task_id)
        self._number += 1
        endpoints = {
            port: Endpoint("127.0.0.1", 20_000 + (self._number * 10 + offset) % 20_000)
            for offset, port in enumerate(container.run.ports)
        }
        self.router.create_links(container.run)
        container.state = ContainerState.RUNNING
        container.started = Started(f"c{self._number}", self._number, now_ns, "", endpoints)
        container.first_check_at = self.loop.now + self.rng.uniform(0.0, 1.0)
        container.is_healthy = self.rng.random() >= self.behaviour.never_healthy
        if container.run.container.image == JOB_IMAGE:
            fails = self.rng.random() < self.behaviour.exits
            self.loop.after(self.rng.uniform(0.0, 2.0), self.end_container, task_id, int(fails))
        elif self.rng.random() < self.behaviour.exits:
            code = 0 if self.rng.random() < 0.3 else 1
            life_s = self.rng.uniform(0.0, self.behaviour.exits_within_s)
            self.loop.after(life_s, self._end_by_itself, task_id, code)
        return delay, events.TaskStarted(task_id, container.started)

    def wait(self, task_id: str, tell: Notify) -> None:
        container = self.by_task.get(task_id)
        if container is None:
            tell(events.WaitFailed(task_id, "no such container"))
        elif container.exit is not None:
            tell(events.Exited(task_id, container.exit))
        else:
            self._waiting[task_id] = tell

    def watch_health(self, task_id: str, tell: Notify) -> tuple[float, events.Event]:
        """Return the first report. Call `tell` with each later change."""
        container = self.by_task.get(task_id)
        if container is None:
            return 0.01, events.HealthFailed(task_id, "no such container")
        if not container.run.container.HasField("health_check"):
            return 0.001, events.HealthReported(task_id, Health(HealthStatus.NONE))
        self._watching[task_id] = tell
        delay = max(0.001, container.first_check_at - self.loop.now)
        return delay, events.HealthReported(task_id, container.health)

    def find_advisory(self) -> dict[str, Container]:
        """Return the running containers whose health is advisory, by their task's id."""
        return {
            task_id: container
            for task_id, container in self.by_task.items()
            if self.is_running(task_id)
            and container.run.container.health_is_advisory
            and container.run.container.HasField("health_check")
        }

    def toggle_health(self, task_id: str) -> None:
        container = self.by_task[task_id]
        container.is_healthy = not container.is_healthy
        if tell := self._watching.get(task_id):
            tell(events.HealthReported(task_id, container.health))

    def stop_takes_s(self, grace_s: float) -> float:
        """Return how many seconds a container takes to exit after the stop signal."""
        usual_s = self.rng.uniform(0.01, 0.6)
        # A hostile spec can ask for a hundred years, and a run can't wait that long to converge.
        is_stubborn = self.behaviour.ignore_signals and grace_s <= LONG_GRACE_S
        return grace_s if is_stubborn else min(grace_s, usual_s)

    def remove(self, task_id: str) -> None:
        self.end_container(task_id, 137)
        self.by_task.pop(task_id, None)

    def volumes_on_disk(self) -> list[api.NodeVolume]:
        """Return the machine's volumes, sorted by name."""
        return [self.volumes[name].description for name in sorted(self.volumes)]

    def remove_volumes(self, names: Sequence[str]) -> list[api.NodeVolume]:
        """Remove the named volumes unless they are in use, and return the remaining ones."""
        in_use = {
            name
            for container in self.by_task.values()
            for name in volume_names(self.mounts_of(container.run))
        }
        for name in names:
            if name not in in_use:
                self.volumes.pop(name, None)
        return self.volumes_on_disk()

    def remove_by_hand(self, rng: random.Random) -> None:
        """Remove a container (usually the newest) without telling the agent."""
        if self.by_task:
            names = list(self.by_task)
            self.remove(names[-1] if rng.random() < 0.7 else rng.choice(names))

    def next_start(self) -> Signal:
        """Return a signal that is set the next time a container starts."""
        if self._start is None:
            self._start = Signal(self.loop)
        return self._start

    def end_container(self, task_id: str, code: int) -> None:
        """Make a container exit with `code`. Do nothing if it isn't running."""
        container = self.by_task.get(task_id)
        if container is None or container.state is not ContainerState.RUNNING:
            return
        container.state = ContainerState.EXITED
        container.exit = Exit(code, 0)
        for volume in self.written_by(task_id):
            volume.rows.add(f"end of {task_id}")
        self.router.delete_links(container.run)
        tell = self._waiting.pop(task_id, None)
        if tell is not None:
            tell(events.Exited(task_id, container.exit))

    def _end_by_itself(self, task_id: str, code: int) -> None:
        """Simulate a spontaneous container exit, unless fault injection has already ended."""
        if self.behaviour.exits:
            self.end_container(task_id, code)

    def _note_start(self, task_id: str) -> None:
        if task_id in self.starts:
            raise Violation(
                "a task's container is started once",
                f"task {task_id} on {self.name}, before on {self.starts[task_id]}",
            )
        self.starts[task_id] = self.name
