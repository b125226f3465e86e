"""A node's life cycle: creating, joining and leaving a cluster, and changing roles.

Each step is saved to disk before it takes effect, so the node can resume after a crash at any
point.
"""

import asyncio
import logging
import os
import random
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from swarm import api
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer
from swarm.host.background import Background, cancel_and_wait
from swarm.host.trees import remove_tree
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.errors import Unavailable
from swarm.manager.manager import RemovedFromCluster
from swarm.model.calls.rejections import FOREIGN_MACHINE, NODE_DISPLACED, ErrorKind
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.networks.networks import agent_port
from swarm.node import bootstrap, errors
from swarm.node.addresses import Addresses, address_towards, is_local_address, is_unspecified
from swarm.node.agent_process import AgentProcess, Stop
from swarm.node.config import NodeConfig
from swarm.node.identity import LOCKED, NodeIdentity
from swarm.node.joining import addresses_of, join_cluster, renew_certificate
from swarm.node.listeners import check_listen_host, check_ports_free
from swarm.node.manager_lifecycle import ManagerLifecycle, ManagerState
from swarm.node.manager_server import ManagerServer
from swarm.node.reachability import Candidate
from swarm.node.restoring import Source
from swarm.node.state import StateFolder, StoredState
from swarm.security.certificates import Request, create_request, is_valid, renewal_time
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle
from swarm.version import VERSION

log = logging.getLogger(__name__)
_T = TypeVar("_T")

_RENEWAL_PAUSE_MIN_S = 1.0
_RENEWAL_RETRY_MAX_S = 60.0
_CLOCK_CHECK_S = 60.0
_MAINTENANCE_S = 5.0
# `join` waits for a new manager to start, and for the agent to connect. It stops waiting after this
# time if an attempt has failed. The node then keeps trying in the background.
_JOIN_TIMEOUT_S = 15.0
# `leave` waits this long for a demotion. The agent repeats a failed change of role after 10 s.
_DEMOTION_TIMEOUT_S = 15.0
_DEMOTION_POLL_S = 0.1


