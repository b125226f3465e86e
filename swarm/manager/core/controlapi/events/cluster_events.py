"""Translate store changes into Docker-style events for `swarmctl events`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from swarm import api
from swarm.manager.core.controlapi.events.container_events import container_events
from swarm.manager.core.store import StoreChange, View, noun_of
from swarm.model.nodes.conditions import is_blocked, list_kinds
from swarm.model.services.autoscaling import describe_autoscaling
from swarm.model.services.containers import is_container
from swarm.model.services.modes import replicas_of
from swarm.model.services.schedules import describe_left_out, describe_run, is_scheduled, state_name
from swarm.model.services.tasks import task_name
from swarm.model.services.updates import (
    describe_canary,
    has_canary,
    is_canary_waiting,
    was_rolled_back,
)
from swarm.model.transfers import has_ended, kind_name

# Only these task states produce an event. The others are too brief to interest users.
_TASK_STATES = (
    api.TASK_STATE_ASSIGNED,
    api.TASK_STATE_RUNNING,
    api.TASK_STATE_COMPLETE,
    api.TASK_STATE_SHUTDOWN,
    api.TASK_STATE_FAILED,
    api.TASK_STATE_REJECTED,
    api.TASK_STATE_ORPHANED,
)

# These kinds correspond to Docker's engine-level events, as opposed to its swarm events. The
# engine-level events are generated only if a client asks for one of these kinds.
_ENGINE_KINDS = frozenset({"container", "image", "network", "volume"})

Attributes = dict[str, str]


def events_of(
    changes: Sequence[StoreChange], view: View, kinds: Collection[str] = ()
) -> Iterator[api.ClusterEvent]:
    """Yield the events of the changes, in order.

    Events about containers, images and volumes are only yielded if `kinds` names them.
    """
    # A removed container's spec may already be gone from the store, so collect the specs that
    # appear in the changes too.
    rows = (change.row for change in changes)
    specs = {(r.service_id, r.revision): r.spec for r in rows if isinstance(r, api.ServiceRevision)}

    def find_spec(service_id: str, revision: int) -> api.ServiceSpec | None:
        return specs.get((service_id, revision)) or view.spec(service_id, revision)

    for change in changes:
        # A standalone container is stored as a service. If the client gets container events, hide
        # the service event so that the change isn't reported twice.
        row = change.row
        spec = find_spec(row.id, row.revision) if isinstance(row, api.Service) else None
        is_hidden = "container" in kinds and spec is not None and is_container(spec)
        found = [None if is_hidden else _event_of(change, view)]
        if _ENGINE_KINDS.intersection(kinds):
            found += [*container_events(change, view, find_spec), *_storage_events(change)]
        for event in filter(None, found):
            if not kinds or event.kind in kinds:
                event.store_version, event.at_ns = change.store_version, change.at_ns
                yield event


def _storage_events(change: StoreChange) -> Iterator[api.ClusterEvent]:
    """Yield Docker's events for a change to an image or to a volume created by `volume create`."""
    row = change.row
    if isinstance(row, api.Volume):
        action = "destroy" if change.new is None else "create"
        attributes = {"driver": row.driver}
        yield api.ClusterEvent(kind="volume", action=action, id=row.name, attributes=attributes)
    elif isinstance(row, api.Image):
        before = set(change.old.names if isinstance(change.old, api.Image) else ())
        after = set(row.names if change.new is not None else ())
        actions = [("tag", name) for name in sorted(after - before)]
        actions += [("untag", name) for name in sorted(before - after)]
        actions += [("delete", row.config_digest)] if change.new is None else []
        for action, name in actions:
            attributes = {**row.labels, "name": name}
            yield api.ClusterEvent(
                kind="image", action=action, id=row.config_digest, attributes=attributes
            )


def _event_of(change: StoreChange, view: View) -> api.ClusterEvent | None:
    old = change.old
    match change.row:
        case api.Service() as row:
            before = old if isinstance(old, api.Service) else None
            return _object_event(change, row.id, row.name, _service_diff(before, row, view))
        case api.Node() as row:
            before = old if isinstance(old, api.Node) else None
            return _object_event(change, row.id, row.description.hostname, _node_diff(before, row))
        case api.Secret() | api.Config() | api.Network() as row:
            return _object_event(change, row.id, row.spec.annotations.name, {"": ""})
        case api.Task() as row:
            return _task_event(change, row, view)
        case api.Transfer() as row:
            return _transfer_event(change, row, view)
        case _:
            return None


def _transfer_event(
    change: StoreChange, transfer: api.Transfer, view: View
) -> api.ClusterEvent | None:
    if not isinstance(change.old, api.Transfer):
        action = "create"
    elif has_ended(transfer) and not has_ended(change.old):
        action = "cancelled" if transfer.cancelled else "failed" if transfer.error else "complete"
    else:
        return None
    attributes = {
        "name": transfer.owner.name,
        "kind": kind_name(transfer),
        "node": transfer.node_id and view.node_name(transfer.node_id),
        "to": transfer.to_node_id and view.node_name(transfer.to_node_id),
        "backup": transfer.backup.id,
        "error": transfer.error,
        "warning": transfer.warning,
    }
    shown = {key: value for key, value in attributes.items() if value}
    return api.ClusterEvent(kind="transfer", action=action, id=transfer.id, attributes=shown)


