"""Tests for the manager's bookkeeping of agent sessions."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import grpc.aio

from swarm import api
from swarm.manager.core.effects import SessionSend
from swarm.manager.core.store import Store
from swarm.manager.manager import UNREAD_MESSAGES_MAX, Manager


class NodeId(str):
    """A node id that counts how often it is compared."""

    __slots__ = ()
    compared = 0

    def __eq__(self, other: object) -> bool:
        NodeId.compared += 1
        return str.__eq__(self, cast("str", other))

    __hash__ = str.__hash__


def a_manager() -> Manager:
    core = SimpleNamespace(store=Store(), raft_id=1, leading=False, handle_all=lambda *_: [])
    nothing = cast("Any", None)
    return Manager(cast("Any", core), nothing, "", grpc.aio.insecure_channel, nothing, nothing)


async def test_log_lookup_does_not_scan_all_sessions_per_task() -> None:
    manager = a_manager()
    sessions = [manager.open_session(NodeId(f"n{number}")) for number in range(1000)]
    NodeId.compared = 0
    for number, session in enumerate(sessions):
        assert manager.session_of(NodeId(f"n{number}")) is session
    assert NodeId.compared < 10_000


async def test_newest_session_of_a_node_is_used() -> None:
    manager = a_manager()
    older, newer = manager.open_session("n1"), manager.open_session("n1")
    assert manager.session_of("n1") is newer
    manager.close_session(newer)
    assert manager.session_of("n1") is older
    manager.close_session(older)
    assert manager.session_of("n1") is None


async def test_agent_that_never_reads_loses_its_session(monkeypatch) -> None:
    manager = a_manager()
    session = manager.open_session("n1")
    sends = [SessionSend(session.session_id, api.ManagerMessage())] * 2 * UNREAD_MESSAGES_MAX
    monkeypatch.setattr(manager.core, "handle_all", lambda *_: sends)
    await asyncio.sleep(0)
    assert manager.session_of("n1") is None
    assert session.outgoing.qsize() == UNREAD_MESSAGES_MAX + 1
