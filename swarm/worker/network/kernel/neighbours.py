"""Load and update the router's tables of swarm/worker/core/network/neighbours.py."""

from __future__ import annotations

import logging

from swarm.worker.core.network import neighbours
from swarm.worker.core.network.facts import Fact, Step
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.network.kernel.nftables import Table

log = logging.getLogger(__name__)


class NeighbourTables:
    """Has the methods of a `Table`. If the kernel can't filter ARP, it only remembers elements."""

    def __init__(self, namespace: Namespace) -> None:
        self._answers = Table(namespace, neighbours.ANSWER_TABLE)
        self._received = Table(namespace, neighbours.RECEIVE_TABLE)
        self._is_supported = self._answers.supports_rules(neighbours.ANSWER_CHAINS)
        self._remembered: set[Fact] = set()
        if not self._is_supported:
            log.warning(
                "The kernel lacks CONFIG_NF_TABLES_ARP. If a task sets a route through another "
                "task, such as a VPN client, its packets leave through this node instead."
            )

    def close(self) -> None:
        self._answers.close()
        self._received.close()

    def ensure_rules(self, repairs: list[str]) -> set[Fact]:
        if not self._is_supported:
            return set(self._remembered)
        # The router must take the frames for the MAC before any task learns it.
        receive = f"table {neighbours.RECEIVE_TABLE} {{{neighbours.RECEIVE_CHAINS}}}"
        self._received.ensure_rules(receive, repairs)
        answer = f"table {neighbours.ANSWER_TABLE} {{{neighbours.ANSWER_CHAINS}}}"
        return self._answers.ensure_rules(answer, repairs)

    def perform_step(self, step: Step) -> None:
        if self._is_supported:
            self._answers.perform_step(step)
        else:
            self._remembered.difference_update(step.removed)
            self._remembered.update(step.added)
