"""Invariants for backups, restores and moves. Those about single steps are in volume_steps.py."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.transfers import describe_transfer, is_running, used_node_ids
from swarm.simulation.invariants.volumes import VolumeInvariants
from swarm.simulation.violation import Violation
from swarm.simulation.world.containers import Containers


class TransferInvariants:
    """Checks that transfers take turns, and that a move takes every write along."""

    def __init__(self, volumes: VolumeInvariants, disk_of: Callable[[str], Containers]) -> None:
        self._volumes = volumes
        self._disk_of = disk_of
        self._running: dict[str, api.Transfer] = {}

    def on_new_cluster(self) -> None:
        self._running.clear()

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if not (isinstance(old, api.Transfer) and isinstance(new, api.Transfer)):
                continue
            self._running.pop(new.id, None)
            if is_running(new):
                self._check_alone(new)
                self._running[new.id] = new
            elif old.phase != new.phase == api.TRANSFER_PHASE_RETIRING:
                self._check_moved(new)

    def _check_alone(self, transfer: api.Transfer) -> None:
        for other in self._running.values():
            if not _uses_of(transfer).isdisjoint(_uses_of(other)):
                raise Violation(
                    "a volume or repository has one transfer at a time",
                    f"the {describe_transfer(transfer)} runs during the {describe_transfer(other)}",
                )

    def _check_moved(self, transfer: api.Transfer) -> None:
        source, destination = self._disk_of(transfer.node_id), self._disk_of(transfer.to_node_id)
        for name in filter(source.volumes.__contains__, transfer.volumes):
            old, new = source.volumes[name], destination.volumes.get(name)
            if new is None or not old.rows <= new.rows or old in source.written_now():
                raise Violation(
                    "a move loses no write",
                    f"volume {name} on {destination.name} lacks what {source.name} has",
                )
            self._volumes.follow_move(old, new, destination)


def _uses_of(transfer: api.Transfer) -> set[tuple[str, str]]:
    volumes = {(node_id, name) for node_id in used_node_ids(transfer) for name in transfer.volumes}
    return volumes | ({(transfer.target_id, transfer.repository)} if transfer.target_id else set())
