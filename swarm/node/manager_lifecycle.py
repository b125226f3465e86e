"""Starts and stops this node's manager as the node joins and leaves the Raft group.

    from      event                                                      to
    STOPPED   the server starts, after joining the group if necessary    RUNNING
    STOPPED   the log is missing, or belongs to a replaced cluster       BLOCKED
    RUNNING   swarmd stops                                               STOPPED
    RUNNING   the cluster is recreated without this manager              BLOCKED
    any       the node is demoted, or the group removes it               REMOVED
    REMOVED   the log and the raft id are deleted                        STOPPED
    any       --force-new-cluster rewrites the log, or the node leaves   STOPPED

A running server always stops first. A node with a manager's certificate keeps trying to get from
STOPPED or REMOVED to RUNNING. Only an operator can end the BLOCKED state.
"""

import asyncio
import logging
from collections.abc import Callable
from enum import Enum, auto

from swarm import api
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer
from swarm.host.background import Background
from swarm.manager.core.cluster.recovery import NothingToRecover
from swarm.manager.core.store.objects import UnknownOperation
from swarm.manager.manager import RemovedFromCluster
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.model.calls.rejections import ErrorKind
from swarm.model.quoting import quote_operand
from swarm.node.addresses import Addresses
from swarm.node.bootstrap import new_raft_id, recreate_cluster
from swarm.node.errors import EXPECTED_ERRORS, NodeError, StateError
from swarm.node.identity import NodeIdentity
from swarm.node.joining import join_raft
from swarm.node.listeners import check_ports_free
from swarm.node.manager_server import ManagerServer

log = logging.getLogger(__name__)

_RETRY_S = 0.25
_RETRY_MAX_S = 10.0


class ManagerState(Enum):
    """The state of this node's manager. The module's docstring lists the transitions."""

    STOPPED = auto()  # the node is a worker, is in no cluster, or hasn't started its manager yet
    RUNNING = auto()
    BLOCKED = auto()  # the manager can't safely run until an operator intervenes
    REMOVED = auto()  # the manager has left Raft, but its log hasn't been deleted yet


