"""Lookup of objects by id, name or unique id prefix, as in Docker."""

from collections.abc import Callable, Collection
from typing import TypeVar

from swarm import api
from swarm.manager.core.store import View, is_desired_running
from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest

_Row = TypeVar("_Row", api.Node, api.Service, api.Task, api.Secret, api.Config)

# The error for an ambiguous id prefix counts at most this many matches.
_MATCHES_COUNTED_MAX = 100


def node(view: View, reference: str) -> api.Node:
    """By id, hostname or id prefix. Raises InvalidRequest."""
    return _resolve_row("node", api.TABLE_NODE, reference, view, view.node, view.nodes_by_hostname)


def service(view: View, reference: str) -> api.Service:
    """By id, name or id prefix. Raises InvalidRequest."""

    def by_name(name: str) -> Collection[api.Service]:
        found = view.service_by_name(name)
        return (found,) if found is not None else ()

    return _resolve_row("service", api.TABLE_SERVICE, reference, view, view.service, by_name)


def secret(view: View, reference: str) -> api.Secret:
    """By id, name or id prefix. Raises InvalidRequest."""

    def by_name(name: str) -> Collection[api.Secret]:
        found = view.secret_by_name(name)
        return (found,) if found is not None else ()

    return _resolve_row("secret", api.TABLE_SECRET, reference, view, view.secret, by_name)


def config(view: View, reference: str) -> api.Config:
    """By id, name or id prefix. Raises InvalidRequest."""

    def by_name(name: str) -> Collection[api.Config]:
        found = view.config_by_name(name)
        return (found,) if found is not None else ()

    return _resolve_row("config", api.TABLE_CONFIG, reference, view, view.config, by_name)


def task(view: View, reference: str) -> api.Task:
    """By id, name ("web.1", "web.1.ID", of a global service "web.NODE") or id prefix.

    Raises InvalidRequest.
    """
    return _resolve_row(
        "task", api.TABLE_TASK, reference, view, view.task, lambda name: tasks_named(view, name)
    )


def _resolve_row(
    noun: str,
    table: api.Table.ValueType,
    reference: str,
    view: View,
    by_id: Callable[[str], _Row | None],
    by_name: Callable[[str], Collection[_Row]],
) -> _Row:
    if not reference:
        raise InvalidRequest(f"No {noun} given. Give its id, its name, or the beginning of its id.")
    if (found := by_id(reference)) is not None:
        return found
    named = by_name(reference)
    if named:
        return _single_match(noun, reference, list(named), "name")
    ids = view.ids_with_prefix(table, reference, _MATCHES_COUNTED_MAX)
    found_rows = [row for key in ids if (row := by_id(key)) is not None]
    return _single_match(noun, reference, found_rows, "ID prefix")


def _single_match(noun: str, reference: str, found: list[_Row], how: str) -> _Row:
    if not found:
        raise InvalidRequest(f"{noun} {reference} not found", ErrorCode.NOT_FOUND)
    if len(found) > 1:
        raise InvalidRequest(
            f"{noun} {reference} is ambiguous ({len(found)} matches found based on {how}). "
            "Use the id."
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
    if last.isdecimal():
        tasks = view.tasks_of_slot(found.id, int(last))
    else:
        tasks = view.tasks_of_slot(found.id, 0, last)
    live = [task for task in tasks if is_desired_running(task)]
    return live or tasks
