"""Give each task an address on the networks that `network connect` has added to its service."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from swarm import api
from swarm.manager.core.allocator.addresses import AddressUnavailable, pick_address
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.model.messages import copy_with
from swarm.model.networks.networks import has_networks, predefined_network_of
from swarm.model.services.tasks import is_desired_running, is_terminal, slot_key

_TASKS_PER_PASS = 100


class Connector(Controller):
    """Keeps `Task.connections` in step with `Service.connections`."""

    def __init__(self) -> None:
        self._connected_service_ids: dict[str, None] = {}
        self._dirty_task_ids: dict[str, None] = {}
        # These tasks wait for a free address.
        self._waiting_task_ids: dict[str, None] = {}

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        if isinstance(row, api.Service) and row.connections:
            self._connected_service_ids[row.id] = None
        self.retry_row(row, view)

    def retry_row(self, row: StoreObject, _view: View) -> None:
        if isinstance(row, api.Task):
            self._queue_tasks([row])

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        old, new = change.old, change.new
        if isinstance(change.row, api.Service):
            before, after = (_connections_of(row) for row in (old, new))
            self._connected_service_ids.pop(change.row.id, None)
            if after:
                self._connected_service_ids[change.row.id] = None
            if before != after:
                self._queue_tasks(view.tasks_of_service(change.row.id))
        elif isinstance(new, api.Task) and not is_terminal(new):
            self._queue_tasks([new])
        elif isinstance(change.row, api.Network) and new is None:
            for service_id in self._connected_service_ids:
                self._queue_tasks(view.tasks_of_service(service_id))
        elif isinstance(old, api.Node) and isinstance(new, api.Node):
            if has_networks(new.description.data_path) > has_networks(old.description.data_path):
                self._queue_tasks(view.tasks_of_node(new.id))
        elif isinstance(change.row, api.Task):
            self._dirty_task_ids |= self._waiting_task_ids
            self._waiting_task_ids = {}

    def run_pass(self, ctx: PassContext) -> None:
        for task_id in list(islice(self._dirty_task_ids, _TASKS_PER_PASS)):
            del self._dirty_task_ids[task_id]
            task = ctx.draft.task(task_id)
            if task is not None and is_desired_running(task) and not is_terminal(task):
                with ctx.guard_service(task.service_id):
                    self._connect_task(ctx, task)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._dirty_task_ids else None

    def _queue_tasks(self, tasks: Iterable[api.Task]) -> None:
        for task in tasks:
            if task.connections or task.service_id in self._connected_service_ids:
                self._dirty_task_ids[task.id] = None

    def _connect_task(self, ctx: PassContext, task: api.Task) -> None:
        address_by_network = {one.network.network_id: one.address for one in task.connections}
        changed = copy_with(task)
        changed.ClearField("connections")
        for reference, network in _list_wanted(ctx.draft, task):
            try:
                address = address_by_network.get(network.id)
                address = address or pick_address(ctx.draft, network, task.id)
            except AddressUnavailable:
                self._waiting_task_ids[task.id] = None
            else:
                changed.connections.add(network=reference, address=address)
        if changed != task:
            with ctx.draft.group(slot_key(task)):
                ctx.replace_task(changed)


def _connections_of(service: object) -> list[api.NetworkReference]:
    return list(service.connections) if isinstance(service, api.Service) else []


def _list_wanted(view: View, task: api.Task) -> list[tuple[api.NetworkReference, api.Network]]:
    """Return the service's connections that the task can have, and that its spec lacks."""
    node, spec = view.node(task.node_id), view.spec(task.service_id, task.revision)
    if node is None or spec is None or task.status.state < api.TASK_STATE_ASSIGNED:
        return []
    if predefined_network_of(spec.task) or not has_networks(node.description.data_path):
        return []
    joined = {address.network_id for address in task.addresses}
    return [
        (reference, network)
        for reference in _connections_of(view.service(task.service_id))
        if reference.network_id not in joined
        and (network := view.get(api.Network, reference.network_id))
    ]
