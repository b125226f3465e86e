"""Assembles a running manager from Raft, the API services and two gRPC listeners."""

import asyncio
import logging
import os
import random
import secrets
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING

import grpc.aio

from swarm import api
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer
from swarm.host.background import Background
from swarm.manager.agents import Agents, NodeVolumes, UsageReports, Usages, visit_sites
from swarm.manager.alerts.monitor import ProblemMonitor
from swarm.manager.alerts.notifier import Notifier
from swarm.manager.api.calls.authorization import check_certificates
from swarm.manager.api.calls.forwarding import Forwarding
from swarm.manager.api.calls.interceptor import Context, Interceptor
from swarm.manager.api.cluster.ca import offer_token_update
from swarm.manager.api.control import ControlApi
from swarm.manager.api.guard import GuardedControl
from swarm.manager.api.peers.dispatcher import DispatcherApi
from swarm.manager.api.peers.join import CertificatesApi, JoinApi, renew_certificate
from swarm.manager.api.peers.managers import ManagersApi
from swarm.manager.api.peers.node_admission import NodeAdmission
from swarm.manager.api.peers.raft import RaftApi
from swarm.manager.attach import AttachBroker
from swarm.manager.core.consensus.consensus import Timing
from swarm.manager.core.state_machine import ManagerCore
from swarm.manager.core.store import RandomIds
from swarm.manager.dry_runner import DryRunner
from swarm.manager.errors import Unavailable
from swarm.manager.image_nodes import ImageNodes
from swarm.manager.logs import LogBroker
from swarm.manager.manager import Manager, RemovedFromCluster
from swarm.model.networks.networks import join_address_of, join_host_port, partition_host_port
from swarm.node.addresses import LOOPBACK, Addresses, is_local_address
from swarm.node.bootstrap import open_raft
from swarm.node.config import NodeConfig
from swarm.node.join_port import serve_join_port
from swarm.node.joining import bundle_of
from swarm.node.listeners import CHANNEL_OPTIONS, check_ports_free, serve_node_port
from swarm.node.registry_port import serve_registry
from swarm.node.state import StateFolder
from swarm.security.certificates import create_request
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import (
    join_channel,
    join_server_credentials,
    manager_channel,
    node_channel,
    node_server_credentials,
)

if TYPE_CHECKING:
    from swarm.manager.metrics import ManagerMetrics

log = logging.getLogger(__name__)

_PROBE_TIMEOUT_S = 2.0
_CATCH_UP_S = 60.0


