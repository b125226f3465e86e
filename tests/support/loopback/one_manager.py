"""A real manager in the test's own process, with its TLS listeners."""

import asyncio
import os
import secrets
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.core.store.objects import replacement_of
from swarm.model.cluster.ca import is_rotating, trusted_root_ids
from swarm.model.messages import copy_with
from swarm.node.addresses import Addresses
from swarm.node.bootstrap import create_cluster
from swarm.node.config import NodeConfig
from swarm.node.joining import join_cluster
from swarm.node.manager_server import ManagerServer
from swarm.node.state import StateFolder
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
)
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import (
    manager_channel,
)
from swarm.security.user_tokens import format_token
from tests.support.bundles import issue_bundle
from tests.support.users import ROOT
from tests.support.waiting import WAIT_S


class OneManager:
    """A cluster with a single manager and no agent."""

    def __init__(self, folder: Path, addresses: Addresses) -> None:
        self.config = NodeConfig(state_dir=folder, socket=folder / "sock", hostname="m1")
        self.addresses = addresses
        self.state, self.bundle = create_cluster(
            self.config, StateFolder(folder), addresses, api.InitRequest()
        )
        self.stopped: list[str] = []
        self.alice: NodeBundle | None = None
        self.role = ManagerServer(
            self.config,
            StateFolder(folder),
            addresses,
            self.state.raft_id,
            lambda: self.bundle,
            self.stopped.append,
        )

    @property
    def store(self):
        return self.role.manager.store

    @property
    def root(self) -> KeyPair:
        cluster = self.store.cluster()
        assert cluster is not None
        return KeyPair(cluster.root_certificate_pem, cluster.secrets.root_key_pem)

    def token(self, role: str) -> str:
        cluster = self.store.cluster()
        assert cluster is not None
        both = cluster.secrets
        return both.worker_token if role == "worker" else both.manager_token

    async def join(self, token: str, hostname: str = "w1"):
        keys = create_request()
        request = api.JoinClusterRequest(
            token=token,
            csr_pem=keys.csr_pem,
            description=api.NodeDescription(hostname=hostname),
            address="127.0.0.1",
        )
        return await join_cluster([self.addresses.join_address], request, keys)

    def channel(self, bundle: NodeBundle) -> grpc.aio.Channel:
        return manager_channel(self.addresses.node_address, bundle)

    async def add_user(self, name: str, role: api.UserRole.ValueType) -> NodeBundle:
        """Create a user, and return the keys of its token."""
        keys = create_request()
        request = api.CreateUserRequest(
            spec=api.UserSpec(annotations=api.Annotations(name=name), role=role),
            token=api.TokenRequest(csr_pem=keys.csr_pem),
        )
        made = (await self.role.unguarded.CreateUser(request, CallContext(ROOT))).credentials
        return NodeBundle(keys.key_pem, made.certificate_pem, made.root_certificate_pem)

    def forge(self, root: KeyPair, node_id: str = "") -> NodeBundle:
        """Return a manager's certificate for a new key, as a thief of `root` can make it."""
        return issue_bundle(root, Role.MANAGER, self.state.cluster_id, node_id)

    async def rotate_root(self) -> None:
        """Rotate the root, and report in the agents' place that all nodes have renewed."""
        await self.role.unguarded.RotateRoot(api.RotateRootRequest(force=True), CallContext(ROOT))
        for node in map(copy_with, list(self.store.nodes())):
            node.description.root_ids[:] = trusted_root_ids(self.store.cluster())
            await self.role.manager.propose(api.Transaction(changes=[replacement_of(node)]))
        async with asyncio.timeout(WAIT_S):
            while is_rotating(self.store.cluster()):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        self.bundle = self.role.sign_own_certificate()

    def admin_token(self) -> str:
        assert self.alice is not None
        credentials = api.Credentials(
            key_pem=self.alice.key_pem,
            certificate_pem=self.alice.certificate_pem,
            root_certificate_pem=self.root.certificate_pem,
            manager_addresses=[self.addresses.node_address],
        )
        return format_token(credentials)

    def admin(self) -> grpc.aio.Channel:
        assert self.alice is not None
        return self.channel(self.alice)


@pytest.fixture
async def manager(tmp_path: Path) -> AsyncIterator[OneManager]:
    # The process id keeps apart the pytest workers that run this file at the same time.
    address = f"127.9.{secrets.randbelow(200) + 20}.{os.getpid() % 250 + 1}"
    one = OneManager(tmp_path, Addresses(address, address, 2377))
    await one.role.start()
    await one.role.manager.read(10)
    one.alice = await one.add_user("alice", api.USER_ROLE_ADMIN)
    yield one
    await one.role.stop()


async def refused(call: "asyncio.Future[object]") -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code(), caught.value.details() or ""


def a_service(name: str) -> api.CreateServiceRequest:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = "swarm/demo"
    spec.replicated.replicas = 0
    return api.CreateServiceRequest(request_id=secrets.token_hex(8), spec=spec)
