"""What the doctor says about a router that it can't read or repair, and about narrow paths."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from swarm import api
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


@pytest.mark.parametrize(
    ("address", "path_mtu", "advised"),
    [
        ("192.0.2.1", 1400, 1388),
        ("192.0.2.1", 1280, 1280),
        ("192.0.2.1", 1200, 1196),
        ("fd00::1", 1400, 1392),
        ("fd00::1", 1280, 1280),
    ],
)
async def test_advised_mtu_ends_the_loss(monkeypatch, address, path_mtu, advised) -> None:
    own = api.DataPath(address=address, mtu=1500)

    async def ping_address(_prober, _address: str, packet_bytes: int = 0) -> bool:
        # WireGuard pads VXLAN's packet to a multiple of 16, but not beyond its device's MTU.
        padded_bytes = min(-(-(packet_bytes + 50) // 16) * 16, own.mtu - 80)
        return padded_bytes + (80 if ":" in address else 60) <= path_mtu

    monkeypatch.setattr(doctor.Prober, "__init__", lambda *_: None)
    monkeypatch.setattr(doctor.Prober, "close", Mock())
    monkeypatch.setattr(doctor.Prober, "ping_address", ping_address)
    monkeypatch.setattr(doctor, "run_program", lambda *_: "2: eth0 inet")
    plan = Mock(topology=Mock(nodes={"n2": api.PeerNode(number=2, data_path=own)}))
    examine_paths = doctor.Doctor(Mock(data_path=own), plan, Mock())._examine_paths
    (failure,) = await examine_paths(["n2"], "", set())
    assert failure.fault.command.startswith(f"ip link set eth0 mtu {advised} ")
    own.mtu = advised
    assert await examine_paths(["n2"], "", set()) == []
