"""Cluster events as Docker's clients see them."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.json_values import Json
from swarm.model.gotemplate.values import TextMap
from swarm.model.time.durations import NS_PER_SECOND

DOCKER_KINDS = (
    "builder", "config", "container", "daemon", "image", "network", "node", "plugin", "secret",
    "service", "volume",
)  # fmt: skip
KINDS = tuple(sorted((*DOCKER_KINDS, "task")))
# Docker reports these event types and actions with the scope "local" instead of "swarm".
_LOCAL_KINDS = ("container", "image", "volume")
_LOCAL_ACTIONS = ("connect", "disconnect")


def scope_of(event: api.ClusterEvent) -> str:
    return "local" if event.kind in _LOCAL_KINDS or event.action in _LOCAL_ACTIONS else "swarm"


def is_about(event: api.ClusterEvent, kind: str, reference: str) -> bool:
    """Return True if the event is about the given object.

    A task's events also match its service and its node, and a container's events also match its
    image.
    """
    attributes = event.attributes
    if event.kind == "task" and kind in ("service", "node"):
        return reference == attributes.get(kind, "")
    if kind == "image" and event.kind in ("container", "image"):
        name = attributes.get("image" if event.kind == "container" else "name", "")
        return reference in (event.id, name, name.rpartition(":")[0])
    is_id = event.id.startswith(reference) if kind == "container" else event.id == reference
    return event.kind == kind and (is_id or reference == attributes.get("name", ""))


def event_to_json(event: api.ClusterEvent) -> Json:
    """Convert an event to the Engine API's JSON."""
    # Clients of API versions before 1.52 may read a container's event from these older fields.
    older = {"status": event.action, "id": event.id, "from": event.attributes.get("image", "")}
    return {
        **(older if event.kind == "container" else {}),
        "Type": event.kind,
        "Action": event.action,
        "Actor": {"ID": event.id, "Attributes": TextMap(sorted(event.attributes.items()))},
        "scope": scope_of(event),
        "time": event.at_ns // NS_PER_SECOND,
        "timeNano": event.at_ns,
    }
