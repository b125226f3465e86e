"""Node and NodeSpec."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.json_values import (
    Json,
    get_map,
    get_text,
    map_to_json,
    meta_to_json,
    without_empty,
)
from swarm.model.docker.service import generic_to_json
from swarm.model.docker.words import AVAILABILITY, NODE_ROLE, NODE_STATE, REACHABILITY


def node_to_json(view: api.NodeView, tls_info: Json | None = None) -> Json:
    """`tls_info`: see `tls.tls_info_to_json`."""
    node = view.node
    shown: Json = {"ID": node.id} | meta_to_json(node.meta)
    shown["Spec"] = node_spec_to_json(node.spec)
    shown["Description"] = _description_to_json(node.description)
    if tls_info:
        shown["Description"]["TLSInfo"] = tls_info
    shown["Status"] = _status_to_json(node.status)
    if node.HasField("quarantine"):
        shown["Status"]["Message"] = node.quarantine.reason
    if view.HasField("manager"):
        shown["ManagerStatus"] = _manager_to_json(view.manager)
    return shown


def node_spec_to_json(spec: api.NodeSpec) -> Json:
    shown: Json = without_empty({"Name": spec.annotations.name})
    if spec.HasField("drain"):
        # Docker has none: its drains are not in turn.
        shown["Drain"] = {"MaxUnavailable": spec.drain.max_unavailable}
    return shown | {
        "Labels": map_to_json(spec.annotations.labels),
        "Role": NODE_ROLE.name_of(spec.role),
        "Availability": AVAILABILITY.name_of(spec.availability),
    }


def node_spec_from_json(source: Json) -> api.NodeSpec:
    """Raises ApiError."""
    return api.NodeSpec(
        annotations=api.Annotations(
            name=get_text(source, "Name"), labels=get_map(source, "Labels")
        ),
        role=NODE_ROLE.value_of(get_text(source, "Role"), api.NODE_ROLE_WORKER),
        availability=AVAILABILITY.value_of(
            get_text(source, "Availability"), api.NODE_AVAILABILITY_ACTIVE
        ),
    )


def _description_to_json(description: api.NodeDescription) -> Json:
    resources, engine = description.resources, description.engine
    # Docker has no field for the runtime; a plugin is what its clients print.
    plugins = [{"Type": "Runtime", "Name": engine.runtime}] if engine.runtime else []
    return without_empty(
        {
            "Hostname": description.hostname,
            "Platform": without_empty(
                {
                    "Architecture": description.platform.architecture,
                    "OS": description.platform.os,
                }
            ),
            "Resources": without_empty(
                {
                    "NanoCPUs": resources.nano_cpus,
                    "MemoryBytes": resources.memory_bytes,
                    "GenericResources": generic_to_json(resources.generic),
                }
            ),
            "Engine": without_empty(
                {
                    "EngineVersion": engine.engine_version,
                    "Labels": map_to_json(engine.labels) or None,
                    "Plugins": plugins,
                }
            ),
        }
    )


def _status_to_json(status: api.NodeStatus) -> Json:
    return without_empty(
        {
            "State": NODE_STATE.name_of(status.state),
            "Message": status.message,
            "Addr": status.address,
        }
    )


def _manager_to_json(manager: api.ManagerView) -> Json:
    return without_empty(
        {
            "Leader": manager.leader,
            "Reachability": REACHABILITY.name_of(manager.reachability),
            "Addr": manager.address,
        }
    )
