"""Network state saved in the agent's database, so that the agent can restart without a manager."""

from __future__ import annotations

import ipaddress
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Generic, TypeVar

from google.protobuf.message import Message

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.networks.networks import LOCAL_SUBNET, SPARE_LOCAL_SUBNET, find_overlap
from swarm.worker.core.events import Row
from swarm.worker.core.journal import Journal
from swarm.worker.core.network.facts import LOCAL_NETWORK
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.routes import RouteChanges, TaskRoute

ROW_KINDS = (
    "ingress",
    "backend",
    "network",
    "node",
    "network_settings",
    "local_address",
    "machine_port",
)

_Message = TypeVar("_Message", bound=Message)
_Row = TypeVar("_Row")


class Table(Generic[_Message, _Row]):
    """A write-through cache for one kind of database row.

    `build_row` returns the form in which a message is cached. It must copy the message, because a
    part of a manager's message keeps all of it in memory.
    """

    def __init__(
        self,
        journal: Journal,
        kind: str,
        message_type: type[_Message],
        build_row: Callable[[_Message], _Row],
    ) -> None:
        self.rows: dict[str, _Row] = {}
        self._journal = journal
        self._kind = kind
        self._message_type = message_type
        self._build_row = build_row

    def load_rows(self, rows: Iterable[Row]) -> dict[str, _Row]:
        """Fill the cache from the database's rows, and return a copy of it."""
        parse, build = self._message_type.FromString, self._build_row
        self.rows = {row.key: build(parse(row.value)) for row in rows if row.kind == self._kind}
        return dict(self.rows)

    def put_row(self, key: str, message: _Message) -> bool:
        """Store a row, and return True if it has changed."""
        row = self._build_row(message)
        if self.rows.get(key) == row:
            return False
        self.rows[key] = row
        self._journal.put(self._kind, key, message.SerializeToString())
        return True

    def delete_row(self, key: str) -> bool:
        """Delete a row, and return True if it existed."""
        if self.rows.pop(key, None) is None:
            return False
        self._journal.delete(self._kind, key)
        return True

    def update_rows(
        self, messages: Mapping[str, _Message], removed: Iterable[str], *, complete: bool
    ) -> dict[str, _Row | None]:
        """Store `messages`, delete the other keys in `removed`, and return what has changed.

        If `complete`, delete all other rows.
        """
        changes: dict[str, _Row | None] = {}
        for key in list(self.rows if complete else removed):
            if key not in messages and self.delete_row(key):
                changes[key] = None
        for key, message in messages.items():
            if self.put_row(key, message):
                changes[key] = self.rows[key]
        return changes


class StoredNetwork:
    """The agent's saved copy of the routing table and of locally assigned IP addresses."""

    def __init__(self, node_id: str, journal: Journal) -> None:
        self.nodes = Table(journal, "node", api.PeerNode, copy_with)
        self.networks = Table(journal, "network", api.Network, copy_with)
        self.services = Table(journal, "ingress", api.IngressService, copy_with)
        compact = partial(TaskRoute.of, own_node_id=node_id)
        self.backends = Table(journal, "backend", api.IngressBackend, compact)
        # IP addresses on the node-local network, keyed by task ID.
        self.local_addresses = Table(journal, "local_address", api.NetworkAddress, copy_with)
        # The same for image builds, keyed by build ID. They end with the agent and aren't saved.
        self.build_addresses: dict[str, api.NetworkAddress] = {}
        # The subnets to which the machine has routes. They aren't saved.
        self.routes: Sequence[str] = ()
        self._machine_ports = Table(journal, "machine_port", api.PortConfig, Published.of)
        self._settings = Table(journal, "network_settings", api.NetworkSettings, copy_with)

    @property
    def data_path_port(self) -> int:
        """The cluster's UDP port for WireGuard, or 0 if no manager has sent it yet."""
        settings = self._settings.rows.get("")
        return settings.data_path_port if settings else 0

    def load_rows(self, rows: Sequence[Row]) -> RouteChanges:
        """Load the saved network state, and return the whole routing table."""
        for table in (self.local_addresses, self._settings, self._machine_ports):
            table.load_rows(rows)
        return RouteChanges(
            self.nodes.load_rows(rows),
            self.networks.load_rows(rows),
            self.services.load_rows(rows),
            self.backends.load_rows(rows),
        )

    def store_assignments(self, news: api.Assignments) -> RouteChanges:
        """Save a manager's message, and return the routes that differ from the saved ones."""
        if news.data_path_port:
            self._settings.put_row("", api.NetworkSettings(data_path_port=news.data_path_port))
        routes, complete = news.routes, news.routes.complete
        nodes = {row.node_id: row for row in routes.nodes}
        networks = {row.id: row for row in routes.networks}
        services = {row.service_id: row for row in routes.services}
        backends = {row.task_id: row for row in routes.backends}
        return RouteChanges(
            self.nodes.update_rows(nodes, routes.removed_node_ids, complete=complete),
            self.networks.update_rows(networks, routes.removed_network_ids, complete=complete),
            self.services.update_rows(services, routes.removed_service_ids, complete=complete),
            self.backends.update_rows(backends, routes.removed_task_ids, complete=complete),
        )

    def list_machine_ports(self) -> list[Published]:
        return list(self._machine_ports.rows.values())

    def store_machine_ports(self, ports: Iterable[Published]) -> None:
        """Save which published ports are kept for the machine's own programs."""
        rows = {
            str(port): api.PortConfig(
                protocol=port.protocol,
                published_port=port.port,
                host_ip=port.host,
                ipv4_only=port.ipv4_only,
            )
            for port in sorted(ports)
        }
        self._machine_ports.update_rows(rows, (), complete=True)

    def choose_local_address(self, task_id: str) -> api.NetworkAddress:
        """Return the task's IP address on the node-local network, picking a free one if needed.

        The address is derived from a hash of the task ID, so a running task almost always gets the
        same address even if the agent's database is lost.
        """
        stored = self.local_addresses.rows
        if task_id in stored:
            return stored[task_id]
        is_hidden = find_overlap(LOCAL_SUBNET, self.routes) is not None
        subnet = ipaddress.IPv4Network(SPARE_LOCAL_SUBNET if is_hidden else LOCAL_SUBNET)
        taken = {row.address for row in (*stored.values(), *self.build_addresses.values())}
        # Exclude the network, gateway and broadcast addresses.
        count = subnet.num_addresses - 3
        start = zlib.crc32(task_id.encode())
        candidates = (
            f"{subnet[2 + (start + step) % count]}/{subnet.prefixlen}" for step in range(count)
        )
        address = next(each for each in candidates if each not in taken)
        return api.NetworkAddress(network_id=LOCAL_NETWORK.id, address=address, primary=True)
