"""Simulated users who create, update and remove services and change nodes during the faults."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy

from simulator.invariants import CheckedCluster
from simulator.invariants.access import TEAM
from simulator.invariants.containers import writes_remotely
from simulator.invariants.history import WRITER, IntendedWrite, writer_of
from simulator.invariants.quarantine import PROXY
from simulator.invariants.releases import release_of
from simulator.invariants.volumes import ORDERS
from simulator.scenario import FLAPPING_HEALTH, HOST_ACCESS
from simulator.workloads import canaries, domains, overlays, sites, specs, volumes
from simulator.workloads.doomed import draw_doomed
from simulator.workloads.files import ClientFiles
from simulator.workloads.inspections import inspect_cluster
from simulator.world import control
from simulator.world.containers import BROKEN_IMAGE, LONG_GRACE_S
from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.store import Ids, View
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node, with_replicas
from swarm.model.services.settings import MULTI_WRITER, REBALANCE, SCHEDULE, has_schedule
from swarm.model.time.durations import NS_PER_SECOND

# Some clients get a one-second timeout, so that they give up without knowing a request's outcome.
_TIMEOUTS_S = (1.0, 20.0, 20.0)
# All clients share this rate. With a higher one, few changes finish before the next one comes.
_ACTIONS_PER_S = 3.0
_SERVICES_MAX = 4
_REPLICAS_MAX = 5
# At the end of a simulation, services are shrunk to these limits so that they fit on any cluster.
_REPLICAS_AT_REST = 2
_RESERVING_MAX = 2
# Clients compete for these service names, which causes name conflicts.
_SHARED_NAMES = ("shared-1", "shared-2")
# Random clients leave the services alone whose names start with this.
RESERVED_PREFIX = "story-"
# The order matters. For example, "jobs" removes the ports and health checks that a job can't have.
_PARTS_OF_NEW_SPEC = (
    *("secrets", "ports", "health_checks", FLAPPING_HEALTH, "long_stops", "global_services"),
    *("jobs", "schedules", "placement", "reservations", HOST_ACCESS, "runs", "volumes", "networks"),
    *("rebalancing", "autoscaling"),
)

# A service's ID, version and spec, as a client has read them.
_Service = tuple[str, int, api.ServiceSpec]


class Client:
    """A simulated user who sends one request at a time over the cluster's network."""

    def __init__(self, cluster: CheckedCluster, number: int) -> None:
        self.name = f"c{number}"
        self._cluster = cluster
        self._rng: random.Random = cluster.streams.of(f"client/{number}")
        self._requests = 0
        self._switched_on = cluster.scenario.workloads | cluster.scenario.faults
        self._rng_by_concern: dict[str, random.Random] = {}
        self._files = ClientFiles(self._rng_of("secrets"), self.name)
        # The overlay networks that existed when this client last listed them.
        self._networks: list[api.Network] = []
        # The first client acts as the administrator and always gets the longest timeout.
        timeout_s = self._rng.choice(_TIMEOUTS_S) if number else max(_TIMEOUTS_S)
        self._caller = control.Caller(cluster, self.name, self._rng, timeout_s)
        self._busy = False

    @property
    def busy(self) -> bool:
        return self._busy or self._caller.has_open_write

    def run(self, until: float) -> control.Steps:
        rng, loop = self._rng_of("actions"), self._cluster.loop
        actions = self._list_actions()
        while loop.now < until:
            yield rng.expovariate(_ACTIONS_PER_S / self._cluster.scenario.clients)
            if loop.now >= until:
                return
            self._busy = True
            if self._cluster.scenario.has_networks:
                yield from self._change_networks()
            services = yield from self._list_services()
            if services is not None and rng.random() >= len(services) / _SERVICES_MAX:
                yield from self._create_random()
            elif services and actions:
                yield from rng.choice(actions)(rng.choice(services))
            self._busy = False

    def _rng_of(self, concern: str) -> random.Random:
        """Return this client's generator for one concern. A new draw then shifts no other one."""
        if concern not in self._rng_by_concern:
            self._rng_by_concern[concern] = self._cluster.streams.of(f"{concern}/{self.name}")
        return self._rng_by_concern[concern]

    def _list_actions(self) -> list[Callable[[_Service], control.Steps]]:
        """Return the actions of the workloads that are switched on. Each takes a random service."""

        def update(*concerns: str) -> Callable[[_Service], control.Steps]:
            return lambda chosen: self._update_service(*chosen, concerns)

        actions_by_workload: dict[str, list[Callable[[_Service], control.Steps]]] = {
            "scaling": [update("scaling")],
            "updates": [update("updates"), update("updates", "secrets", "reservations", "ports")],
            "rollbacks": [
                update("rollbacks"),
                update("rollbacks", "secrets"),
                lambda chosen: self._roll_back(chosen[0]),
            ],
            "removals": [
                lambda chosen: self._remove_service(chosen[0], chosen[2].annotations.name)
            ],
            "jobs": [update()],
            "schedules": [update("schedules"), lambda chosen: self._run_job(chosen[0])],
            "volumes": [
                update("volumes"),
                lambda _: self.abandon_some_volume(),
                lambda _: self.remove_volumes(),
            ],
            "secrets": [update("secrets"), lambda _: self._change_files()],
            "ports": [update("ports")],
            "placement": [update("placement")],
            "reservations": [update("reservations")],
            "drains": [lambda _: self._change_availability()],
            "rebalancing": [update("rebalancing"), lambda _: self._bounce_node()],
            "autoscaling": [update("autoscaling"), update()],
            "refusals": [lambda _: self._send_doomed()],
            "inspections": [
                lambda _: inspect_cluster(self._cluster.leader(), self._rng_of("inspections"))
            ],
            "networks": [update("networks"), lambda chosen: self._connect_service(chosen[0])],
            HOST_ACCESS: [update(HOST_ACCESS)],
        }
        return [
            action
            for workload, actions in actions_by_workload.items()
            if workload in self._switched_on
            for action in actions
        ]

    def _send_doomed(self) -> control.Steps:
        rng = self._rng_of("refusals")
        if rng.random() < 0.7:
            yield from self.write("is refused", lambda view, ids, _: draw_doomed(rng, view, ids))
        else:
            yield from self._remove_service("mistyped", "mistyped")

    def _change_files(self) -> control.Steps:
        what, build, removes = self._files.draw_request()
        yield from self.write(what, build, removes=removes)

    def _change_networks(self) -> control.Steps:
        """Create or remove a network. Once two networks exist, do this only 20% of the time."""
        rng = self._rng_of("networks")
        if len(self._networks) >= 2 and rng.random() >= 0.2:
            return
        what, build, removes = overlays.draw_request(rng, self._networks, self.name)
        yield from self.write(what, build, removes=removes)
        found = yield from self._caller.read(overlays.list_networks)
        if isinstance(found, control.Done):
            self._networks = found.answer

    def _connect_service(self, service_id: str) -> control.Steps:
        build = overlays.draw_connection(self._rng_of("connections"), service_id, self.name)
        yield from self.write("connects", build)

    def _list_services(self) -> control.Steps:
        """Return (ID, version, spec) for the clients' services, or None on a timeout."""
        history = self._cluster.invariants.history
        operation = history.begin_operation(self.name, "lists")
        found = yield from self._caller.read(_read_services)
        self._trace_step("lists", found)
        if not isinstance(found, control.Done):
            return None
        rows = found.answer
        history.end_read(
            operation,
            found.store_version,
            {row[0]: row[3] for row in rows},
            {row[2].annotations.name: writer_of(row[2]) for row in rows},
        )
        return [(row[0], row[1], row[2]) for row in rows if _is_shared(row[2])]

    def _create_random(self) -> control.Steps:
        name = f"web-{self.name}-{self._requests}"
        if self._rng_of("names").random() < 0.3:
            name = self._rng_of("names").choice(_SHARED_NAMES)
        if "secrets" in self._switched_on:
            yield from self._change_files()
        yield from self.create_service(self._new_spec(name))

    def create_service(self, spec: api.ServiceSpec) -> control.Steps:
        intent = self._sign_spec(spec)
        return (
            yield from self.write(
                "creates", lambda view, ids, _: service.create(view, spec, ids, self.name), intent
            )
        )

    def _update_service(
        self, service_id: str, version: int, old: api.ServiceSpec, concerns: Iterable[str]
    ) -> control.Steps:
        """Draw parts of a spec again. An unchanged spec reruns a job."""
        spec = deepcopy(old)
        if is_job(spec):
            specs.change_job(self._rng_of("jobs"), spec)
            if "schedules" in concerns and self._rng_of("schedules").random() < 0.3:
                specs.draw_schedule(self._rng_of("schedules"), spec)
        else:
            self._draw_parts(spec, concerns)
        yield from self._replace_spec(service_id, version, spec)

    def _draw_parts(self, spec: api.ServiceSpec, concerns: Iterable[str]) -> None:
        """Draw the part of the spec that belongs to each concern, if it is switched on."""
        rolls_back = "rollbacks" in self._switched_on
        for concern in filter(self._switched_on.__contains__, concerns):
            rng = self._rng_of(concern)
            match concern:
                case "scaling" if spec.HasField("replicated"):
                    spec.replicated.replicas = rng.randint(0, _REPLICAS_MAX)
                    if spec.task.container.mounts and rng.random() < 0.5:
                        spec.annotations.labels[MULTI_WRITER.label] = "true"
                case "updates" if rng.random() < 0.1:
                    spec.task.force_update += 1
                case "updates" | "rollbacks":
                    is_broken = rng.random() < (0.6 if concern == "rollbacks" else 0.1)
                    image = BROKEN_IMAGE if is_broken else f"image:{rng.randrange(3)}"
                    spec.task.container.image = image
                    specs.draw_updates(rng, spec, rolls_back=rolls_back)
                case "secrets":
                    self._files.draw_references(spec)
                case "ports":
                    specs.draw_endpoint(rng, spec)
                case "health_checks" if rng.random() < 0.7:
                    spec.task.container.health_check.test[:] = ("CMD", "true")
                case "flapping_health":
                    specs.add_advisory_check(spec)
                case "long_stops" if rng.random() < 0.5:
                    spec.task.container.stop_grace_period_ns = LONG_GRACE_S * NS_PER_SECOND
                case "global_services" if rng.random() < 0.6:
                    spec.global_service.SetInParent()
                case "jobs" if rng.random() < 0.6:
                    specs.draw_job(rng, spec)
                case "schedules" if not writer_of(spec) and rng.random() < 0.6:
                    specs.draw_job(rng, spec)
                    specs.draw_schedule(rng, spec)
                case "runs" if not is_job(spec) and rng.random() < 0.6:
                    specs.draw_run(rng, spec)
                case "rebalancing" if spec.HasField("replicated"):
                    choice = rng.choice(("true", "true", "true", "auto", "false"))
                    spec.annotations.labels[REBALANCE.label] = choice
                case "autoscaling" if spec.HasField("replicated") and not spec.HasField(
                    "remove_after_ns"
                ):
                    specs.draw_autoscaling(rng, spec)
                case "placement":
                    specs.draw_placement(rng, spec)
                case "reservations":
                    specs.draw_reservations(rng, spec)
                case "host_access":
                    specs.draw_host_access(rng, spec)
                case "volumes" if not is_job(spec) and rng.random() < 0.8:
                    specs.draw_volume(rng, spec)
                case "networks":
                    overlays.draw_references(rng, self._networks, spec)
                case _:
                    pass

    def _replace_spec(self, service_id: str, version: int, spec: api.ServiceSpec) -> control.Steps:
        """Update the service to `spec`, which must be a modified copy of its current spec."""
        intent = self._sign_spec(spec)
        yield from self.write(
            "updates",
            lambda view, _ids, _ns: service.update(view, service_id, version, spec, self.name),
            intent,
        )

    def _run_job(self, service_id: str) -> control.Steps:
        replace = self._rng_of("schedules").random() < 0.3
        yield from self.write(
            "runs",
            lambda view, _, now_ns: service.run(
                view, service_id, now_ns, self.name, replace=replace
            ),
        )

    def _roll_back(self, service_id: str) -> control.Steps:
        found = yield from self._caller.read(lambda view: _read_rollback(view, service_id))
        if not isinstance(found, control.Done) or found.answer is None:
            return
        version, intent = found.answer
        yield from self.write(
            "rolls back",
            lambda view, _, now_ns: service.rollback(view, service_id, version, now_ns, self.name),
            intent,
        )

    def _remove_service(self, service_id: str, name: str) -> control.Steps:
        return (
            yield from self.write(
                "removes",
                lambda view, _ids, _now_ns: objects.remove(
                    view, api.Service, service_id, self.name
                ),
                IntendedWrite(name, None),
                removes=True,
            )
        )

    def remove_named(self, name: str) -> control.Steps:
        """Remove the named service if it exists. Callers should retry if the outcome is unknown."""
        found = yield from self._caller.read(lambda view: view.service_by_name(name))
        if not isinstance(found, control.Done) or found.answer is None:
            return found
        return (yield from self._remove_service(found.answer.id, name))

    def remove_services(self, services: Iterable[api.Service]) -> control.Steps:
        for row in services:
            yield from self._remove_service(row.id, row.name)

    def _sign_spec(self, spec: api.ServiceSpec) -> IntendedWrite:
        """Label the spec with a request ID, so that a read can be matched to its write."""
        before = writer_of(spec)
        spec.annotations.labels[WRITER] = f"{self.name}.{self._requests + 1}"
        return IntendedWrite(spec.annotations.name, writer_of(spec), before)

    def _change_availability(self) -> control.Steps:
        rng = self._rng_of("drains")
        choice = (
            api.NODE_AVAILABILITY_ACTIVE,
            api.NODE_AVAILABILITY_ACTIVE,
            api.NODE_AVAILABILITY_DRAIN,
            api.NODE_AVAILABILITY_PAUSE,
            api.NODE_AVAILABILITY_DRAIN,
        )
        availability = rng.choice(choice)
        # Vary `max_unavailable` between requests. With 0, a drain stops all tasks immediately.
        most = self._requests % 3

        def change(spec: api.NodeSpec) -> None:
            spec.availability = availability
            spec.ClearField("drain")
            if availability == api.NODE_AVAILABILITY_DRAIN and most:
                spec.drain.max_unavailable = most
            if rng.random() < 0.5:
                specs.draw_zone(rng, spec)

        names = list(self._cluster.machines)
        yield from self.change_node(rng.choice(names), change)

    def _bounce_node(self, name: str = "", drained_s: float = 0.0) -> control.Steps:
        """Drain a node and activate it again, which leaves the services unevenly spread."""
        name = name or self._rng_of("rebalancing").choice(list(self._cluster.machines))
        for availability in (api.NODE_AVAILABILITY_DRAIN, api.NODE_AVAILABILITY_ACTIVE):

            def change(
                spec: api.NodeSpec, to: api.NodeAvailability.ValueType = availability
            ) -> None:
                spec.availability = to
                spec.ClearField("drain")

            yield from self.change_node(name, change)
            yield drained_s if availability == api.NODE_AVAILABILITY_DRAIN else 0.0

    def remove_volumes(self) -> control.Steps:
        return volumes.remove_volumes(self._cluster, self._caller, self._rng_of("volumes"))

    def abandon_some_volume(self) -> control.Steps:
        found = yield from self._caller.read(volumes.list_places)
        if isinstance(found, control.Done) and found.answer:
            place = self._rng_of("volumes").choice(found.answer)
            yield from self.abandon_volumes([place.name], place.node_id)

    def abandon_volumes(self, names: Sequence[str], node_id: str) -> control.Steps:
        request = api.CreateTransferRequest(
            kind=api.TRANSFER_KIND_RESET, volumes=names, node=node_id, replace_silent=True
        )
        return self.write(f"abandons {names[0]}", volumes.build_transfers(self._cluster, request))

    def remove_node(self, name: str) -> control.Steps:
        """Remove a node, and give up its data. Try until the outcome is known."""

        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            return node.remove(view, name, True, self.name, abandon_volumes=True)

        while True:
            found = yield from self._caller.read(lambda view: view.node(name))
            if isinstance(found, control.Done) and found.answer is None:
                return
            yield from self.write(f"removes {name}", build)
            yield 0.2

    def scale_named(self, name: str, replicas: int) -> control.Steps:
        return self.update_named(name, lambda spec: with_replicas(spec, replicas))

    def update_named(
        self, name: str, change: Callable[[api.ServiceSpec], api.ServiceSpec]
    ) -> control.Steps:
        found = yield from self._caller.read(_read_services)
        for service_id, version, spec, _ in found.answer if isinstance(found, control.Done) else ():
            if spec.annotations.name == name:
                yield from self._replace_spec(service_id, version, change(spec))

    def change_role(self, name: str, *, manager: bool) -> control.Steps:
        def change(spec: api.NodeSpec) -> None:
            spec.role = api.NODE_ROLE_MANAGER if manager else api.NODE_ROLE_WORKER

        return (yield from self.change_node(name, change))

    def change_node(self, name: str, change: control.ChangeSpec) -> control.Steps:
        found = yield from self._caller.read(lambda view: _read_node(view, name))
        if not isinstance(found, control.Done) or found.answer is None:
            return found
        version, spec = found.answer
        change(spec)
        return (
            yield from self.write(
                f"changes {name}",
                lambda view, _ids, _ns: node.update(
                    view, name, version, spec, _live_members(self._cluster), self.name
                ),
            )
        )

    def make_it_fit(self, *, on_every_node: bool) -> control.Steps:
        """Shrink, repair or remove services until all of their tasks can run.

        Unless `on_every_node` is set, global services that need resources or host access are
        removed too.
        """
        while True:
            services = yield from self._list_services()
            if services is None:
                continue
            reserving = 0
            surplus: list[tuple[str, int, api.ServiceSpec, bool]] = []
            for service_id, version, old in services:
                # Without the small node, the others may lack the room to start a task first.
                overlaps = old.update.order == api.UPDATE_ORDER_START_FIRST and not on_every_node
                reserving += specs.is_demanding(old) * (1 + overlaps)
                spec = deepcopy(old)
                # Set `replicas` only if needed, because setting it turns a global service into a
                # replicated one.
                if spec.replicated.replicas > _REPLICAS_AT_REST:
                    spec.replicated.replicas = _REPLICAS_AT_REST
                specs.limit_autoscaling(spec, _REPLICAS_AT_REST)
                specs.fix_image(spec)
                overlays.leave_small_network(spec)
                specs.relax_max_replicas(spec)
                specs.fit_on_one_node(spec)
                if spec != old:
                    specs.remove_schedule(spec)  # A run would keep the spec that doesn't fit.
                    # An unnamed volume of a reverted update still counts until its replica runs.
                    if api.UPDATE_ORDER_START_FIRST in (spec.update.order, spec.rollback.order):
                        spec.annotations.labels[MULTI_WRITER.label] = "true"
                elif has_schedule(spec):
                    spec.annotations.labels[SCHEDULE.label] = "manual"
                everywhere = specs.is_demanding(old) and is_per_node(old)
                if reserving > _RESERVING_MAX or (everywhere and not on_every_node):
                    surplus.append((service_id, version, old, True))
                elif spec != old:
                    surplus.append((service_id, version, spec, False))
            stuck = yield from self._caller.read(specs.paused_updates)
            if not isinstance(stuck, control.Done):
                continue
            if not surplus:
                surplus = [(*row, False) for row in stuck.answer if _is_shared(row[2])]
            if not surplus:
                return
            for service_id, version, spec, goes in surplus:
                if goes:
                    yield from self._remove_service(service_id, spec.annotations.name)
                else:
                    yield from self._replace_spec(service_id, version, spec)

    def write(
        self,
        what: str,
        build: control.Build,
        intent: IntendedWrite | None = None,
        *,
        removes: bool = False,
    ) -> control.Steps:
        """Send a request, record it in the history, and sometimes send it again."""
        self._requests += 1
        request_id = f"{self.name}.{self._requests}"
        request = control.Change(request_id, build, removes)
        history = self._cluster.invariants.history
        operation = history.begin_operation(self.name, what, intent)
        self._trace_step(what, request_id)
        outcome = yield from self._caller.write(request)
        self._trace_step(what, request_id, outcome)
        history.end_write(operation, request_id, outcome, intent)
        if isinstance(outcome, control.NotKnown):
            return outcome
        refusals = self._cluster.invariants.refusals
        refusals.check_answer(request_id, outcome)
        if isinstance(outcome, control.Refused):
            self._cluster.goals.reach("refusals", "refused")
        rng = self._rng_of("repeats")
        if rng.random() < (0.5 if "refusals" in self._switched_on else 0.1):
            # Send the request again to simulate a delayed duplicate.
            yield rng.choice((0.0, 0.5, 3.0))
            again = yield from self._caller.write(request)
            refusals.check_repeat(request_id, outcome, again)
            if isinstance(again, control.Refused):
                self._cluster.goals.reach("refusals", "refused again")
        return outcome

    def insist(self, send: Callable[[], control.Steps]) -> control.Steps:
        """Send a request until the cluster accepts or refuses it."""
        while isinstance((yield from send()), control.NotKnown):
            yield 0.2

    def _trace_step(self, *what: object) -> None:
        self._cluster.note(self.name, "client", *what)

    def _new_spec(self, name: str) -> api.ServiceSpec:
        rng = self._rng_of("services")
        spec = specs.new_spec(name)
        specs.draw_restart_delay(rng, spec)
        spec.replicated.replicas = rng.randint(1, _REPLICAS_MAX)
        specs.draw_updates(rng, spec, rolls_back="rollbacks" in self._switched_on)
        self._draw_parts(spec, _PARTS_OF_NEW_SPEC)
        return spec


