"""Look up objects by id, name or unique id prefix, as Docker does."""

from collections.abc import Collection, Iterable
from typing import Any

from swarm import api
from swarm.manager.core.errors import InvalidRequest, not_found
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import KIND_BY_TYPE, Row, StoreObject, noun_of
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import NAME_LENGTH_MAX
from swarm.model.services.tasks import is_desired_running

# When an id prefix is ambiguous, stop counting its matches at this number.
_MATCHES_COUNTED_MAX = 100


def node(view: View, reference: str) -> api.Node:
    return find_object(view, api.Node, reference)


def service(view: View, reference: str) -> api.Service:
    return find_object(view, api.Service, reference)


def task(view: View, reference: str) -> api.Task:
    return find_object(view, api.Task, reference)


def service_or_task(view: View, reference: str) -> api.Service | api.Task:
    try:
        return service(view, reference)
    except InvalidRequest as no_service:
        try:
            return task(view, reference)
        except InvalidRequest:
            raise no_service from None


def services_or_tasks(view: View, references: Iterable[str]) -> list[api.Service | api.Task]:
    """Return each service and task once. A name can match a task and its replacement."""
    found: dict[str, api.Service | api.Task] = {}
    for reference in dict.fromkeys(references):
        named = () if view.service_by_name(reference) else tasks_named(view, reference)
        found |= {row.id: row for row in named or [service_or_task(view, reference)]}
    return list(found.values())


def find_object(view: View, row_type: type[Row], reference: str) -> Row:
    """Find an object by id, name or id prefix. Raise InvalidRequest unless exactly one matches."""
    table = KIND_BY_TYPE[row_type].table
    noun = noun_of(table)
    if not reference:
        raise InvalidRequest(f"No {noun} given. Give its id, its name, or the beginning of its id.")
    if (found := view.get(row_type, reference)) is not None:
        return found
    named = _rows_named(view, row_type, reference)
    if named:
        return _single_match(noun, reference, list(named), "name")
    ids = view.ids_with_prefix(table, reference, _MATCHES_COUNTED_MAX)
    found_rows = [row for key in ids if (row := view.get(row_type, key)) is not None]
    return _single_match(noun, reference, found_rows, "ID prefix")


def _rows_named(view: View, row_type: type[StoreObject], name: str) -> Collection[Any]:
    if row_type is api.Node:
        return view.nodes_by_hostname(name)
    if row_type is api.Task:
        return tasks_named(view, name)
    found = view.get_by_name(row_type, name)
    return [found] if found is not None else []


def _single_match(noun: str, reference: str, found: list[Row], how: str) -> Row:
    if not found:
        raise not_found(noun, reference)
    if len(found) > 1:
        raise InvalidRequest(
            f"{noun} {reference} is ambiguous ({len(found)} matches found based on {how}). "
            "Use the id.",
            kind=ErrorKind.AMBIGUOUS,
        )
    return found[0]


def tasks_named(view: View, name: str) -> Collection[api.Task]:
    """Return the tasks with a name such as "web.1", "web.1.TASK_ID" or "web.NODE_ID".

    Service names can contain dots, so the name is split from the right.
    """
    service_name, _, last = name.rpartition(".")
    named = view.task(last)
    if named is not None:
        return (named,) if service_name.startswith(f"{named.service_name}.") else ()
    found = view.service_by_name(service_name)
    if found is None:
        return ()
    if last.isdecimal() and len(last) <= NAME_LENGTH_MAX:
        tasks = view.tasks_of_slot(found.id, int(last))
    else:
        tasks = view.tasks_of_slot(found.id, 0, last)
    live = [task for task in tasks if is_desired_running(task) and not task.stranded_id]
    return live or tasks
