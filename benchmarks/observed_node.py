"""The agent's network code for one node of a virtual cluster. Its router accepts every change."""

import time

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.worker.core import effects, events
from swarm.worker.core.journal import Journal
from swarm.worker.core.network.names import NameTable
from swarm.worker.core.network.routes import RouteRows
from swarm.worker.core.network.state_machine import NetworkCore
from swarm.worker.network.ingress import IngressTable


class ObservedNode:
    """Plans the router, and fills the tables of the DNS server and the proxy."""

    def __init__(self, node: api.Node) -> None:
        self.cpu_s = 0.0
        self._journal = Journal()
        self.core = NetworkCore(node.id, self._journal, Scale())
        self.routes = RouteRows()
        self._tables = (self.routes, NameTable(), IngressTable())
        loaded = events.Loaded(
            rows=[],
            managers=[],
            certificate_role=node.role,
            address="",
            description=node.description,
        )
        self.core.load_rows(loaded)
        self._perform_effects()

    def apply_assignments(self, assignments: api.Assignments) -> None:
        started = time.process_time()
        self.core.apply_assignments(assignments)
        self._perform_effects()
        self.cpu_s += time.process_time() - started

    def has_same_routes(self, other: "ObservedNode") -> bool:
        return self.routes == other.routes and self.core.plan.facts == other.core.plan.facts

    def _perform_effects(self) -> None:
        core = self.core
        while outputs := core.take_outputs(0.0):
            for effect in outputs:
                match effect:
                    case effects.UpdateRoutes(changes):
                        for table in self._tables:
                            table.apply_changes(changes)
                    case effects.ReadRouter():
                        core.handle_event(events.RouterRead(set(core.plan.facts)), 0.0)
                    case effects.ChangeRouter():
                        core.handle_event(events.RouterChanged(), 0.0)
                    case _:
                        pass
        if self._journal.next_save():
            self._journal.finish_save()
