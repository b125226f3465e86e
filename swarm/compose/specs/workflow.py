"""Parses the service keys that only the client uses. They aren't sent to the cluster."""

from __future__ import annotations

import re
from dataclasses import dataclass

from swarm.compose.project import Note
from swarm.compose.specs.fields import Fields
from swarm.compose.tree import Mapping

KEYS = ("attach", "pull_policy")
_PULL_POLICIES = ("", "always", "build", "missing", "if_not_present", "never")
# These ask for a newer image after some time. Each deployment looks for one, which costs little.
_REFRESHING_POLICY = re.compile(r"daily|weekly|refresh|every_\w+")


@dataclass(frozen=True, slots=True)
class Workflow:
    attach: bool = True
    pull_policy: str = ""

    @property
    def follows_tag(self) -> bool:
        """True if the file asks for the newer image when the registry has moved the tag."""
        return self.pull_policy == "always" or bool(_REFRESHING_POLICY.fullmatch(self.pull_policy))


def parse_workflow(name: str, service: Mapping, notes: list[Note]) -> Workflow:
    """Parse a service's `attach` and `pull_policy`. Raise ComposeError if invalid."""
    fields = Fields(service.without(*(service.entries.keys() - KEYS)), f"services.{name}")
    pull_policy = fields.text("pull_policy")
    if not (pull_policy in _PULL_POLICIES or _REFRESHING_POLICY.fullmatch(pull_policy)):
        notes.append(fields.note("pull_policy", "is ignored. Use always, missing, never or build."))
    return Workflow(fields.boolean("attach") is not False, pull_policy)
