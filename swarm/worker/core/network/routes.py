"""The rows of the cluster's routing table, in the form in which a node holds and passes them on.

Rows are never modified, so all tables of one process share them.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from swarm import api
from swarm.model.networks.networks import ip_of

_Row = TypeVar("_Row")


class Link(NamedTuple):
    """A task's address on one network."""

    network_id: str
    ip: str
    primary: bool

    @classmethod
    def of(cls, address: api.NetworkAddress) -> Link:
        return cls(sys.intern(address.network_id), ip_of(address), address.primary)


class Forwarder(NamedTuple):
    """The listener at which a task's node accepts other proxies' traffic for one of its ports."""

    protocol: int
    target_port: int
    host: str
    port: int


class TaskRoute(NamedTuple):
    """A compact `api.IngressBackend`. Sorting puts the tasks that this node prefers first."""

    rank: int
    task_id: str
    service_id: str
    node_id: str
    node_number: int
    slot: int
    alias: str
    hostname: str
    ready: bool
    desired_state: int
    links: tuple[Link, ...]
    forwarders: tuple[Forwarder, ...]

    @classmethod
    def of(cls, row: api.IngressBackend, own_node_id: str) -> TaskRoute:
        return cls(
            rank=compute_rank(own_node_id, row.task_id),
            task_id=row.task_id,
            service_id=sys.intern(row.service_id),
            node_id=sys.intern(row.node_id),
            node_number=row.node_number,
            slot=row.slot,
            alias=row.alias,
            hostname=row.hostname,
            ready=row.ready,
            desired_state=row.desired_state,
            links=tuple(map(Link.of, row.addresses)),
            forwarders=tuple(
                Forwarder(each.protocol, each.target_port, each.host, each.port)
                for each in row.endpoints
            ),
        )

    @property
    def is_starting(self) -> bool:
        return self.desired_state == api.TASK_STATE_RUNNING and not self.ready

    def list_links(self, network_ids: Container[str]) -> list[Link]:
        """Return the task's addresses on these networks."""
        return [link for link in self.links if link.network_id in network_ids]


@dataclass(frozen=True, slots=True)
class RouteChanges:
    """The rows that have changed, by their IDs. None stands for a removed row."""

    nodes: Mapping[str, api.PeerNode | None] = field(default_factory=dict[str, None])
    networks: Mapping[str, api.Network | None] = field(default_factory=dict[str, None])
    services: Mapping[str, api.IngressService | None] = field(default_factory=dict[str, None])
    backends: Mapping[str, TaskRoute | None] = field(default_factory=dict[str, None])

    def __bool__(self) -> bool:
        return bool(self.nodes or self.networks or self.services or self.backends)


@dataclass
class RouteRows:
    """The current networks, services and tasks, by ID. A task's network may already be gone."""

    networks: dict[str, api.Network] = field(default_factory=dict[str, api.Network])
    services: dict[str, api.IngressService] = field(default_factory=dict[str, api.IngressService])
    backends: dict[str, TaskRoute] = field(default_factory=dict[str, TaskRoute])

    def apply_changes(self, changes: RouteChanges) -> None:
        update_rows(self.networks, changes.networks)
        update_rows(self.services, changes.services)
        update_rows(self.backends, changes.backends)

    def copy_rows(self) -> RouteChanges:
        """Return the changes that turn an empty table into this one."""
        return RouteChanges({}, {**self.networks}, {**self.services}, {**self.backends})


def compute_rank(own_node_id: str, other_id: str) -> int:
    """Return a task's or node's position in an order that is different on each node.

    This is rendezvous hashing (Thaler and Ravishankar, 1998). The order survives restarts.
    """
    digest = hashlib.blake2b(f"{own_node_id}\0{other_id}".encode(), digest_size=7).digest()
    return int.from_bytes(digest)


def update_rows(rows: dict[str, _Row], changes: Mapping[str, _Row | None]) -> None:
    for row_id, row in changes.items():
        if row is None:
            rows.pop(row_id, None)
        else:
            rows[row_id] = row
