"""The I/O layer for a node's published ports, DNS server and router."""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

from swarm import api
from swarm.host.background import Background
from swarm.model.nodes.runtimes import CONTAINERS_HINT
from swarm.worker.core import effects, events
from swarm.worker.core.network.machine_routes import MachineRoutes
from swarm.worker.network.dns_process import DnsProcess
from swarm.worker.network.keepalives import Keepalives
from swarm.worker.network.kernel.namespace import NAMESPACES
from swarm.worker.network.kernel.open_requests import has_open_requests
from swarm.worker.network.peers import PeerWatcher
from swarm.worker.network.ports import NodePorts, PortError
from swarm.worker.network.router import CHECK_PERIOD_S, Router, RouterForbidden
from swarm.worker.network.task_namespaces import add_links
from swarm.worker.runtime.driver import Capabilities, Identity, Runtime, RuntimeFailed

log = logging.getLogger(__name__)

# A stopping task counts as idle if none of its connections has had a packet for this long.
QUIET_S = 0.1


async def open_router(
    identity: Identity, runtime: Runtime, data_path_host: str, listen_host: str, key: bytes
) -> Router:
    """Create or reopen the node's router and pass it to the container runtime.

    Raise RouterError if this node doesn't support container networking.
    """
    if not runtime.capabilities.runs_containers:
        raise RouterForbidden(
            f"the {runtime.name} runtime has no networks. {CONTAINERS_HINT.rstrip('.')}"
        )
    router = await Router.open(identity, data_path_host, listen_host, key)
    if lacks := await runtime.use_router(router):
        await router.remove()
        raise RouterForbidden(lacks)
    return router


def choose_fallback(
    capabilities: Capabilities, error: OSError, *, is_local: bool
) -> api.NetworkFallback.ValueType:
    """Decide how a node connects its tasks after `open_router` has failed with `error`."""
    if not capabilities.runs_containers:
        return api.NETWORK_FALLBACK_SKIP_DEFAULT
    if not capabilities.has_engine:
        return api.NETWORK_FALLBACK_NONE
    if not isinstance(error, RouterForbidden):
        return api.NETWORK_FALLBACK_DEFAULT_BRIDGE
    return api.NETWORK_FALLBACK_ENGINE_NETWORKS if is_local else api.NETWORK_FALLBACK_SKIP_DEFAULT


