"""Tests for changing the addresses of a node that is already in a cluster."""

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarm import api
from swarm.node.addresses import Addresses
from swarm.node.bootstrap import create_cluster
from swarm.node.config import NodeConfig
from swarm.node.errors import AddressError, ListenError
from swarm.node.identity import NodeIdentity
from swarm.node.listeners import check_ports_free
from swarm.node.membership import Membership
from swarm.node.node import Node
from swarm.node.state import StoredState
from swarm.security.certificates import (
    Role,
    create_request,
    create_root,
    key_id_of_request,
)
from swarm.security.node_keys import NodeBundle
from tests.support.bundles import issue_bundle


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    return NodeConfig(tmp_path / "state", tmp_path / "sock", advertise_addr="127.0.0.2")


@pytest.mark.parametrize(("asked", "after"), [("", "127.0.0.3"), ("127.0.0.9", "127.0.0.9")])
def test_manager_advertises_config_unless_init_overrides(
    config: NodeConfig, asked: str, after: str
) -> None:
    identity = NodeIdentity(config)
    request = api.InitRequest(advertise_address=asked)
    at = identity.addresses_with("", asked)
    identity.set_identity(*create_cluster(config, identity.folder, at, request))
    later = NodeIdentity(replace(config, advertise_addr="127.0.0.3"))
    assert later.resolve_addresses().advertise_host == after


@pytest.mark.parametrize(("asked", "after"), [("", "127.0.0.3"), ("127.0.0.9", "127.0.0.9")])
def test_worker_advertises_config_unless_join_overrides(
    config: NodeConfig, asked: str, after: str
) -> None:
    request = api.JoinRequest(remote_addresses=["127.0.0.1"], advertise_address=asked)
    at, kept = Membership(Node(config))._addresses_to_join_with(request)
    assert at.advertise_host == (asked or "127.0.0.2")
    NodeIdentity(config).folder.save(StoredState("c1", "n1", advertise_addr=kept))
    later = NodeIdentity(replace(config, advertise_addr="127.0.0.3"))
    assert later.resolve_addresses().advertise_host == after


@pytest.mark.parametrize(
    ("old", "configured", "after"),
    [
        ("203.0.113.1", "127.0.0.3:3000", ("127.0.0.3", 3000)),
        ("gone0", "lo", ("127.0.0.1", 2377)),
        # The stored address wins, because other nodes know the manager by it.
        ("127.0.0.4:4000", "127.0.0.3:3000", ("127.0.0.4", 4000)),
        # A network that comes up late must not make the node listen on all addresses.
        ("203.0.113.1", "0.0.0.0", ("203.0.113.1", 2377)),
        ("203.0.113.1", "203.0.113.2", ("203.0.113.1", 2377)),
    ],
)
def test_lost_listen_address_falls_back_to_config(
    config: NodeConfig, old: str, configured: str, after: tuple[str, int]
) -> None:
    NodeIdentity(config).folder.save(StoredState("c1", "n1", listen_addr=old))
    found = NodeIdentity(replace(config, listen_addr=configured)).resolve_addresses()
    assert (found.listen_host, found.join_port) == after


def test_lost_address_error_asks_for_a_local_one(config: NodeConfig) -> None:
    """The error must not suggest 0.0.0.0, which would fail in the same way."""
    NodeIdentity(config).folder.save(StoredState("c1", "n1", listen_addr="203.0.113.1"))
    with pytest.raises(ListenError, match="Choose one of its addresses with --listen-addr"):
        check_ports_free(NodeIdentity(config).resolve_addresses())


async def test_force_new_cluster_uses_current_listen_address(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new cluster can't be forced on an address that the machine has lost."""
    forced: list[str] = []

    async def force(listen: str, _: str, at: Addresses) -> None:
        forced.extend((listen, at.listen_host))

    NodeIdentity(config).folder.save(StoredState("c1", "n1", listen_addr="203.0.113.1", raft_id=1))
    node = Node(replace(config, listen_addr="127.0.0.3:3000"))
    monkeypatch.setattr(node.manager, "check_force", lambda: None)
    monkeypatch.setattr(node.manager, "force_new_cluster", force)
    monkeypatch.setattr(node.agent, "start", lambda: None)
    await Membership(node).init(api.InitRequest(force_new_cluster=True))
    assert forced == ["127.0.0.3:3000", "127.0.0.3"]


async def test_worker_remembers_the_address_it_joined(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager may have moved to another network since the cluster was created."""

    async def join_cluster(*_: object) -> tuple[NodeBundle, api.JoinClusterResponse]:
        managers = [api.ManagerAddress(address="203.0.113.1:2378")]
        answer = api.JoinClusterResponse(cluster_id="c1", node_id=node_id, managers=managers)
        return issue_bundle(root, Role.WORKER, "c1", keys=keys, now=now), answer

    now = datetime.now(UTC)
    root, keys = create_root("c1", now=now), create_request()
    node_id = key_id_of_request(keys.csr_pem)
    monkeypatch.setattr("swarm.node.membership.join_cluster", join_cluster)
    node = Node(config)
    monkeypatch.setattr(node.agent, "start", lambda: None)
    monkeypatch.setattr("swarm.node.node.HANG_TIMEOUT_S", 0.0)
    await Membership(node).join(api.JoinRequest(remote_addresses=["127.0.0.7:3000"]))
    await node.stop()
    assert NodeIdentity(config).state.managers == ("203.0.113.1:2378", "127.0.0.7:3001")


@pytest.mark.parametrize(("asked", "used"), [("", "127.0.0.4"), ("lo", "127.0.0.1")])
def test_data_path_follows_config_unless_init_overrides(
    config: NodeConfig, asked: str, used: str
) -> None:
    identity = NodeIdentity(config)
    request = api.InitRequest(data_path_address=asked)
    at = identity.addresses_with("", "")
    identity.set_identity(*create_cluster(config, identity.folder, at, request))
    later = NodeIdentity(replace(config, data_path_addr="127.0.0.4"))
    assert later.resolve_data_path(later.state.data_path_addr) == used


@pytest.mark.parametrize("asked", ["0.0.0.0", "127.0.0.1:4789"])
def test_data_path_without_host_or_with_port_is_refused(config: NodeConfig, asked: str) -> None:
    with pytest.raises(AddressError, match="--data-path-"):
        NodeIdentity(config).resolve_data_path(asked)
