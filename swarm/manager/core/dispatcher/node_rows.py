"""Write changes to a node's state, description and address to the store."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.datasets import reports
from swarm.manager.core.dispatcher.liveness import Transition
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import Draft
from swarm.manager.core.store.kinds import by_wireguard_key
from swarm.model.messages import copy_with
from swarm.model.nodes.clones import is_displaced

# Thousands of nodes can go down or return together. This many keep a pass below 0.1 s.
_NODES_PER_PASS = 300


class NodeRows:
    """Buffers reported node descriptions and addresses until they are stored."""

    def __init__(self, quarantine: Quarantine) -> None:
        self._quarantine = quarantine
        self._reported: dict[str, tuple[api.NodeDescription | None, str]] = {}

    def record_heartbeat(self, heartbeat: api.NodeHeartbeat) -> None:
        """Buffer the node description and address in a heartbeat."""
        described = heartbeat.HasField("description")
        old_description, old_address = self._reported.get(heartbeat.node_id, (None, ""))
        description = heartbeat.description if described else old_description
        self._reported[heartbeat.node_id] = (description, heartbeat.address or old_address)

    @property
    def has_news(self) -> bool:
        """True if any node has reported a description or address that may need to be stored."""
        return bool(self._reported)

    def forget_node(self, node_id: str) -> None:
        self._reported.pop(node_id, None)

    def write_rows(
        self, draft: Draft, transitions: Sequence[Transition], now_ns: int
    ) -> tuple[list[str], list[str]]:
        """Write pending node changes to `draft`. Return the updated and the failed node ids."""
        transition_by_node = {transition.node_id: transition for transition in transitions}
        written: list[str] = []
        failed: list[str] = []
        for node_id in list(dict.fromkeys([*self._reported, *transition_by_node]))[
            :_NODES_PER_PASS
        ]:
            with self._quarantine.guard(api.TABLE_NODE, node_id) as attempt:
                if self._write_row(draft, node_id, transition_by_node.get(node_id), now_ns):
                    written.append(node_id)
                    continue
            self.forget_node(node_id)
            # If the failure detector reported a state change but there was nothing to write, the
            # detector is out of sync with the store.
            if attempt.failed or node_id in transition_by_node:
                failed.append(node_id)
        return written, failed

    def _write_row(
        self, draft: Draft, node_id: str, transition: Transition | None, now_ns: int
    ) -> bool:
        """Stage a node's new state, description and address. Return True if any changed."""
        node = draft.node(node_id)
        if node is None:
            return False
        changed = copy_with(node)
        self._apply_report(changed)
        _drop_copied_key(draft, node, changed.description.data_path)
        if transition is not None:
            _set_state(changed, transition, now_ns)
        if reports.has_first_report(draft, changed):
            changed.reported_incarnation = draft.incarnation
            with draft.group(("report", node_id)):
                reports.ingest_report(draft, changed)
                draft.replace(changed)
            return True
        if changed == node:
            return False
        draft.replace(changed)
        return True

    def set_role(self, draft: Draft, node_id: str, role: api.NodeRole.ValueType) -> None:
        """Set the role for which the node's next certificate will be issued."""
        node = draft.node(node_id)
        if node is not None and node.role != role:
            draft.replace(copy_with(node, role=role))

    def _apply_report(self, node: api.Node) -> None:
        description, address = self._reported.get(node.id, (None, ""))
        if description is not None:
            if is_displaced(description.resumed_at_ns, node):
                return  # A manager that lags behind has let the node's former machine in.
            node.description.CopyFrom(description)
        if address:
            node.status.address = address


def _drop_copied_key(draft: Draft, node: api.Node, reported: api.DataPath) -> None:
    """Clear a newly reported WireGuard key if it belongs to another node.

    WireGuard identifies peers by key, so a duplicate would cut the other node off.
    """
    key = reported.wireguard_key
    is_new = key and key != node.description.data_path.wireguard_key
    if is_new and draft.find(api.Node, by_wireguard_key, key):
        reported.ClearField("wireguard_key")


def _set_state(node: api.Node, transition: Transition, now_ns: int) -> None:
    if node.status.state != transition.state:
        node.status.state = transition.state
        node.status.changed_at_ns = now_ns
        node.status.message = transition.message
