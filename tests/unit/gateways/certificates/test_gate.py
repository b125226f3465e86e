"""The gate holds a request while its site restarts, and otherwise shows the outage's page."""

import asyncio
import socket
from dataclasses import replace

import pytest

from swarm.gateways.certificates import gate
from swarm.gateways.certificates.domains import Domain
from swarm.gateways.certificates.replica import StoreError


class Site:
    """A port that refuses connections until `open` is called."""

    def __init__(self, listener: socket.socket) -> None:
        listener.bind(("127.0.0.1", 0))
        self.open, self.domain = listener.listen, Domain("a.org", *listener.getsockname())
        self.state, self.reads = "", 0
        self.gate = gate.Gate(self._read_domains)

    async def _read_domains(self) -> list[Domain]:
        self.reads += 1
        if not self.state:
            raise StoreError("no quorum")
        return [replace(self.domain, state=self.state)]

    def ask(self, *, may_hold=True) -> asyncio.Task[bool]:
        return asyncio.create_task(self.gate.admit(self.domain.target, may_hold=may_hold))

    async def await_reads(self, count: int) -> None:
        async with asyncio.timeout(30):
            while self.reads < count:  # noqa: ASYNC110
                await asyncio.sleep(0.01)


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(gate, "_HOLD_MAX_S", 1e6)
    monkeypatch.setitem(gate._HOLD_S_BY_STATE, "serving", 0.3)
    with socket.socket() as listener:
        yield Site(listener)


async def test_requests_wait_until_a_restarted_site_listens(site):
    site.state = "restarting"
    site.gate.record_states(await site._read_domains())
    requests = [site.ask() for _ in range(50)]
    await site.await_reads(4)
    assert site.gate.list_closed() == {site.domain.target}
    requests.pop(0).cancel()  # A visitor who leaves ends nobody else's wait.
    site.open()
    assert await asyncio.gather(*requests) == [True] * 49
    assert not site.gate.list_closed()


async def test_long_wait_survives_the_end_of_the_restart(site, monkeypatch):
    monkeypatch.setitem(gate._HOLD_S_BY_STATE, "serving", 1.5)
    site.state = "restarting"
    request = site.ask()
    await site.await_reads(7)  # This takes longer than the hold for a serving site.
    site.state = "serving"
    await site.await_reads(9)
    site.open()
    assert await request


async def test_wait_for_a_restart_has_a_limit(site, monkeypatch):
    monkeypatch.setattr(gate, "_HOLD_MAX_S", 0.5)
    site.state = "restarting"
    assert not await asyncio.wait_for(site.ask(), 30)


async def test_wait_ends_when_the_restart_has_failed(site):
    site.state = "restarting"
    request = site.ask()
    await site.await_reads(1)
    site.state = "down"
    assert not await request


@pytest.mark.parametrize("state", ["", "serving", "down"])
async def test_only_the_port_says_whether_a_site_is_down(site, state):
    site.state = state
    assert not await site.ask()
    site.open()
    await asyncio.sleep(gate._PROBE_INTERVAL_S)
    assert await site.ask()


async def test_site_check_and_a_crowd_are_not_held(site, monkeypatch):
    site.state = "restarting"
    site.gate.record_states(await site._read_domains())
    assert not await site.ask(may_hold=False)
    monkeypatch.setattr(gate, "_HELD_MAX", 1)
    first = site.ask()
    assert not await site.ask()
    site.open()
    assert await first


async def test_removed_domain_is_forgotten(site):
    assert not await site.ask(may_hold=False)
    site.gate.record_states([])
    assert not site.gate.list_closed()
