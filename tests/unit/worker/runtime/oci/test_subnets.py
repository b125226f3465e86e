"""Tests for choosing a free container subnet and maintaining its NAT rules."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from swarm.worker.runtime import namespaces
from swarm.worker.runtime.oci import bridge
from swarm.worker.runtime.oci.bridge import Bridge
from swarm.worker.runtime.port import Identity, RuntimeFailed


@pytest.fixture
def routes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Stub out `ip` and `nft`, and return the fake machine's list of routes."""
    known = ["default", "192.168.1.0/24"]

    async def run(*command: str, stdin: str = "") -> str:
        del stdin
        return json.dumps([{"dst": route} for route in known] if command[-1] == "route" else [])

    monkeypatch.setattr(bridge, "run_tool", run)
    monkeypatch.setattr(namespaces, "run_tool", run)
    monkeypatch.setattr(bridge, "SUBNET_LOCK", tmp_path / "lock")
    return known


async def test_a_route_to_a_large_network_leaves_room_for_containers(routes: list[str]) -> None:
    node = Bridge(Identity("cluster", "node"), nat=False)
    assert (await node.attach("t1")).startswith("10.213.")
    routes.append("10.0.0.0/8")
    other = Bridge(Identity("cluster", "other"), nat=False)
    assert (await other.attach("t1")).startswith("172.29.")
    routes.append("172.16.0.0/12")
    with pytest.raises(RuntimeFailed, match="All subnets for containers in"):
        await Bridge(Identity("cluster", "third"), nat=False).attach("t1")


async def test_nat_is_restored_after_firewall_reload(
    routes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`systemctl restart nftables` flushes all tables."""
    del routes
    made: asyncio.Queue[str] = asyncio.Queue()
    flushed = False
    faults = [RuntimeFailed("nft is not installed"), BlockingIOError("no process can be forked")]

    async def run(*command: str, stdin: str = "") -> str:
        nonlocal flushed
        if flushed and faults:
            raise faults.pop()
        if command[:2] == ("nft", "-f"):
            flushed = False
            made.put_nowait(stdin)
        if command[:2] == ("nft", "list") and flushed:
            raise RuntimeFailed("nft list: No such file or directory")
        return "[]"

    monkeypatch.setattr(bridge, "run_tool", run)
    monkeypatch.setattr(namespaces, "run_tool", run)
    monkeypatch.setattr(bridge, "LOOK_AGAIN_S", 0.01)
    monkeypatch.setattr(bridge, "_forward_packets", lambda: None)
    monkeypatch.setattr(bridge.shutil, "which", lambda _: "nft")
    node = Bridge(Identity("cluster", "node"), nat=True)
    await node.attach("t1")
    before = await made.get()
    flushed = True
    assert await asyncio.wait_for(made.get(), 5) == before
    await asyncio.sleep(0.05)
    assert made.empty()
    await node.close()
