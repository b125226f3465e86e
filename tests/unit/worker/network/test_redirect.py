"""Tests for the redirect rules when nft is slow or can't be run."""

import asyncio
from pathlib import Path

import pytest

from swarm.worker.network import redirect as module
from swarm.worker.network.redirect import Redirect, RedirectError


async def test_a_tool_that_is_no_program_is_said_in_a_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tool = tmp_path / "nft"
    tool.write_bytes(b"\0 no program")
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(RedirectError, match="cannot run nft: Exec format error"):
        await Redirect("c", "n", "br0").add("10.0.0.2")


async def test_reused_address_stays_redirected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    done: list[str] = []

    async def nft(rules: str) -> None:
        await asyncio.sleep(0.05 if rules.startswith("delete") else 0)
        done.append(rules.split(maxsplit=1)[0])

    monkeypatch.setattr(module, "_nft", nft)
    redirect = Redirect("c", "n", "br0")
    await redirect.add("10.0.0.2")
    removing = asyncio.create_task(redirect.remove("10.0.0.2"))
    await asyncio.sleep(0)
    await redirect.add("10.0.0.2")
    await removing
    assert done == ["add", "delete", "add"]
