"""When a manager writes audit records to its own log."""

import asyncio
import logging

import pytest

from swarm import api
from swarm.manager.core.events import Tick
from swarm.manager.manager import Manager
from tests.support.loopback.one_manager import OneManager


async def test_leader_logs_record_before_it_answers(
    manager: OneManager, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "swarm.audit")
    await manager.add_user("bob", api.USER_ROLE_VIEWER)
    assert "user bob" in caplog.text


async def test_follower_logs_record_by_next_tick(
    manager: OneManager, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO, "swarm.audit")
    monkeypatch.setattr(Manager, "leading", False)
    await manager.role.manager.propose(api.Transaction(audit=api.AuditRecord(details="user bob")))
    manager.role.manager.submit(Tick())
    await asyncio.sleep(0)
    assert caplog.text.count("user bob") == 1
