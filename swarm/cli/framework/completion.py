"""Tab completion for the names of services, nodes and other cluster objects."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import CompletionItem

from swarm.cli.framework.flags import BoolFlag
from swarm.cli.framework.session import Session
from swarm.client import SwarmError, contexts
from swarm.model.stacks.stacks import RUN_LABEL, stack_of
from swarm.model.text import truncate_id

if TYPE_CHECKING:
    from swarm import api
    from swarm.client.client import Collection

_TIMEOUT_S = 2.0
"""Completion gives up after this many seconds, so that the shell doesn't hang."""
SHELLS = ("bash", "fish", "zsh")

# Maps a placeholder in a command's help to a function that lists its possible values.
_NAMES: dict[str, Callable[[Session], Iterable[str]]] = {
    "TARGET": lambda s: [
        found.name for found in s.client.backup_targets.list(deadline_s=_TIMEOUT_S)
    ],
    "SERVICE": lambda s: [found.name for found in _annotations(s.client.services)],
    "NODE": lambda s: [
        v.node.description.hostname for v in s.client.nodes.list(deadline_s=_TIMEOUT_S)
    ],
    "SECRET": lambda s: [found.name for found in _annotations(s.client.secrets)],
    "CONFIG": lambda s: [found.name for found in _annotations(s.client.configs)],
    "STACK": lambda s: filter(
        None, (stack_of(found.labels) for found in _annotations(s.client.services))
    ),
    "CONTAINER": lambda s: [
        a.name for a in _annotations(s.client.services) if RUN_LABEL in a.labels
    ],
    "VOLUME": lambda s: [
        found.name for found in s.client.volumes.list(deadline_s=_TIMEOUT_S).volumes
    ],
    "USER": lambda s: [found.name for found in _annotations(s.client.users)],
    "CONTEXT": lambda s: [contexts.DEFAULT, *contexts.list_names(s.environment)],
    "worker": lambda _: ("worker", "manager"),
    "bash": lambda _: SHELLS,
}
_FLAGS = {
    f"--{noun}{suffix}": noun.upper()
    for noun in ("secret", "config")
    for suffix in ("", "-add", "-rm")
}


def offer_names(command: click.Command) -> None:
    """Enable name completion for the command's parameters that refer to cluster objects."""
    for parameter in command.params:
        if isinstance(parameter, BoolFlag):
            parameter.is_flag = True  # Click would take the next word for the flag's value.
        words = _words_of(command, parameter)
        list_names = next((_NAMES[word] for word in _NAMES if word in words), None)
        if list_names is not None:
            _complete_with(parameter, list_names)
        elif "BACKUP" in words:
            parameter.shell_complete = _complete_backup


def _words_of(command: click.Command, parameter: click.Parameter) -> set[str]:
    """Return the parameter's placeholders in the help text, such as SERVICE or NODE."""
    if isinstance(parameter, click.Option):
        by_flag = {_FLAGS[name] for name in parameter.opts if name in _FLAGS}
        return by_flag | {parameter.type.name.upper()}
    if command.name == "create" and parameter.name != "reference":
        return set()  # There is nothing to complete when naming a new object.
    text = parameter.metavar or str(getattr(command, "usage", None) or "")
    return set(re.findall(r"[A-Za-z]+", text))


def _complete_with(
    parameter: click.Parameter, list_names: Callable[[Session], Iterable[str]]
) -> None:
    def complete(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        prefix, comma, start = incomplete.rpartition(",")
        names = sorted(set(_fetch_names(ctx, list_names)))
        return [CompletionItem(prefix + comma + name) for name in names if name.startswith(start)]

    parameter.shell_complete = complete


def _complete_backup(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Offer the backups and snapshots of the stack that the user has typed."""

    def list_ids(session: Session) -> list[str]:
        name, target = ctx.params.get("name") or "", ctx.params.get("target") or ""
        found = session.client.backups.list(
            name, target, with_snapshots=True, deadline_s=_TIMEOUT_S
        )
        return [truncate_id(one.id) for one in (*found.backups, *found.snapshots)]

    ids = sorted(_fetch_names(ctx, list_ids))
    return [CompletionItem(key) for key in ids if key.startswith(incomplete)]


def _fetch_names(ctx: click.Context, list_names: Callable[[Session], Iterable[str]]) -> list[str]:
    """Fetch completion candidates. Return an empty list if the cluster is unreachable."""
    typed = ctx.find_root().params
    session = Session(tuple(typed.get("host") or ()), context=typed.get("context") or "")
    try:
        return list(list_names(session))
    except SwarmError:
        return []
    finally:
        session.close()


def _annotations(collection: Collection[Any]) -> list[api.Annotations]:
    return [item.spec.annotations for item in collection.list(deadline_s=_TIMEOUT_S)]
