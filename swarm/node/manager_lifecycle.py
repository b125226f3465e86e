"""This node's part among the managers: let into the Raft group, in it, blocked from it, let go."""

import asyncio
import logging
from collections.abc import Callable

from swarm import api
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer
from swarm.manager.core.recovery import NothingToRecover
from swarm.manager.core.store import UnknownOperation
from swarm.manager.manager import RemovedFromCluster
from swarm.manager.raft_disk import RaftDisk
from swarm.node.addresses import AddressError, Addresses
from swarm.node.background import Background
from swarm.node.bootstrap import new_raft_id, recreate_cluster
from swarm.node.identity import DISK_ERRORS, NodeError, NodeIdentity
from swarm.node.joining import JoinError, join_raft
from swarm.node.listeners import ListenError, check_ports_free
from swarm.node.manager_server import ManagerServer
from swarm.node.state import StateError
from swarm.security.errors import SecurityError

log = logging.getLogger(__name__)

_RETRY_S = 0.25
_RETRY_MAX_S = 10.0


class ManagerLifecycle:
    """`changing` is held by whoever changes what the node is, also here while it is brought up.
    `let_go(role, why)` is called when the group goes on without this manager."""

    def __init__(
        self,
        membership: NodeIdentity,
        changing: asyncio.Lock,
        background: Background,
        let_go: Callable[[ManagerServer, RemovedFromCluster], None],
    ) -> None:
        self._membership = membership
        self._changing = changing
        self._background = background
        self._on_removed = let_go
        self.role: ManagerServer | None = None
        # Set while there is a role.
        self.is_up = asyncio.Event()
        # A manager that must not go on under its raft id, and waits for somebody's decision.
        self.is_barred = False
        # The group went on without it, and that is not written down yet: the disk may be full.
        self._is_let_go = False
        # What a manager's listener tells administrators of this node; set before anything starts.
        self.daemon_api: DaemonServicer | None = None
        self._start_task: asyncio.Task[None] | None = None
        # Of a role that is one no longer.
        self._stop_task: asyncio.Task[None] | None = None
        self._known_members: list[api.Member] = []

    def manager_addresses(self) -> list[str]:
        """Of all managers: HOST:PORT."""
        return self._voter_addresses() or list(self._membership.state.managers)

    def other_addresses(self) -> list[str]:
        own = self._membership.known_addresses.node_address
        return [address for address in self.manager_addresses() if address != own]

    def save_addresses(self) -> bool:
        """Keep the list of managers on disk fresh: after a long stop it is what is known. Was it
        another?"""
        known = self._voter_addresses()
        if not known or set(known) == set(self._membership.state.managers):
            return False
        self._membership.set_managers(tuple(known))
        return True

    def _voter_addresses(self) -> list[str]:
        return self.role.manager_addresses() if self.role is not None else []

    # Into the group

    async def resume_manager(self) -> None:
        """As the manager that this node was, or is to become. ListenError, SecurityError, disk
        errors."""
        if self._membership.state.new_raft_id and self._membership.folder.has_log:
            log.warning("An interrupted --force-new-cluster is completed now.")
            try:
                await self._recreate_cluster()
            except NothingToRecover as error:
                # As where it is not cut off: then this manager is what it was.
                log.warning("This manager's log can't be used for a new cluster: %s", error)
                self._membership.update_state(new_raft_id=0)
        if self._membership.state.superseded:
            self._block_manager(
                "The cluster was recreated without this manager. Run `swarmctl leave "
                "--force` here, then join again with a token. Until then, its old log stays "
                f"in {self._membership.folder.raft}."
            )
        else:
            await self._rejoin_group()

    async def _rejoin_group(self) -> None:
        """A member whose log is gone must not come back under its old id with an empty one: it
        could vote against what it had acknowledged (raft-faults: node loses its disk)."""
        folder, raft_id = self._membership.folder, self._membership.state.raft_id
        if raft_id and not folder.has_log:
            hostname = self._membership.config.hostname
            self._block_manager(
                f"This manager's log is missing from {folder.raft}. Run `swarmctl node "
                f"demote {hostname}` and then `swarmctl node promote {hostname}` on another "
                "manager. If there is no other, run `swarmctl leave --force` here and "
                "restore a backup."
            )
            return
        if raft_id:
            await self._start_server()
        if self.role is None:
            self.start_manager()

    def _block_manager(self, reason: str) -> None:
        self.is_barred = True
        self._membership.problems["manager"] = reason
        log.error("%s", reason)

    async def _start_server(self) -> None:
        """Under the raft id that it has. ListenError, SecurityError, StateError, disk errors."""

        def stopped(let_go: RemovedFromCluster) -> None:
            self._on_removed(role, let_go)

        membership = self._membership
        try:
            role = ManagerServer(
                membership.config,
                membership.folder,
                membership.resolve_addresses(),
                membership.state.raft_id,
                lambda: membership.bundle,
                stopped,
                self.daemon_api,
            )
        except UnknownOperation as error:
            # As where an update was taken back.
            raise StateError(f"{membership.folder.raft} can't be used. {error}") from None
        if role.is_blank and not self._known_members:
            # Stopped before the leader sent anything: nothing was promised under this id.
            await role.close()
            self.forget_group()
            return
        await role.start(self._known_members)
        self.role = role
        membership.problems.pop("manager", None)
        self.is_up.set()

    def start_manager(self) -> None:
        """Into the group, however long it takes."""
        if self._start_task is None or self._start_task.done():
            self._start_task = self._background.spawn(self._retry_start())

    async def _retry_start(self) -> None:
        problems = self._membership.problems
        pause_s = _RETRY_S
        while True:
            async with self._changing:
                if not self._membership.is_manager or self.role is not None or self.is_barred:
                    return
                try:
                    await self._join_group()
                except (
                    AddressError,
                    JoinError,
                    ListenError,
                    SecurityError,
                    StateError,
                    *DISK_ERRORS,
                ) as error:
                    if problems.get("manager") != str(error):
                        log.warning("This node is not a working manager yet: %s", error)
                    problems["manager"] = str(error)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _RETRY_MAX_S)

    async def _join_group(self) -> None:
        membership = self._membership
        if self._is_let_go:
            self.forget_group()
        if not membership.state.raft_id:
            addresses = membership.resolve_addresses()
            # Before others count on this node: can it do its part at all?
            await asyncio.to_thread(check_ports_free, addresses)
            await asyncio.to_thread(
                RaftDisk.create_empty, membership.folder.raft, membership.folder.lock
            )
            answer = await join_raft(membership.bundle, self.other_addresses(), addresses)
            self._known_members = list(answer.members)
            membership.update_state(raft_id=answer.raft_id)
        await self._start_server()

    # A new cluster from this manager's log

    def check_force(self) -> None:
        """May this manager be made a cluster of its own? NodeError."""
        if not self._membership.exists:
            raise NodeError(
                "This node is not part of a swarm. Create a new one with `swarmctl init`, "
                "or restore a backup with `swarmctl cluster restore`."
            )
        if not self._membership.is_manager:
            raise NodeError(
                "This node is a worker, and --force-new-cluster works only on a manager. If "
                "no manager is left, restore a backup with `swarmctl cluster restore`."
            )
        if not self._membership.state.raft_id or not self._membership.folder.has_log:
            raise NodeError(
                "This manager has no log. Use --force-new-cluster on another manager, or "
                "run `swarmctl leave --force` and then `swarmctl cluster restore` here."
            )
        if self.role is not None and self.role.has_quorum:
            raise NodeError(
                "Most managers are still working, so you don't need a new cluster. Remove "
                "lost managers with `swarmctl node demote` and `swarmctl node rm --force`."
            )

    async def force_new_cluster(self, listen: str, advertise: str, addresses: Addresses) -> None:
        """Go on alone with the log that is here, at these addresses. ListenError, SecurityError,
        disk errors, NothingToRecover: then it is what it was."""
        before = self._membership.state
        self._membership.update_state(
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
                # swarmd ends, and a thread writes the new log: the next start goes on with it.
                raise
            self._membership.restore_state(before)
            await self._resume_or_retry()
            raise
        try:
            await self._start_server()
        except BaseException:
            self.start_manager()
            raise
        log.warning("This node is now the cluster's only manager.")

    async def _recreate_cluster(self) -> None:
        """From the intent in node.json to a log of the new cluster. Whatever ends this process,
        the next start takes it up again."""
        membership = self._membership
        addresses, raft_id = membership.resolve_addresses(), membership.state.new_raft_id
        await recreate_cluster(
            membership.folder, membership.state.node_id, raft_id, addresses, membership.config
        )
        membership.update_state(
            raft_id=raft_id,
            new_raft_id=0,
            superseded=False,
            managers=(addresses.node_address,),
        )
        self.is_barred = False
        membership.problems.pop("manager", None)

    async def _resume_or_retry(self) -> None:
        try:
            await self.resume_manager()
        except (AddressError, ListenError, SecurityError, StateError, *DISK_ERRORS) as error:
            self._membership.problems["manager"] = str(error)
            log.error("%s", error)
            self.start_manager()

    # Out of the group

    async def stop(self, *, resign: bool = True) -> None:
        """End what runs; the log stays. Whoever is cancelled meanwhile leaves the rest of it to the
        next: until then its ports are taken."""
        role, self.role = self.role, None
        self.is_up.clear()
        if role is not None:
            self._stop_task = asyncio.create_task(role.stop(resign=resign))
        if self._stop_task is not None:
            await asyncio.wait({self._stop_task})
            ended, self._stop_task = self._stop_task, None
            ended.result()

    async def step_down(self) -> None:
        """A worker from now on."""
        managers = self.other_addresses()
        await self.stop(resign=False)
        self._is_let_go = True
        self.forget_group()
        self._membership.set_managers(tuple(managers) or self._membership.state.managers)

    async def mark_superseded(self) -> None:
        """The cluster was made anew without this manager. What it has in its log may be what
        somebody wants back, so nobody but they decides that it goes."""
        self._membership.update_state(superseded=True)
        await self.stop(resign=False)
        await self.resume_manager()

    def forget_group(self) -> None:
        """Not in the group any more, or not yet: its old raft id never comes back. Disk errors."""
        self._membership.forget_raft()
        self.reset()

    def reset(self) -> None:
        """Nothing is known of any group."""
        self._known_members = []
        self.is_barred = self._is_let_go = False
        self.is_up.clear()
