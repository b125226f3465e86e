"""Agents' messages, brought within the limits before anything else looks at them."""

from __future__ import annotations

from google.protobuf.message import Message

from swarm.model.limits import FROM_NODE, NOTICE_PERIOD_S
from swarm.model.message_limits import clamp_message


class Intake:
    def __init__(self) -> None:
        self._logged_at_by_node_id: dict[str, float] = {}

    def enforce_limits(self, node_id: str, message: Message, now: float) -> str | None:
        """Cut the message to the limits. Return a line for the log, if it is time for one."""
        excess = clamp_message(message, FROM_NODE)
        said_at = self._logged_at_by_node_id.get(node_id, float("-inf"))
        if not excess or now < said_at + NOTICE_PERIOD_S:
            return None
        self._logged_at_by_node_id[node_id] = now
        return f"Node {node_id} sends more data than allowed. The rest is ignored: {excess}"
