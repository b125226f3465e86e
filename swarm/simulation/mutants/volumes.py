"""Deliberate bugs in how tasks stay with their volumes."""

from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.scheduler import home
from swarm.manager.core.scheduler.home import affinity_of, may_go_elsewhere
from swarm.manager.core.scheduler.volumes import volumes_in_use
from swarm.simulation.mutants.patches import Maker, Patch, everywhere


def volumes_ignored() -> list[Patch]:
    """Tasks are spread as if they had no volumes."""

    def anywhere(*_: Any) -> None:
        return None

    return everywhere(affinity_of, anywhere)


def own_volume_forgotten() -> list[Patch]:
    """Any node with a volume of that name will do, not only the one that the slot used."""

    def none(*_: Any) -> list[Any]:
        return []

    return [(home, "_earlier_tasks", none)]


def volume_left_when_full() -> list[Patch]:
    """A task leaves its volume if the node with it can't take it now."""

    def always(*_: Any) -> bool:
        return True

    return everywhere(may_go_elsewhere, always)


def abandoned_volume_binds() -> list[Patch]:
    """Tasks still wait for a volume that a user gave up."""

    def all_of(node: api.Node) -> set[str]:
        return {volume.name for volume in node.description.volumes}

    return everywhere(volumes_in_use, all_of)


MAKERS: dict[str, Maker] = {
    "abandoned-volume-binds": abandoned_volume_binds,
    "own-volume-forgotten": own_volume_forgotten,
    "volume-left-when-full": volume_left_when_full,
    "volumes-ignored": volumes_ignored,
}