def _object_event(
    change: StoreChange, key: str, name: str, differing: Attributes
) -> api.ClusterEvent | None:
    """Return a create, update or remove event, or None if nothing visible changed."""
    if change.old is None:
        action, attributes = "create", {}
    elif change.new is None:
        action, attributes = "remove", {}
    elif differing:
        action, attributes = "update", {k: v for k, v in differing.items() if k}
    else:
        return None
    return api.ClusterEvent(
        kind=noun_of(change.table), action=action, id=key, attributes={"name": name} | attributes
    )


def _service_diff(old: api.Service | None, new: api.Service, view: View) -> Attributes:
    if old is None or old is new:
        return {}
    found: Attributes = {}
    before = view.spec(old.id, old.revision) or api.ServiceSpec()
    after = view.spec(new.id, new.revision) or api.ServiceSpec()
    _add_diff(found, "replicas", _replica_count(old, before), _replica_count(new, after))
    if (scaling := describe_autoscaling(new)) not in ("", describe_autoscaling(old)):
        found["autoscaling"] = scaling
    if old.revision != new.revision:
        found["revision"] = str(new.revision)
        _add_diff(found, "image", before.task.container.image, after.task.container.image)
    _add_diff(found, "updatestate", _update_state(old), _update_state(new))
    if has_canary(old) and not has_canary(new):
        found["canary"] = new.update.message if was_rolled_back(new) else "ended"
    elif is_canary_waiting(new) and not is_canary_waiting(old):
        found["canary"] = describe_canary(new)
    if new.pending.message != old.pending.message:
        found["pending"] = new.pending.message
    _add_diff(found, "quarantine", old.quarantine.reason, new.quarantine.reason)
    return found | _run_diff(old, new) if is_scheduled(new) else found


def _run_diff(old: api.Service, new: api.Service) -> Attributes:
    """Describe the runs that ended, began or were left out. One change can do all three."""
    found: Attributes = {}
    sentences: list[str] = []
    previous = new.schedule.previous_run
    if old.run.number != new.run.number and previous != old.run:
        sentences.append(describe_run(new, previous))
    if old.run != new.run:
        found |= {"run": str(new.run.number), "runstate": state_name(new.run)}
        sentences.append(describe_run(new, new.run))
    if old.schedule.left_out != new.schedule.left_out:
        sentences.append(describe_left_out(new))
    if text := " ".join(filter(None, sentences)):
        found["schedule"] = text
    return found


def _replica_count(service: api.Service, spec: api.ServiceSpec) -> str:
    is_known = spec.HasField("replicated") or service.scaled_replicas
    return str(replicas_of(service, spec)) if is_known else ""


def _update_state(service: api.Service) -> str:
    state = api.UpdateState.Name(service.update.state).removeprefix("UPDATE_STATE_").lower()
    return "" if state == "none" else state


def _node_diff(old: api.Node | None, new: api.Node) -> Attributes:
    if old is None or old is new:
        return {}
    found: Attributes = {}
    before, after = _node_attributes(old), _node_attributes(new)
    for name in before:
        _add_diff(found, name, before[name], after[name])
    _add_diff(found, "quarantine", old.quarantine.reason, new.quarantine.reason)
    _add_diff(found, "condition", ",".join(list_kinds(old)), ",".join(list_kinds(new)))
    _add_diff(found, "blocked", _blocked_word(old), _blocked_word(new))
    if not found and old.spec != new.spec:
        found[""] = ""
    return found


def _blocked_word(node: api.Node) -> str:
    return "true" if is_blocked(node) else ""


def _node_attributes(node: api.Node) -> Attributes:
    names = {
        "availability": api.NodeAvailability.Name(node.spec.availability),
        "role": api.NodeRole.Name(node.role),
        "state": api.NodeState.Name(node.status.state),
    }
    return {key: name.lower().removeprefix(f"node_{key}_") for key, name in names.items()}


def _add_diff(found: Attributes, name: str, old: str, new: str) -> None:
    """Add Docker's `NAME.old` and `NAME.new` attributes if the two values differ."""
    if old != new:
        found.update({f"{name}.{when}": v for when, v in (("old", old), ("new", new)) if v})


def _task_event(change: StoreChange, task: api.Task, view: View) -> api.ClusterEvent | None:
    state = task.status.state
    before = change.old.status.state if isinstance(change.old, api.Task) else None
    if change.new is None:
        action = "remove"
    elif before is None:
        action = "create"
    elif before != state and state in _TASK_STATES:
        action = api.TaskState.Name(state).removeprefix("TASK_STATE_").lower()
    else:
        return None
    node = view.node(task.node_id) if task.node_id else None
    attributes = {
        "name": task_name(task),
        "service": task.service_name,
        "node": node.description.hostname if node is not None else task.node_id,
        "error": " ".join(task.status.err.split()),
    }
    if task.rebalances and action == "create":
        attributes["reason"] = "rebalancing"
    if task.status.container.HasField("exit_code"):
        attributes["exitCode"] = str(task.status.container.exit_code)
    return api.ClusterEvent(
        kind="task",
        action=action,
        id=task.id,
        attributes={key: value for key, value in attributes.items() if value},
    )
