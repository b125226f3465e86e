"""Tests for a manager whose cluster was recreated without it."""

import pytest

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.state_machine import ManagerCore
from tests.support.cores.managers import new_core


@pytest.fixture
def core() -> ManagerCore:
    return new_core(api.Cluster(id="c", incarnation=4), api.Node(id="n1"), voters=[1, 2])


def hello(core: ManagerCore, session: str, incarnation: int) -> list[fx.Effect]:
    message = api.AgentMessage(hello=api.SessionHello(incarnation=incarnation))
    events = [ev.SessionOpened(session, "n1"), ev.SessionMessage(session, message)]
    return core.handle_all(events, 1.0, 10**18)


def test_agent_of_later_incarnation_is_dropped_logged_once(
    core: ManagerCore,
) -> None:
    first, second = hello(core, "s1", 5), hello(core, "s2", 5)
    assert [e.session_id for e in first if isinstance(e, fx.SessionClose)] == ["s1"]
    assert [e.session_id for e in second if isinstance(e, fx.SessionClose)] == ["s2"]
    (notice,) = (e for e in first + second if isinstance(e, fx.Notice))
    assert "leave --force" in notice.text
    assert "n1" not in core.sessions._session_by_node


def test_agents_of_this_incarnation_or_an_earlier_one_are_served(core: ManagerCore) -> None:
    for session, incarnation in (("s1", 4), ("s2", 3)):
        effects = hello(core, session, incarnation)
        assert not any(isinstance(e, fx.SessionClose) and e.session_id == session for e in effects)
        assert core.sessions._session_by_node["n1"].id == session
