"""Represents services and tasks as Docker containers.

A standalone container, created by `swarmctl run` or `docker run`, is stored as a service with one
replica. Each time it starts, it gets a new task. Each task of an ordinary service is also presented
as a container.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from swarm import api
from swarm.model import base36
from swarm.model.networks.networks import fixed_addresses_of
from swarm.model.services.modes import is_job
from swarm.model.services.restart import should_restart
from swarm.model.services.settings import has_schedule
from swarm.model.services.tasks import (
    container_name_of,
    describe_closed_ports,
    has_process,
    health_remark,
    is_desired_running,
    is_terminal,
)
from swarm.model.stacks.stacks import (
    COMPOSE_LABEL,
    CONTAINER_NAME_LABEL,
    PROJECT_LABEL,
    RUN_LABEL,
    short_name,
    stack_of,
)
from swarm.model.text import SHORT_ID_LENGTH
from swarm.model.time.durations import NS_PER_SECOND, human_duration

STATES = ("created", "dead", "exited", "paused", "removing", "restarting", "running")
ALIVE_STATES = ("running", "restarting")
# Docker's client exits with this code if a container could not be started.
EXIT_NOT_STARTED = 125
# With `run --rm`, an attached client removes the container after it has received all output. In
# case the client dies, the cluster also removes the exited container after this delay.
REMOVE_AFTER_NS = 30 * NS_PER_SECOND

_OBJECT_ID_LENGTH = 25
# A container ID is 31 hex digits of a hash of the service or task ID, followed by that ID encoded
# in hex. The hash keeps short ID prefixes distinct. The encoded part lets us recover the service or
# task ID from a full container ID without a search.
_HASH_DIGITS = 31
_CONTAINER_ID = re.compile("[0-9a-f]{64}")
_OBJECT_ID = re.compile("[0-9a-z]{1,25}")
_REPLICA_NUMBER = re.compile(r"-([0-9]{1,10})$")


def new_container_spec() -> api.ServiceSpec:
    """Return the base spec of a standalone container: one replica that is never restarted."""
    spec = api.ServiceSpec(annotations=api.Annotations(labels={RUN_LABEL: "true"}))
    spec.replicated.replicas = 1
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    spec.task.resources.limits.SetInParent()
    spec.endpoint.SetInParent()
    return spec


def is_container(spec: api.ServiceSpec) -> bool:
    """Return True if the service is a container that `run` or `docker create` made."""
    return RUN_LABEL in spec.annotations.labels and spec.HasField("replicated")


def keeps_files(spec: api.ServiceSpec) -> bool:
    """Return True for a Compose service, whose replicas keep their files until it is recreated."""
    runs_afresh = is_job(spec) or has_schedule(spec)
    return COMPOSE_LABEL in spec.annotations.labels and not (runs_afresh or is_container(spec))


def is_one_off(spec: api.ServiceSpec) -> bool:
    """Return True for a container without `--restart`. As in Docker, a reboot leaves it stopped."""
    return is_container(spec) and spec.task.restart.condition == api.RESTART_CONDITION_NONE


def is_stopped(spec: api.ServiceSpec) -> bool:
    """Return True if the service is a container that must not run until it is started again."""
    return is_container(spec) and not spec.replicated.replicas


def has_virtual_addresses(spec: api.ServiceSpec) -> bool:
    """Return False if the service's name resolves to the addresses of its tasks.

    A container with a fixed IP gets no virtual IP, because the allocated address could collide with
    the fixed IP of another container.
    """
    is_fixed = is_container(spec) and fixed_addresses_of(spec.task.networks)
    return spec.endpoint.mode != api.ENDPOINT_MODE_DNSRR and not is_fixed


def resolves_to_itself(spec: api.ServiceSpec) -> bool:
    """Return True if a task that looks up its own service gets its own address, as on one engine.

    Programs such as Kafka listen on the address of their name, and can't bind a virtual IP.
    """
    return is_container(spec) or COMPOSE_LABEL in spec.annotations.labels


def compose_container_name(spec: api.ServiceSpec, slot: int) -> str:
    """Return the name that Docker Compose gives to a replica, such as "shop-web-1".

    The result is "" unless the service is a replicated one from a Compose file, without
    `container_name`.
    """
    labels = spec.annotations.labels
    if COMPOSE_LABEL not in labels or CONTAINER_NAME_LABEL in labels or is_container(spec):
        return ""
    project = stack_of(labels)
    service = short_name(project, spec.annotations.name)
    # The project's name comes from a label, which can be very long. It is short enough for DNS if
    # the service's name starts with it.
    is_in_project = service != spec.annotations.name
    return f"{project}-{service}-{slot}" if is_in_project and spec.HasField("replicated") else ""


def find_compose_slot(spec: api.ServiceSpec, name: str) -> int | None:
    """Return the slot of the service's replica that Docker Compose gives this name, if any."""
    number = _REPLICA_NUMBER.search(name)
    slot = int(number[1]) if number else None
    return slot if slot and compose_container_name(spec, slot) == name else None


