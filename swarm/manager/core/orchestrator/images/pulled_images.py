"""Choose the nodes that keep a replica of a service's image, if that comes from a registry.

The registry may refuse the image just when a task must move. So two nodes keep it, and the task's
new node copies it from them (docs/design/images.md).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, islice

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.orchestrator.images.image_placement import (
    COPIES,
    rotate_nodes,
    serves_images,
)
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.manager.core.store.image_names import find_image_of, find_revisions
from swarm.manager.core.store.kinds import by_image_keeper, by_platform, image_id_of
from swarm.model.containers.isolation import confines_nothing, runs_only_demo
from swarm.model.images.reference import image_key, is_demo, repository_of
from swarm.model.messages import copy_with
from swarm.model.nodes.conditions import is_blocked
from swarm.model.services.containers import is_one_off
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import is_desired_running

# These limits keep a pass below 10 ms. If no node of a sample fits, a manager keeps the image.
_SERVICES_PER_PASS = 10
_NODES_SAMPLED_MAX = 50
_TASKS_SAMPLED_MAX = 200


class PulledImagePlacement(Controller):
    """Writes `Service.image_keeper_ids`, revisiting only the services affected by a change."""

    def __init__(self) -> None:
        self._dirty: dict[str, None] = {}
        # The services that have too few keepers on one of their platforms.
        self._under_replicated: dict[str, None] = {}
        # These services wait for a task to get a node, because that node pulls the image anyway.
        self._unplaced: set[str] = set()

    def next_wakeup(self, ctx: PassContext) -> float | None:
        return ctx.now if self._dirty else None

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        self.retry_row(row, view)

    def retry_row(self, row: StoreObject, _view: View) -> None:
        if isinstance(row, api.Service):
            self._dirty[row.id] = None

    def ingest_change(self, change: StoreChange, view: View, _now: float) -> None:
        match row := change.row:
            case api.Task() if row.node_id and row.service_id in self._unplaced:
                self._dirty[row.service_id] = None
            case api.Task() if _begins_on_new_platform(view, change.old, row):
                self._dirty[row.service_id] = None
            case api.Service() if affects_keepers(change):
                self._dirty[row.id] = None
            case api.Node() if _keeper_facts(change.old) != _keeper_facts(change.new):
                kept = view.find(api.Service, by_image_keeper, row.id)
                self._dirty |= dict.fromkeys(service.id for service in kept)
                self._dirty |= self._under_replicated
            case api.Image():
                # A service's reference may begin or cease to mean one of the cluster's images.
                old_names = change.old.names if isinstance(change.old, api.Image) else ()
                for key in (row.id, *row.names, *old_names):
                    self._dirty |= {one.service_id: None for one in find_revisions(view, key)}
            case _:
                pass

    def run_pass(self, ctx: PassContext) -> None:
        for service_id in list(islice(self._dirty, _SERVICES_PER_PASS)):
            del self._dirty[service_id]
            self._under_replicated.pop(service_id, None)
            self._unplaced.discard(service_id)
            service = ctx.draft.service(service_id)
            if service is not None and not ctx.quarantine.contains(api.TABLE_SERVICE, service_id):
                with ctx.guard_service(service_id):
                    node_ids = self._choose_keepers(ctx.draft.base, service_id)
                    if node_ids != list(service.image_keeper_ids):
                        changed = copy_with(service)
                        changed.image_keeper_ids[:] = node_ids
                        ctx.draft.replace(changed)

    def _choose_keepers(self, view: View, service_id: str) -> list[str]:
        service = view.service(service_id) or api.Service()
        specs = [spec for spec in list_live_specs(view, service) if is_pulled(view, spec)]
        if not specs or is_one_off(specs[0]) or is_scaled_to_zero(view.current_spec(service_id)):
            return []
        tasks = list(islice(view.tasks_of_service(service_id), _TASKS_SAMPLED_MAX))
        if not (service.image_keeper_ids or is_scheduled(service) or any(t.node_id for t in tasks)):
            self._unplaced.add(service_id)
            return []
        # These nodes have the image, or get it anyway.
        user_ids = [
            *(task.node_id for task in tasks if is_desired_running(task)),
            *(dataset.standby_node_id for dataset in rows.of_service(view, service)),
        ]
        preferred_ids = dict.fromkeys([*service.image_keeper_ids, *user_ids])
        preferred = list(filter(None, map(view.node, preferred_ids)))
        # A worker must not get every image and login just by reporting a platform of its own.
        trusted = filter(None, (*map(view.node, user_ids), *view.manager_nodes()))
        demand, node_ids = demand_of(specs[0]), list[str]()
        for platform in sorted({one for node in trusted for one in by_platform(node)}):
            chosen = _choose_on_platform(view, specs, demand, platform, preferred)
            if len(chosen) < COPIES or _lacks_managers(specs, chosen):
                self._under_replicated[service_id] = None
            node_ids += (node.id for node in chosen)
        return node_ids


def _choose_on_platform(
    view: View,
    specs: Sequence[api.ServiceSpec],
    demand: Demand,
    platform: tuple[str, str],
    preferred: Sequence[api.Node],
) -> list[api.Node]:
    """Return the keepers among the nodes of one platform, which all pull the same bytes.

    An image may be private. So it goes only to nodes that may run the task, and to managers, which
    have the login anyway.
    """
    image = specs[0].task.container.image

    def may_keep(node: api.Node) -> bool:
        return (
            platform in by_platform(node)
            and serves_images(node)
            and not (runs_only_demo(node) or confines_nothing(node))
            and demand.runs_on_platform(node)
            and (_is_manager(node) or demand.allows_node(node))
            and not (is_blocked(node) and find_kept(node, image) is None)
        )

    # Services with the same image tend to get the same keepers.
    others = rotate_nodes(view.find(api.Node, by_platform, platform), repository_of(image))
    sampled = filter(may_keep, islice(others, _NODES_SAMPLED_MAX))
    fitting = (node for node in sampled if why_unfit(node, demand) is None)
    new = (node for node in fitting if all(node.id != one.id for one in preferred))
    chosen = list(islice(chain(filter(may_keep, preferred), new), COPIES))
    if chosen:
        managers = sorted(filter(may_keep, view.manager_nodes()), key=lambda node: node.id)
        chosen += [node for node in managers if all(node.id != one.id for one in chosen)]
    if _has_tag(specs):
        chosen.sort(key=lambda node: not _is_manager(node))
    return chosen[:COPIES]


def _begins_on_new_platform(view: View, old: object, task: api.Task) -> bool:
    """Return True if the task has just got a node, and no keeper has that node's platform."""
    if (isinstance(old, api.Task) and old.node_id) or (node := view.node(task.node_id)) is None:
        return False
    keeper_ids = (view.service(task.service_id) or api.Service()).image_keeper_ids
    platforms = {by_platform(one) for one in filter(None, map(view.node, keeper_ids))}
    return bool(platforms) and by_platform(node) not in platforms


