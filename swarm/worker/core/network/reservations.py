"""Decide when a service may have a port that a program of the machine has been using.

A program such as sshd closes its port for a moment when it restarts, and may start after swarmd at
boot. If the agent listened on the port meanwhile, the program couldn't start again. So the service
gets the port in two steps. First the router takes its traffic, which the program can still take
back. The agent listens on it only later.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from swarm import api
from swarm.model.networks.networks import format_host_port

# The router takes a port's traffic once the port has been free for this long.
ROUTE_AFTER_S = 5.0
# The agent listens on a port once it has been free for this long. A restart rarely takes longer.
LISTEN_AFTER_S = 15.0
# The machine may be booting when the agent starts, so its programs get more time.
LISTEN_AFTER_START_S = 60.0

PROTOCOL_NAMES: dict[int, str] = {api.PROTOCOL_TCP: "tcp", api.PROTOCOL_UDP: "udp"}


class Published(NamedTuple):
    """A port published on every node. If `host` is empty, the node's listen address is used."""

    protocol: api.Protocol.ValueType
    port: int
    host: str = ""
    ipv4_only: bool = False

    @classmethod
    def of(cls, port: api.PortConfig) -> Published:
        return cls(port.protocol, port.published_port, port.host_ip, port.ipv4_only)

    @property
    def is_udp(self) -> bool:
        return self.protocol == api.PROTOCOL_UDP

    def __str__(self) -> str:
        return (
            f"{format_host_port(self.host, self.port)}/{PROTOCOL_NAMES.get(self.protocol, 'sctp')}"
        )


class Reservations:
    """The ports that are kept for the machine's programs. The router must skip `unrouted`."""

    def __init__(self) -> None:
        self._route_at_by_port: dict[Published, float] = {}
        self._listen_at_by_port: dict[Published, float] = {}

    @property
    def ports(self) -> frozenset[Published]:
        return frozenset(self._listen_at_by_port)

    @property
    def unrouted(self) -> frozenset[Published]:
        return frozenset(self._route_at_by_port)

    def restore_ports(self, ports: Iterable[Published], now: float) -> None:
        """Reserve the ports that were reserved when the agent last ran."""
        for port in ports:
            self._route_at_by_port[port] = now + ROUTE_AFTER_S
            self._listen_at_by_port[port] = now + LISTEN_AFTER_START_S

    def record_use(self, port: Published, now: float) -> bool:
        """Record that a program uses the port. Return True if the router must now skip it."""
        is_news = port not in self._route_at_by_port
        self._route_at_by_port[port] = now + ROUTE_AFTER_S
        self._listen_at_by_port[port] = now + LISTEN_AFTER_S
        return is_news

    def record_vacancy(self, port: Published, now: float) -> bool:
        """Record that the port is free. Return True if the router may take it from now on."""
        is_due = port in self._route_at_by_port and now >= self._route_at_by_port[port]
        if is_due:
            del self._route_at_by_port[port]
        return is_due

    def compute_wait(self, port: Published, now: float) -> float:
        """Return the number of seconds until the agent may listen on the port."""
        return max(self._listen_at_by_port.get(port, now) - now, 0.0)

    def release_port(self, port: Published) -> bool:
        """Forget a port. Return True if it was reserved."""
        self._route_at_by_port.pop(port, None)
        return self._listen_at_by_port.pop(port, None) is not None
