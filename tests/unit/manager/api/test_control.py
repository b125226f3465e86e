"""Tests that ControlApi implements the Control service."""

from swarm.manager.api.calls.authorization import CONTROL_METHODS
from swarm.manager.api.control import ControlApi


def test_every_rpc_has_a_method() -> None:
    assert [name for name in CONTROL_METHODS if not hasattr(ControlApi, name)] == []


def test_base_classes_do_not_shadow_each_other() -> None:
    names = [name for base in ControlApi.__mro__ for name in vars(base) if name[:2] != "__"]
    assert sorted(names) == sorted(set(names))