def _has_tag(specs: Sequence[api.ServiceSpec]) -> bool:
    """Return True if an image has no digest. Nodes accept such an image only from a manager."""
    return not all(image_id_of(spec.task.container) for spec in specs)


def _lacks_managers(specs: Sequence[api.ServiceSpec], keepers: Sequence[api.Node]) -> bool:
    return _has_tag(specs) and not all(map(_is_manager, keepers))


def _is_manager(node: api.Node) -> bool:
    return node.role == api.NODE_ROLE_MANAGER


def _keeper_facts(node: object) -> object:
    """Return the facts that decide whether a node may keep an image, or None if it keeps none."""
    if not (isinstance(node, api.Node) and serves_images(node)):
        return None
    reported = node.description
    machine = reported.hostname, reported.platform, reported.engine, reported.resources
    return node.status.state, node.spec, node.role, is_blocked(node), reported.data_path, machine


def affects_keepers(change: StoreChange) -> bool:
    """Return True if a service has other keepers or other live revisions after the change."""
    old, new = (
        (_list_live_revisions(row), row.image_keeper_ids) if isinstance(row, api.Service) else None
        for row in (change.old, change.new)
    )
    return old != new


def _list_live_revisions(service: api.Service) -> list[int]:
    return [*dict.fromkeys((service.revision, service.task_revision, service.stable_revision))]


def list_live_specs(view: View, service: api.Service) -> Iterator[api.ServiceSpec]:
    """Yield the specs that a new task can get, newest first. An unfinished update has two."""
    return filter(None, (view.spec(service.id, one) for one in _list_live_revisions(service)))


def is_pulled(view: View, spec: api.ServiceSpec) -> bool:
    """Return True if nodes get the spec's image from a registry."""
    container = spec.task.container
    return not is_demo(container.image) and find_image_of(view, container) is None


def find_kept(node: api.Node, reference: str) -> api.KeptImage | None:
    """Return the node's report of an image that it keeps for a service, if it has that image."""
    key = image_key(reference)
    return next((one for one in node.description.images.kept if one.key == key), None)
