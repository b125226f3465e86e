"""Convert nodes and node specs to Docker's JSON format."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.codec import to_json
from swarm.model.docker.enum_names import CONDITION_EFFECT, CONDITION_KIND
from swarm.model.docker.json_values import Json, meta_to_json, without_empty
from swarm.model.nodes.conditions import conditions_of, describe_condition


def node_to_json(view: api.NodeView, tls_info: Json | None = None) -> Json:
    node = view.node
    shown: Json = {"ID": node.id} | meta_to_json(node.meta)
    shown["Spec"] = node_spec_to_json(node.spec)
    shown["Description"] = to_json(node.description)
    if runtime := node.description.engine.runtime:
        # Docker has no field for the container runtime, so report it as a plugin.
        shown["Description"]["Engine"]["Plugins"] = [{"Type": "Runtime", "Name": runtime}]
    if tls_info:
        shown["Description"]["TLSInfo"] = tls_info
    shown["Status"] = to_json(node.status)
    if node.status.state == api.NODE_STATE_RESTARTING:
        shown["Status"]["State"] = "disconnected"  # This is the nearest of Docker's four states.
    if conditions := conditions_of(node):
        # The "Conditions" key is an extension to Docker's API.
        shown["Status"]["Conditions"] = [_condition_to_json(node, one) for one in conditions]
    if node.HasField("quarantine"):
        shown["Status"]["Message"] = node.quarantine.reason
    if view.HasField("manager"):
        shown["ManagerStatus"] = to_json(view.manager)
    return shown


def _condition_to_json(node: api.Node, condition: api.NodeCondition) -> Json:
    return {
        "Kind": CONDITION_KIND.name_of(condition.kind),
        "Effect": CONDITION_EFFECT.name_of(condition.effect),
        "Message": f"The node {describe_condition(node, condition)}",
    }


def node_spec_to_json(spec: api.NodeSpec) -> Json:
    shown = to_json(spec)
    # The "Drain" key is an extension to Docker's API, which doesn't support rolling drains.
    drain = without_empty(
        {
            "MaxUnavailable": spec.drain.max_unavailable,
            "StopStateful": spec.drain.stop_stateful,
            "MoveVolumes": spec.drain.move_volumes,
        }
    )
    return without_empty({"Name": shown.pop("Name"), "Drain": drain or None}) | shown