def container_id_of(object_id: str) -> str:
    """Return the 64-digit hex container id that Docker's clients see for a service or task."""
    number = int(object_id, 36) if _OBJECT_ID.fullmatch(object_id) else 0
    return f"{_hash_text(object_id)[:_HASH_DIGITS]}{number:033x}"


def _hash_text(text: str) -> str:
    import hashlib  # This loads OpenSSL, which most commands don't need.

    return hashlib.sha256(text.encode()).hexdigest()


def container_id_of_task(task: api.Task, spec: api.ServiceSpec) -> str:
    return container_id_of(task.service_id if is_container(spec) else task.id)


def default_hostname_of(task: api.Task, spec: api.ServiceSpec) -> str:
    """Return the hostname of a task whose spec has none. As in Docker, it is a short container ID.

    A replica of a Compose file's service keeps one name of that form for all of its tasks, because
    programs such as RabbitMQ name their data after it. So this formula must never change.
    """
    if COMPOSE_LABEL not in spec.annotations.labels or is_container(spec):
        return container_id_of_task(task, spec)[:SHORT_ID_LENGTH]
    replica = f"{task.service_name}.{task.slot or task.node_id}"
    # Resolvers take a name with only digits for an address, so it starts with a letter.
    lasting = f"c{_hash_text(replica)}"[:SHORT_ID_LENGTH]
    return task.hostname or lasting


def object_id_of(container_id: str) -> str:
    """Return the service or task ID encoded in a full container ID, or "" if it isn't one."""
    if not _CONTAINER_ID.fullmatch(container_id):
        return ""
    object_id = base36.encode(int(container_id[_HASH_DIGITS:], 16), _OBJECT_ID_LENGTH)
    return object_id if container_id_of(object_id) == container_id else ""


def swarm_labels(task: api.Task) -> dict[str, str]:
    """Return the labels that Docker Swarm adds to a task's container (moby executor/container)."""
    return {
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": container_name_of(task),
        "com.docker.swarm.node.id": task.node_id,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": task.service_name,
    }


def _compose_labels(task: api.Task, spec: api.ServiceSpec) -> dict[str, str]:
    """Return the labels by which tools find the containers of a Compose project.

    Docker Compose itself leaves these containers alone, because they lack its `config-hash`.
    """
    stack = stack_of(spec.annotations.labels)
    labels = {
        PROJECT_LABEL: stack,
        "com.docker.compose.service": short_name(stack, task.service_name),
        "com.docker.compose.container-number": str(task.slot or 1),
        "com.docker.compose.oneoff": "False",
    }
    return labels if stack else {}


def has_started(task: api.Task) -> bool:
    """Return True if the task's process runs or has run."""
    status = task.status
    was_running = status.state == api.TASK_STATE_RUNNING or task.running_at_ns
    return bool(was_running or status.container.container_id)


def last_started(tasks: Iterable[api.Task]) -> api.Task | None:
    """Return the newest of a replica's tasks whose program was started. They are oldest first."""
    started = [task for task in tasks if has_process(task) or has_started(task)]
    return started[-1] if started else None


def latest_run(tasks: Iterable[api.TaskView]) -> api.TaskView | None:
    """Return a container's newest task, preferring tasks that weren't cancelled before starting.

    During a restart, return the old task until its process has exited, so that it can be killed.
    """

    def rank(view: api.TaskView) -> tuple[bool, bool, int]:
        is_alive = has_process(view.task) and not view.node_down
        return is_alive, not was_cancelled(view.task), view.task.meta.created_at_ns

    return max(tasks, key=rank, default=None)


def was_cancelled(task: api.Task) -> bool:
    """Return True if the task was told to stop before it started."""
    state = task.status.state
    if state == api.TASK_STATE_SHUTDOWN:
        return not task.status.HasField("container")
    return state < api.TASK_STATE_STARTING and not is_desired_running(task)


