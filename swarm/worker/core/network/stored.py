"""Network state saved in the agent's database, so that the agent can restart without a manager."""

from __future__ import annotations

import ipaddress
import zlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Generic, TypeVar

from google.protobuf.message import Message

from swarm import api
from swarm.model.networks import LOCAL_SUBNET, SPARE_LOCAL_SUBNET, find_overlap
from swarm.worker.core.events import Row
from swarm.worker.core.journal import Journal
from swarm.worker.core.network.facts import LOCAL_NETWORK
from swarm.worker.core.network.reservations import Published

ROW_KINDS = ("ingress", "network", "node", "network_settings", "local_address", "machine_port")

_Message = TypeVar("_Message", bound=Message)


class Table(Generic[_Message]):
    """A write-through cache for one kind of database row."""

    def __init__(self, journal: Journal, kind: str, message_type: type[_Message]) -> None:
        self.rows: dict[str, _Message] = {}
        self._journal = journal
        self._kind = kind
        self._message_type = message_type

    def load_rows(self, rows: Iterable[Row]) -> None:
        parse = self._message_type.FromString
        self.rows = {row.key: parse(row.value) for row in rows if row.kind == self._kind}

    def put_row(self, key: str, row: _Message) -> None:
        if self.rows.get(key) != row:
            self.rows[key] = row
            self._journal.put(self._kind, key, row.SerializeToString())

    def delete_row(self, key: str) -> None:
        if self.rows.pop(key, None) is not None:
            self._journal.delete(self._kind, key)

    def update_rows(
        self, rows: Mapping[str, _Message], removed: Iterable[str], *, complete: bool
    ) -> None:
        """Store `rows` and delete the keys in `removed`. If `complete`, replace all rows."""
        for key in list(self.rows if complete else removed):
            if key not in rows:
                self.delete_row(key)
        for key, row in rows.items():
            self.put_row(key, row)


class StoredNetwork:
    """The agent's saved copy of services, networks, nodes and locally assigned IP addresses."""

    def __init__(self, journal: Journal) -> None:
        self.services = Table(journal, "ingress", api.IngressService)
        self.networks = Table(journal, "network", api.Network)
        self.nodes = Table(journal, "node", api.PeerNode)
        # IP addresses on the node-local network, keyed by task ID.
        self.local_addresses = Table(journal, "local_address", api.NetworkAddress)
        # The same for image builds, keyed by build ID. They end with the agent and aren't saved.
        self.build_addresses: dict[str, api.NetworkAddress] = {}
        # The subnets to which the machine has routes. They aren't saved.
        self.routes: Sequence[str] = ()
        self._machine_ports = Table(journal, "machine_port", api.PortConfig)
        self._settings = Table(journal, "network_settings", api.NetworkSettings)

    @property
    def data_path_port(self) -> int:
        """The cluster's UDP port for VXLAN, or 0 if no manager has sent it yet."""
        settings = self._settings.rows.get("")
        return settings.data_path_port if settings else 0

    def load_assignments(self, rows: list[Row]) -> api.Assignments:
        """Load the saved network state and return it as a complete `Assignments` message."""
        tables = self.services, self.networks, self.nodes, self.local_addresses, self._settings
        for table in (*tables, self._machine_ports):
            table.load_rows(rows)
        return api.Assignments(
            complete=True,
            ingress=self.services.rows.values(),
            networks=self.networks.rows.values(),
            nodes=self.nodes.rows.values(),
        )

    def store_assignments(self, news: api.Assignments) -> None:
        complete = news.complete
        latest = {service.service_id: service for service in news.ingress}
        services = {key: service for key, service in latest.items() if not _is_removed(service)}
        self.services.update_rows(services, latest, complete=complete)
        networks = {network.id: network for network in news.networks}
        self.networks.update_rows(networks, news.removed_network_ids, complete=complete)
        nodes = {node.node_id: node for node in news.nodes}
        self.nodes.update_rows(nodes, news.removed_node_ids, complete=complete)
        if news.data_path_port:
            self._settings.put_row("", api.NetworkSettings(data_path_port=news.data_path_port))

    def list_machine_ports(self) -> list[Published]:
        return [Published.of(row) for row in self._machine_ports.rows.values()]

    def store_machine_ports(self, ports: Iterable[Published]) -> None:
        """Save which published ports are kept for the machine's own programs."""
        rows = {
            str(port): api.PortConfig(
                protocol=port.protocol, published_port=port.port, host_ip=port.host
            )
            for port in sorted(ports)
        }
        self._machine_ports.update_rows(rows, (), complete=True)

    def lists_task(self, task: api.Task) -> bool:
        """Return True if the task is among the backends of its service."""
        service = self.services.rows.get(task.service_id, api.IngressService())
        return any(backend.task_id == task.id for backend in service.backends)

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


def _is_removed(service: api.IngressService) -> bool:
    return not (service.ports or service.networks or service.addresses or service.backends)
