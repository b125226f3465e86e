"""Tests for node queries on a manager that isn't the leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from swarm import api
from swarm.manager.api.cluster.nodes import NodeMethods

if TYPE_CHECKING:
    from swarm.manager.api.calls.forwarding import Forwarding
    from swarm.manager.manager import Manager

# Maps raft ids to node ids. m1 is the manager under test, and m2 is the leader.
MANAGERS = {1: "m1", 2: "m2", 3: "m3"}


class Leader:
    """A fake leader that receives forwarded requests."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def on_leader(
        self, _context: object, request: api.GetNodeRequest, *_rest: object
    ) -> api.GetNodeResponse:
        self.asked.append(request.reference)
        manager = api.ManagerView(reachability=api.REACHABILITY_REACHABLE)
        return api.GetNodeResponse(node=api.NodeView(manager=manager))


async def _read(_timeout_s: float) -> None:
    pass


async def test_leader_is_asked_if_third_manager_is_reachable() -> None:
    members = {key: api.Member(raft_id=key, node_id=name) for key, name in MANAGERS.items()}
    store = SimpleNamespace(
        get=lambda _, node_id: api.Node(id=node_id),
        nodes_by_hostname=lambda _: (),
        member=members.get,
        current_members=members.values,
    )
    core = SimpleNamespace(raft_id=1, leader=2, store=store)
    manager = SimpleNamespace(
        core=core, store=store, node_id="m1", read=_read, reachable_members=lambda: None
    )
    leader = Leader()
    methods = NodeMethods(cast("Manager", manager), cast("Forwarding", leader))
    context: Any = SimpleNamespace(time_remaining=lambda: None)
    for reference in ("self", "m2", "m3"):
        answer = await methods.GetNode(api.GetNodeRequest(reference=reference), context)
        assert answer.node.manager.reachability == api.REACHABILITY_REACHABLE, reference
    worker = await methods.GetNode(api.GetNodeRequest(reference="w1"), context)
    assert not worker.node.HasField("manager")
    assert leader.asked == ["m3"]
