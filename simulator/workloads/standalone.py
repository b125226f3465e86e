"""A simulated user who starts, stops and kills containers, and often dies in the middle of it."""

from __future__ import annotations

from dataclasses import replace

from simulator.invariants import CheckedCluster
from simulator.workloads.goal_steps import next_steps
from simulator.world import control
from simulator.world.containers import BROKEN_IMAGE
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.controlapi.services import containers, service
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import Ids, View
from swarm.model.services.containers import is_container, is_stopped, new_container_spec
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.services.updates import in_progress
from swarm.model.time.durations import NS_PER_SECOND

_NAME = "docker"
_TIMEOUT_S = 5.0
_VERBS = ("start", "start", "restart", "stop", "SIGKILL", "SIGTERM")
_VERB_BY_STEP = {"ran": "start", "stopped": "stop", "ran again": "start"}
_CONTAINERS = ("app-1", "app-2", "app-3")
# Containers compete for this port, so that one can start only while the others are stopped.
_PORT = api.PortConfig(target_port=80, published_port=8000)


class ContainerUser:
    """Sends the requests, and knows from the log which state each container must reach."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("containers")
        # Maps the id of each request to its container's name and its verb.
        self._asked: dict[str, tuple[str, str]] = {}
        self._caller = control.Caller(cluster, _NAME, self._rng, _TIMEOUT_S)

    def run(self, until: float) -> control.Steps:
        rng, mirror = self._rng, self._cluster.invariants.mirror
        for step in next_steps(self._cluster, "containers", rng, until):
            name = rng.choice(_CONTAINERS)
            verb = _VERB_BY_STEP.get(step) or rng.choice(_VERBS)
            if all(row.name != name for row in mirror.services.values()):
                verb = "create"
            # A client that is killed doesn't wait for the answer, and never tries again.
            yield from self.send_request(name, verb, timeout_s=rng.choice((0.001, _TIMEOUT_S)))
            yield rng.expovariate(1.5 if step else 3.0)
        while self._caller.has_open_write:
            yield 0.2

    def send_request(self, name: str, verb: str, timeout_s: float) -> control.Steps:
        request_id = f"{_NAME}.{len(self._asked)}"
        self._asked[request_id] = (name, verb)
        self._cluster.note(_NAME, "client", verb, name, request_id)
        build = self._draw_creation(name) if verb == "create" else self._draw_change(name, verb)
        caller = replace(self._caller, timeout_s=timeout_s)
        yield from caller.write(control.Change(request_id, build))

    def _draw_creation(self, name: str) -> control.Build:
        rng, spec = self._rng, new_container_spec()
        spec.annotations.name, spec.unstarted = name, True
        spec.task.container.image = BROKEN_IMAGE if rng.random() < 0.2 else "image:0"
        spec.task.container.stop_grace_period_ns = NS_PER_SECOND
        spec.task.restart.delay_ns = rng.choice((0, NS_PER_SECOND))
        spec.task.placement.constraints.extend(["node.id==none"] * (rng.random() < 0.15))
        spec.endpoint.ports.extend([_PORT] * (rng.random() < 0.8))
        if rng.random() < 0.7:
            spec.task.restart.condition = api.RESTART_CONDITION_ANY
        return lambda view, ids, _: service.create(view, spec, ids, _NAME)

    def _draw_change(self, name: str, verb: str) -> control.Build:
        options = api.StopOptions(grace_ns=self._rng.choice((None, 0, 3 * NS_PER_SECOND)))

        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            key = (view.service_by_name(name) or api.Service()).id
            if verb == "stop":
                request = api.StopContainerRequest(id=key, options=options)
                return containers.stop(view, request, _NAME)
            if verb in ("start", "restart"):
                restart = options if verb == "restart" else None
                request = api.StartContainerRequest(service_id=key, restart=restart)
                return containers.start(view, request, _NAME)
            running = [task.id for task in view.tasks_of_service(key) if is_desired_running(task)]
            request = api.KillContainerRequest(task_id="".join(running[-1:]), signal=verb)
            if not containers.ends_run(view, request):
                raise InvalidRequest("only its agent gets the signal", ErrorCode.INVALID)
            return containers.kill(view, request, _NAME)

        return build

    def find_problem(self, leader: ManagerHost) -> str | None:
        """Say what is half done about a container in a cluster at rest, or return None."""
        for row in leader.store.services():
            spec = leader.store.spec(row.id, row.revision)
            if spec is None or not is_container(spec) or row.HasField("quarantine"):
                continue
            if problem := self._examine_container(leader.store, row, spec):
                return f"container {row.name} {problem}"
        return None

    def _examine_container(self, view: View, row: api.Service, spec: api.ServiceSpec) -> str | None:
        accepted = (self._asked.get(key) for key in self._cluster.invariants.log.accepted_requests)
        verbs = [asked[1] for asked in accepted if asked and asked[0] == row.name]
        alive = [task for task in view.tasks_of_service(row.id) if not is_terminal(task)]
        runs = [task.status.state for task in alive] == [api.TASK_STATE_RUNNING]
        if row.transition:
            return f"is still in {api.Transition.Name(row.transition)}"
        if in_progress(row):
            return "is still being updated"
        if spec.unstarted:
            return "has started by itself" if runs else None
        if is_stopped(spec) and (alive or row.ports):
            return "is stopped, but has a task or a port"
        if verbs[-1] not in ("start", "restart") or row.start_error:
            return None if is_stopped(spec) else f"isn't stopped after {verbs[-1]}"
        # A start changes nothing while a container that got SIGTERM is still running.
        may_have_ended = verbs[-1] == "start" and "SIGTERM" in verbs
        may_have_ended |= spec.task.restart.condition == api.RESTART_CONDITION_NONE and not alive
        return None if runs or may_have_ended else f"doesn't run after {verbs[-1]}"
