"""Who may call each method of an agent, tried over real TLS."""

from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from google.protobuf import descriptor_pool

from swarm.images.layout import Layout
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
    create_root,
    issue_user_certificate,
)
from swarm.security.node_keys import NodeBundle
from swarm.security.tickets import issue_ticket
from swarm.security.tls import node_channel
from swarm.worker.api.containers import ContainerNode
from swarm.worker.api.disks import DiskNode
from swarm.worker.api.guard import Guard
from swarm.worker.api.image_peers import ImagePeer
from swarm.worker.api.images import ImageNode
from swarm.worker.api.networks import NetworkNode
from swarm.worker.api.server import AgentServer
from swarm.worker.api.usage import TaskNode, UsageNode
from swarm.worker.api.volumes import VolumeNode
from swarm.worker.builds.node import NodeBuilder
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.images.fetcher import TICKET
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.driver import RuntimeFailed
from tests.support.agent.image_node import a_node_bundle
from tests.support.fakes.runtime import FakeRuntime

OWN_MANAGER = {"own manager"}
MANAGERS = {*OWN_MANAGER, "other manager"}
NODES = {*MANAGERS, "former manager", "worker"}
# An entry for a method takes precedence over the entry for its service.
CALLERS_BY_NAME = {
    "ContainerNode": MANAGERS,
    "DiskNode": MANAGERS,
    "ImageNode": OWN_MANAGER,
    "ImagePeer": NODES,
    "NetworkNode": MANAGERS,
    "TaskNode": MANAGERS,
    "UsageNode": MANAGERS,
    "VolumeNode": MANAGERS,
    "VolumeNode/DumpBackup": OWN_MANAGER,
    "VolumeNode/ReadRepository": OWN_MANAGER,
    "VolumePeer": NODES,
}


def a_user_bundle(root: KeyPair) -> NodeBundle:
    request, now = create_request(), datetime.now(UTC)
    certificate = issue_user_certificate(
        root, request.csr_pem, name="anna", cluster_id="cluster", now=now, lifetime=timedelta(1)
    )
    return NodeBundle(request.key_pem, certificate, root.certificate_pem)


class Broken:
    """Stands in for a part of the agent, and fails every call that the guard has let through."""

    def __getattr__(self, name: str) -> Any:
        raise RuntimeFailed(name)


class Node:
    """An agent's server with all services, and the keys of its callers."""

    def __init__(self, folder: Path) -> None:
        root = create_root("cluster", now=datetime.now(UTC))
        self.bundle_by_caller = {
            name: a_node_bundle(root, Role.WORKER if name == "worker" else Role.MANAGER)[1]
            for name in NODES
        }
        self.bundle_by_caller["user"] = a_user_bundle(root)
        own = self.own = self.bundle_by_caller["own manager"]
        runtime, broken = FakeRuntime(), Broken()
        images = NodeImages(Layout(folder), "node", runtime, lambda: own, lambda: None)
        images.fetcher = broken
        self.guard = Guard("cluster", lambda: own)
        self.server = AgentServer(
            self.guard,
            lambda: own,
            ContainerNode(runtime, images.store, broken, DirectStreams()),
            DiskNode(broken),
            ImageNode(runtime, images, NodeBuilder(runtime, images), DirectStreams()),
            ImagePeer(runtime, images.store, self.guard),
            NetworkNode(broken),
            TaskNode(runtime),
            UsageNode(broken),
            VolumeNode(broken, broken, lambda: None, self.guard),
        )
        self.guard.trust_managers([self.bundle_by_caller["other manager"].identity.node_id])
        self.port = 0

    async def is_allowed(self, caller: str, method: str, has_ticket: bool) -> bool:
        bundle = self.bundle_by_caller[caller]
        ticket = issue_ticket(self.own, bundle.identity.node_id, now=datetime.now(UTC))
        address = f"127.0.0.1:{self.port}"
        async with node_channel(address, self.own.identity.node_id, bundle) as channel:
            # On the wire, every kind of method accepts a call with one empty request.
            call = channel.unary_stream(f"/swarm.api.v1.{method}")(
                b"", metadata=[(TICKET, ticket)] if has_ticket else []
            )
            with suppress(grpc.aio.AioRpcError):
                await call.read()
                return True
            code = await call.code()
        assert code.name not in ("UNAVAILABLE", "UNIMPLEMENTED", "UNAUTHENTICATED", "INTERNAL")
        return code is not grpc.StatusCode.PERMISSION_DENIED

    async def find_callers(self, method: str, *, has_ticket: bool) -> set[str]:
        callers = self.bundle_by_caller
        return {one for one in callers if await self.is_allowed(one, method, has_ticket)}


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    node.port = await node.server.start("127.0.0.1")
    yield node
    await node.server.stop()


@pytest.mark.parametrize("service", [name for name in CALLERS_BY_NAME if "/" not in name])
async def test_each_method_admits_exactly_its_callers(node: Node, service: str) -> None:
    described = descriptor_pool.Default().FindServiceByName(f"swarm.api.v1.{service}")
    for method in (f"{service}/{name}" for name in described.methods_by_name):
        expected = CALLERS_BY_NAME.get(method, CALLERS_BY_NAME[service])
        assert await node.find_callers(method, has_ticket=True) == expected, method
        without_ticket = set() if service == "ImagePeer" else expected
        assert await node.find_callers(method, has_ticket=False) == without_ticket, method
