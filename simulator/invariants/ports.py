"""Checks that published ports don't conflict."""

from __future__ import annotations

from itertools import combinations

from simulator.invariants.mirror import Mirror
from simulator.violation import Violation


class PortInvariants:
    """Checks that no two services publish the same port on the same IP address."""

    def __init__(self, mirror: Mirror) -> None:
        self._services = mirror.services

    def check_entry(self) -> None:
        ports = [(row.name, port) for row in self._services.values() for port in row.ports]
        for (name, port), (other_name, other) in combinations(ports, 2):
            is_apart = port.host_ip and other.host_ip and port.host_ip != other.host_ip
            if port.published_port == other.published_port and not is_apart:
                raise Violation(
                    "a port has one owner on each address",
                    f"{name} and {other_name} publish {port.published_port}",
                )