class Node:
    """Runs the agent and, on a manager node, the manager. All methods use one event loop."""

    def __init__(self, config: NodeConfig) -> None:
        """Load the node's state. Raise StateError if it is damaged or unreadable."""
        self.identity = NodeIdentity(config)
        self.runtime = ""
        self.runtime_reason = ""
        self._changing = asyncio.Lock()
        self._background = Background()
        self._lifecycle = ManagerLifecycle(
            self.identity, self._changing, self._background, self._on_removed
        )
        self._agent: AgentProcess | None = None
        self._agent_connected_or_failed = asyncio.Event()
        self._lifecycle.is_agent_starting = lambda: not self._agent_connected_or_failed.is_set()
        self._requests: set[asyncio.Task[Any]] = set()
        self._is_stopping = False
        # A worker hears about new managers only through its agent.
        self._managers_of_agent: list[str] = []
        self._announced_root_ids: list[str] = []

    @property
    def manager_server(self) -> ManagerServer | None:
        """The running manager, or None if this node isn't active in the Raft group."""
        return self._lifecycle.server

    @property
    def needs_help(self) -> bool:
        """Whether the node has a problem that an operator must fix."""
        is_blocked = self._lifecycle.state is ManagerState.BLOCKED
        return is_blocked or "certificate" in self.identity.problems

    def set_daemon_api(self, daemon_api: DaemonServicer) -> None:
        """Set the node API that a manager serves remotely. Call this before `start`."""
        self._lifecycle.daemon_api = daemon_api

    async def init(self, request: api.InitRequest) -> None:
        """Create a cluster with this node as its first manager.

        With `force_new_cluster`, the cluster is built from this manager's log. Failures raise
        NodeError, AddressError or ListenError.
        """
        if request.force_new_cluster:
            await self._run_shielded(self._force_new_cluster(request))
        else:
            create = partial(bootstrap.create_cluster, request=request)
            await self._run_shielded(self._bootstrap_cluster(request, create))

    async def restore(self, settings: api.RestoreSettings, source: Source) -> None:
        """Create a cluster from a backup, with this node as its first manager.

        Failures raise NodeError, AddressError, ListenError or NothingToRecover.
        """
        create = partial(bootstrap.restore_cluster, request=settings, source=source)
        await self._run_shielded(self._bootstrap_cluster(settings, create))

    async def join(self, request: api.JoinRequest) -> None:
        """Join a cluster with a token. Failures raise NodeError, JoinError or SecurityError."""
        await self._run_shielded(self._join_cluster(request))

    async def unlock(self, unlock_key: str) -> None:
        """Decrypt this manager's keys and start it.

        Raise NodeError for a wrong key. If the start fails, the manager is locked again.
        """
        await self._run_shielded(self._unlock_keys(unlock_key))

    async def resume(self, advertise: str) -> None:
        """Start the node on a machine whose hardware has changed. Raise NodeError on any other."""
        await self._run_shielded(self._resume_node(advertise))

    async def leave(self, *, force: bool) -> Path | None:
        """Stop this node's tasks and leave the cluster. A manager or a clone needs `force`.

        Return the folder to which a clone has moved its original's data.
        """
        return await self._run_shielded(self._leave_cluster(force=force))

    async def _run_shielded(self, work: Coroutine[Any, Any, _T]) -> _T:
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

    async def _bootstrap_cluster(
        self,
        request: api.InitRequest | api.RestoreSettings,
        create: Callable[[NodeConfig, StateFolder, Addresses], tuple[StoredState, NodeBundle]],
    ) -> None:
        """Start the first manager of a new cluster, and clean up if that fails."""
        identity = self.identity
        async with self._changing:
            identity.refuse_if_exists()
            addresses = identity.addresses_with(request.listen_address, request.advertise_address)
            await asyncio.to_thread(check_ports_free, addresses)
            try:
                # Remove any files that are left over from a previous cluster.
                await self._forget_cluster()
                state, bundle = await asyncio.to_thread(
                    create, identity.config, identity.folder, addresses
                )
                await self._start_member(state, bundle)
            except BaseException:
                await self._tear_down()
                identity.keys.remove()
                raise

    async def _force_new_cluster(self, request: api.InitRequest) -> None:
        identity = self.identity
        async with self._changing:
            identity.refuse_if_foreign()
            if identity.is_locked:
                raise errors.NodeError(LOCKED, kind=ErrorKind.LOCKED)
            self._lifecycle.check_force()
            old = identity.known_addresses
            listen = request.listen_address or identity.listen_addr()
            advertise = request.advertise_address or identity.state.advertise_addr
            addresses = identity.addresses_with(listen, advertise)
            await self._lifecycle.force_new_cluster(listen, advertise, addresses)
            if addresses != old:
                await self._stop_agent()
                self._start_agent()
            else:
                self._send_managers()

    async def _join_cluster(self, request: api.JoinRequest) -> None:
        identity = self.identity
        async with self._changing:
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
                await self._start_member(state, bundle)
            except BaseException:
                # Keep the private key, because the node id is derived from it and must not change
                # if the join is retried.
                await self._tear_down()
                raise
        if identity.is_manager:
            await self._wait_until_manager()
        await self.wait_for_agent()

    def _addresses_to_join_with(self, request: api.JoinRequest) -> tuple[Addresses, str]:
        """Return this node's addresses for joining, and the advertise address to save.

        The advertise address is saved only if the user specified it, or if the route to the
        managers doesn't use the machine's default address.
        """
        advertise = request.advertise_address or self.identity.config.advertise_addr
        usual = self.identity.addresses_with(request.listen_address, advertise)
        if advertise or not is_unspecified(usual.listen_host):
            return usual, request.advertise_address
        found = address_towards(request.remote_addresses)
        if not found or found == usual.advertise_host:
            return usual, ""
        return self.identity.addresses_with(request.listen_address, found), found

    def _keys_to_join_with(self) -> Request:
        """Return a certificate request, reusing the key of an interrupted join.

        The node id depends on the key, so a new key would leave an orphaned node in the cluster.
        """
        try:
            return create_request(self.identity.keys.load().key_pem)
        except SecurityError:
            return self.identity.keys.pending_request()

    async def _wait_until_manager(self) -> None:
        if not await self._wait_for_start("manager", self._lifecycle.wait_until_running):
            raise errors.NodeError(
                "This node has joined, but isn't a working manager yet: "
                f"{self.identity.problem or 'no manager has let it in'}. It keeps trying. "
                "See `swarmctl info`."
            )

    async def wait_for_agent(self) -> None:
        """Wait for the agent to connect, so that the user's next command can use this node.

        If the agent fails or is late, this still succeeds. `swarmctl info` shows the problem.
        """
        await self._wait_for_start("agent", self._agent_connected_or_failed.wait)

    async def _wait_for_start(self, part: str, wait: Callable[[], Awaitable[object]]) -> bool:
        """Return False if the "manager" or the "agent" keeps failing to start, or hangs."""
        for _ in range(round(HANG_TIMEOUT_S / _JOIN_TIMEOUT_S)):
            with suppress(TimeoutError):
                await asyncio.wait_for(wait(), _JOIN_TIMEOUT_S)
                return True
            if part in self.identity.problems:
                break
        return False

    async def _unlock_keys(self, unlock_key: str) -> None:
        identity = self.identity
        async with self._changing:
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
                await self._start_member(identity.state, identity.load_bundle())
            except BaseException:
                await self._background.cancel()
                await self._lifecycle.stop()
                lock.lock()
                identity.problems["manager"] = LOCKED
                raise

    async def _resume_node(self, advertise: str) -> None:
        identity = self.identity
        async with self._changing:
            if not identity.machine.is_foreign:
                raise errors.NodeError("This machine's hardware hasn't changed. Nothing was done.")
            wanted = advertise or identity.state.advertise_addr
            host = identity.addresses_with(identity.listen_addr(), wanted).advertise_host
            if not advertise and not is_local_address(host):
                raise errors.NodeError(
                    f"This machine doesn't have the address {host}. Give the address at which "
                    "other nodes reach it with --advertise-addr."
                )
            await self._background.cancel()
            identity.update_state(advertise_addr=wanted)
            identity.machine.adopt_hardware()
            await self._start_saved_role()
        if not identity.is_locked:
            await self.wait_for_agent()

    async def _leave_cluster(self, *, force: bool) -> Path | None:
        identity, aside = self.identity, None
        if not force:
            identity.refuse_if_foreign()
            await self._wait_for_demotion()
        self._check_leave(force=force)
        await self._background.cancel()
        async with self._changing:
            self._check_leave(force=force)
            if identity.is_locked or identity.machine.is_foreign:
                self._start_stopping_agent()
            if identity.machine.is_foreign:
                await self._stop_agent(Stop.LEAVE)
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
        if not self.identity.is_manager or self.identity.is_locked or self.needs_help:
            return False
        # A demoted manager stops its server before it gets a worker's certificate.
        server = self.manager_server
        own = server.manager.store.node(self.identity.state.node_id) if server else None
        return own is None or own.spec.role == api.NODE_ROLE_WORKER

    def _check_leave(self, *, force: bool) -> None:
        if not self.identity.exists:
            raise errors.NodeError(
                "This node is not part of a swarm", kind=ErrorKind.NOT_IN_A_SWARM
            )
        if self.identity.is_manager and not force:
            raise errors.NodeError(
                "You are attempting to leave the swarm on a node that is participating as a "
                f"manager. {self._advise_leaving_manager()}",
                kind=ErrorKind.IN_A_SWARM,
            )

    def _advise_leaving_manager(self) -> str:
        server = self.manager_server
        if server is not None and len(server.manager.store.members()) == 1:
            return (
                "Removing the last manager erases all current state of the swarm. "
                "Use `--force` to leave anyway."
            )
        return (
            "Demote it first with `swarmctl node demote`, or use `--force` if "
            "the other managers can do without it."
        )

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
        elif identity.machine.is_foreign:
            log.error("%s", FOREIGN_MACHINE)
            self._background.spawn(self._wait_for_own_hardware())
        else:
            await self._start_saved_role()

    async def _wait_for_own_hardware(self) -> None:
        """Start the node if its network card was only late, as one on USB can be."""
        machine = self.identity.machine
        while machine.is_foreign:
            await asyncio.sleep(_MAINTENANCE_S)
            async with self._changing:
                machine.compare_hardware()
                if not machine.is_foreign:
                    await self._start_or_keep_waiting()

    async def _start_or_keep_waiting(self) -> None:
        try:
            await self._start_saved_role()
        except errors.EXPECTED_ERRORS as error:
            # A card that has just appeared has no address yet.
            log.warning("%s Trying again.", error)
            await self._lifecycle.stop()
            self.identity.machine.is_foreign = True

    async def _step_aside(self) -> None:
        """Stop the manager and all tasks, because another machine has resumed this node."""
        async with self._changing:
            if self._agent is None:
                return
            log.error("%s %s", NODE_DISPLACED, FOREIGN_MACHINE)
            self.identity.machine.mark_displaced()
            await self._background.cancel()
            await self._lifecycle.stop(resign=False)
            # With the node's certificate, the agent would send its old data to the standbys.
            await self._stop_agent()
            self._start_stopping_agent()
            await self._stop_agent(Stop.SHUTDOWN)
            self.identity.problems.clear()

    async def _start_saved_role(self) -> None:
        if self.identity.is_locked:
            self.identity.problems["manager"] = LOCKED
            log.warning("%s", LOCKED)
            return
        await self._start_member(self.identity.state, self.identity.load_bundle())

    def apply_config(self, config: NodeConfig) -> None:
        """Apply settings that were reloaded after SIGHUP."""
        self.identity.config = config
        if self._agent is not None:
            self._agent.change_settings(_settings_of_agent(config))

    async def stop(self, how: Stop = Stop.SILENTLY) -> None:
        """Stop the agent and the manager. `how` says what happens to the tasks."""
        self._is_stopping = True
        await cancel_and_wait(*self._requests)
        await self._background.cancel()
        async with self._changing:
            await self._background.cancel()
            self._sync_autolock()
            if how is Stop.SHUTDOWN and self.identity.is_locked:
                self._start_stopping_agent()
            # The manager stops last, because it may be the leader that stores the agent's news.
            await self._stop_agent(how)
            await self._lifecycle.stop()

    async def _start_member(self, state: StoredState, bundle: NodeBundle) -> None:
        self.identity.set_identity(state, bundle)
        if self.identity.is_manager:
            await self._lifecycle.resume_manager()
        elif state.raft_id or self.identity.folder.raft.exists():
            # A worker must not keep any Raft files, because they contain the cluster's root key and
            # secrets.
            self._lifecycle.forget_group()
        self._start_agent()
        self._background.spawn(self._renewal_loop())
        self._background.spawn(self._maintenance_loop())

    async def _tear_down(self) -> None:
        """Stop all tasks and delete all cluster state except the node's keys."""
        await self._background.cancel()
        # Stop the agent before the manager, which forwards the agent's final task statuses.
        await self._stop_agent(Stop.LEAVE)
        await self._lifecycle.stop()
        self._lifecycle.reset()
        self._managers_of_agent = []
        await self._forget_cluster()

    async def _forget_cluster(self) -> None:
        """Delete the cluster state in a thread.

        Deleting images can take minutes, and systemd's watchdog kills swarmd if the event loop
        blocks for that long.
        """
        await asyncio.to_thread(self.identity.folder.forget_all)
        self.identity.forget_cluster()

    def _start_agent(self) -> None:
        config, state = self.identity.config, self.identity.state
        addresses = self.identity.resolve_addresses()
        settings: dict[str, Any] = {
            "state_dir": str(self.identity.folder.worker),
            "bundle": self.identity.bundle.to_texts(),
            "cluster_id": state.cluster_id,
            "node_id": state.node_id,
            "managers": self._managers_for_agent(),
            "hostname": config.hostname,
            "version": VERSION,
            "feature_level": FEATURE_LEVEL,
            "resumed_at_ns": self.identity.machine.resumed_at_ns,
            "runtime": config.runtime,
            "localhost_lock": config.localhost_lock,
            "serves_metrics": bool(config.metrics_addr),
            "serves_registry": bool(config.registry_addr),
            "docker_sockets": {key: str(path) for key, path in config.docker_socket_paths.items()},
            "listen_host": addresses.listen_host,
            "advertise_host": addresses.advertise_host,
            "own_host": addresses.own_host(),
            "node_port": addresses.node_port,
            "agent_port": agent_port(addresses.join_port),
            "data_path_host": self.identity.resolve_data_path(state.data_path_addr),
            **_settings_of_agent(config),
        }
        self._agent_connected_or_failed.clear()
        self._agent = AgentProcess(settings, self._on_agent_event)
        self._agent.start()

    def _start_stopping_agent(self) -> None:
        """Start an agent that can only stop tasks, because no other node accepts it."""
        state = self.identity.state
        self.identity.set_identity(state, bootstrap.placeholder_identity(state))
        self._start_agent()

    async def _stop_agent(self, how: Stop = Stop.SILENTLY) -> None:
        agent, self._agent = self._agent, None
        if agent is not None:
            await agent.stop(how)

    def _send_managers(self) -> None:
        if self._agent is not None:
            self._agent.set_managers(self._managers_for_agent())

    def _managers_for_agent(self) -> list[str]:
        """Return the manager addresses that the agent should try.

        Always include the local manager. It may be the only one, and its address in the store may
        be outdated.
        """
        known = self._lifecycle.manager_addresses()
        own = self.identity.known_addresses.own_node_address()
        return known if self.manager_server is None or own in known else [own, *known]

    def _on_agent_event(self, event: dict[str, Any]) -> None:
        problems = self.identity.problems
        match event.get("event"):
            case "runtime":
                self.runtime = str(event.get("name", ""))
                self.runtime_reason = str(event.get("reason", ""))
                problems.pop("agent", None)
                log.info("runtime %s: %s", self.runtime, self.runtime_reason)
            case "failed":
                self.runtime, self.runtime_reason = "", str(event.get("reason", ""))
                problems["agent"] = self.runtime_reason
                self._agent_connected_or_failed.set()
            case "role":
                self._background.spawn(self._change_role(str(event.get("role", ""))))
            case "roots":
                self._announced_root_ids = list(event.get("ids", ()))
                self._background.spawn(self._change_roots())
            case "no_session" if event.get("kind") == ErrorKind.NODE_DISPLACED:
                self._background.spawn(self._run_shielded(self._step_aside()))
            case "no_session":
                self._managers_of_agent = list(event.get("managers", ()))
                problems["agent"] = str(event.get("reason", ""))
            case "session":
                problems.pop("agent", None)
                self._agent_connected_or_failed.set()
                if self.manager_server is None:
                    self.identity.remember_manager(str(event.get("manager", "")))
            case "stopping" if self._is_stopping and event["within_s"]:
                log.info("Task %s has %.0f s to stop.", event["task_id"], event["within_s"])
            case "warning":
                log.warning("%s", event.get("message"))
            case _:
                pass

    async def _change_role(self, role: str) -> None:
        """Switch to the role that the managers have assigned to this node."""
        identity = self.identity
        async with self._changing:
            if not identity.exists or identity.bundle.identity.role == f"swarm-{role}":
                return
            try:
                await self._renew_certificate()
            except errors.EXPECTED_ERRORS as error:
                log.warning("%s", error)
                return
            is_blocked = self._lifecycle.state is ManagerState.BLOCKED
            if role == "worker" and identity.is_manager and is_blocked:
                # This node was demoted and promoted again, so it can rejoin with a new raft id.
                await self._step_down()
                self._lifecycle.start_manager()

    async def _change_roots(self) -> None:
        """Get the roots that the managers have announced. If that fails, the agent asks again."""
        identity = self.identity
        async with self._changing:
            if identity.exists and identity.bundle.root_ids != self._announced_root_ids:
                try:
                    await self._renew_certificate(self._announced_root_ids)
                except errors.EXPECTED_ERRORS as error:
                    log.warning("%s", error)

    def _sync_autolock(self) -> None:
        """Encrypt or decrypt the keys on disk to match the cluster's autolock setting.

        A worker's keys are never encrypted. A manager's keys are left unchanged while it is
        stopped.
        """
        server = self.manager_server
        if server is not None:
            unlock_key = server.unlock_key()
        else:
            unlock_key = "" if self.identity.is_worker else None
        if unlock_key is not None:
            try:
                self.identity.set_unlock_key(unlock_key)
            except (SecurityError, *errors.DISK_ERRORS) as error:
                log.warning("This manager's keys can't be encrypted again: %s", error)

    async def _step_down(self) -> None:
        await self._lifecycle.step_down()
        self._sync_autolock()
        self._send_managers()

    def _on_removed(self, server: ManagerServer, removal: RemovedFromCluster) -> None:
        if removal.superseded:
            self._background.spawn(self._after_supersession(server))
        else:
            self._background.spawn(self._after_removal(server, removal.reason))

    async def _after_supersession(self, server: ManagerServer) -> None:
        async with self._changing:
            if self.manager_server is server:
                await self._lifecycle.mark_superseded()

    async def _after_removal(self, server: ManagerServer, reason: str) -> None:
        async with self._changing:
            if self.manager_server is not server:
                return
            log.warning("%s", reason)
            try:
                await self._step_down()
            except (errors.StateError, *errors.DISK_ERRORS) as error:
                log.warning("%s", error)  # we try to delete the Raft log again before rejoining
        await self._change_role("worker")
        # Try to rejoin, in case this manager was removed only for being unreachable. If it was
        # demoted, the leader will reject the attempt.
        self._lifecycle.start_manager()

    async def _renewal_loop(self) -> None:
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
        certificate_pem = self.identity.bundle.certificate_pem
        due = renewal_time(certificate_pem, random.SystemRandom().random())
        wait_s = _RENEWAL_PAUSE_MIN_S
        while wait_s > 0:
            await asyncio.sleep(min(wait_s, _CLOCK_CHECK_S))
            now = datetime.now(UTC)
            is_good = self.identity.check_certificate(self.identity.bundle, now)
            wait_s = (due - now).total_seconds() if is_good else 0.0

    async def _renew_certificate(self, root_ids: Sequence[str] = ()) -> None:
        """Get a new certificate, and start or stop the manager to match its role."""
        was_manager = self.identity.is_manager
        self.identity.save_bundle(await self._next_certificate(root_ids))
        if self._agent is not None:
            self._agent.set_bundle(self.identity.bundle.to_texts())
        if self.manager_server is not None:
            self.manager_server.reconnect_peers()
        if self.identity.is_manager and not was_manager:
            log.info("promoted to manager")
            self._lifecycle.start_manager()
        elif was_manager and not self.identity.is_manager:
            log.info("demoted to worker")
            await self._step_down()

    async def _next_certificate(self, root_ids: Sequence[str]) -> NodeBundle:
        """Request a new certificate from any manager.

        A manager whose certificate has expired signs a new one itself. Otherwise a cluster could
        never recover after being switched off for months.
        """
        bundle, server = self.identity.bundle, self.manager_server
        if server is not None and not is_valid(bundle.certificate_pem, now=datetime.now(UTC)):
            log.warning("This manager's certificate has expired. It renews the certificate itself.")
            try:
                return server.sign_own_certificate()
            except InvalidRequest as error:
                raise errors.JoinError(str(error)) from None
        # Ask the other managers first, because the local manager may have just been removed from
        # the cluster.
        managers = self._lifecycle.other_addresses()
        if server is not None:
            managers.append(self.identity.known_addresses.node_address)
        managers = list(dict.fromkeys(managers + self._managers_of_agent))
        return await renew_certificate(bundle, managers, root_ids)

    async def _maintenance_loop(self) -> None:
        while True:
            async with self._changing:
                self._sync_autolock()
            await asyncio.sleep(_MAINTENANCE_S)
            identity, server = self.identity, self.manager_server
            if server is not None and not identity.has_no_network:
                with suppress(Unavailable):
                    await server.update_addresses(
                        identity.known_addresses, is_given=identity.is_address_given
                    )
            is_lost = self.manager_server is not None and "agent" in self.identity.problems
            if self._lifecycle.save_addresses() or is_lost:
                # Resend the managers' addresses if they changed or the agent can't reach any.
                self._send_managers()
            if self.identity.has_no_network:
                # Protect the agent's restart from cancellation. Otherwise a concurrent `leave`
                # could be left without an agent to stop the tasks.
                await self._run_shielded(self._look_for_network())

    async def _look_for_network(self) -> None:
        """Restart the agent if the machine has a new address to advertise.

        The network may come up after swarmd, or DHCP may assign a different address.
        """
        identity = self.identity
        async with self._changing:
            if identity.exists and await asyncio.to_thread(identity.has_new_address):
                await self._stop_agent()
                self._start_agent()
                log.info("this node's address is %s", identity.known_addresses.advertise_host)


def _settings_of_agent(config: NodeConfig) -> dict[str, Any]:
    """Return the agent's settings that can change while it is running."""
    return {
        "labels": dict(config.labels),
        "log_level": config.log_level,
        "cpus": config.cpus,
        "memory_bytes": config.memory_bytes,
        "generic_resources": list(config.node_generic_resource),
        "allowed": list(config.allow),
        "clean_disk_above": config.clean_disk_above,
        "pool_free_bytes": config.pool_free_bytes,
        "insecure_registries": list(config.insecure_registry),
    }


def _port_conflict(addresses: Addresses) -> str:
    try:
        check_ports_free(addresses)
    except errors.ListenError as error:
        return str(error)
    return ""