def _is_shared(spec: api.ServiceSpec) -> bool:
    return is_own(spec) and not spec.annotations.name.startswith(RESERVED_PREFIX)


def is_own(spec: api.ServiceSpec) -> bool:
    """Return False for the services and containers that other simulated users look after."""
    if (
        spec.annotations.name in (canaries.SERVICE, PROXY, *sites.SERVICES, *domains.SERVICES)
        or TEAM in spec.annotations.labels
        or writes_remotely(spec)
    ):
        return False
    return not (is_container(spec) or release_of(spec) or ORDERS in spec.annotations.labels)


def _read_services(view: View) -> list[tuple[str, int, api.ServiceSpec | None, int]]:
    return [
        (row.id, row.meta.version, view.spec(row.id, row.revision), row.revision)
        for row in view.services()
    ]


def _read_rollback(view: View, service_id: str) -> tuple[int, IntendedWrite] | None:
    """Return a service's version and the write that a rollback would make.

    Return None if the service can't be rolled back.
    """
    row = view.service(service_id)
    if row is None:
        return None
    spec, previous = (
        view.spec(service_id, number) for number in (row.revision, row.previous_revision)
    )
    if spec is None or previous is None:
        return None
    return row.meta.version, IntendedWrite(row.name, writer_of(previous), writer_of(spec))


def _read_node(view: View, name: str) -> tuple[int, api.NodeSpec] | None:
    found = view.node(name)
    return (found.meta.version, deepcopy(found.spec)) if found is not None else None


def _live_members(cluster: CheckedCluster) -> frozenset[int]:
    leader = cluster.leader()
    members = leader.core.reachable_members() if leader is not None and leader.core else None
    return members or frozenset()