class ManagerLifecycle:
    """Moves this node into and out of the Raft group.

    Every change of the node's role holds the lock `changing`. `on_removed` is called when the group
    has removed this manager.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        changing: asyncio.Lock,
        background: Background,
        on_removed: Callable[[ManagerServer, RemovedFromCluster], None],
    ) -> None:
        self._identity = identity
        self._changing = changing
        self._background = background
        self._on_removed = on_removed
        self.server: ManagerServer | None = None
        self.state = ManagerState.STOPPED
        self._state_changed = asyncio.Event()
        # The node's API, which remote administrators can call. Set it before starting the manager.
        self.daemon_api: DaemonServicer | None = None
        self.is_agent_starting: Callable[[], bool] = lambda: False
        self._start_task: asyncio.Task[None] | None = None
        # The background task that is shutting down the previous manager server.
        self._stop_task: asyncio.Task[None] | None = None
        self._known_members: list[api.Member] = []

    def _set_state(self, state: ManagerState) -> None:
        self.state = state
        self._state_changed.set()
        self._state_changed.clear()

    async def wait_until_running(self) -> None:
        while self.state is not ManagerState.RUNNING:
            await self._state_changed.wait()

    def manager_addresses(self) -> list[str]:
        """Return the HOST:PORT addresses of all known managers."""
        return self._voter_addresses() or list(self._identity.state.managers)

    def other_addresses(self) -> list[str]:
        own = self._identity.known_addresses.node_address
        return [address for address in self.manager_addresses() if address != own]

    def save_addresses(self) -> bool:
        """Store the managers' current addresses for the next start.

        Return True if they have changed.
        """
        known = self._voter_addresses()
        if not known or set(known) == set(self._identity.state.managers):
            return False
        self._identity.set_managers(tuple(known))
        return True

    def _voter_addresses(self) -> list[str]:
        return self.server.manager_addresses() if self.server is not None else []

    async def resume_manager(self) -> None:
        """Start the manager from its stored state, or begin to join the Raft group.

        Raise ListenError if its ports are taken, and SecurityError if its keys are unusable.
        """
        if self._identity.state.new_raft_id and self._identity.folder.has_log:
            log.warning("An interrupted --force-new-cluster is completed now.")
            try:
                await self._recreate_cluster()
            except NothingToRecover as error:
                # The log is unusable, so abandon the interrupted --force-new-cluster and keep the
                # old Raft id.
                log.warning("This manager's log can't be used for a new cluster: %s", error)
                self._identity.update_state(new_raft_id=0)
        if self._identity.state.superseded:
            self._block_manager(
                "The cluster was recreated without this manager. Run `swarmctl leave "
                "--force` here, then join again with a token. Until then, its old log stays "
                f"in {self._identity.folder.raft}."
            )
        else:
            await self._rejoin_group()

    async def _rejoin_group(self) -> None:
        """Restart the manager with its saved Raft id, or join the Raft group if it has no id.

        A member that has lost its log must not restart. With an empty log, it could vote for a
        candidate that lacks committed entries.
        """
        folder, raft_id = self._identity.folder, self._identity.state.raft_id
        if raft_id and not folder.has_log:
            hostname = quote_operand(self._identity.config.hostname)
            self._block_manager(
                f"This manager's log is missing from {folder.raft}. Run `swarmctl node "
                f"demote {hostname}` and then `swarmctl node promote {hostname}` on another "
                "manager. If there is no other, run `swarmctl leave --force` here and "
                "restore a backup."
            )
            return
        if raft_id:
            await self._start_server()
        if self.server is None:
            self.start_manager()

    def _block_manager(self, reason: str) -> None:
        self._set_state(ManagerState.BLOCKED)
        self._identity.problems["manager"] = reason
        log.error("%s", reason)

    async def _start_server(self) -> None:
        identity = self._identity
        try:
            server: ManagerServer = ManagerServer(
                identity.config,
                identity.folder,
                identity.resolve_addresses(),
                identity.state.raft_id,
                lambda: identity.bundle,
                lambda removal: self._on_removed(server, removal),
                self.daemon_api,
                self.is_agent_starting,
            )
        except UnknownOperation as error:
            message = f"{identity.folder.raft} can't be used, and was not changed. {error}"
            raise StateError(message) from None
        if server.is_blank and not self._known_members:
            # The manager never received anything from the leader before it stopped, so it is safe
            # to discard its Raft id.
            await server.close()
            self.forget_group()
            return
        await server.start(self._known_members)
        self.server = server
        identity.problems.pop("manager", None)
        self._set_state(ManagerState.RUNNING)

    def start_manager(self) -> None:
        """Join the Raft group in the background, and retry until that succeeds."""
        if self._start_task is None or self._start_task.done():
            self._start_task = self._background.spawn(self._retry_start())

    async def _retry_start(self) -> None:
        problems = self._identity.problems
        pause_s = _RETRY_S
        while True:
            async with self._changing:
                can_start = self.state in (ManagerState.STOPPED, ManagerState.REMOVED)
                if not self._identity.is_manager or not can_start:
                    return
                try:
                    await self._join_group()
                except EXPECTED_ERRORS as error:
                    if problems.get("manager") != str(error):
                        log.warning("This node is not a working manager yet: %s", error)
                    problems["manager"] = str(error)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _RETRY_MAX_S)

    async def _join_group(self) -> None:
        identity = self._identity
        if self.state is ManagerState.REMOVED:
            self.forget_group()
        if not identity.state.raft_id:
            addresses = identity.resolve_addresses()
            # Make sure that the manager's ports are free before asking to join the Raft group.
            await asyncio.to_thread(check_ports_free, addresses)
            await asyncio.to_thread(
                RaftDisk.create_empty, identity.folder.raft, identity.folder.lock
            )
            answer = await join_raft(identity.bundle, self.other_addresses(), addresses)
            self._known_members = list(answer.members)
            identity.update_state(raft_id=answer.raft_id)
        await self._start_server()

    def check_force(self) -> None:
        """Raise NodeError unless --force-new-cluster is allowed on this node."""
        if not self._identity.exists:
            raise NodeError(
                "This node is not part of a swarm. Create a new one with `swarmctl init`, "
                "or restore a backup with `swarmctl cluster restore`.",
                kind=ErrorKind.NOT_IN_A_SWARM,
            )
        if not self._identity.is_manager:
            raise NodeError(
                "This node is a worker, and --force-new-cluster works only on a manager. If "
                "no manager is left, restore a backup with `swarmctl cluster restore`."
            )
        if not self._identity.state.raft_id or not self._identity.folder.has_log:
            raise NodeError(
                "This manager has no log. Use --force-new-cluster on another manager, or "
                "run `swarmctl leave --force` and then `swarmctl cluster restore` here."
            )
        if self.server is not None and self.server.has_quorum:
            raise NodeError(
                "Most managers are still working, so you don't need a new cluster. Remove "
                "lost managers with `swarmctl node demote` and `swarmctl node rm --force`."
            )

    async def force_new_cluster(self, listen: str, advertise: str, addresses: Addresses) -> None:
        """Restart as the only manager of a new cluster that is built from the local log.

        If the ports are taken or the log can't be rewritten, restore the previous state and raise
        the error.
        """
        before = self._identity.state
        self._identity.update_state(
            new_raft_id=new_raft_id(), listen_addr=listen, advertise_addr=advertise
        )
        await self.stop(resign=False)
        is_begun = False
        try:
            await asyncio.to_thread(check_ports_free, addresses)
            is_begun = True
            await self._recreate_cluster()
        except BaseException as error:
            if is_begun and isinstance(error, asyncio.CancelledError):
                # swarmd is shutting down while a thread is still rewriting the Raft log. The next
                # start will finish creating the new cluster.
                raise
            self._identity.set_identity(before, self._identity.bundle)
            await self._resume_or_retry()
            raise
        try:
            await self._start_server()
        except BaseException:
            self.start_manager()
            raise
        log.warning("This node is now the cluster's only manager.")

    async def _recreate_cluster(self) -> None:
        """Rewrite the Raft log for --force-new-cluster. This is safe to repeat after a crash."""
        identity = self._identity
        addresses, raft_id = identity.resolve_addresses(), identity.state.new_raft_id
        await recreate_cluster(
            identity.folder, identity.state.node_id, raft_id, addresses, identity.config
        )
        identity.update_state(
            raft_id=raft_id, new_raft_id=0, superseded=False, managers=(addresses.node_address,)
        )
        self._set_state(ManagerState.STOPPED)
        identity.problems.pop("manager", None)

    async def _resume_or_retry(self) -> None:
        try:
            await self.resume_manager()
        except EXPECTED_ERRORS as error:
            self._identity.problems["manager"] = str(error)
            log.error("%s", error)
            self.start_manager()

    async def stop(self, *, resign: bool = True) -> None:
        """Stop the manager and keep its Raft log.

        If the caller is cancelled, the shutdown continues in the background. Calling this again
        waits until the manager's ports are released.
        """
        server, self.server = self.server, None
        if server is not None:
            self._set_state(ManagerState.STOPPED)
            self._stop_task = asyncio.create_task(server.stop(resign=resign))
        if self._stop_task is not None:
            await asyncio.wait({self._stop_task})
            ended, self._stop_task = self._stop_task, None
            ended.result()

    async def step_down(self) -> None:
        """Stop the manager and delete its log, so that the node continues as a worker."""
        managers = self.other_addresses()
        await self.stop(resign=False)
        self._set_state(ManagerState.REMOVED)
        self.forget_group()
        self._identity.set_managers(tuple(managers) or self._identity.state.managers)

    async def mark_superseded(self) -> None:
        """Disable this manager because the cluster was recreated without it.

        Its Raft log may contain changes that the new cluster lacks, so only an operator may delete
        the log.
        """
        self._identity.update_state(superseded=True)
        await self.stop(resign=False)
        await self.resume_manager()

    def forget_group(self) -> None:
        self._identity.forget_raft()
        self.reset()

    def reset(self) -> None:
        """Clear all in-memory state about the Raft group."""
        self._known_members = []
        self._set_state(ManagerState.STOPPED)