class Container(NamedTuple):
    """A Docker-style view of a container. `task` is its most recent task, if it has one."""

    service: api.Service
    spec: api.ServiceSpec
    task: api.TaskView | None

    @classmethod
    def of_service(cls, view: api.ServiceView, tasks: Iterable[api.TaskView]) -> Container:
        return cls(view.service, view.spec, latest_run(tasks))

    @classmethod
    def of_task(cls, view: api.TaskView) -> Container:
        """Represent a task of an ordinary service as a container.

        Only host-mode ports are included, because ingress ports belong to the whole service.
        """
        task = view.task
        ports = [p for p in view.spec.endpoint.ports if p.publish_mode == api.PUBLISH_MODE_HOST]
        stand_in = api.Service(
            id=task.id, name=container_name_of(task), meta=task.meta, ports=ports
        )
        return cls(stand_in, view.spec, view)

    @property
    def id(self) -> str:
        return container_id_of(self.service.id)

    @property
    def docker_name(self) -> str:
        """The name in Docker's API. The first replica has its Compose file's `container_name`."""
        is_first = self.task is not None and self.task.task.slot == 1 and not self.is_standalone
        given = self.spec.annotations.labels.get(CONTAINER_NAME_LABEL) if is_first else ""
        return given or self.service.name

    @property
    def own_id(self) -> str:
        """The ID that a program takes from its hostname, to look up its own container."""
        if self.task is None or self.spec.task.container.hostname:
            return self.id[:SHORT_ID_LENGTH]
        return default_hostname_of(self.task.task, self.spec)

    def has_name(self, name: str) -> bool:
        """Return True for its name in Docker's API, its `own_id`, or one such as "shop-web-1"."""
        slot = self.task.task.slot if self.task is not None else 0
        is_replica = find_compose_slot(self.spec, name) == slot
        return is_replica or name in (self.docker_name, self.own_id)

    @property
    def is_standalone(self) -> bool:
        """True if `run` or `create` made this container, False for an ordinary service's task."""
        return is_container(self.spec)

    @property
    def labels(self) -> dict[str, str]:
        own = dict(self.spec.task.container.labels)
        if self.is_standalone or not self.task:
            return own
        return _compose_labels(self.task.task, self.spec) | own | swarm_labels(self.task.task)

    @property
    def status(self) -> api.TaskStatus:
        return self.task.task.status if self.task else api.TaskStatus()

    @property
    def command(self) -> list[str]:
        """The full command line. The image's default part is missing until the task has started."""
        own = self.spec.task.container
        return [*(own.command or self.status.container.image_command), *own.args]

    @property
    def ports(self) -> Sequence[api.PortConfig]:
        """The published ports. This is empty unless the container is running or restarting."""
        return self.service.ports if self.state in ALIVE_STATES else ()

    @property
    def state(self) -> str:
        """One of `STATES`. A container that ran on a node that is now down is "dead"."""
        if self.spec.unstarted:
            return "created"
        if self.task is None:
            return "created" if self.spec.replicated.replicas else "exited"
        task = self.task.task
        if is_terminal(task) or was_cancelled(task):
            return "exited"
        if task.status.state >= api.TASK_STATE_STARTING:
            return "dead" if self.task.node_down else "running"
        if is_stopped(self.spec):
            return "exited"
        # A desired state of READY means that the task is waiting for its restart delay to pass.
        return "restarting" if task.desired_state == api.TASK_STATE_READY else "created"

    @property
    def stays_stopped(self) -> bool:
        """True if the container isn't running, and its restart policy won't start it again."""
        if self.state != "exited":
            return self.spec.unstarted
        if self.task is None or is_stopped(self.spec):
            return True
        return not should_restart(self.task.task, self.spec.task.restart)

    @property
    def exit_code(self) -> int:
        """The exit code, 0 if the container hasn't exited, or 125 if it failed to start."""
        if self.status.container.HasField("exit_code"):
            return self.status.container.exit_code
        return EXIT_NOT_STARTED if self.status.state >= api.TASK_STATE_FAILED else 0

    @property
    def health(self) -> str:
        """The health status: "starting", "healthy", "unhealthy", or "none" if there is no check."""
        if self.status.container.health:
            return self.status.container.health if self.state == "running" else "unhealthy"
        if list(self.spec.task.container.health_check.test[:1]) in ([], ["NONE"]):
            return "none"
        # The check has no result yet, or the container exited before it had one.
        return "unhealthy" if self.state == "exited" else "starting"

    def describe_status(self, now_ns: int) -> str:
        """Return the text of the STATUS column of `docker ps`, such as "Up 5 minutes (healthy)"."""

        def since(at_ns: int) -> str:
            return human_duration(max(now_ns - at_ns, 0))

        task, state = self.task.task if self.task else None, self.state
        if task is None or state in ("created", "dead"):
            return state.capitalize()
        if state == "exited":
            return f"Exited ({self.exit_code}) {since(task.status.timestamp_ns)} ago"
        if state == "restarting":
            return f"Restarting {since(task.meta.created_at_ns)} ago"
        health = "starting" if task.status.state == api.TASK_STATE_STARTING else self.health
        text = f"Up {since(task.running_at_ns or task.status.timestamp_ns)}{health_remark(health)}"
        return f"{text} ({closed})" if (closed := describe_closed_ports(task)) else text
