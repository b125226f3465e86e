"""Renews this node's certificate, and starts or stops the manager to match the role in it."""

import asyncio
import logging
import random
from collections.abc import Sequence
from datetime import UTC, datetime

from swarm.host.background import Background
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.manager import RemovedFromCluster
from swarm.node import errors
from swarm.node.agent_lifecycle import AgentLifecycle
from swarm.node.identity import NodeIdentity
from swarm.node.joining import renew_certificate
from swarm.node.manager_lifecycle import ManagerLifecycle, ManagerState
from swarm.node.manager_server import ManagerServer
from swarm.security.certificates import is_valid, renewal_time
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle

log = logging.getLogger(__name__)

_RENEWAL_PAUSE_MIN_S = 1.0
_RENEWAL_RETRY_MAX_S = 60.0
_CLOCK_CHECK_S = 60.0


class Roles:
    """Follows promotions, demotions and new roots. Each change holds the lock `changing`."""

    def __init__(
        self,
        identity: NodeIdentity,
        changing: asyncio.Lock,
        background: Background,
        manager: ManagerLifecycle,
        agent: AgentLifecycle,
    ) -> None:
        self._identity = identity
        self._changing = changing
        self._background = background
        self._manager = manager
        self._agent = agent
        self.announced_root_ids: list[str] = []

    async def change_role(self, role: str) -> None:
        """Switch to the role that the managers have assigned to this node."""
        identity = self._identity
        async with self._changing:
            if not identity.exists or identity.bundle.identity.role == f"swarm-{role}":
                return
            try:
                await self._renew_certificate()
            except errors.EXPECTED_ERRORS as error:
                log.warning("%s", error)
                return
            is_blocked = self._manager.state is ManagerState.BLOCKED
            if role == "worker" and identity.is_manager and is_blocked:
                # This node was demoted and promoted again, so it can rejoin with a new raft id.
                await self._step_down()
                self._manager.start_manager()

    async def change_roots(self) -> None:
        """Get the roots that the managers have announced. If that fails, the agent asks again."""
        identity = self._identity
        async with self._changing:
            if identity.exists and identity.bundle.root_ids != self.announced_root_ids:
                try:
                    await self._renew_certificate(self.announced_root_ids)
                except errors.EXPECTED_ERRORS as error:
                    log.warning("%s", error)

    def sync_autolock(self) -> None:
        """Encrypt or decrypt the keys on disk to match the cluster's autolock setting.

        A worker's keys are never encrypted. A manager's keys are left unchanged while it is
        stopped.
        """
        server = self._manager.server
        if server is not None:
            unlock_key = server.unlock_key()
        else:
            unlock_key = "" if self._identity.is_worker else None
        if unlock_key is not None:
            try:
                self._identity.set_unlock_key(unlock_key)
            except (SecurityError, *errors.DISK_ERRORS) as error:
                log.warning("This manager's keys can't be encrypted again: %s", error)

    async def _step_down(self) -> None:
        await self._manager.step_down()
        self.sync_autolock()
        self._agent.send_managers()

    def on_removed(self, server: ManagerServer, removal: RemovedFromCluster) -> None:
        if removal.superseded:
            self._background.spawn(self._after_supersession(server))
        else:
            self._background.spawn(self._after_removal(server, removal.reason))

    async def _after_supersession(self, server: ManagerServer) -> None:
        async with self._changing:
            if self._manager.server is server:
                await self._manager.mark_superseded()

    async def _after_removal(self, server: ManagerServer, reason: str) -> None:
        async with self._changing:
            if self._manager.server is not server:
                return
            log.warning("%s", reason)
            try:
                await self._step_down()
            except (errors.StateError, *errors.DISK_ERRORS) as error:
                log.warning("%s", error)  # we try to delete the Raft log again before rejoining
        await self.change_role("worker")
        # Try to rejoin, in case this manager was removed only for being unreachable. If it was
        # demoted, the leader will reject the attempt.
        self._manager.start_manager()

    async def renewal_loop(self) -> None:
        """Renew the certificate after 50 to 80 % of its lifetime, as Docker Swarm does."""
        retry_s = _RENEWAL_PAUSE_MIN_S
        while True:
            await self._until_due()
            try:
                async with self._changing:
                    await self._renew_certificate()
            except errors.EXPECTED_ERRORS as error:
                log.warning("%s", error)
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, _RENEWAL_RETRY_MAX_S)
            else:
                retry_s = _RENEWAL_PAUSE_MIN_S

    async def _until_due(self) -> None:
        """Wait until the certificate is due for renewal or is invalid.

        This polls the wall clock, because the event loop's clock ignores clock changes and system
        suspend. It also returns if the certificate isn't valid yet, which happens when the issuer's
        clock was ahead.
        """
        certificate_pem = self._identity.bundle.certificate_pem
        due = renewal_time(certificate_pem, random.SystemRandom().random())
        wait_s = _RENEWAL_PAUSE_MIN_S
        while wait_s > 0:
            await asyncio.sleep(min(wait_s, _CLOCK_CHECK_S))
            now = datetime.now(UTC)
            is_good = self._identity.check_certificate(self._identity.bundle, now)
            wait_s = (due - now).total_seconds() if is_good else 0.0

    async def _renew_certificate(self, root_ids: Sequence[str] = ()) -> None:
        """Get a new certificate, and start or stop the manager to match its role."""
        was_manager = self._identity.is_manager
        self._identity.save_bundle(await self._next_certificate(root_ids))
        if self._agent.process is not None:
            self._agent.process.set_bundle(self._identity.bundle.to_texts())
        if self._manager.server is not None:
            self._manager.server.reconnect_peers()
        if self._identity.is_manager and not was_manager:
            log.info("promoted to manager")
            self._manager.start_manager()
        elif was_manager and not self._identity.is_manager:
            log.info("demoted to worker")
            await self._step_down()

    async def _next_certificate(self, root_ids: Sequence[str]) -> NodeBundle:
        """Request a new certificate from any manager.

        A manager whose certificate has expired signs a new one itself. Otherwise a cluster could
        never recover after being switched off for months.
        """
        bundle, server = self._identity.bundle, self._manager.server
        if server is not None and not is_valid(bundle.certificate_pem, now=datetime.now(UTC)):
            log.warning("This manager's certificate has expired. It renews the certificate itself.")
            try:
                return server.sign_own_certificate()
            except InvalidRequest as error:
                raise errors.JoinError(str(error)) from None
        # Ask the other managers first, because the local manager may have just been removed from
        # the cluster.
        managers = self._manager.other_addresses()
        if server is not None:
            managers.append(self._identity.known_addresses.node_address)
        managers = list(dict.fromkeys(managers + self._agent.managers))
        return await renew_certificate(bundle, managers, root_ids)
