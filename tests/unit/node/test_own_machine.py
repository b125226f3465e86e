"""A state folder recognises its machine, and a clone starts nothing."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from swarm import api
from swarm.model.nodes.clones import Hardware, is_displaced, is_same_machine
from swarm.node.check import check_hardware
from swarm.node.config import NodeConfig
from swarm.node.errors import AddressError, NodeError
from swarm.node.membership import Membership
from swarm.node.node import Node
from swarm.node.own_machine import OwnMachine
from swarm.node.state import StoredState


@pytest.mark.parametrize(
    ("before", "now", "is_same"),
    [
        (Hardware("u", ("a", "b")), Hardware("u", ("b", "c")), True),
        (Hardware("u", ("a",)), Hardware("", ("a",)), True),
        (Hardware("u"), Hardware("u", ("a",)), True),
        (Hardware("u", ("a",)), Hardware("u", ("b",)), False),
        (Hardware("u", ("a",)), Hardware("v", ("a",)), False),
        (Hardware("u", ("a",)), Hardware("u"), False),
        (Hardware("u", ("a",), ("ip",)), Hardware("v", ("a",), ("ip",)), True),
        (Hardware("u", ("a",), ("ip",)), Hardware("v", ("a",), ("other",)), False),
        (Hardware("u", ("a",), ("ip",)), Hardware("v", ("b",), ("ip",)), False),
        (Hardware("u", ("a", "b"), ("ip",)), Hardware("v", ("a", "c"), ("ip",)), False),
    ],
)
def test_machine_keeps_its_firmware_and_one_card(
    before: Hardware, now: Hardware, is_same: bool
) -> None:
    assert is_same_machine(before, now) == is_same


def boot(config: NodeConfig) -> OwnMachine:
    machine = OwnMachine(config)
    machine.compare_hardware()
    return machine


@pytest.fixture
def clone(tmp_path: Path) -> NodeConfig:
    original = NodeConfig(tmp_path, tmp_path / "socket", hardware_id="original")
    assert not boot(original).is_foreign
    return replace(original, hardware_id="clone")


def test_machine_is_foreign_until_it_is_adopted(clone: NodeConfig) -> None:
    assert boot(clone).is_foreign
    assert boot(clone).is_foreign
    boot(clone).adopt_hardware()
    assert not boot(clone).is_foreign
    assert boot(clone).resumed_at_ns
    boot(clone).mark_displaced()
    assert boot(clone).is_foreign


def test_check_names_the_remedy_on_a_foreign_node(clone: NodeConfig) -> None:
    assert not list(check_hardware(clone))
    Node(clone).identity.folder.save(StoredState("c1", "n1"))
    [finding] = check_hardware(clone)
    assert "swarmctl swarm resume" in finding.text
    boot(clone).adopt_hardware()
    assert not list(check_hardware(clone))


def test_latest_resume_wins_even_with_a_slow_clock(clone: NodeConfig, monkeypatch) -> None:
    (former := boot(clone)).adopt_hardware()
    monkeypatch.setattr("swarm.node.own_machine.time.time_ns", lambda: 0)
    (latest := boot(clone)).adopt_hardware()
    node = api.Node(description={"resumed_at_ns": latest.resumed_at_ns})
    assert is_displaced(former.resumed_at_ns, node)
    assert not is_displaced(latest.resumed_at_ns, node)


def test_card_that_was_late_once_still_counts(clone: NodeConfig, monkeypatch) -> None:
    boots = [Hardware("u", ("original", "wifi")), Hardware("", ("wifi",))]
    boots += [Hardware("v", ("wifi",)), Hardware("u", ("original",))]
    monkeypatch.setattr("swarm.node.own_machine.read_hardware", lambda _: boots.pop(0))
    assert [boot(clone).is_foreign for _ in range(4)] == [False, False, True, False]


@pytest.mark.parametrize(
    ("ip", "advertised", "is_foreign"),
    [
        ("10.0.0.1", "10.0.0.1", False),
        ("5.5.5.5", "10.8.0.1", False),
        ("10.0.2.15", "10.8.0.1", True),
    ],
)
def test_new_firmware_needs_an_advertised_or_public_ip(
    tmp_path: Path, monkeypatch, ip: str, advertised: str, is_foreign: bool
) -> None:
    config = NodeConfig(tmp_path, tmp_path / "socket", advertise_addr=advertised)
    found = Hardware("u", ("card",), (ip,))
    monkeypatch.setattr("swarm.node.own_machine.read_hardware", lambda _: found)
    boot(config)
    Node(config).identity.resolve_addresses()
    found = found._replace(firmware_id="v")
    assert boot(config).is_foreign == is_foreign


async def test_node_starts_when_a_late_card_has_an_address(clone: NodeConfig, monkeypatch) -> None:
    Node(clone).identity.folder.save(StoredState("c1", "n1"))
    node, started, failures = Node(clone), asyncio.Event(), [AddressError("eth0 has no address.")]

    async def start() -> None:
        if failures:
            raise failures.pop()
        started.set()

    monkeypatch.setattr("swarm.node.node._MAINTENANCE_S", 0)
    monkeypatch.setattr(node, "_start_saved_role", start)
    await node.start()
    monkeypatch.setattr(
        "swarm.node.own_machine.read_hardware", lambda _: Hardware("", ("original",))
    )
    await asyncio.wait_for(started.wait(), 10)
    assert not node.identity.machine.is_foreign
    await node.stop()


async def test_cloned_manager_refuses_each_way_to_start(clone: NodeConfig) -> None:
    Node(clone).identity.folder.save(StoredState("c1", "n1", raft_id=1))
    node = Node(clone)
    await node.start()
    recreate = api.InitRequest(force_new_cluster=True)
    for command in (
        Membership(node).init(recreate),
        node.unlock("key"),
        Membership(node).leave(force=False),
    ):
        with pytest.raises(NodeError, match="If this machine is a clone"):
            await command
    node.identity.update_state(advertise_addr="203.0.113.1")
    with pytest.raises(NodeError, match=r"doesn't have the address 203\.0\.113\.1"):
        await node.resume("")
    assert node.manager_server is None
    await node.stop()


async def test_clone_drops_the_key_of_an_interrupted_join(clone: NodeConfig) -> None:
    node = Node(clone)
    pending = node.identity.keys.pending_request().key_pem
    await node.start()
    assert node.identity.keys.pending_request().key_pem != pending
    assert not node.identity.problem
    await node.stop()
