"""Parses the service keys that only `swarmctl compose` uses. They aren't sent to the cluster."""

from __future__ import annotations

from dataclasses import dataclass

from swarm.compose.fields import Fields
from swarm.compose.project import Note
from swarm.compose.tree import Mapping

KEYS = ("attach", "pull_policy")
_PULL_POLICIES = ("", "always", "build", "missing", "if_not_present", "never")


@dataclass(frozen=True, slots=True)
class Workflow:
    attach: bool = True
    pull_policy: str = ""


def parse_workflow(name: str, service: Mapping, notes: list[Note]) -> Workflow:
    """Parse a service's `attach` and `pull_policy`. Raise ComposeError if invalid."""
    fields = Fields(service.without(*(service.entries.keys() - KEYS)), f"services.{name}")
    pull_policy = fields.text("pull_policy")
    if pull_policy not in _PULL_POLICIES:
        notes.append(fields.note("pull_policy", "is ignored. Use always, missing, never or build."))
    return Workflow(fields.boolean("attach") is not False, pull_policy)
