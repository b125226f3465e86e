"""Keep the only writer of a file server's volume from running twice (docs/design/nodes.md).

A node that is down may only be cut off from the managers, and may still reach the file server. We
can't fence it there. So the next task waits until the old one has stopped, or until a user has
drained or removed that node during the outage.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, takewhile

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_shared_place
from swarm.model.quoting import quote_operand
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.containers import has_started
from swarm.model.services.modes import is_job
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal, slot_key
from swarm.model.volumes import describe_volume, find_shared_places


def record_switch_off(node: api.Node, spec: api.NodeSpec) -> None:
    """Record in the node that its machine is off, if `spec` begins a drain while it is down."""
    if is_down(node) and node.spec.availability != spec.availability == api.NODE_AVAILABILITY_DRAIN:
        node.confirmed_outage_ns = node.status.changed_at_ns


def _is_off(node: api.Node | None) -> bool:
    """Return True if a user has removed the node, or drained it during its present outage."""
    return node is None or (
        is_down(node) and 0 < node.confirmed_outage_ns == node.status.changed_at_ns
    )


def _find_own_places(view: View, service_id: str, revision: int) -> dict[str, str]:
    """Return the `find_shared_places` to which no other replica writes at the same time.

    A removed service has no replicas to share with, so all of its places count.
    """
    spec = view.spec(service_id, revision)
    places = find_shared_places(spec) if spec is not None else {}
    if spec is None or not places:
        return {}
    current = view.current_spec(service_id)
    if MULTI_WRITER.value_in(current if view.service(service_id) is not None else spec):
        return {}
    job = current.replicated_job
    is_alone = max(most_replicas(current), min(job.max_concurrent, job.total_completions)) <= 1
    return {key: source for key, source in places.items() if is_alone or ".Task.Slot" in key}


def _find_untied_places(view: View, task: api.Task) -> dict[str, str]:
    places = _find_own_places(view, task.service_id, task.revision) if task.slot else {}
    tied = {volume.name for volume in rows.list_ties(view, task)} if places else ()
    return {key: source for key, source in places.items() if source not in tied}


def find_exclusive_source(view: View, task: api.Task) -> str:
    """Return a volume or path outside any dataset that only this replica writes to, or ""."""
    return next(iter(_find_untied_places(view, task).values()), "")


def _may_run(view: View, task: api.Task) -> bool:
    was_sent = task.status.state >= api.TASK_STATE_ASSIGNED
    return was_sent and not is_terminal(task) and not _is_off(view.node(task.node_id))


def may_still_write(view: View, task: api.Task) -> bool:
    """Return True if the task's node is down, and nobody has confirmed that it is off."""
    if not is_down(view.node(task.node_id)) or not _may_run(view, task):
        return False
    return not _is_replaced(view, task) and bool(find_exclusive_source(view, task))


def _is_replaced(view: View, task: api.Task) -> bool:
    """Return True if a later task has run, which means that the wait for this one has ended."""
    newest_first = reversed(list(view.tasks_of_slot(*slot_key(task))))
    return any(map(has_started, takewhile(lambda one: one.id != task.id, newest_first)))


def list_former_writers(view: View, key: SlotKey, revision: int) -> Iterator[api.Task]:
    """Yield the tasks of other replicas that must stop before this one starts with `revision`.

    They belong to a removed service, or to a job's earlier run.
    """
    places = _find_own_places(view, key.service_id, revision) if key.slot else {}
    if not places:
        return
    # A job with one writer starts its other replicas only after the first.
    is_first = key.slot == 1 and is_job(view.current_spec(key.service_id))
    for task in view.tasks_of_service(key.service_id) if is_first else ():
        if _is_left_behind(task) and _blocks(view, task, key, places):
            yield task
    # A replica that has used a place before shares it with the removed service.
    for task in filter(has_started, view.tasks_of_slot(*key)):
        used = _find_own_places(view, task.service_id, task.revision)
        places = {place: source for place, source in places.items() if place not in used}
    for service_id in _list_writing_services(view, places):
        if view.service(service_id) is None:
            yield from (
                t for t in view.tasks_of_service(service_id) if _blocks(view, t, key, places)
            )


def _blocks(view: View, old: api.Task, key: SlotKey, places: dict[str, str]) -> bool:
    """Return True if the task may still write to one of the replica's places."""
    if not _may_run(view, old):
        return False
    name = (view.service(key.service_id) or api.Service()).name
    return any(
        (".Task.Slot" not in place or old.slot == key.slot)
        and (".Service" not in place or old.service_name == name)
        for place in _find_untied_places(view, old)
        if place in places
    )


def _list_writing_services(view: View, places: dict[str, str]) -> list[str]:
    found = (row for key in places for row in view.find(api.ServiceRevision, by_shared_place, key))
    return sorted({row.service_id for row in found})


def list_next_writers(view: View, task: api.Task) -> Iterator[SlotKey]:
    """Yield the replicas whose `list_former_writers` may have had this task."""
    if view.service(task.service_id) is None:
        for service_id in _list_writing_services(view, _find_untied_places(view, task)):
            tasks = view.tasks_of_service(service_id) if view.service(service_id) else ()
            yield from (slot_key(t) for t in tasks if t.desired_state == api.TASK_STATE_READY)
    elif is_job(view.current_spec(task.service_id)) and _is_left_behind(task):
        yield SlotKey(task.service_id, 1, "")


def _is_left_behind(task: api.Task) -> bool:
    return task.slot > 1 and not is_desired_running(task)


def describe_wait(view: View, task: api.Task) -> str:
    """Say which old writer a task waits for and how to end the wait, or return ""."""
    if task.desired_state != api.TASK_STATE_READY:
        return ""
    key = slot_key(task)
    others = chain(view.tasks_of_slot(*key), list_former_writers(view, key, task.revision))
    old = next((one for one in others if one.id != task.id and may_still_write(view, one)), None)
    node = view.node(old.node_id) if old is not None else None
    if old is None or node is None:
        return ""
    name, what = rows.unique_name(view, node), describe_volume(find_exclusive_source(view, old))
    is_drained = node.spec.availability == api.NODE_AVAILABILITY_DRAIN
    commands = " and then ".join(
        f"`swarmctl node update --availability {value} {quote_operand(name)}`"
        for value in (("pause", "drain") if is_drained else ("drain",))
    )
    return (
        f"waits for {name}, where its old task may still write to {what}. To start it elsewhere, "
        f"switch {name} off and run {commands}. If two tasks can share these files, add the label "
        f"{MULTI_WRITER.label}=true."
    )