class NodeNetwork:
    """Performs the agent's network I/O and passes the results to `deliver`.

    The caller is responsible for closing `router`, which is None if networking is unsupported.
    The DNS server outlives the agent until `state_file` is deleted.
    """

    def __init__(
        self,
        ports: NodePorts,
        router: Router | None,
        deliver: Callable[[events.Event], None],
        state_file: Path,
    ) -> None:
        self._ports = ports
        self._names = router and DnsProcess(router.create_socket, router.names, state_file)
        self._keepalives = router and Keepalives(router.namespace_path)
        self._router = router
        self._deliver = deliver
        self._peers: PeerWatcher | None = None
        self._peer_numbers: list[int] = []
        self._inner_address = ""
        self._data_path = router.data_path if router else None
        self._background = Background()
        if router is not None:
            ports.set_router(router.namespace_path, router.inner_address)
            router.watch(lambda: deliver(events.RouterDisturbed()))
            self._background.spawn(self._watch_machine(router))

    def perform_effect(self, effect: effects.NetworkEffect) -> None:
        match effect:
            case effects.OpenPorts():
                self._background.spawn(self._open_ports(effect))
            case effects.ClosePorts():
                self._background.spawn(self._close_ports(effect))
            case effects.ReservePorts(ports):
                self._ports.restore_reservations(ports)
            case effects.UpdateRoutes(changes):
                self._ports.update_routes(changes)
                if self._names is not None:
                    self._names.apply_changes(changes)
            case effects.SetLocalTask(asker):
                assert self._names is not None
                self._names.set_asker(asker)
            case _:
                assert self._router is not None
                self._perform_on_router(self._router, effect)

    async def flush_names(self) -> None:
        """Wait until the DNS server would answer with all names that the agent knows."""
        if self._names is not None:
            await self._names.flush()

    async def load_task_rules(self, task_id: str, address: str) -> None:
        """Let all of a started task's networks reach a program that listens on its hostname."""
        assert self._router is not None
        try:
            await self._router.load_task_rules(task_id, address)
        except FileNotFoundError:
            pass  # The task has already ended.
        except OSError as error:
            log.warning("Only one network reaches the hostname of task %s: %s", task_id, error)

    async def close(self) -> None:
        """Close the agent's sockets. Traffic routed by the kernel is not affected."""
        await self._background.cancel()
        if self._peers is not None:
            self._peers.close()
        if self._names is not None:
            await self._names.close()
        if self._keepalives is not None:
            await self._keepalives.close()
        await self._ports.close()

    def _perform_on_router(self, router: Router, effect: effects.RouterEffect) -> None:
        assert self._keepalives is not None
        match effect:
            case effects.ReadRouter():
                self._background.spawn(self._report_result(self._read_router(router, effect)))
            case effects.ChangeRouter():
                self._background.spawn(self._report_result(_change_router(router, effect)))
            case effects.AddLinks():
                self._background.spawn(self._add_links(router, effect))
            case effects.RenewLinks():
                self._background.spawn(self._renew_links(router, effect))
            case effects.ForgetConnections():
                self._background.spawn(_forget_connections(router, effect))
                self._keepalives.reset_peers(effect.ended_addresses)
            case effects.ProbeConnections(addresses):
                self._keepalives.probe_peers(addresses)
            case effects.WaitUntilQuiet():
                self._background.spawn(self._wait_until_quiet(router, effect))
            case effects.WatchPeers(numbers):
                self._peer_numbers = list(numbers)
                if self._peers is not None:
                    self._peers.set_peers(numbers)

    async def _watch_machine(self, router: Router) -> None:
        """Keep the machine's settings repaired, and report changes to its routes."""
        routes, reported = MachineRoutes(), sorted(router.machine_routes)
        has_failed = False
        while True:
            await asyncio.sleep(CHECK_PERIOD_S)
            try:
                is_disturbed, has_failed = await router.check_machine(), False
            except OSError:
                # The full check reports the error, and is repeated until it succeeds.
                is_disturbed, has_failed = not has_failed, True
            if is_disturbed:
                self._deliver(events.RouterDisturbed())
            current = routes.update_routes(router.machine_routes, time.monotonic())
            if current != reported:
                reported = current
                self._deliver(events.RoutesChanged(current))

    async def _open_ports(self, effect: effects.OpenPorts) -> None:
        try:
            endpoints = await self._ports.open_task(effect.task_id, effect.ports)
        except (PortError, OSError) as error:
            self._deliver(events.PortsFailed(effect.task_id, str(error)))
        else:
            self._deliver(events.PortsOpened(effect.task_id, endpoints))

    async def _close_ports(self, effect: effects.ClosePorts) -> None:
        await self._ports.close_task(effect.task_id, effect.drain_s, cut=effect.cut)
        self._deliver(events.PortsDrained(effect.task_id))

    async def _report_result(self, request: Coroutine[Any, Any, events.RouterResult]) -> None:
        """Report a router request's result or exception, so that later requests can proceed."""
        try:
            result = await request
        except Exception as error:
            if not isinstance(error, OSError):
                log.exception("the router raised an unexpected error")
            result = events.RouterFailed(str(error))
        self._deliver(result)
        if self._router is not None and self._router.data_path != self._data_path:
            self._data_path = self._router.data_path
            self._deliver(events.DataPathChanged(self._data_path))

    async def _add_links(self, router: Router, effect: effects.AddLinks) -> None:
        netns, error = NAMESPACES / f"{router.names.task_namespace_prefix}{effect.task_id}", ""
        try:
            await add_links(router, effect.task_id, effect.networks, netns)
        except RuntimeFailed as failure:
            error = str(failure)
        await self.flush_names()
        self._deliver(events.LinksAdded(effect.task_id, effect.networks, error))

    async def _renew_links(self, router: Router, effect: effects.RenewLinks) -> None:
        try:
            await router.renew_links(effect.end_by_link)
        except OSError as error:
            self._deliver(events.LinksRenewed(str(error)))
        else:
            self._deliver(events.LinksRenewed())

    async def _read_router(self, router: Router, effect: effects.ReadRouter) -> events.RouterRead:
        await router.configure(effect.number, effect.port)
        if router.inner_address != self._inner_address:
            self._ports.set_router(router.namespace_path, router.inner_address)
            self._restart_pings(router)
            self._inner_address = router.inner_address
        return events.RouterRead(await router.read_facts(), await router.take_repairs())

    def _restart_pings(self, router: Router) -> None:
        icmp = router.create_socket(socket.SOCK_RAW, socket.IPPROTO_ICMP)
        try:
            icmp.bind((router.inner_address, 0))
        except OSError:
            icmp.close()
            raise
        if self._peers is not None:
            self._peers.close()
        self._peers = PeerWatcher(icmp, self._report_silent_nodes)
        self._peers.set_peers(self._peer_numbers)

    def _report_silent_nodes(self, numbers: frozenset[int]) -> None:
        self._deliver(events.PeersSilent(numbers))
        self._ports.set_silent_nodes(numbers)

    async def _wait_until_quiet(self, router: Router, effect: effects.WaitUntilQuiet) -> None:
        try:
            # Stop the task even if draining its connections times out or fails.
            with suppress(TimeoutError, OSError):
                async with asyncio.timeout(effect.timeout_s):
                    await _wait_for_clients(router, effect)
        finally:
            self._deliver(events.TaskQuiet(effect.task_id))


async def _change_router(router: Router, effect: effects.ChangeRouter) -> events.RouterChanged:
    log.debug("the router performs %d steps: %s", len(effect.steps), effect.steps)
    await router.perform_steps(effect.steps)
    return events.RouterChanged()


async def _wait_for_clients(router: Router, effect: effects.WaitUntilQuiet) -> None:
    previous = None
    while True:
        is_working = await asyncio.to_thread(has_open_requests, effect.pid, effect.domain_ports)
        counts = [await router.count_packets(address) for address in effect.addresses]
        if counts == previous and not is_working:
            return
        previous = counts
        await asyncio.sleep(QUIET_S)


async def _forget_connections(router: Router, effect: effects.ForgetConnections) -> None:
    try:
        await router.forget_unanswered(effect.addresses)
        await router.forget_unanswered_ports(effect.tcp_ports)
        await router.forget_udp(effect.addresses)
        await router.forget_udp_senders(effect.ended_addresses)
        await router.forget_udp_ports(effect.udp_ports)
    except OSError as error:
        log.warning("Some clients may keep sending to tasks that have stopped: %s", error)
