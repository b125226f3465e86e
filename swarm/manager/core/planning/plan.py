"""Implement `--plan`: predict the effects of requests without changing the cluster.

Several requests, such as those for a stack's services, can be planned together.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.networks import domains
from swarm.manager.core.controlapi.objects import remove
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import (
    canaries,
    previews,
    service_releases,
    stack,
    stack_rollback,
)
from swarm.manager.core.controlapi.stacks.release_result import result_of
from swarm.manager.core.controlapi.warnings.data_warnings import warn_of_data
from swarm.manager.core.controlapi.warnings.interruptions import warn_of_interruptions
from swarm.manager.core.controlapi.warnings.nodes import drain_warnings, warn_of_transfers
from swarm.manager.core.controlapi.warnings.services import find_warnings_of_all, warn_of_open_ports
from swarm.manager.core.controlapi.warnings.snapshot_warnings import warn_of_snapshots
from swarm.manager.core.datasets.rows import describe_dataset, list_fixed
from swarm.manager.core.errors import InvalidRequest, rejection_error
from swarm.manager.core.planning.dry_run import DryRun
from swarm.manager.core.planning.explanation import sort_tasks, waiting_groups
from swarm.manager.core.requests.requests import check_transaction
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.scheduler.nodes import is_active, list_nodes
from swarm.manager.core.scheduler.scheduler import needs_node
from swarm.manager.core.store import Ids, Store, View, is_down
from swarm.manager.core.store.audit_endings import list_paused_services
from swarm.manager.core.store.capacity import check_capacity
from swarm.manager.core.store.objects import replacement_of
from swarm.manager.core.transfers.drains import find_unmoved
from swarm.model.messages import copy_with
from swarm.model.services.modes import replicas_in, replicas_of
from swarm.model.services.updates import has_canary
from swarm.model.stacks.stacks import stack_of

# A plan lists at most this many tasks. The rest are only counted.
_LISTED_MAX = 5_000
_WHO = "plan"
_ADMIN = api.User(spec=api.UserSpec(role=api.USER_ROLE_ADMIN))


@dataclass(slots=True)
class _Objects:
    """The original specs and the names of the changed services and nodes, keyed by id."""

    services: dict[str, api.ServiceSpec | None] = field(
        default_factory=dict[str, api.ServiceSpec | None]
    )
    nodes: dict[str, api.NodeSpec] = field(default_factory=dict[str, api.NodeSpec])
    names: dict[str, str] = field(default_factory=dict[str, str])
    # The dry run stores specs with faster updates, so the requested ones are kept here.
    new_specs: dict[str, api.ServiceSpec] = field(default_factory=dict[str, api.ServiceSpec])
    stack_changes: list[api.StackChange] = field(default_factory=list[api.StackChange])
    notes: list[str] = field(default_factory=list[str])
    warnings: list[str] = field(default_factory=list[str])


def plan(
    store: Store,
    changes: Sequence[api.PlannedChange],
    ids: Ids,
    now_ns: int,
    is_awaited: Callable[[], bool] = lambda: True,
    user: api.User = _ADMIN,
) -> api.PlanResponse:
    """Apply changes to a disposable copy of the store and report their effects.

    Work that is already in progress is finished first and isn't reported. Planning stops early if
    `is_awaited` returns False. Raise InvalidRequest if the real request would be rejected for
    `user`.
    """
    index = store.store_version
    for change in changes:
        _check_version(store, change)
    objects = _Objects(notes=list(_describe_unfinished(store, changes, now_ns)))
    dry_run = DryRun(store, ids, now_ns, is_awaited)
    complete = dry_run.run_until_idle()
    before = [task for task in store.tasks() if is_active(task)]
    waited = frozenset(task.id for task in store.tasks_unassigned())
    dry_run.record_placements()
    known_releases = {release.id for release in store.rows(api.Release)}
    for change in changes:
        _apply_change(dry_run, user, change, ids, objects)
    # Several changes may concern one stack, and only its final state counts.
    stacks = (one.deploy_stack.name or one.rollback_stack.name for one in changes)
    for name in dict.fromkeys(filter(None, stacks)):
        objects.warnings += warn_of_open_ports(store.services_of_stack(name))
    objects.warnings += _warn_of_paused_updates(store, known_releases)
    complete = dry_run.run_until_idle() and complete
    if sum(_move_drained_data(dry_run, key, objects) for key in objects.nodes):
        complete = dry_run.run_until_idle() and complete
    stopped = [task for task in before if not is_active(store.task(task.id) or api.Task())]
    started = list(dry_run.placed.values())
    answer = api.PlanResponse(
        index=index,
        objects=_planned_objects(store, objects),
        tasks_started=len(started),
        tasks_stopped=len(stopped),
        waiting=waiting_groups(store, _newly_waiting(store, waited, objects.services)),
        cut_off=not complete,
        stack_changes=objects.stack_changes,
        notes=[*objects.notes, *_describe_canaries(store, objects)],
        warnings=dict.fromkeys([*objects.warnings, *_service_warnings(store, objects)]),
    )
    answer.warnings.extend(_describe_kept_replicas(answer.objects))
    answer.started.extend(_planned_tasks(store, started))
    answer.stopped.extend(_planned_tasks(store, stopped))
    for task in answer.stopped:
        task.hostname = objects.names.get(task.node_id, task.hostname)  # The node may be removed.
    return answer


def _check_version(view: View, change: api.PlannedChange) -> None:
    """Raise InvalidRequest if an update is based on an outdated version of its object."""
    match change.WhichOneof("kind"):
        case "update_service":
            asked = change.update_service
            index = asked.check_index if asked.HasField("check_index") else None
            service.check_version(view, asked.service_id, asked.version, index)
        case "update_node":
            asked_node = change.update_node
            index = asked_node.check_index if asked_node.HasField("check_index") else None
            node.check_version(view, asked_node.node_id, asked_node.version, index)
        case _:
            pass


def _describe_unfinished(
    view: View, changes: Iterable[api.PlannedChange], now_ns: int
) -> Iterator[str]:
    """Yield a note for each stack whose newest release is still in progress."""
    for change in changes:
        for release in view.releases_of(change.deploy_stack.name)[-1:]:
            if result_of(view, release, now_ns).state == api.RELEASE_STATE_IN_PROGRESS:
                yield f"Release {release.number} is still in progress. The plan leaves it out."


def _warn_of_paused_updates(view: View, known_releases: Collection[str]) -> Iterator[str]:
    """Yield a warning for each paused update that makes a new release fail immediately."""
    for release in (one for one in view.rows(api.Release) if one.id not in known_releases):
        for name in list_paused_services(view, release):
            yield (
                f"The update of {name} is still paused. Your change is applied, but release "
                f"{release.number} counts as failed. Fix {name} too, or roll the stack back first."
            )


def _move_drained_data(dry_run: DryRun, node_id: str, objects: _Objects) -> int:
    """Give the data that a drain moves to its next node. Return the number of moves."""
    store, count = dry_run.store, 0
    drained = store.node(node_id)
    # `drain_warnings` says that the data of a node that is down waits.
    if drained is None or is_down(drained):
        return 0
    for dataset in find_unmoved(store, drained):
        places, what = Destinations(store, list_nodes(store), dataset), describe_dataset(dataset)
        to_id = places.choose_node() if drained.spec.drain.move_volumes else dataset.standby_node_id
        info = places.nodes.get(to_id)
        reason = places.describe_lack() if info is None else places.why_unfit(info)
        if reason := next(list_fixed(store, dataset), reason):
            objects.warnings.append(f"The {what} can't move, so the drain can't finish. {reason}")
            continue
        moved = copy_with(dataset, node_id=to_id, standby_node_id="")
        dry_run.commit(api.Transaction(changes=[replacement_of(moved)]))
        objects.notes.append(
            f"The {what} moves to {store.node_name(to_id)}. Its services stop while the last "
            "changes are copied."
        )
        count += 1
    return count


def _describe_canaries(view: View, objects: _Objects) -> Iterator[str]:
    for row in filter(None, map(view.service, objects.services)):
        if has_canary(row) and not row.held:
            replicas = replicas_of(row, view.current_spec(row.id))
            yield (
                f"The plan ends at the canary of {row.name}, which is {len(row.canary.slots)} of "
                f"{replicas} replicas. The others are updated once it is promoted."
            )


def _apply_change(
    dry_run: DryRun, user: api.User, change: api.PlannedChange, ids: Ids, objects: _Objects
) -> None:
    store, now_ns = dry_run.store, dry_run.now_ns
    service_id = node_id = ""
    match change.WhichOneof("kind"):
        case "create_service":
            transaction = service.create(store, change.create_service.spec, ids, _WHO)
            service_id = transaction.changes[0].create.service.id
        case "update_service":
            service_id = change.update_service.service_id
            # The versions were checked before the dry run changed the store.
            asked = copy_with(change.update_service, version=0)
            asked.ClearField("check_index")
            transaction, release = service_releases.update(store, asked, now_ns, _WHO)
            if release:
                name = stack_of(store.current_spec(service_id).annotations.labels)
                objects.notes.append(f"This makes release {release} of stack {name}.")
        case "remove_service":
            service_id = resolve.service(store, change.remove_service.reference).id
            transaction = remove(store, api.Service, service_id, _WHO)
        case "update_node":
            node_id = change.update_node.node_id
            everybody = [member.raft_id for member in store.members()]
            spec = change.update_node.spec
            transaction = node.update(store, node_id, 0, spec, everybody, _WHO)
        case "remove_node":
            node_id = resolve.node(store, change.remove_node.reference).id
            force = change.remove_node.force
            transaction = node.remove(store, node_id, force, _WHO, abandon_volumes=True)
            objects.warnings += [
                f"Services start without the {describe_dataset(row)}."
                for row in node.find_data(store, node_id)
            ]
            objects.warnings += [
                f"The backups in the target {name} are lost with the node."
                for name in node.find_targets(store, node_id)
            ]
        case "deploy_stack":
            transaction, parts = stack.deploy(store, change.deploy_stack, ids, now_ns, _WHO)
            objects.notes += previews.convert(store, change.deploy_stack)[1]
            _record_stack_changes(store, objects, parts)
        case "rollback_stack":
            transaction, answer = stack_rollback.rollback(
                store, change.rollback_stack, ids, now_ns, _WHO
            )
            objects.notes += [f"The rollback restores release {answer.rollback_to}.", *answer.notes]
            _record_stack_changes(store, objects, answer.changes)
        case "end_canaries":
            transaction, ended = canaries.end(store, change.end_canaries, ids, now_ns, _WHO)
            objects.notes += ended.notes
            _record_stack_changes(store, objects, ended.changes)
        case _:
            raise InvalidRequest("a change of a kind that this version can't plan")
    _record_old_spec(store, objects, service_id, node_id)
    objects.warnings += warn_of_data(store, transaction)
    objects.warnings += warn_of_snapshots(store, transaction)
    objects.warnings += warn_of_interruptions(store, transaction)
    objects.warnings += domains.warn_of_changes(store, transaction)
    _commit_or_raise(dry_run, user, transaction)
    objects.new_specs |= {row.service_id: row.spec for row in new_revisions(transaction)}
    found = store.service(service_id)
    if found is not None:
        objects.names[service_id] = found.name
        old_spec = objects.services[service_id] or api.ServiceSpec()
        if store.current_spec(service_id).endpoint != old_spec.endpoint:
            objects.warnings += warn_of_open_ports([found])
    if node_id:
        objects.warnings += warn_of_transfers(store, node_id)
    if (machine := store.node(node_id)) is not None:
        objects.warnings += drain_warnings(store, machine)


def _service_warnings(view: View, objects: _Objects) -> list[str]:
    found = filter(None, map(view.service, objects.services))
    return find_warnings_of_all(view, [view.current_spec(row.id) for row in found])


def _count_kept_replicas(view: View, row: api.Service) -> int:
    """Return the number of replicas that a waiting update keeps, or 0 if the spec's applies."""
    spec = view.current_spec(row.id)
    count = replicas_of(row, spec)
    return 0 if count == (row.scaled_replicas or replicas_in(spec)) else count


