"""A simulated container runtime.

Like real containers, these survive a crash of the agent but not a power cut.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from simulator.violation import Violation
from simulator.world.agent_checks import check_task_files
from simulator.world.loop import Loop, Signal
from simulator.world.volumes import Volume, VolumeStore
from swarm import api
from swarm.model.networks.ports import EVERY_IPV4_ADDRESS
from swarm.model.stacks.project_files import map_copied_images
from swarm.model.volumes import is_named_volume, writable_sources
from swarm.worker.core import effects, events
from swarm.worker.core.data.volumes import check_missing
from swarm.worker.runtime.driver import (
    ContainerState,
    Endpoint,
    Exit,
    Found,
    Health,
    HealthStatus,
    PathsDeclared,
    RuntimeRefused,
    Started,
    TaskRun,
)
from swarm.worker.runtime.mounts import container_mounts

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
# Every machine has these paths. Their contents aren't simulated.
FOLDER, FILE, REMOTE_FOLDER = "/srv/photos", "/etc/album/db", "/mnt/nas"
_KIND_BY_PATH = {FILE: api.PATH_KIND_FILE, REMOTE_FOLDER: api.PATH_KIND_REMOTE}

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
    # If set, every third container doesn't open its published ports.
    some_are_deaf: bool = False


class Mounted(NamedTuple):
    generation_id: str
    volume: Volume
    is_written: bool


@dataclass(slots=True)
class Container:
    run: TaskRun
    # Maps a path in the container to its volume. Scratch volumes aren't simulated.
    mounts: dict[str, Mounted]
    state: ContainerState = ContainerState.CREATED
    exit: Exit | None = None
    started: Started | None = None
    first_check_at: float = 0.0
    is_healthy: bool = True
    has_accepted: bool = False
    has_answered: bool = False
    # True if the program doesn't open its published ports while `some_are_deaf` is set.
    is_deaf: bool = False

    @property
    def health(self) -> Health:
        return Health(HealthStatus.HEALTHY if self.is_healthy else HealthStatus.UNHEALTHY)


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
    store: VolumeStore = field(default_factory=VolumeStore)
    # Callbacks that notify the agent when a container exits, keyed by task ID.
    _waiting: dict[str, Notify] = field(default_factory=dict[str, Notify])
    # Callbacks that notify the agent when a container's health changes, keyed by task ID.
    _watching: dict[str, Notify] = field(default_factory=dict[str, Notify])
    # The IDs of the tasks whose exit has been reported to the current agent process.
    known_ended: set[str] = field(default_factory=set[str])
    _number: int = 0
    _start: Signal | None = None

    def agent_gone(self) -> None:
        self._waiting.clear()
        self._watching.clear()
        self.known_ended.clear()

    def power_cut(self) -> None:
        """Mark all running containers as exited with an unknown exit code."""
        self._waiting.clear()
        self.store.cut_power()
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
        self.known_ended |= {t for t, c in self.by_task.items() if c.exit is not None}
        return [
            Found(task_id, container.run.name, container.state, {}, container.exit)
            for task_id, container in self.by_task.items()
        ]

    def _mount_volumes(self, run: TaskRun) -> dict[str, Mounted]:
        """Return the task's volumes by path, and create those that may start empty."""
        declared = [DATA_PATH] if run.container.image.startswith(DATABASE_IMAGE) else []
        assigned, mounts = {one.name: one for one in run.volumes}, dict[str, Mounted]()
        for mount in filter(is_named_volume, container_mounts(run, {"Volumes": declared})):
            wanted = assigned[mount.source]
            volumes = self.store.volumes_of(wanted.generation_id)
            if wanted.name not in volumes:
                check_missing(wanted, self.store.outside, self.name)
            volume = volumes.setdefault(wanted.name, Volume(wanted.name))
            mounts[mount.target] = Mounted(wanted.generation_id, volume, not mount.read_only)
        return mounts

    # Each runtime operation below returns its duration in seconds and a result event.

    def prepare(self, run: TaskRun) -> tuple[float, events.Event]:
        check_task_files(run.task_id, run.files)
        delay = self.rng.uniform(0.01, 0.3)
        if self.rng.random() < self.behaviour.prepare_fails:
            refused = self.rng.random() < 0.3
            return delay, events.PrepareFailed(run.task_id, "no such image", refused)
        try:
            mounts = self._mount_volumes(run)
        except PathsDeclared as declared:
            return delay, events.PathsDeclared(run.task_id, declared.paths)
        except RuntimeRefused as error:
            return delay, events.PrepareFailed(run.task_id, str(error), True)
        self.copy_files(run, map_copied_images(run.container).keys() - run.kept_volumes)
        self.by_task.setdefault(run.task_id, Container(run, mounts))
        data = [volume.name for volume in self.written_by(run.task_id)]
        paths = writable_sources(run.container.mounts, api.MOUNT_TYPE_BIND)
        data += (path for path in paths if path == FOLDER)
        kinds = {path: kind for path, kind in _KIND_BY_PATH.items() if path in paths}
        return delay, events.Prepared(run.task_id, data, path_kinds=kinds)

    def copy_files(self, run: TaskRun, names: Collection[str]) -> None:
        """Give these volumes the task's version of the project's files."""
        for one in (one for one in run.volumes if one.name in names):
            if volume := self.store.volumes_of(one.generation_id).get(one.name):
                volume.files_image = map_copied_images(run.container)[one.name].source

    def written_by(self, task_id: str) -> list[Volume]:
        """Return the volumes that a task's container can write to."""
        return [one.volume for one in self.by_task[task_id].mounts.values() if one.is_written]

    def find_outside_writers(self, names: Sequence[str]) -> dict[str, str]:
        named = (one for one in self.store.list_volumes() if one.name in names)
        return {one.name: "outsider" for one in named if one.outside_writer_until > self.loop.now}

    def written_now(self) -> list[Volume]:
        """Return the volumes that a running container can write to."""
        return [volume for task_id in self.running_ids() for volume in self.written_by(task_id)]

    def start(self, task_id: str, now_ns: int) -> tuple[float, events.Event]:
        delay = self.rng.uniform(0.01, 0.2)
        container = self.by_task.get(task_id)
        if task_id in self.known_ended:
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
        container.is_deaf = self.behaviour.some_are_deaf and self._number % 3 == 0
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

    def check_not_initializing(self, task_id: str) -> None:
        """Raise Violation if a starting container is the first to write to one of its volumes."""
        if not self.is_running(task_id) or self.loop.now >= self.by_task[task_id].first_check_at:
            return
        for volume in self.written_by(task_id):
            if all(task_id in row for row in volume.rows):
                detail = f"task {task_id} on {self.name}, volume {volume.name}"
                raise Violation("a task on an empty volume gets no extra checks", detail)

    def check_ports(self, effect: effects.CheckPorts) -> events.PortsChecked:
        """Accept connections from the time at which the first health check would pass.

        The first request gets the status 503.
        """
        task_id = effect.task_id
        if not self.is_running(task_id) or self.loop.now < self.by_task[task_id].first_check_at:
            return events.PortsChecked(task_id)
        container = self.by_task[task_id]
        if effect.is_quiet:
            if container.is_deaf and self.behaviour.some_are_deaf:
                return events.PortsChecked(task_id)
            return events.PortsChecked(task_id, effect.ports, [(EVERY_IPV4_ADDRESS, 80)])
        container.has_answered |= container.has_accepted and bool(effect.page_by_port)
        container.has_accepted = True
        status_by_port = dict.fromkeys(effect.page_by_port, 200 if container.has_answered else 503)
        return events.PortsChecked(task_id, effect.ports, (), status_by_port)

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

    def is_mounted(self, volume: Volume) -> bool:
        """Return True if a running or stopped container mounts the volume."""
        return any(m.volume is volume for one in self.by_task.values() for m in one.mounts.values())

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
