"""Parses the service keys that only the client uses. They aren't sent to the cluster."""

from __future__ import annotations

import re
from dataclasses import dataclass

from swarm.compose.fields import Fields
from swarm.compose.project import Note
from swarm.compose.tree import Mapping

KEYS = ("attach", "pull_policy")
_PULL_POLICIES = ("", "always", "build", "missing", "if_not_present", "never")
# These ask for a newer image after some time. Each deployment looks for one, which costs little.
_REFRESHING_POLICY = re.compile(r"daily|weekly|refresh|every_\w+")


@dataclass(frozen=True, slots=True)
class Workflow:
    attach: bool = True
    pull_policy: str = ""
    # If False, the service keeps its image when the registry moves the tag to a newer one.
    follows_tag: bool = True


def parse_workflow(name: str, service: Mapping, notes: list[Note]) -> Workflow:
    """Parse a service's `attach` and `pull_policy`. Raise ComposeError if invalid."""
    fields = Fields(service.without(*(service.entries.keys() - KEYS)), f"services.{name}")
    pull_policy = fields.text("pull_policy")
    refreshes = bool(_REFRESHING_POLICY.fullmatch(pull_policy))
    if not (refreshes or pull_policy in _PULL_POLICIES):
        notes.append(fields.note("pull_policy", "is ignored. Use always, missing, never or build."))
    # The Compose Specification pulls the tag "latest" every time.
    image = Fields(service, fields.path).text("image").rpartition("/")[2]
    is_latest = image.partition(":")[2] in ("", "latest")
    follows_tag = pull_policy == "always" if pull_policy else is_latest
    return Workflow(fields.boolean("attach") is not False, pull_policy, follows_tag or refreshes)
