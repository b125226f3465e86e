"""What the Engine API's JSON has no words for, in an update by one of Docker's clients.

Such a client reads a spec, changes it and sends it back whole: what it could not read would be gone
with the first `docker service scale`. Pure.
"""

from __future__ import annotations

from google.protobuf.message import Message

from swarm import api
from swarm.model.docker.cluster import cluster_spec_to_json
from swarm.model.docker.json_values import Json

# Words of later versions than the one that is served: a client that knows them may say them.
_NEWER_RESOURCE_FIELDS = ("swap_bytes", "memory_swappiness")
_NEWER_CONTAINER_FIELDS = ("oom_score_adj",)


def preserve_service_fields(spec: api.ServiceSpec, current: api.ServiceSpec) -> None:
    """Leave in `spec`, which is to follow `current`, all but aliases as it is: networks have
    those."""
    spec.depends_on.extend(current.depends_on)
    _copy_unset(spec, current, ("remove_after_ns",))
    _copy_unset(spec.task.resources, current.task.resources, _NEWER_RESOURCE_FIELDS)
    container, before = spec.task.container, current.task.container
    _copy_unset(container, before, _NEWER_CONTAINER_FIELDS)
    container.attach_first = before.attach_first
    # Clients write out which tag is meant: no other image, and no reason for other tasks.
    if container.image == f"{before.image}:latest":
        container.image = before.image


def preserve_node_fields(spec: api.NodeSpec, current: api.NodeSpec) -> None:
    """A drain in turn stays one."""
    if spec.availability == api.NODE_AVAILABILITY_DRAIN and current.HasField("drain"):
        spec.drain.CopyFrom(current.drain)


def preserve_cluster_fields(said: Json, current: api.ClusterSpec) -> Json:
    """All of a cluster's spec, of which a client says what is to change: sections and their fields
    may be missing."""
    whole = cluster_spec_to_json(current)
    for name, value in said.items():
        if name != "Labels" and isinstance(value, dict) and isinstance(whole.get(name), dict):
            whole[name] |= value
        elif value is not None:
            whole[name] = value
    return whole


def _copy_unset(message: Message, current: Message, names: tuple[str, ...]) -> None:
    for name in names:
        if current.HasField(name) and not message.HasField(name):
            setattr(message, name, getattr(current, name))
