"""Simulated users who create, update and remove services and change nodes during the faults."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING

from swarm import api
from swarm.manager.core.store import Ids, View
from swarm.manager.core.validate import abandoned_volumes, node, service
from swarm.model.modes import is_job, is_per_node
from swarm.simulation import control, host_access, overlays, specs
from swarm.simulation.containers import LONG_GRACE_S
from swarm.simulation.doomed import draw_doomed
from swarm.simulation.files import ClientFiles
from swarm.simulation.health import add_advisory_check
from swarm.simulation.invariants.history import WRITER, IntendedWrite, writer_of
from swarm.simulation.scenario import CPU, FLAPPING_HEALTH, GIB

if TYPE_CHECKING:
    from swarm.simulation.cluster import Cluster

_SECOND_NS = 1_000_000_000
# Some clients get a one-second timeout, so that they give up without knowing a request's outcome.
_TIMEOUTS_S = (1.0, 20.0, 20.0)
_SERVICES_MAX = 4
_REPLICAS_MAX = 5
# At the end of a simulation, services are shrunk to these limits so that they fit on any cluster.
_REPLICAS_AT_REST = 2
_RESERVING_MAX = 2
# Clients compete for these service names, which causes name conflicts.
_SHARED_NAMES = ("shared-1", "shared-2")


class Client:
    """A simulated user who sends one request at a time over the cluster's network."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.name = f"c{number}"
        self._cluster = cluster
        self._rng: random.Random = cluster.streams.of(f"client/{number}")
        self._requests = 0
        self._files = ClientFiles(self._rng, self.name)
        self._placement_rng = cluster.streams.of(f"placement/{number}")
        self._runs_rng = cluster.streams.of(f"runs/{number}")
        self._volumes_rng = cluster.streams.of(f"volumes/{number}")
        self._stops_rng = cluster.streams.of(f"stops/{number}")
        self._extras_rng = cluster.streams.of(f"extras/{number}")
        self._networks_rng = cluster.streams.of(f"overlays/{number}")
        self._access_rng = cluster.streams.of(f"host access/{number}")
        # The overlay networks that existed when this client last listed them.
        self._networks: list[api.Network] = []
        # The first client acts as the administrator and always gets the longest timeout.
        timeout_s = self._rng.choice(_TIMEOUTS_S) if number else max(_TIMEOUTS_S)
        self._caller = control.Caller(cluster, self.name, self._rng, timeout_s)
        self._busy = False
        # A request that timed out may still take effect until this time.
        self._late_until = 0.0

    @property
    def busy(self) -> bool:
        return self._busy or self._cluster.loop.now < self._late_until

    def run(self, until: float) -> control.Steps:
        rng, loop = self._rng, self._cluster.loop
        while loop.now < until:
            yield rng.expovariate(3.0)
            if loop.now >= until:
                return
            self._busy = True
            if self._cluster.scenario.has_networks:
                yield from self._change_networks()
            yield from self._act_once()
            self._busy = False

    def _act_once(self) -> control.Steps:
        draw = self._rng.random()
        services = yield from self._list_services()
        if services is None:
            return
        refused = self._extras_rng.random()
        if refused < 0.04:
            yield from self._write(
                "is refused", lambda view, ids, _: draw_doomed(self._extras_rng, view, ids)
            )
            return
        if refused < 0.06:
            yield from self._remove_service("mistyped", "mistyped")
            return
        if draw < 0.25:
            return  # A quarter of the time, the client only reads and changes nothing.
        if draw < 0.33:
            what, build, removes = self._files.draw_request()
            yield from self._write(what, build, removes=removes)
            return
        if draw < 0.5 or not services:
            if len(services) < _SERVICES_MAX:
                yield from self._create_random()
            return
        service_id, version, spec = services[self._rng.randrange(len(services))]
        if draw < 0.85:
            yield from self._update_service(service_id, version, spec)
        elif draw < 0.9:
            yield from self._roll_back(service_id)
        elif draw < 0.96:
            yield from self._remove_service(service_id, spec.annotations.name)
        elif self._volumes_rng.random() < 0.7:
            yield from self._change_availability()
        else:
            yield from self._abandon_some_volume()

    def _change_networks(self) -> control.Steps:
        """Create or remove a network. Once two networks exist, do this only 20% of the time."""
        if len(self._networks) >= 2 and self._networks_rng.random() >= 0.2:
            return
        what, build, removes = overlays.draw_request(self._networks_rng, self._networks, self.name)
        yield from self._write(what, build, removes=removes)
        found = yield from self._caller.read(overlays.list_networks)
        if isinstance(found, control.Done):
            self._networks = found.answer

    def _list_services(self) -> control.Steps:
        """Return (ID, version, spec) for every service, or None if the read times out."""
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
        return [(row[0], row[1], row[2]) for row in rows]

    def _create_random(self) -> control.Steps:
        name = f"web-{self.name}-{self._requests}"
        if self._extras_rng.random() < 0.3:
            name = self._extras_rng.choice(_SHARED_NAMES)
        yield from self.create_service(self._new_spec(name))

    def create_service(self, spec: api.ServiceSpec) -> control.Steps:
        intent = self._sign_spec(spec)
        yield from self._write(
            "creates",
            lambda view, ids, now_ns: service.create(view, spec, ids, now_ns, self.name),
            intent,
        )

    def _update_service(self, service_id: str, version: int, old: api.ServiceSpec) -> control.Steps:
        rng = self._rng
        spec = deepcopy(old)
        draw = rng.random()
        if is_job(spec):
            specs.change_job(rng, spec)
        elif draw < 0.45 and spec.HasField("replicated"):
            spec.replicated.replicas = rng.randint(0, _REPLICAS_MAX)
        elif self._placement_rng.random() < 0.15:
            specs.draw_placement(self._placement_rng, spec)
        elif draw < 0.9:
            spec.task.container.image = specs.draw_image(rng)
            self._files.draw_references(spec)
            specs.draw_updates(rng, spec)
            specs.draw_endpoint(self._extras_rng, spec)
            if self._placement_rng.random() < 0.3:
                specs.draw_demand(self._placement_rng, spec)
            if self._cluster.scenario.has_host_access and self._access_rng.random() < 0.4:
                host_access.draw_needs(self._access_rng, spec)
        elif draw < 0.95:
            pass  # Submitting the same spec again resumes a paused update.
        else:
            spec.task.force_update += 1
        if self._networks and self._networks_rng.random() < 0.25:
            overlays.draw_references(self._networks_rng, self._networks, spec)
        yield from self._replace_spec(service_id, version, spec)

    def _replace_spec(self, service_id: str, version: int, spec: api.ServiceSpec) -> control.Steps:
        """Update the service to `spec`, which must be a modified copy of its current spec."""
        specs.fit_on_one_node(spec)
        intent = self._sign_spec(spec)
        yield from self._write(
            "updates",
            lambda view, _, now_ns: service.update(
                view, service_id, version, spec, now_ns, self.name
            ),
            intent,
        )

    def _roll_back(self, service_id: str) -> control.Steps:
        found = yield from self._caller.read(lambda view: _read_rollback(view, service_id))
        if not isinstance(found, control.Done) or found.answer is None:
            return
        version, intent = found.answer
        yield from self._write(
            "rolls back",
            lambda view, _, now_ns: service.rollback(view, service_id, version, now_ns, self.name),
            intent,
        )

    def _remove_service(self, service_id: str, name: str) -> control.Steps:
        return (
            yield from self._write(
                "removes",
                lambda view, _ids, _now_ns: service.remove(view, service_id, self.name),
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
        choice = (
            api.NODE_AVAILABILITY_ACTIVE,
            api.NODE_AVAILABILITY_PAUSE,
            api.NODE_AVAILABILITY_DRAIN,
        )
        availability = self._rng.choice(choice)
        # Vary `max_unavailable` between requests. With 0, a drain stops all tasks immediately.
        most = self._requests % 3

        def change(spec: api.NodeSpec) -> None:
            spec.availability = availability
            spec.ClearField("drain")
            if availability == api.NODE_AVAILABILITY_DRAIN and most:
                spec.drain.max_unavailable = most
            if self._placement_rng.random() < 0.5:
                specs.draw_zone(self._placement_rng, spec)

        names = list(self._cluster.machines)
        yield from self.change_node(self._rng.choice(names), change)

    def _abandon_some_volume(self) -> control.Steps:
        name, undo = specs.draw_abandoned(self._volumes_rng)
        yield from self._abandon_volume(name, (), undo=undo)

    def abandon_volumes_on(self, machine: str) -> control.Steps:
        """Give up a drained node's volumes as lost, so that its tasks can start elsewhere."""
        while True:
            found = yield from self._caller.read(lambda view: specs.volumes_on(view, machine))
            if not isinstance(found, control.Done):
                continue
            if not found.answer:
                return
            yield from self._abandon_volume(found.answer[0], (machine,), undo=False)

    def _abandon_volume(self, name: str, nodes: Sequence[str], *, undo: bool) -> control.Steps:
        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            full_name, found = abandoned_volumes.find(view, name, nodes)
            return abandoned_volumes.abandon(view, full_name, found, self.name, undo=undo)

        yield from self._write(f"abandons {name}", build)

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
            yield from self._write(
                f"changes {name}",
                lambda view, _, now_ns: node.update(
                    view, name, version, spec, _live_members(self._cluster), now_ns, self.name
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
                reserving += specs.is_demanding(old)
                spec = deepcopy(old)
                # Set `replicas` only if needed, because setting it turns a global service into a
                # replicated one.
                if spec.replicated.replicas > _REPLICAS_AT_REST:
                    spec.replicated.replicas = _REPLICAS_AT_REST
                specs.fix_image(spec)
                overlays.leave_small_network(spec)
                specs.relax_max_replicas(spec)
                specs.fit_on_one_node(spec)
                everywhere = specs.is_demanding(old) and is_per_node(old)
                if reserving > _RESERVING_MAX or (everywhere and not on_every_node):
                    surplus.append((service_id, version, old, True))
                elif spec != old:
                    surplus.append((service_id, version, spec, False))
            stuck = yield from self._caller.read(specs.stuck_updates)
            if not isinstance(stuck, control.Done):
                continue
            if not surplus:
                surplus = [(*row, False) for row in stuck.answer]
            if not surplus:
                return
            for service_id, version, spec, goes in surplus:
                if goes:
                    yield from self._remove_service(service_id, spec.annotations.name)
                else:
                    yield from self._replace_spec(service_id, version, spec)

    def _write(
        self,
        what: str,
        build: control.Build,
        intent: IntendedWrite | None = None,
        *,
        removes: bool = False,
    ) -> control.Steps:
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
            self._late_until = self._cluster.loop.now + control.DEADLINE_S
            return outcome
        refusals = self._cluster.invariants.refusals
        refusals.check_answer(request_id, outcome)
        if self._extras_rng.random() < 0.15:
            # Send the request again to simulate a delayed duplicate.
            yield self._extras_rng.choice((0.0, 0.5, 3.0))
            again = yield from self._caller.write(request)
            refusals.check_repeat(request_id, outcome, again)
        return outcome

    def _trace_step(self, *what: object) -> None:
        self._cluster.note(self.name, "client", *what)

    def _new_spec(self, name: str) -> api.ServiceSpec:
        rng = self._rng
        spec = api.ServiceSpec()
        spec.annotations.name = name
        task = spec.task
        task.container.image = "image:0"
        is_slow = self._cluster.scenario.long_stops and self._stops_rng.random() < 0.5
        task.container.stop_grace_period_ns = (LONG_GRACE_S if is_slow else 1) * _SECOND_NS
        task.restart.delay_ns = rng.choice((0, 200_000_000, 1_000_000_000))
        if rng.random() < 0.2:
            spec.global_service.SetInParent()
        else:
            spec.replicated.replicas = rng.randint(1, _REPLICAS_MAX)
        if rng.random() < 0.5:
            task.resources.reservations.nano_cpus = rng.choice((CPU // 2, CPU))
            task.resources.reservations.memory_bytes = rng.choice((GIB // 2, GIB))
        if rng.random() < 0.3:
            spec.endpoint.ports.append(api.PortConfig(target_port=80))
        if rng.random() < 0.3:
            task.container.health_check.test.extend(("CMD", "true"))
        if FLAPPING_HEALTH in self._cluster.scenario.faults:
            add_advisory_check(spec)
        self._files.draw_references(spec)
        if rng.random() < 0.2:
            specs.draw_job(rng, spec)
        else:
            specs.draw_updates(rng, spec)
            specs.draw_endpoint(self._extras_rng, spec)
        specs.draw_demand(self._placement_rng, spec)
        if self._cluster.scenario.has_host_access:
            host_access.draw_needs(self._access_rng, spec)
        specs.draw_run(self._runs_rng, spec)
        specs.draw_volume(self._volumes_rng, spec)
        if self._networks:
            overlays.draw_references(self._networks_rng, self._networks, spec)
        return spec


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
    if found is None:
        return None
    spec = deepcopy(found.spec)
    return found.meta.version, spec


def _live_members(cluster: Cluster) -> frozenset[int]:
    leader = cluster.leader()
    members = leader.core.reachable_members() if leader is not None and leader.core else None
    return members or frozenset()
