"""What a stack's parts are called in the cluster."""

from __future__ import annotations

import posixpath
import re
from dataclasses import dataclass

from swarm.compose.fields import Fields
from swarm.compose.tree import Mapping

# What only their maker says of them.
_CREATION_KEYS = (
    "content",
    "driver",
    "driver_opts",
    "environment",
    "file",
    "labels",
    "template_driver",
)
_NOT_IN_A_NAME = re.compile(r"[^a-z0-9_-]")


def project_name_of(folder: str) -> str:
    """A project's name of a folder's, as docker compose makes it; it may be empty."""
    return _NOT_IN_A_NAME.sub("", posixpath.basename(folder).lower()).lstrip("_-")


@dataclass(frozen=True, slots=True)
class Names:
    stack: str

    def scoped(self, name: str) -> str:
        """NAME of STACK: STACK_NAME, as Docker has it."""
        return f"{self.stack}_{name}"

    def of_resource(self, name: str, fields: Fields) -> tuple[str, bool]:
        """The name of a volume, secret or config, and whether somebody else made it: `external`,
        or what used to be written as external.name. Takes both keys."""
        external = fields.node.get("external")
        own = fields.text("name")
        if isinstance(external, Mapping):
            inner = fields.section("external")
            assert inner is not None, "it is there"
            own = inner.text("name") or own
        elif not fields.boolean("external"):
            return own or self.scoped(name), False
        for key in _CREATION_KEYS:
            if key in fields.node.entries:
                raise fields.error(key, "can't be used together with external")
        return own or name, True