def _describe_kept_replicas(planned: Iterable[api.PlannedObject]) -> Iterator[str]:
    for one in (one for one in planned if one.kept_replicas):
        yield (
            f"The number of replicas of {one.name} stays {one.kept_replicas} while its update "
            f"waits. It doesn't become {replicas_in(one.new_service)} yet."
        )


def _record_stack_changes(view: View, objects: _Objects, parts: Iterable[api.StackChange]) -> None:
    for part in parts:
        if part.action == api.STACK_ACTION_UNCHANGED:
            continue
        if part.table == api.TABLE_SERVICE:
            _record_old_spec(view, objects, part.id, "")
            objects.names[part.id] = part.name
        else:
            objects.stack_changes.append(part)


def _commit_or_raise(dry_run: DryRun, user: api.User, transaction: api.Transaction) -> None:
    """Apply a transaction to the store copy. Raise InvalidRequest if it is rejected."""
    check_transaction(dry_run.store, user, transaction)
    if no_room := check_capacity(dry_run.store, transaction):
        raise InvalidRequest(no_room)
    result = dry_run.commit(transaction)
    if result.code != api.RESULT_OK:
        raise rejection_error(result)


def _record_old_spec(view: View, objects: _Objects, service_id: str, node_id: str) -> None:
    found = view.service(service_id)
    if service_id and service_id not in objects.services:
        objects.services[service_id] = view.spec(service_id, found.revision) if found else None
        objects.names[service_id] = found.name if found else ""
    machine = view.node(node_id)
    if machine is not None and node_id not in objects.nodes:
        objects.nodes[node_id] = machine.spec
        objects.names[node_id] = machine.description.hostname


