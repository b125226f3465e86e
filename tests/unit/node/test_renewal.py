"""Tests for certificate renewal and the role changes that follow it."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast

import pytest

from swarm import api
from swarm.node import agent_lifecycle, roles
from swarm.node import node as module
from swarm.node.addresses import Addresses
from swarm.node.agent_process import Stop
from swarm.node.config import NodeConfig
from swarm.node.daemon_api import DaemonApi
from swarm.node.errors import AddressError
from swarm.node.manager_lifecycle import ManagerState
from swarm.node.membership import Membership
from swarm.node.node import Node
from swarm.node.state import StoredState
from swarm.security.certificates import (
    Role,
    create_request,
    create_root,
    key_id_of_request,
)
from swarm.security.key_lock import generate_unlock_key
from swarm.security.node_keys import NodeBundle
from tests.support.bundles import issue_bundle

pytestmark = pytest.mark.usefixtures("virtual_time")

ROOT = create_root("c1", now=datetime.now(UTC))
KEYS = create_request()


def bundle_of(role: Role) -> NodeBundle:
    return issue_bundle(ROOT, role, "c1", keys=KEYS)


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(roles, "_RENEWAL_PAUSE_MIN_S", 0.01)
    monkeypatch.setattr(roles, "_CLOCK_CHECK_S", 0.01, raising=False)
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(
        StoredState("c1", key_id_of_request(KEYS.csr_pem)), bundle_of(Role.WORKER)
    )
    return node


async def renewed(node: Node, monkeypatch: pytest.MonkeyPatch, role: Role) -> None:
    """Wait until the node has requested and received a certificate with this role."""
    asked = asyncio.Event()

    async def renew(*_: object) -> NodeBundle:
        asked.set()
        return bundle_of(role)

    monkeypatch.setattr(roles, "renew_certificate", renew)
    renewing = asyncio.create_task(node._roles.renewal_loop())
    try:
        async with asyncio.timeout(2):
            await asked.wait()
            await asyncio.sleep(0.01)
    finally:
        renewing.cancel()
        await asyncio.gather(renewing, return_exceptions=True)


@pytest.mark.parametrize("days", [80, -2], ids=["forward", "back to before it was signed"])
async def test_renewal_is_on_time_after_clock_jump(
    worker: Node, monkeypatch: pytest.MonkeyPatch, days: int
) -> None:
    class Clock(datetime):
        ahead = timedelta()

        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + cls.ahead

    monkeypatch.setattr(roles, "datetime", Clock)
    asyncio.get_running_loop().call_later(0.1, setattr, Clock, "ahead", timedelta(days=days))
    await renewed(worker, monkeypatch, Role.WORKER)


async def test_corrected_clock_clears_certificate_problem(
    worker: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine without a hardware clock must clear the error once its time is set."""
    identity = worker.identity
    identity.keys.save(identity.bundle, now=datetime.now(UTC))

    class AtBoot(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime(1970, 1, 1, tzinfo=tz)

    with monkeypatch.context() as at_boot:
        at_boot.setattr("swarm.node.identity.datetime", AtBoot)
        identity.load_bundle()
    assert "Check this machine's clock" in identity.problem
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.3):
            await worker._roles.renewal_loop()
    assert not identity.problem


