"""Parses the service keys that only `swarmctl compose` uses. They aren't sent to the cluster."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm.compose import unsupported
from swarm.compose.command_words import split_command
from swarm.compose.dialect import Dialect
from swarm.compose.errors import Place
from swarm.compose.fields import Fields
from swarm.compose.project import Note
from swarm.compose.tree import Listing, Mapping

KEYS = ("attach", "pull_policy", "develop")
_PULL_POLICIES = ("", "always", "build", "missing", "if_not_present", "never")
_ACTIONS = {a: a for a in ("sync", "rebuild", "restart", "sync+restart", "sync+exec")}


@dataclass(frozen=True, slots=True)
class WatchRule:
    """An entry of `develop.watch`: what `compose watch` does if a file under `path` changes."""

    path: str
    action: str
    # The path in the container that the sync actions copy `path` to.
    target: str
    # Patterns as in .dockerignore, relative to `path`.
    include: list[str]
    ignore: list[str]
    initial_sync: bool
    # The command of sync+exec, with its user, working directory and NAME=VALUE pairs.
    command: list[str]
    user: str
    working_dir: str
    env: list[str]
    place: Place


@dataclass(frozen=True, slots=True)
class Workflow:
    attach: bool = True
    pull_policy: str = ""
    watch_rules: list[WatchRule] = field(default_factory=list[WatchRule])


def parse_workflow(name: str, service: Mapping, notes: list[Note]) -> Workflow:
    """Parse a service's `attach`, `pull_policy` and `develop`. Raise ComposeError if invalid."""
    fields = Fields(service.without(*(service.entries.keys() - KEYS)), f"services.{name}")
    pull_policy = fields.text("pull_policy")
    if pull_policy not in _PULL_POLICIES:
        notes.append(fields.note("pull_policy", "is ignored. Use always, missing, never or build."))
    develop = fields.section("develop")
    rules = [_parse_rule(rule) for rule in develop.section_list("watch")] if develop else []
    workflow = Workflow(fields.boolean("attach") is not False, pull_policy, rules)
    notes += fields.unread_notes(unsupported.WORKFLOW)
    return workflow


def _parse_rule(fields: Fields) -> WatchRule:
    hook = fields.section("exec") or Fields(Mapping({}, fields.node.place), fields.path_of("exec"))
    rule = WatchRule(
        path=fields.text("path"),
        action=fields.one_of("action", _ACTIONS) or "",
        target=fields.text("target"),
        include=fields.text_list("include"),
        ignore=fields.text_list("ignore"),
        initial_sync=bool(fields.boolean("initial_sync")),
        command=_parse_command(hook),
        user=hook.text("user"),
        working_dir=hook.text("working_dir"),
        env=[f"{key}={value}" for key, value in hook.text_map("environment").items()],
        place=fields.node.place,
    )
    if rule.action.startswith("sync") and not rule.target:
        raise fields.error("action", f"is {rule.action}, which needs a target")
    if rule.action == "sync+exec" and not rule.command:
        raise fields.error("action", "is sync+exec, which needs exec.command")
    return rule


def _parse_command(hook: Fields) -> list[str]:
    if isinstance(hook.node.get("command"), Listing):
        return hook.text_list("command")
    try:
        return split_command(hook.text("command"), Dialect.COMPOSE)[0]
    except ValueError as error:
        raise hook.error("command", f"is invalid: {error}") from None
