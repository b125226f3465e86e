"""What the doctor says about a router that it can't read or repair."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from swarm.worker.core.network.facts import Peer
from swarm.worker.network import doctor


@pytest.mark.parametrize(
    ("read", "problem"),
    [
        (OSError("no nft"), "The router can't be read: no nft."),
        ([set(), set()], "The router can't be repaired: it differs in the WireGuard peer n2:2377."),
    ],
)
async def test_fault_of_the_router_doesnt_hide_the_firewall(monkeypatch, read, problem) -> None:
    monkeypatch.setattr(doctor, "REPAIR_WAIT_S", 0)
    monkeypatch.setattr(doctor, "run_program", lambda *_: "")
    monkeypatch.setattr(doctor.Doctor, "_examine_paths", AsyncMock(return_value=[]))
    router = SimpleNamespace(change_fault="", firewall_fault="it drops", machine_device="swarm0")
    router.read_facts = AsyncMock(side_effect=read)
    peer = Peer(b"key", ("n2", 2377), "198.19.0.2")
    plan = SimpleNamespace(facts={peer}, topology=SimpleNamespace(services={}))
    report = await doctor.Doctor(router, plan, lambda: None).examine_node([])  # pyright: ignore
    assert report.faults[0].problem == problem
    assert report.faults[1].problem.startswith("The firewall may block")