async def test_renewal_works_while_interface_has_no_address(
    worker: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker.identity.resolve_addresses()  # starting the agent would do this

    def gone(*_: object) -> Addresses:
        raise AddressError("'eth1' is not an IP address, a network interface or a known host name")

    monkeypatch.setattr("swarm.node.identity.resolve_addresses", gone)
    monkeypatch.setattr(roles, "renewal_time", lambda *_: datetime.now(UTC))
    await renewed(worker, monkeypatch, Role.WORKER)
    info = await DaemonApi(worker).Info(api.InfoRequest(), cast("Any", None))
    assert info.node_address == "127.0.0.1"


async def test_renewal_with_manager_role_starts_manager(
    worker: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent reports no role change if a routine renewal has already brought the new role."""
    monkeypatch.setattr(roles, "renewal_time", lambda *_: datetime.now(UTC))
    brought_up: list[bool] = []
    monkeypatch.setattr(worker.manager, "start_manager", lambda: brought_up.append(True))
    await renewed(worker, monkeypatch, Role.MANAGER)
    assert worker.identity.is_manager
    assert brought_up == [True]


async def test_blocked_manager_rejoins_after_quick_promotion(
    worker: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`swarmctl info` recommends demoting and promoting a manager that has lost its log."""
    worker.identity.set_identity(
        StoredState("c1", key_id_of_request(KEYS.csr_pem), raft_id=7), bundle_of(Role.MANAGER)
    )
    management = worker.manager
    await management.resume_manager()
    assert management.state is ManagerState.BLOCKED
    brought_up: list[bool] = []
    monkeypatch.setattr(
        management,
        "start_manager",
        lambda: brought_up.append(management.state is ManagerState.BLOCKED),
    )

    async def renew(*_: object) -> NodeBundle:
        return bundle_of(Role.MANAGER)

    monkeypatch.setattr(roles, "renew_certificate", renew)
    await worker._roles.change_role("worker")
    assert brought_up == [False]
    assert worker.identity.state.raft_id == 0
    assert not worker.identity.problem


async def test_late_network_gives_node_its_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node must also adopt a new address after losing its old one, to stay reachable."""
    outgoing = ["127.0.0.1"]
    lost: list[str] = []
    bridge = "172.17.0.1"
    monkeypatch.setattr("swarm.node.identity.is_local_address", lambda host: host not in lost)
    monkeypatch.setattr(
        "swarm.node.identity.address_towards",
        lambda _: outgoing[-1] if outgoing[-1] != bridge else "",
        raising=False,
    )
    monkeypatch.setattr("swarm.node.addresses._outgoing_address", lambda _: outgoing[-1])
    monkeypatch.setattr(module, "_MAINTENANCE_S", 0.001)
    node = Node(NodeConfig(tmp_path, tmp_path / "sock"))
    node.identity.set_identity(StoredState("c1", "n1"), bundle_of(Role.WORKER))
    started: asyncio.Queue[str] = asyncio.Queue()

    def start() -> None:
        started.put_nowait(node.identity.resolve_addresses().advertise_host)

    monkeypatch.setattr(node.agent, "start", start)
    start()
    assert await started.get() == "127.0.0.1"
    noting = asyncio.create_task(node._maintenance_loop())
    try:
        await asyncio.sleep(0.02)
        assert started.empty()
        outgoing.append("10.0.0.7")
        async with asyncio.timeout(5):
            assert await started.get() == "10.0.0.7"
        outgoing.append("10.8.0.1")  # a VPN address must not be advertised
        await asyncio.sleep(0.02)
        assert started.empty()
        lost.append("10.0.0.7")
        outgoing.append("127.0.0.1")  # the cable is briefly unplugged
        await asyncio.sleep(0.02)
        assert started.empty()
        outgoing.append(bridge)  # a container bridge must not be advertised
        await asyncio.sleep(0.02)
        assert started.empty()
        outgoing.append("10.0.0.7")  # the old address returns between two checks
        await asyncio.sleep(0.02)
        assert started.empty()
        assert node.identity.known_addresses.advertise_host == "10.0.0.7"
        outgoing.append("10.0.0.9")
        async with asyncio.timeout(5):
            assert await started.get() == "10.0.0.9"
    finally:
        noting.cancel()


async def test_leave_waits_for_demoted_manager_to_stop(
    worker: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The manager must release its ports before the machine can join again."""
    worker.identity.set_identity(
        StoredState("c1", key_id_of_request(KEYS.csr_pem), raft_id=7), bundle_of(Role.MANAGER)
    )
    ending = asyncio.Event()

    class Manager:
        has_ended = False

        def unlock_key(self) -> None:
            return None

        def manager_addresses(self) -> list[str]:
            return ["127.0.0.1:2378", "127.0.0.2:2378"]

        def reconnect_peers(self) -> None:
            pass

        async def stop(self, *, resign: bool) -> None:
            ending.set()
            await asyncio.sleep(0.05)
            self.has_ended = True

    async def renew(*_: object) -> NodeBundle:
        return bundle_of(Role.WORKER)

    manager = Manager()
    monkeypatch.setattr(roles, "renew_certificate", renew)
    worker.manager.server = cast("Any", manager)
    worker.background.spawn(worker._roles.change_role("worker"))
    async with asyncio.timeout(5):
        await ending.wait()
        await Membership(worker).leave(force=False)
    assert manager.has_ended
    assert not worker.identity.exists


async def test_leave_during_address_change_stops_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    outgoing = ["127.0.0.1"]
    stopping: asyncio.Queue[bool] = asyncio.Queue()
    has_stopped_tasks: list[bool] = []

    class Agent:
        def __init__(self, *_: object) -> None:
            pass

        def start(self) -> None:
            pass

        async def stop(self, how: Stop) -> None:
            stopping.put_nowait(how is Stop.LEAVE)
            await asyncio.sleep(0.05)
            has_stopped_tasks.append(how is Stop.LEAVE)

    monkeypatch.setattr("swarm.node.addresses._outgoing_address", lambda _: outgoing[-1])
    monkeypatch.setattr(module, "_MAINTENANCE_S", 0.001)
    monkeypatch.setattr(agent_lifecycle, "AgentProcess", Agent)
    node = Node(NodeConfig(tmp_path, tmp_path / "sock"))
    node.identity.set_identity(StoredState("c1", "n1"), bundle_of(Role.WORKER))
    node.agent.start()
    node.background.spawn(node._maintenance_loop())
    outgoing.append("10.0.0.7")
    async with asyncio.timeout(5):
        assert not await stopping.get()
        await Membership(node).leave(force=False)
    assert has_stopped_tasks == [False, True]
    assert node.agent.process is None


class NoAgent:
    def __init__(self, *_: object) -> None:
        pass

    def start(self) -> None:
        pass

    async def stop(self, how: Stop) -> None:
        pass


async def test_interrupted_demotion_needs_unlock_key_once(
    worker: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Workers never receive the unlock key, so a demoted manager must remove its lock."""
    monkeypatch.setattr(agent_lifecycle, "AgentProcess", NoAgent)
    key = generate_unlock_key()
    worker.identity.set_unlock_key(key)
    again = Node(worker.identity.config)
    await again.start()
    assert again.identity.is_locked
    await again.unlock(key)
    assert not again.identity.problem
    await again.stop()
    assert not Node(worker.identity.config).identity.is_locked


async def test_manager_removed_for_silence_stays_locked(worker: Node) -> None:
    """The node still has a manager's certificate, which gives access to all cluster data."""
    identity = worker.identity
    identity.set_identity(identity.state, bundle_of(Role.MANAGER))
    identity.set_unlock_key(generate_unlock_key())
    await worker._roles._step_down()
    assert Node(identity.config).identity.is_locked
    identity.save_bundle(bundle_of(Role.WORKER))
    await worker._roles._step_down()
    assert not Node(identity.config).identity.is_locked
