"""Creates, joins and leaves a cluster.

Each step is saved to disk before it takes effect, so the node can resume after a crash at any
point.
"""

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.node import bootstrap, errors
from swarm.node.addresses import Addresses, address_towards, is_unspecified
from swarm.node.agent_process import Stop
from swarm.node.config import NodeConfig
from swarm.node.identity import LOCKED
from swarm.node.joining import addresses_of, join_cluster
from swarm.node.listeners import check_listen_host, check_ports_free
from swarm.node.node import Node
from swarm.node.reachability import Candidate
from swarm.node.restoring import Source
from swarm.node.state import StateFolder, StoredState
from swarm.security.certificates import Request, create_request
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle

log = logging.getLogger(__name__)

# `leave` waits this long for a demotion. The agent repeats a failed change of role after 10 s.
_DEMOTION_TIMEOUT_S = 15.0
_DEMOTION_POLL_S = 0.1


class Membership:
    """The commands that change which cluster a node belongs to."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._identity = node.identity

    async def init(self, request: api.InitRequest) -> None:
        """Create a cluster with this node as its first manager.

        With `force_new_cluster`, the cluster is built from this manager's log. Failures raise
        NodeError, AddressError or ListenError.
        """
        if request.force_new_cluster:
            await self._node.run_shielded(self._force_new_cluster(request))
        else:
            create = partial(bootstrap.create_cluster, request=request)
            await self._node.run_shielded(self._bootstrap_cluster(request, create))

    async def restore(self, settings: api.RestoreSettings, source: Source) -> None:
        """Create a cluster from a backup, with this node as its first manager.

        Failures raise NodeError, AddressError, ListenError or NothingToRecover.
        """
        create = partial(bootstrap.restore_cluster, request=settings, source=source)
        await self._node.run_shielded(self._bootstrap_cluster(settings, create))

    async def join(self, request: api.JoinRequest) -> None:
        """Join a cluster with a token. Failures raise NodeError, JoinError or SecurityError."""
        await self._node.run_shielded(self._join_cluster(request))

    async def leave(self, *, force: bool) -> Path | None:
        """Stop this node's tasks and leave the cluster. A manager or a clone needs `force`.

        Return the folder to which a clone has moved its original's data.
        """
        return await self._node.run_shielded(self._leave_cluster(force=force))

    async def _bootstrap_cluster(
        self,
        request: api.InitRequest | api.RestoreSettings,
        create: Callable[[NodeConfig, StateFolder, Addresses], tuple[StoredState, NodeBundle]],
    ) -> None:
        """Start the first manager of a new cluster, and clean up if that fails."""
        identity = self._identity
        async with self._node.changing:
            identity.refuse_if_exists()
            addresses = identity.addresses_with(request.listen_address, request.advertise_address)
            await asyncio.to_thread(check_ports_free, addresses)
            try:
                # Remove any files that are left over from a previous cluster.
                await self._forget_cluster()
                state, bundle = await asyncio.to_thread(
                    create, identity.config, identity.folder, addresses
                )
                await self._node.start_member(state, bundle)
            except BaseException:
                await self._tear_down()
                identity.keys.remove()
                raise

    async def _force_new_cluster(self, request: api.InitRequest) -> None:
        identity = self._identity
        async with self._node.changing:
            identity.refuse_if_foreign()
            if identity.is_locked:
                raise errors.NodeError(LOCKED, kind=ErrorKind.LOCKED)
            self._node.manager.check_force()
            old = identity.known_addresses
            listen = request.listen_address or identity.listen_addr()
            advertise = request.advertise_address or identity.state.advertise_addr
            addresses = identity.addresses_with(listen, advertise)
            await self._node.manager.force_new_cluster(listen, advertise, addresses)
            if addresses != old:
                await self._node.agent.stop()
                self._node.agent.start()
            else:
                self._node.agent.send_managers()

    async def _join_cluster(self, request: api.JoinRequest) -> None:
        identity = self._identity
        async with self._node.changing:
            identity.refuse_if_exists()
            if not request.remote_addresses:
                raise errors.NodeError("Give the address of a manager, as HOST[:PORT].")
            addresses, advertise = await asyncio.to_thread(self._addresses_to_join_with, request)
            await asyncio.to_thread(check_listen_host, addresses)
            path = await asyncio.to_thread(identity.resolve_data_path, request.data_path_address)
            may_have_router = os.geteuid() == 0 and identity.config.runtime != "process"
            keys = self._keys_to_join_with()
            bundle, answer = await join_cluster(
                request.remote_addresses,
                api.JoinClusterRequest(
                    token=request.token,
                    csr_pem=keys.csr_pem,
                    description=bootstrap.describe_node(identity.config),
                    availability=request.availability,
                    address=addresses.advertise_host,
                    cannot_manage=await asyncio.to_thread(_port_conflict, addresses),
                ),
                keys,
                Candidate(addresses, (path or addresses.advertise_host) if may_have_router else ""),
            )
            state = StoredState(
                cluster_id=answer.cluster_id,
                node_id=answer.node_id,
                listen_addr=request.listen_address or identity.config.listen_addr,
                advertise_addr=advertise,
                data_path_addr=request.data_path_address,
                managers=addresses_of(answer.managers, request.remote_addresses),
            )
            try:
                # Remove any files that are left over from a previous cluster.
                await self._forget_cluster()
                identity.keys.save(bundle, now=datetime.now(UTC))
                await self._node.start_member(state, bundle)
            except BaseException:
                # Keep the private key, because the node id is derived from it and must not change
                # if the join is retried.
                await self._tear_down()
                raise
        if identity.is_manager:
            await self._wait_until_manager()
        await self._node.wait_for_agent()

    def _addresses_to_join_with(self, request: api.JoinRequest) -> tuple[Addresses, str]:
        """Return this node's addresses for joining, and the advertise address to save.

        The advertise address is saved only if the user specified it, or if the route to the
        managers doesn't use the machine's default address.
        """
        advertise = request.advertise_address or self._identity.config.advertise_addr
        usual = self._identity.addresses_with(request.listen_address, advertise)
        if advertise or not is_unspecified(usual.listen_host):
            return usual, request.advertise_address
        found = address_towards(request.remote_addresses)
        if not found or found == usual.advertise_host:
            return usual, ""
        return self._identity.addresses_with(request.listen_address, found), found

    def _keys_to_join_with(self) -> Request:
        """Return a certificate request, reusing the key of an interrupted join.

        The node id depends on the key, so a new key would leave an orphaned node in the cluster.
        """
        try:
            return create_request(self._identity.keys.load().key_pem)
        except SecurityError:
            return self._identity.keys.pending_request()

    async def _wait_until_manager(self) -> None:
        if not await self._node.wait_for_start("manager", self._node.manager.wait_until_running):
            raise errors.NodeError(
                "This node has joined, but isn't a working manager yet: "
                f"{self._identity.problem or 'no manager has let it in'}. It keeps trying. "
                "See `swarmctl info`."
            )

    async def _leave_cluster(self, *, force: bool) -> Path | None:
        identity, aside = self._identity, None
        if not force:
            identity.refuse_if_foreign()
            await self._wait_for_demotion()
        self._check_leave(force=force)
        await self._node.background.cancel()
        async with self._node.changing:
            self._check_leave(force=force)
            if identity.is_locked or identity.machine.is_foreign:
                self._node.agent.start_to_stop_tasks()
            if identity.machine.is_foreign:
                await self._node.agent.stop(Stop.LEAVE)
                aside = await asyncio.to_thread(identity.folder.set_data_aside)
            await self._tear_down()
            identity.keys.remove()
            if identity.machine.is_foreign:
                identity.machine.adopt_hardware()
            log.info("left the swarm")
        return aside

    async def _wait_for_demotion(self) -> None:
        """Let a demotion finish, so that a script can run `leave` right after `node demote`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_DEMOTION_TIMEOUT_S):
                while self._may_become_worker():  # noqa: ASYNC110 - no single event covers this
                    await asyncio.sleep(_DEMOTION_POLL_S)

    def _may_become_worker(self) -> bool:
        """Return True if this node has a manager's certificate but may have been demoted."""
        if not self._identity.is_manager or self._identity.is_locked or self._node.needs_help:
            return False
        # A demoted manager stops its server before it gets a worker's certificate.
        server = self._node.manager_server
        own = server.manager.store.node(self._identity.state.node_id) if server else None
        return own is None or own.spec.role == api.NODE_ROLE_WORKER

    def _check_leave(self, *, force: bool) -> None:
        if not self._identity.exists:
            raise errors.NodeError(
                "This node is not part of a swarm", kind=ErrorKind.NOT_IN_A_SWARM
            )
        if self._identity.is_manager and not force:
            raise errors.NodeError(
                "You are attempting to leave the swarm on a node that is participating as a "
                f"manager. {self._advise_leaving_manager()}",
                kind=ErrorKind.IN_A_SWARM,
            )

    def _advise_leaving_manager(self) -> str:
        server = self._node.manager_server
        if server is not None and len(server.manager.store.members()) == 1:
            return (
                "Removing the last manager erases all current state of the swarm. "
                "Use `--force` to leave anyway."
            )
        return (
            "Demote it first with `swarmctl node demote`, or use `--force` if "
            "the other managers can do without it."
        )

    async def _tear_down(self) -> None:
        """Stop all tasks and delete all cluster state except the node's keys."""
        await self._node.background.cancel()
        # Stop the agent before the manager, which forwards the agent's final task statuses.
        await self._node.agent.stop(Stop.LEAVE)
        await self._node.manager.stop()
        self._node.manager.reset()
        self._node.agent.managers = []
        await self._forget_cluster()

    async def _forget_cluster(self) -> None:
        """Delete the cluster state in a thread.

        Deleting images can take minutes, and systemd's watchdog kills swarmd if the event loop
        blocks for that long.
        """
        await asyncio.to_thread(self._identity.folder.forget_all)
        self._identity.forget_cluster()


def _port_conflict(addresses: Addresses) -> str:
    try:
        check_ports_free(addresses)
    except errors.ListenError as error:
        return str(error)
    return ""
