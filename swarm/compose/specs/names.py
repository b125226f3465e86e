"""The cluster-wide names of a stack's services, networks, volumes, secrets and configs."""

from __future__ import annotations

import posixpath
import re
from dataclasses import dataclass

from swarm.compose.specs.fields import Fields
from swarm.compose.tree import Mapping

# These keys describe how to create a resource, so they conflict with `external`.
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
    """Derive a project name from a folder, as Docker Compose does.

    The result is empty if the folder's name has no usable characters.
    """
    return _NOT_IN_A_NAME.sub("", posixpath.basename(folder).lower()).lstrip("_-")


@dataclass(frozen=True, slots=True)
class Names:
    stack: str

    def scoped(self, name: str) -> str:
        """Prefix a name with the stack's name, as Docker does."""
        return f"{self.stack}_{name}"

    def of_resource(self, name: str, fields: Fields) -> tuple[str, bool]:
        """Return the name of a network, volume, secret or config, and whether it is external.

        This reads the keys `name` and `external`, including the legacy `external.name`.
        """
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
