"""Starts a node in the role that its state folder holds, keeps it running, and stops it."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from swarm.host.background import Background, cancel_and_wait
from swarm.host.trees import remove_tree
from swarm.manager.errors import Unavailable
from swarm.model.calls.rejections import FOREIGN_MACHINE, NODE_DISPLACED, ErrorKind
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.node import errors
from swarm.node.addresses import is_local_address
from swarm.node.agent_lifecycle import AgentLifecycle
from swarm.node.agent_process import Stop
from swarm.node.config import NodeConfig
from swarm.node.identity import LOCKED, NodeIdentity
from swarm.node.manager_lifecycle import ManagerLifecycle, ManagerState
from swarm.node.manager_server import ManagerServer
from swarm.node.roles import Roles
from swarm.node.state import StoredState
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle

log = logging.getLogger(__name__)
_T = TypeVar("_T")

_MAINTENANCE_S = 5.0
# `join` waits for a new manager to start, and for the agent to connect. It stops waiting after this
# time if an attempt has failed. The node then keeps trying in the background.
_JOIN_TIMEOUT_S = 15.0


class Node:
    """Runs the agent and, on a manager node, the manager. All methods use one event loop."""

    def __init__(self, config: NodeConfig) -> None:
        """Load the node's state. Raise StateError if it is damaged or unreadable."""
        self.identity = NodeIdentity(config)
        self.changing = asyncio.Lock()
        self.background = Background()
        self.manager = ManagerLifecycle(
            self.identity,
            self.changing,
            self.background,
            lambda server, removal: self._roles.on_removed(server, removal),
        )
        self.agent = AgentLifecycle(self.identity, self.manager, self._on_agent_event)
        self._roles: Roles = Roles(
            self.identity, self.changing, self.background, self.manager, self.agent
        )
        self.manager.is_agent_starting = lambda: not self.agent.connected_or_failed.is_set()
        self._requests: set[asyncio.Task[Any]] = set()
        self._is_stopping = False

    @property
    def manager_server(self) -> ManagerServer | None:
        """The running manager, or None if this node isn't active in the Raft group."""
        return self.manager.server

    @property
    def needs_help(self) -> bool:
        """Whether the node has a problem that an operator must fix."""
        is_blocked = self.manager.state is ManagerState.BLOCKED
        return is_blocked or "certificate" in self.identity.problems

    async def start(self) -> None:
        """Resume the role that is saved in the state folder.

        Failures raise StateError, SecurityError, ListenError or a disk error.
        """
        identity = self.identity
        await asyncio.to_thread(remove_tree, identity.folder.downloads)
        identity.machine.compare_hardware()
        if not identity.exists:
            if identity.machine.is_foreign:
                # The key of an interrupted join would give two machines the same node id.
                identity.keys.remove()
                identity.machine.adopt_hardware()
            log.info("This node is not part of a swarm. Use `swarmctl init` or `swarmctl join`.")
            await self.agent.preload()
        elif identity.machine.is_foreign:
            log.error("%s", FOREIGN_MACHINE)
            self.background.spawn(self._wait_for_own_hardware())
        else:
            await self._start_saved_role()

    async def _wait_for_own_hardware(self) -> None:
        """Start the node if its network card was only late, as one on USB can be."""
        machine = self.identity.machine
        while machine.is_foreign:
            await asyncio.sleep(_MAINTENANCE_S)
            async with self.changing:
                machine.compare_hardware()
                if not machine.is_foreign:
                    await self._start_or_keep_waiting()

    async def _start_or_keep_waiting(self) -> None:
        try:
            await self._start_saved_role()
        except errors.EXPECTED_ERRORS as error:
            # A card that has just appeared has no address yet.
            log.warning("%s Trying again.", error)
            await self.manager.stop()
            self.identity.machine.is_foreign = True

    async def _start_saved_role(self) -> None:
        if self.identity.is_locked:
            self.identity.problems["manager"] = LOCKED
            log.warning("%s", LOCKED)
            return
        await self.start_member(self.identity.state, self.identity.load_bundle())

    async def start_member(self, state: StoredState, bundle: NodeBundle) -> None:
        self.identity.set_identity(state, bundle)
        if self.identity.is_manager:
            await self.manager.resume_manager()
        elif state.raft_id or self.identity.folder.raft.exists():
            # A worker must not keep any Raft files, because they contain the cluster's root key and
            # secrets.
            self.manager.forget_group()
        self.agent.start()
        self.background.spawn(self._roles.renewal_loop())
        self.background.spawn(self._maintenance_loop())

    async def wait_for_agent(self) -> None:
        """Wait for the agent to connect, so that the user's next command can use this node.

        If the agent fails or is late, this still succeeds. `swarmctl info` shows the problem.
        """
        await self.wait_for_start("agent", self.agent.connected_or_failed.wait)

    async def wait_for_start(self, part: str, wait: Callable[[], Awaitable[object]]) -> bool:
        """Return False if the "manager" or the "agent" keeps failing to start, or hangs."""
        for _ in range(round(HANG_TIMEOUT_S / _JOIN_TIMEOUT_S)):
            with suppress(TimeoutError):
                await asyncio.wait_for(wait(), _JOIN_TIMEOUT_S)
                return True
            if part in self.identity.problems:
                break
        return False

    async def unlock(self, unlock_key: str) -> None:
        """Decrypt this manager's keys and start it.

        Raise NodeError for a wrong key. If the start fails, the manager is locked again.
        """
        await self.run_shielded(self._unlock_keys(unlock_key))

    async def _unlock_keys(self, unlock_key: str) -> None:
        identity = self.identity
        async with self.changing:
            if not identity.exists:
                raise errors.NodeError(
                    "This node is not part of a swarm", kind=ErrorKind.NOT_IN_A_SWARM
                )
            identity.refuse_if_foreign()
            if not identity.is_locked:
                raise errors.NodeError("swarm is not locked", kind=ErrorKind.NOT_LOCKED)
            lock = identity.folder.lock
            try:
                lock.unlock(unlock_key)
            except SecurityError as error:
                raise errors.NodeError(str(error), kind=ErrorKind.WRONG_UNLOCK_KEY) from None
            identity.problems.pop("manager", None)
            try:
                await self.start_member(identity.state, identity.load_bundle())
            except BaseException:
                await self.background.cancel()
                await self.manager.stop()
                lock.lock()
                identity.problems["manager"] = LOCKED
                raise

    async def resume(self, advertise: str) -> None:
        """Start the node on a machine whose hardware has changed. Raise NodeError on any other."""
        await self.run_shielded(self._resume_node(advertise))

    async def _resume_node(self, advertise: str) -> None:
        identity = self.identity
        async with self.changing:
            if not identity.machine.is_foreign:
                raise errors.NodeError("This machine's hardware hasn't changed. Nothing was done.")
            wanted = advertise or identity.state.advertise_addr
            host = identity.addresses_with(identity.listen_addr(), wanted).advertise_host
            if not advertise and not is_local_address(host):
                raise errors.NodeError(
                    f"This machine doesn't have the address {host}. Give the address at which "
                    "other nodes reach it with --advertise-addr."
                )
            await self.background.cancel()
            identity.update_state(advertise_addr=wanted)
            identity.machine.adopt_hardware()
            await self._start_saved_role()
        if not identity.is_locked:
            await self.wait_for_agent()

    def apply_config(self, config: NodeConfig) -> None:
        """Apply settings that were reloaded after SIGHUP."""
        self.identity.config = config
        self.agent.send_settings()

    async def stop(self, how: Stop = Stop.SILENTLY) -> None:
        """Stop the agent and the manager. `how` says what happens to the tasks."""
        self._is_stopping = True
        await cancel_and_wait(*self._requests)
        await self.background.cancel()
        async with self.changing:
            await self.background.cancel()
            self._roles.sync_autolock()
            if how is Stop.SHUTDOWN and self.identity.is_locked:
                self.agent.start_to_stop_tasks()
            # The manager stops last, because it may be the leader that stores the agent's news.
            await self.agent.stop(how)
            await self.agent.end_preloaded()
            await self.manager.stop()

    async def _step_aside(self) -> None:
        """Stop the manager and all tasks, because another machine has resumed this node."""
        async with self.changing:
            if self.agent.process is None:
                return
            log.error("%s %s", NODE_DISPLACED, FOREIGN_MACHINE)
            self.identity.machine.mark_displaced()
            await self.background.cancel()
            await self.manager.stop(resign=False)
            # With the node's certificate, the agent would send its old data to the standbys.
            await self.agent.stop()
            self.agent.start_to_stop_tasks()
            await self.agent.stop(Stop.SHUTDOWN)
            self.identity.problems.clear()

    async def run_shielded(self, work: Coroutine[Any, Any, _T]) -> _T:
        """Run a command to completion, even if its client disconnects.

        Raise NodeError while swarmd is stopping, because the agent may already be gone.
        """
        if self._is_stopping:
            work.close()
            raise errors.NodeError("swarmd is stopping. Start it again, then repeat your command.")
        task = asyncio.get_running_loop().create_task(work)
        self._requests.add(task)
        task.add_done_callback(self._request_done)
        return await asyncio.shield(task)

    def _request_done(self, task: "asyncio.Task[Any]") -> None:
        self._requests.discard(task)
        if not task.cancelled():
            # If the client has disconnected, nobody else retrieves the exception, and asyncio would
            # log a warning.
            task.exception()

    def _on_agent_event(self, event: dict[str, Any]) -> None:
        match event.get("event"):
            case "role":
                self.background.spawn(self._roles.change_role(str(event.get("role", ""))))
            case "roots":
                self._roles.announced_root_ids = list(event.get("ids", ()))
                self.background.spawn(self._roles.change_roots())
            case "no_session" if event.get("kind") == ErrorKind.NODE_DISPLACED:
                self.background.spawn(self.run_shielded(self._step_aside()))
            case "stopping" if self._is_stopping and event["within_s"]:
                log.info("Task %s has %.0f s to stop.", event["task_id"], event["within_s"])
            case _:
                self.agent.record_event(event)

    async def _maintenance_loop(self) -> None:
        while True:
            async with self.changing:
                self._roles.sync_autolock()
            await asyncio.sleep(_MAINTENANCE_S)
            identity, server = self.identity, self.manager_server
            if server is not None and not identity.has_no_network:
                with suppress(Unavailable):
                    await server.update_addresses(
                        identity.known_addresses, is_given=identity.is_address_given
                    )
            is_lost = self.manager_server is not None and "agent" in self.identity.problems
            if self.manager.save_addresses() or is_lost:
                # Resend the managers' addresses if they changed or the agent can't reach any.
                self.agent.send_managers()
            if self.identity.has_no_network:
                # Protect the agent's restart from cancellation. Otherwise a concurrent `leave`
                # could be left without an agent to stop the tasks.
                await self.run_shielded(self._look_for_network())

    async def _look_for_network(self) -> None:
        """Restart the agent if the machine has a new address to advertise.

        The network may come up after swarmd, or DHCP may assign a different address.
        """
        identity = self.identity
        async with self.changing:
            if identity.exists and await asyncio.to_thread(identity.has_new_address):
                await self.agent.stop()
                self.agent.start()
                log.info("this node's address is %s", identity.known_addresses.advertise_host)
