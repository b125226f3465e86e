"""Read the conditions that a node reports, such as a full disk (docs/design/nodes.md)."""

from swarm import api
from swarm.model.docker.enum_names import CONDITION_KIND
from swarm.model.quoting import quote_operand

# The managers and the agent give this reason, depending on which of them stops the task.
SHUT_DOWN = "its machine shut down"

_ADVICE_BY_KIND = {
    api.CONDITION_KIND_DISK: "See what uses the space with `swarmctl system df`.",
    api.CONDITION_KIND_MEMORY: "See what uses the memory with `swarmctl stats`.",
    api.CONDITION_KIND_RUNTIME: "Run `swarmd check` as root on {node}.",
    api.CONDITION_KIND_NETWORK: "Run `swarmctl network doctor`.",
    api.CONDITION_KIND_CLOCK: "Switch on NTP on both machines.",
    api.CONDITION_KIND_SHUTDOWN: "See which tasks it waits for with `swarmctl node ps {operand}`.",
    api.CONDITION_KIND_POOL: "Run `swarmd check` as root on {node}, and look at its `dmesg`.",
    api.CONDITION_KIND_PYTHON: "Move it to the new Python with `swarmctl cluster upgrade`.",
    api.CONDITION_KIND_APPARMOR: "Run `swarmd check` as root on {node}.",
}
_CONSEQUENCE_BY_EFFECT = {
    api.CONDITION_EFFECT_AVOID: ", so new tasks prefer other nodes",
    api.CONDITION_EFFECT_BLOCK: ", so it gets no new tasks",
}


def conditions_of(node: api.Node) -> list[api.NodeCondition]:
    """Return the node's conditions, worst first.

    A node that isn't ready has none, because its last report may be outdated.
    """
    if node.status.state != api.NODE_STATE_READY:
        return []
    known = (each for each in node.description.conditions if each.kind in _ADVICE_BY_KIND)
    return sorted(known, key=lambda condition: -condition.effect)


def find_condition(
    node: api.Node, effect: api.ConditionEffect.ValueType
) -> api.NodeCondition | None:
    """Return one of the node's conditions that has this effect, or None."""
    return next((each for each in conditions_of(node) if each.effect == effect), None)


def is_blocked(node: api.Node | None) -> bool:
    """Return True if a condition keeps tasks from starting on the node."""
    if node is None or not node.description.conditions:
        return False
    return find_condition(node, api.CONDITION_EFFECT_BLOCK) is not None


def is_shutting_down(node: api.Node) -> bool:
    return any(each.kind == api.CONDITION_KIND_SHUTDOWN for each in conditions_of(node))


def was_shut_down(node: api.Node | None) -> bool:
    """Return True if the node is down, and its last report announced a shutdown."""
    if node is None or node.status.state != api.NODE_STATE_DOWN:
        return False
    return any(each.kind == api.CONDITION_KIND_SHUTDOWN for each in node.description.conditions)


def list_kinds(node: api.Node) -> list[str]:
    """Return the names of the node's conditions, such as "disk"."""
    return [CONDITION_KIND.name_of(condition.kind) for condition in conditions_of(node)]


def describe_condition(node: api.Node, condition: api.NodeCondition) -> str:
    """Return what is wrong, what follows from it and what to do. The text follows a node's name."""
    name = node.description.hostname
    advice = _ADVICE_BY_KIND[condition.kind].format(node=name, operand=quote_operand(name))
    return f"{summarize_condition(condition)}. {advice}"


def summarize_condition(condition: api.NodeCondition) -> str:
    return condition.message + _CONSEQUENCE_BY_EFFECT.get(condition.effect, "")