def _planned_objects(view: View, objects: _Objects) -> Iterable[api.PlannedObject]:
    for service_id, old in objects.services.items():
        found = view.service(service_id)
        stored = view.spec(service_id, found.revision) if found is not None else None
        new = objects.new_specs.get(service_id, stored) if found is not None else None
        yield api.PlannedObject(
            id=service_id if old is not None else "",
            name=objects.names[service_id],
            old_service=old,
            new_service=new,
            kept_replicas=_count_kept_replicas(view, found) if found is not None else 0,
        )
    for node_id, old_spec in objects.nodes.items():
        machine = view.node(node_id)
        new_spec = machine.spec if machine is not None else None
        yield api.PlannedObject(
            id=node_id, name=objects.names[node_id], old_node=old_spec, new_node=new_spec
        )


def _newly_waiting(
    view: View, waited: Collection[str], services: Mapping[str, object]
) -> list[api.Task]:
    """Return the pending tasks that are new or belong to one of the changed services."""
    return [
        task
        for task in view.tasks_unassigned()
        if needs_node(task) and (task.service_id in services or task.id not in waited)
    ]


def _planned_tasks(view: View, tasks: Iterable[api.Task]) -> list[api.PlannedTask]:
    return [
        api.PlannedTask(
            service_name=task.service_name,
            slot=task.slot,
            node_id=task.node_id,
            hostname=view.node_name(task.node_id),
        )
        for task in sort_tasks(tasks)[:_LISTED_MAX]
    ]