class ManagerServer:
    """All parts of a manager, which start and stop together.

    `bundle` returns the node's current certificate. `stopped` is called when the manager is removed
    from the cluster. `daemon` serves node information to remote administrators.
    """

    def __init__(
        self,
        config: NodeConfig,
        folder: StateFolder,
        addresses: Addresses,
        raft_id: int,
        bundle: Callable[[], NodeBundle],
        stopped: Callable[[RemovedFromCluster], None],
        daemon: DaemonServicer | None = None,
        is_agent_starting: Callable[[], bool] = lambda: False,
    ) -> None:
        self._addresses = addresses
        self._hostname = config.hostname
        self._daemon = daemon
        self._bundle = bundle
        opened = open_raft(folder)
        # True if this manager hasn't stored any Raft log entry or snapshot yet.
        self.is_blank = opened.storage.last_index() == 0
        core = ManagerCore(
            raft_id=raft_id,
            storage=opened.storage,
            store=opened.store,
            rng=random.SystemRandom(),
            ids=RandomIds(secrets.randbits),
            nonce=os.urandom(8),
            timing=Timing(config.heartbeat_ticks, config.election_ticks),
        )
        self.manager = Manager(
            core, opened.disk, addresses.node_address, self._open_channel, stopped, _exit_fatally
        )
        self._admission = NodeAdmission(self.manager, bundle)
        self.forwarding = Forwarding(self.manager, self._open_channel)
        self._logs = LogBroker(self.manager, self._open_channel)
        self._attached = AttachBroker(self.manager, self._open_channel)
        agents = self._agents = Agents(self.manager, self._open_node_channel)
        usages = Usages(agents)
        self.manager.sample_load = usages.sample_load
        self.manager.visit_sites = partial(visit_sites, agents)
        self._image_nodes = ImageNodes(self.manager, agents, self._bundle, is_agent_starting)
        self._background = Background()
        dry_runner = DryRunner(self.manager)
        problems = ProblemMonitor(self.manager, dry_runner, self._background)
        self._notifier = Notifier(self.manager, problems, self._background)
        self.unguarded = ControlApi(
            self.manager,
            self.forwarding,
            open_channel=self._open_channel,
            logs=self._logs,
            attached=self._attached,
            image_nodes=self._image_nodes,
            agents=agents,
            usages=usages,
            usage_reports=UsageReports(agents),
            node_volumes=NodeVolumes(agents),
            dry_runner=dry_runner,
            problems=problems,
            serves_registry=bool(config.registry_addr),
        )
        self.control = GuardedControl(self.unguarded, self._background)
        self.metrics: ManagerMetrics | None = None
        if config.metrics_addr:
            self._enable_metrics()
        self._serve_registry = partial(serve_registry, config, addresses.join_port, folder.worker)
        self._folder = folder
        self._listeners = AsyncExitStack()
        self.has_ended = asyncio.Event()
        self._is_current = False

    def _enable_metrics(self) -> None:
        # Prometheus' library needs memory, so a node imports it only if it serves metrics.
        from swarm.manager.metrics import ManagerMetrics

        self.metrics = self.manager.metrics = ManagerMetrics(self.manager)
        self.metrics.requests.instrument(self.control)

    async def start(self, known_members: Sequence[api.Member] = ()) -> None:
        """Start the manager.

        If its ports are taken, close the manager and raise ListenError. `known_members` are the
        peers to contact until the member list is available from the Raft log.
        """
        self._admission.first_members = known_members
        try:
            await asyncio.to_thread(check_ports_free, self._addresses)
            await self._start_listeners()
        except BaseException:
            await self.close()
            raise
        await self.manager.start(known_members)
        self._background.spawn(self._catch_up())
        self._background.spawn(self._serve_registry())
        self._background.spawn(self._notifier.run())

    async def _catch_up(self) -> None:
        """Wait until the store has caught up with the leader after a restart."""
        while not self._is_current and not self.has_ended.is_set():
            with suppress(Unavailable):
                await self.manager.read(_CATCH_UP_S)
                self._is_current = True

    async def close(self) -> None:
        """Release the resources of a manager that was never started."""
        await self._listeners.aclose()
        await self.manager.disk.close()

    async def _start_listeners(self) -> None:
        check_peer = check_certificates(self._cluster_id, self._admission.check_call)
        interceptor = Interceptor(self.control.with_token_check(check_peer), self._begin_call)
        join_api = JoinApi(
            self.manager,
            self.forwarding,
            lambda address: join_channel(address, self._bundle().root_pem, CHANNEL_OPTIONS),
            self._hostname,
            lambda: self._addresses.node_address,
        )
        server = await serve_node_port(
            self._addresses,
            node_server_credentials(self._bundle),
            interceptor,
            raft=RaftApi(self.manager),
            managers=ManagersApi(self.manager, self._logs, self._attached),
            dispatcher=DispatcherApi(self.manager, self._logs, self._attached, self._image_nodes),
            certificates=CertificatesApi(self.manager),
            control=self.control,
            daemon=self._daemon,
        )
        self._listeners.push_async_callback(server.stop, 0.2)
        credentials = join_server_credentials(self._bundle)
        await self._listeners.enter_async_context(
            serve_join_port(self._addresses, self._folder.folder, credentials, join_api)
        )

    async def stop(self, *, resign: bool = True) -> None:
        if resign:
            await self.manager.resign()
        self.has_ended.set()
        await self.manager.stop()
        await self._background.cancel()
        await self._listeners.aclose()
        await self.forwarding.close()
        await self._agents.close()

    @property
    def has_quorum(self) -> bool:
        """Whether the cluster has several voting managers and a leader."""
        return len(self.manager.store.voters()) > 1 and bool(self.manager.core.leader)

    def reconnect_peers(self) -> None:
        """Reconnect to the other managers with the node's renewed certificate."""
        self.manager.reconnect()
        self.forwarding.reconnect()

    async def update_addresses(self, own: Addresses, *, is_given: bool) -> None:
        """If this manager is the leader, record changes to the managers' addresses.

        With a single manager, update its address only if the user set one (`is_given`) or the
        machine has lost the old one. Gaining a second address isn't enough, since it may belong to
        a VPN.

        With several managers, recording a wrong address would cut one of them off. Update an
        address only if the manager responds at the new one and no longer at the old one.

        Raise Unavailable if the commit fails.
        """
        self._addresses = own
        self.manager.set_address(own.node_address)
        if not self.manager.core.is_leader_ready:
            return
        members = self.manager.store.current_members()
        if len(members) == 1:
            (alone,) = members
            host = alone.address.rpartition(":")[0].strip("[]")
            if not is_given and host != LOOPBACK and is_local_address(host):
                return
            if (alone.address, alone.join_address) != (own.node_address, own.join_address):
                await self.manager.move_member(alone, own.node_address, own.join_address)
            return
        for member, address in self.manager.lost_members():
            # If the manager still responds at its old address, keep using that address.
            if await self._is_reachable(address, member.node_id) and not await self._is_reachable(
                member.address, member.node_id
            ):
                await self.manager.move_member(member, address, join_address_of(address))

    async def _is_reachable(self, address: str, node_id: str) -> bool:
        async with self._open_node_channel(address, node_id) as channel:
            try:
                async with asyncio.timeout(_PROBE_TIMEOUT_S):
                    await channel.channel_ready()
            except TimeoutError:
                return False
        return True

    def sign_own_certificate(self) -> NodeBundle:
        """Renew this manager's certificate locally, with the root key from the store."""
        before = self._bundle()
        keys = create_request(before.key_pem)
        answer = renew_certificate(self.manager.store, before.identity.node_id, keys.csr_pem)
        return bundle_of(keys, answer)

    def unlock_key(self) -> str | None:
        """Return the cluster's unlock key, or "" if autolock is off.

        Return None until the store has caught up, which needs a quorum.
        """
        cluster = self.manager.store.cluster() if self._is_current else None
        return cluster.secrets.unlock_key if cluster is not None else None

    def manager_addresses(self) -> list[str]:
        """Return the addresses of all voting managers, with this one first."""
        members = sorted(
            self.manager.store.voters(), key=lambda m: m.raft_id != self.manager.core.raft_id
        )
        return [m.address for m in members]

    def _open_channel(self, address: str) -> grpc.aio.Channel:
        return manager_channel(address, self._bundle(), CHANNEL_OPTIONS)

    def _open_node_channel(self, address: str, node_id: str) -> grpc.aio.Channel:
        host, port = partition_host_port(address)
        if host == self._addresses.advertise_host and node_id == self._bundle().identity.node_id:
            address = join_host_port(self._addresses.own_host(), port)
        return node_channel(address, node_id, self._bundle(), CHANNEL_OPTIONS)

    def _cluster_id(self) -> str:
        return self._bundle().identity.cluster_id

    def _begin_call(self, context: Context, method: str) -> Callable[[], bool]:
        offer_token_update(self.manager.store, context)
        return self._admission.watch_call(context, method)


def _exit_fatally(reason: str) -> None:
    """Exit immediately because the Raft log or the manager's state may be corrupt.

    No acknowledged write is lost, because each one is stored on a majority of managers.
    """
    log.critical("%s. This manager stops now.", reason.rstrip("."))
    logging.shutdown()
    os._exit(70)
